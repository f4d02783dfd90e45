//! A server can be started with `--apply FILE`, which declares topics and their configs. This module keeps
//! those topics from being auto-created before the server has created them. An auto-created topic would have
//! the default configs, and could lose records that the declared configs would keep.
//!
//! A client may reach any broker, so the server lists those topics in an ephemeral node. If the server stops
//! before its file is applied, the node disappears, and other brokers may auto-create the topics again.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_registry::{Op, RegistryError};
use tokio::sync::watch;

use super::{Admin, AdminError, CheckedTopic, TopicSpec};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The most bytes of the registry node in which a broker lists the topics that its `--apply` file has yet to
/// create. The coordination service accepts only requests below 1 MiB.
const LIST_BYTES_MAX: usize = 900_000;

/// The topics that this server has yet to create from its `--apply` file. Clones share the set, so it
/// survives a restart of the broker within the process.
#[derive(Clone, Debug)]
pub struct DeclaredTopics(watch::Sender<BTreeSet<TopicName>>);

impl Default for DeclaredTopics {
    fn default() -> Self {
        Self::new(BTreeSet::new())
    }
}

impl DeclaredTopics {
    pub fn new(names: BTreeSet<TopicName>) -> Self {
        Self(watch::Sender::new(names))
    }

    /// Lets clients auto-create the topics of the `--apply` file again, once the file has been applied. The
    /// `rejected` topics, which the cluster has refused to create as declared, stay blocked.
    pub fn release_except(&self, rejected: BTreeSet<TopicName>) {
        self.0.send_replace(rejected);
    }

    fn contains(&self, name: &TopicName) -> bool {
        self.0.borrow().contains(name)
    }
}

impl Admin {
    #[must_use]
    pub fn with_declared_topics(self, declared_topics: DeclaredTopics) -> Self {
        Self { declared_topics, ..self }
    }

    /// Validates a topic that is about to be auto-created, like [`Self::check_topic`]. Also refuses a topic
    /// that some server has yet to create from its `--apply` file.
    ///
    /// # Errors
    ///
    /// Also `LEADER_NOT_AVAILABLE` while a server's file declares the topic. Clients retry that error until
    /// their timeout.
    #[boxed]
    pub async fn check_auto_created_topic(&self, spec: &TopicSpec) -> Result<CheckedTopic, AdminError> {
        if self.is_declared(&spec.name).await? {
            let message =
                "a server's --apply file declares it, and is not applied yet; see that server's log";
            return Err(AdminError::new(ErrorCode::LEADER_NOT_AVAILABLE, message));
        }
        self.check_topic(spec).await
    }

    async fn is_declared(&self, name: &TopicName) -> Result<bool, RegistryError> {
        if self.declared_topics.contains(name) {
            return Ok(true);
        }

        let session = self.registry.session();
        let own_path = path::declared_topics(self.me);
        for broker in session.children(path::DECLARED_TOPICS).await? {
            let path = format!("{}/{broker}", path::DECLARED_TOPICS);
            // Skip this broker's own node. The check of `declared_topics` above covers this broker, and the
            // node may still list topics that have just been unblocked.
            if path == own_path {
                continue;
            }

            let Some(node) = session.get(&path).await? else { continue };
            if String::from_utf8_lossy(&node.data).lines().any(|line| line == name.as_str()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Publishes in an ephemeral node the topics that this server's `--apply` file has yet to create, so that
    /// other brokers don't auto-create them. Rewrites the node after each change and in each new ZooKeeper
    /// session. Returns once the list is empty.
    #[boxed]
    pub async fn publish_declared_topics(self) {
        let mut changes = self.declared_topics.0.subscribe();
        let mut sessions = self.registry.generation();
        if changes.borrow().is_empty() {
            return;
        }

        loop {
            sessions.mark_unchanged();
            let names = changes.borrow_and_update().clone();
            match self.publish(&names).await {
                Ok(()) => {}
                // Retry after `Absent` too: `publish` deletes the node of this broker's previous ZooKeeper
                // session, and that node may have expired just before.
                Err(error) if error.retriable() || matches!(error.root(), RegistryError::Absent) => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => {
                    tracing::warn!(%error, "can't tell other brokers which topics --apply declares")
                }
            }
            if names.is_empty() {
                return;
            }

            let changed = tokio::select! {
                changed = changes.changed() => changed,
                changed = sessions.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    async fn publish(&self, names: &BTreeSet<TopicName>) -> Result<(), RegistryError> {
        let list = self.list_of_missing(names);
        let session = self.registry.session();
        let path = path::declared_topics(self.me);

        // Delete and recreate the node, instead of updating it: an existing ephemeral node may belong to this
        // broker's previous session, and would vanish when that session expires. Do both in one `multi`, so
        // that no broker finds the node absent in between.
        let mut change = Vec::new();
        if session.get_latest(&path).await?.is_some() {
            change.push(Op::Delete { path: path.clone(), version: None });
        }
        if !list.is_empty() {
            session.create_if_absent(path::DECLARED_TOPICS, b"").await?;
            change.push(Op::Create { path, data: list.into_bytes(), ephemeral: true });
        }
        if !change.is_empty() {
            session.multi(&change).await?;
        }
        Ok(())
    }

    /// The content of this broker's node of declared topics: one line for each topic in `names` that doesn't
    /// exist yet. After a typical restart all topics exist, so the text is empty and no node is written.
    fn list_of_missing(&self, names: &BTreeSet<TopicName>) -> String {
        let view = self.metadata.view();
        let mut list = String::new();
        for name in names.iter().filter(|name| !view.topics.contains_key(*name)) {
            if list.len() > LIST_BYTES_MAX {
                tracing::warn!(first = %name, "--apply has so many new topics that others may auto-create some");
                break;
            }
            list.push_str(name.as_str());
            list.push('\n');
        }
        list
    }
}
