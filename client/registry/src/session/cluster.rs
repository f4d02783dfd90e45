//! Keeps a broker's sessions out of any tree but its cluster's. An ensemble that has lost its data, or serves
//! another cluster, would look as if all topics, ACLs and revocations were gone.
//!
//! A session can't move to another tree, so one check when it opens covers all its requests.

use loggos_protocol::registry::path;
use loggos_protocol::registry::record::ClusterIdRecord;
use parking_lot::RwLock;

use super::established::Established;
use super::{Session, read};
use crate::{RegistryError, record_of};

#[derive(Default)]
pub(super) struct ClusterBinding {
    /// `None` while any tree will do.
    id: RwLock<Option<String>>,
    /// Why the last session that the ensemble granted was not used.
    mismatch: RwLock<Option<String>>,
}

impl ClusterBinding {
    pub async fn check(&self, session: &Established) -> Result<(), RegistryError> {
        let Some(id) = self.id.read().clone() else { return Ok(()) };

        // A server that lags may not have the id yet.
        session.sync().await?;
        let found = record_of::<ClusterIdRecord>(read(&session.client, path::CLUSTER_ID).await?)?;
        let mismatch = mismatch(&id, found.map(|(record, _)| record.id));
        self.mismatch.write().clone_from(&mismatch);
        mismatch.map_or(Ok(()), |reason| Err(RegistryError::Other { reason }))
    }

    pub fn has_mismatch(&self) -> bool {
        self.mismatch.read().is_some()
    }

    /// For an ensemble that has taken the old session back, or no longer responds and may return with another
    /// tree.
    pub fn forget_mismatch(&self) {
        *self.mismatch.write() = None;
    }
}

/// Why a tree with the id `found` is not that of the cluster `id`; `None` if it is.
pub(crate) fn mismatch(id: &str, found: Option<String>) -> Option<String> {
    let found = found.unwrap_or_else(|| "none".to_owned());
    (found != id)
        .then(|| format!("this broker belongs to the cluster {id}, and the coordinator's is {found}"))
}

impl Session {
    /// Uses no later session whose tree has another cluster id, or none. The caller has checked this one.
    pub fn bind_to_cluster(&self, id: &str) {
        *self.shared.dialer.cluster.id.write() = Some(id.to_owned());
    }

    /// Says which cluster the ensemble serves, while that keeps an ended session from being replaced.
    pub fn cluster_mismatch(&self) -> Option<String> {
        self.shared.dialer.cluster.mismatch.read().clone()
    }
}
