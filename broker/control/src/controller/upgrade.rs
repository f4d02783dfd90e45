//! What a rolling upgrade holds back until all brokers support it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use loggos_boxed::boxed;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{LifeRecord, Record};
use loggos_registry::RegistryError;

use super::{Admin, AdminError};
use crate::features::SHARE_VERSION;
use crate::metadata::View;

impl Admin {
    /// Succeeds once all brokers support share groups, streams groups and group configs, and from then on.
    /// Nothing of these may be stored before, because an older broker can't read it.
    ///
    /// # Errors
    /// `COORDINATOR_NOT_AVAILABLE`, which clients retry.
    #[boxed]
    pub async fn require_group_features(&self) -> Result<(), AdminError> {
        if self.has_group_features.load(Ordering::Relaxed) {
            return Ok(());
        }
        let unavailable = |message| AdminError::new(ErrorCode::COORDINATOR_NOT_AVAILABLE, message);
        let failed = |error: RegistryError| unavailable(error.to_string());
        let session = self.registry.session();
        if session.get(path::GROUP_CONFIGS).await.map_err(failed)?.is_none() {
            let view = self.metadata.view();
            let brokers = self.broker_features(&view).await.map_err(|error| unavailable(error.message))?;
            if let Some((old, _)) = brokers.iter().find(|(_, features)| !features.contains(SHARE_VERSION)) {
                return Err(unavailable(format!(
                    "Share groups, streams groups and group configs need the feature {SHARE_VERSION} on all \
                     brokers, and broker {old} lacks it; upgrade that broker and start it."
                )));
            }
            session.create_if_absent(path::GROUP_CONFIGS, b"").await.map_err(failed)?;
        }
        self.has_group_features.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether to report those features as finalized, without a read of the registry.
    pub fn has_group_features(&self) -> bool {
        self.has_group_features.load(Ordering::Relaxed)
            || self.metadata.view().brokers.values().all(|broker| broker.features.contains(SHARE_VERSION))
    }

    /// The features of the live brokers, and those that the other holders of replicas had when they last ran.
    pub(super) async fn broker_features(
        &self,
        view: &View,
    ) -> Result<Vec<(BrokerId, BTreeSet<String>)>, AdminError> {
        let partitions = view.topics.values().flat_map(|topic| topic.partitions.values());
        let holders = partitions.flat_map(|partition| &partition.replicas).copied();
        let down: BTreeSet<_> = holders.filter(|id| !view.brokers.contains_key(id)).collect();
        let mut all: Vec<_> = view.brokers.iter().map(|(id, live)| (*id, live.features.clone())).collect();
        for id in down {
            let node = self.registry.session().get_many(&[path::lives(id)]).await?.pop().flatten();
            let last = node.and_then(|node| LifeRecord::from_bytes(&node.data).ok());
            all.push((id, last.iter().flat_map(LifeRecord::features).map(str::to_owned).collect()));
        }
        Ok(all)
    }
}
