//! `loggos serve --apply`: a starting server applies a file through its own broker.
//!
//! A server must be able to restart, since the cluster may need its vote and its replicas. So it only warns
//! of differences that it can't or mustn't remove, and waits out what may pass.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use loggos_client::{Admin, ClientError, Cluster, ErrorCode};
use loggos_protocol::ids::TopicName;
use loggos_protocol::printable::escape;
use tokio::time::sleep;

use super::declaration::Subject;
use super::difference::Difference;
use super::excess;
use super::execute::{self, Races};
use super::file::DeclaredFile;
use super::plan::Change;
use super::review::{Rejection, Review};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The cluster rejects the file, and will go on doing so.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct Rejected(Rejection);

/// What a starting server knows of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The first start of a server that is alone, so that every rejection is the file's fault.
    FirstAlone,
    /// The first start of one server among several. It waits for the brokers that the file needs.
    FirstOfSeveral,
    /// Others may have joined, and the cluster may have been changed by hand.
    Restart,
}

/// Why one attempt has not applied the file.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Request(#[from] ClientError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

impl DeclaredFile {
    pub fn topics(&self) -> BTreeSet<TopicName> {
        self.declaration.topics.keys().cloned().collect()
    }

    /// Returns once the file is applied, with the topics whose creation is left out. `connect` gives a new
    /// client of the server's broker.
    pub fn apply_at_start<'a>(
        &'a self,
        connect: &'a dyn Fn() -> Cluster,
        start: Start,
    ) -> LocalBoxFuture<'a, Result<BTreeSet<TopicName>, Rejected>> {
        // Boxed, so that it is compiled in this crate.
        Box::pin(self.retry(connect, start))
    }

    async fn retry(
        &self,
        connect: &dyn Fn() -> Cluster,
        start: Start,
    ) -> Result<BTreeSet<TopicName>, Rejected> {
        let mut races = Races::default();
        let mut last_logged = String::new();
        loop {
            let failure = match self.attempt(&Admin::new(connect()), start).await {
                Ok(uncreated) => return Ok(uncreated),
                Err(failure) => failure,
            };

            let (AttemptError::Request(error) | AttemptError::Rejected(Rejection { error, .. })) = &failure;
            if races.should_retry(error).await {
                continue;
            }

            let reason = match failure {
                AttemptError::Rejected(rejection) if is_lasting(&rejection, start) => {
                    return Err(Rejected(rejection));
                }
                other => other.to_string(),
            };
            if reason != last_logged {
                tracing::warn!("--apply: not ready yet, and retrying: {}", escape(&reason));
                last_logged = reason;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(&self, admin: &Admin, start: Start) -> Result<BTreeSet<TopicName>, AttemptError> {
        let review = Review::of(self, admin).await?;

        // A file that was applied before can be rejected because the cluster has changed since. Only a
        // running server lets an operator repair that.
        let mut rejected = BTreeSet::new();
        let mut uncreated = BTreeSet::new();
        for rejection in review.rejections {
            if start != Start::Restart || !is_lasting(&rejection, start) {
                return Err(rejection.into());
            }
            tracing::error!("--apply: a change is left out: {}", escape(&rejection.to_string()));
            rejected.insert(rejection.index);
            if let Change::CreateTopic(topic) = &review.changes[rejection.index] {
                uncreated.insert(topic.name.clone());
            }
        }

        // Nobody is there to accept a loss, and an operator may have raised a retention on purpose. The whole
        // topic or group waits, since its other configs were validated together with the retention.
        let loses_records = |change: &Change| match change {
            Change::AlterTopic { name, .. } => review.losses.contains_key(&Subject::Topic(name.clone())),
            Change::AlterGroup { id, .. } => review.losses.contains_key(&Subject::Group(id.clone())),
            _ => false,
        };

        for (index, change) in review.changes.iter().enumerate() {
            if rejected.contains(&index) || loses_records(change) {
                continue;
            }

            execute::make(admin, change).await?;
            for difference in Difference::of(change) {
                tracing::info!("--apply: {}", escape(&difference.to_string()));
            }
        }

        for loss in review.losses.values() {
            tracing::warn!(
                "--apply: {} Its configs stay until `loggos apply --allow-data-loss`.",
                escape(loss)
            );
        }
        let on_revocations = execute::notes_on_revocations(admin, &review.changes).await;
        for warning in review.conflicts.iter().chain(&review.notes).chain(&on_revocations) {
            tracing::warn!("--apply: {}", escape(warning));
        }
        for acl in &review.excess_acls {
            tracing::warn!("--apply: {}", escape(&excess::describe(acl)));
        }
        Ok(uncreated)
    }
}

/// Whether no wait would end a rejection.
fn is_lasting(rejection: &Rejection, start: Start) -> bool {
    let lacks_brokers = rejection.error.code() == Some(ErrorCode::INVALID_REPLICATION_FACTOR);
    rejection.is_invalid() && (!lacks_brokers || start == Start::FirstAlone)
}
