//! ACLs, the configs of users, client ids and addresses, and the brokers' client reports.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_protocol::acl::{AclEntry, ResourcePattern};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::access::{self, AclRecord, CLIENT_REPORTS, ClientReport};
use loggos_protocol::registry::record::Record;

use crate::{Op, Registry, RegistryError, Znode, clock};

/// Concurrent reads.
const READS: usize = 128;

impl Registry {
    /// The paths of all nodes in the subtrees of ACLs, users and quotas.
    #[boxed]
    pub async fn access_paths(&self) -> Result<Vec<String>, RegistryError> {
        let mut all = Vec::new();
        let mut parents = access::ROOTS.map(str::to_owned).to_vec();
        while !parents.is_empty() {
            let lists = futures::stream::iter(parents).map(|parent| async move {
                let names = self.session.children(&parent).await?;
                Ok::<Vec<String>, RegistryError>(
                    names.iter().map(|name| format!("{parent}/{name}")).collect(),
                )
            });
            let level = lists.buffered(READS).try_concat().await?;
            // The nodes of ACLs have no children, so they are not listed.
            parents = level.iter().filter(|path| access::pattern_at(path).is_none()).cloned().collect();
            all.extend(level);
        }
        Ok(all)
    }

    /// Reads many nodes of any size, pipelined.
    #[boxed]
    pub async fn nodes(&self, paths: Vec<String>) -> Result<Vec<(String, Option<Znode>)>, RegistryError> {
        let read = |path: String| async move { self.session.get(&path).await.map(|node| (path, node)) };
        futures::stream::iter(paths).map(read).buffered(READS).try_collect().await
    }

    /// A pattern's entries, and the version of their node if there is one.
    ///
    /// # Errors
    /// `Malformed`.
    #[boxed]
    pub async fn acls(
        &self,
        pattern: &ResourcePattern,
    ) -> Result<(Vec<AclEntry>, Option<i32>), RegistryError> {
        Ok(match self.session.get_latest(&access::acl_path(pattern)).await? {
            None => (Vec::new(), None),
            Some(node) if node.data.is_empty() => (Vec::new(), Some(node.version)),
            Some(node) => (AclRecord::from_bytes(&node.data)?.acls, Some(node.version)),
        })
    }

    /// Replaces a pattern's entries if their node still has this version, and notifies Kafka's brokers.
    ///
    /// # Errors
    /// `Conflict` after a concurrent change.
    #[boxed]
    pub async fn set_acls(
        &self,
        pattern: &ResourcePattern,
        record: &AclRecord,
        version: Option<i32>,
    ) -> Result<(), RegistryError> {
        let path = access::acl_path(pattern);
        let op = match version {
            None => {
                self.create_parents(&path).await?;
                Op::create(path, record.to_bytes())
            }
            Some(_) if record.acls.is_empty() => Op::Delete { path, version },
            Some(_) => Op::Set { path, data: record.to_bytes(), version },
        };

        self.session.multi(&[op]).await.map_err(|error| match error.root() {
            RegistryError::Exists | RegistryError::Absent | RegistryError::Conflict => {
                RegistryError::Conflict
            }
            _ => error,
        })?;

        let (parent, change) = access::acl_notification(pattern);
        let prefix = format!("{parent}/acl_changes_");
        self.create_parents(&prefix).await?;
        self.session.create_numbered(&prefix, change.as_bytes()).await
    }

    /// Removes old notifications of ACL changes.
    #[boxed]
    pub async fn purge_acl_notifications(&self) -> Result<(), RegistryError> {
        self.purge_notifications(access::LITERAL_CHANGES).await?;
        self.purge_notifications(access::PREFIXED_CHANGES).await
    }

    /// Creates the missing ancestors of `path`, without data.
    #[boxed]
    pub async fn create_parents(&self, path: &str) -> Result<(), RegistryError> {
        for (end, _) in path.match_indices('/').skip(1) {
            if self.session.created_at(&path[..end]).await?.is_none() {
                self.session.create_if_absent(&path[..end], &[]).await?;
            }
        }
        Ok(())
    }

    /// Replaces a broker's client report.
    #[boxed]
    pub async fn set_client_report(
        &self,
        broker: BrokerId,
        report: &ClientReport,
    ) -> Result<(), RegistryError> {
        let path = format!("{CLIENT_REPORTS}/{broker}");
        let data = report.to_bytes();
        match self.session.set(&path, &data, None).await {
            Err(RegistryError::Absent) => {
                self.create_parents(&path).await?;
                self.session.create_if_absent(&path, &data).await
            }
            written => written.map(drop),
        }
    }

    /// The brokers' client reports, without their expired parts.
    ///
    /// # Errors
    /// `Malformed`.
    #[boxed]
    pub async fn client_reports(&self) -> Result<BTreeMap<BrokerId, ClientReport>, RegistryError> {
        let mut reports = BTreeMap::new();
        let now = clock::now().raw();
        for name in self.session.children(CLIENT_REPORTS).await? {
            let found = self.record::<ClientReport>(&format!("{CLIENT_REPORTS}/{name}")).await?;
            let Ok(id) = name.parse() else { continue };
            let Some((mut report, _)) = found else { continue };

            report.refusals.retain(|one| one.last_seen_ms > now - ClientReport::REFUSALS_KEPT_MS);
            report.is_truncated &= !report.refusals.is_empty();
            reports.insert(BrokerId::new(id), report);
        }
        Ok(reports)
    }
}
