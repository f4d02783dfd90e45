//! The gate that holds a [`Feature`] back during a rolling upgrade (decision 0058).

use std::sync::atomic::Ordering;

use loggos_boxed::boxed;
use loggos_config::{Configs, GROUP_KEYS, TOPIC_KEYS};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{LifeRecord, Record};
use loggos_registry::RegistryError;

use super::{Admin, AdminError};
use crate::features::Feature;
use crate::metadata::View;

#[derive(Debug, thiserror::Error)]
pub enum FeatureError {
    #[error(
        "All brokers need the feature {} for {}, and broker {broker} lacks it; upgrade that broker and start it, \
         or reassign its replicas if it is lost.",
        feature.name(), feature.description()
    )]
    Unsupported { feature: Feature, broker: BrokerId },
    #[error(transparent)]
    Registry(#[from] RegistryError),
}

impl FeatureError {
    /// For a request to a coordinator, which clients retry.
    pub fn unavailable(self) -> AdminError {
        AdminError::new(ErrorCode::COORDINATOR_NOT_AVAILABLE, self.to_string())
    }

    /// For a config that needs the feature.
    pub(super) fn invalid_config(self) -> AdminError {
        match self {
            Self::Unsupported { .. } => AdminError::new(ErrorCode::INVALID_CONFIG, self.to_string()),
            Self::Registry(error) => error.into(),
        }
    }
}

/// The node that finalizes a feature whose state is in the registry, and must be served from then on.
const fn marker(feature: Feature) -> Option<&'static str> {
    match feature {
        Feature::GroupTypes => Some(path::GROUP_CONFIGS),
        Feature::Transactions => Some(path::TRANSACTIONS),
        _ => None,
    }
}

impl Admin {
    /// Succeeds if `feature` is finalized, or if all live brokers and all stopped ones that hold replicas
    /// support it. That finalizes a feature that has a marker.
    #[boxed]
    pub async fn require(&self, feature: Feature) -> Result<(), FeatureError> {
        if self.is_finalized(feature) {
            return Ok(());
        }

        let session = self.registry.session();
        let view = self.metadata.view();
        let Some(marker) = marker(feature) else { return self.check_support(&view, feature).await };
        if session.get_latest(marker).await?.is_none() {
            // A view without this broker may lack others too.
            if !view.brokers.contains_key(&self.me) {
                return Err(RegistryError::Expired.into());
            }
            self.check_support(&view, feature).await?;
            match feature {
                Feature::Transactions => self.registry.enable_transactions().await?,
                _ => session.create_if_absent(marker, b"").await?,
            }
        }

        self.finalized.fetch_or(1 << feature as u32, Ordering::Relaxed);
        Ok(())
    }

    /// Whether an earlier [`Admin::require`] has found or written the feature's marker.
    pub fn is_finalized(&self, feature: Feature) -> bool {
        self.finalized.load(Ordering::Relaxed) & (1 << feature as u32) != 0
    }

    /// Whether to tell clients of a feature that its first use finalizes, without a read of the registry.
    pub fn is_offered(&self, feature: Feature) -> bool {
        self.is_finalized(feature) || live_broker_without(&self.metadata.view(), feature.name()).is_none()
    }

    /// Checks the brokers as [`Admin::require`] does, and finalizes nothing.
    #[boxed]
    pub async fn check_support(&self, view: &View, feature: Feature) -> Result<(), FeatureError> {
        match self.broker_without(view, feature.name()).await? {
            Some(broker) => Err(FeatureError::Unsupported { feature, broker }),
            None => Ok(()),
        }
    }

    /// A live broker without this name in its registration, or a holder of replicas that last ran without it.
    /// One that has never run, as after an import, doesn't count.
    pub(super) async fn broker_without(
        &self,
        view: &View,
        name: &str,
    ) -> Result<Option<BrokerId>, RegistryError> {
        if let Some(live) = live_broker_without(view, name) {
            return Ok(Some(live));
        }

        for id in view.replica_counts.keys().filter(|id| !view.brokers.contains_key(id)) {
            let Some(node) = self.registry.session().get(&path::lives(*id)).await? else { continue };
            if !LifeRecord::from_bytes(&node.data).is_ok_and(|last| last.features().any(|had| had == name)) {
                return Ok(Some(*id));
            }
        }
        Ok(None)
    }

    /// Requires the features that a change of configs turns on; a new topic had no configs.
    pub(super) async fn require_for_configs(
        &self,
        before: &Configs,
        after: &Configs,
    ) -> Result<(), AdminError> {
        for key in TOPIC_KEYS.iter().chain(GROUP_KEYS) {
            if let Some(feature) = key.required_feature(before, after) {
                self.require(feature).await.map_err(FeatureError::invalid_config)?;
            }
        }
        Ok(())
    }
}

fn live_broker_without(view: &View, name: &str) -> Option<BrokerId> {
    view.brokers.keys().copied().find(|id| view.lacks(*id, name))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use loggos_config::keys::group::loggos_share_retention_hold_topics as HELD_TOPICS;
    use loggos_config::keys::topic::{confluent_value_schema_validation, loggos_schema_validation};
    use loggos_protocol::ids::TopicName;
    use loggos_registry::Registry;
    use tokio::sync::watch;

    use super::*;
    use crate::features::{SUPPORTED, TIER_STORE};
    use crate::metadata::ReplicaCounts;
    use crate::registry_races::{broker_with, two_sessions};

    /// Broker 1, in a cluster whose live brokers have these features and whose `stopped` ones hold replicas.
    fn admin(registry: &Registry, live: &[&[&str]], stopped: &[i32]) -> Admin {
        let view = View {
            brokers: (1..).map(BrokerId::new).zip(live.iter().copied().map(broker_with)).collect(),
            replica_counts: stopped.iter().map(|id| (BrokerId::new(*id), ReplicaCounts::default())).collect(),
            ..View::default()
        };
        Admin::new(
            BrokerId::new(1),
            registry.clone(),
            watch::channel(Arc::new(view)).1.into(),
            Configs::new(),
        )
    }

    #[tokio::test]
    async fn every_feature_waits_for_live_and_stopped_brokers_and_tiering_for_a_shared_store() {
        let dir = tempfile::tempdir().expect("a directory");
        let (coordinator, _, registry) = two_sessions(&dir).await;
        let new: Vec<&str> = SUPPORTED.iter().map(|(name, _)| *name).collect();
        // Broker 2 last ran an old version, 3 this one, and 4 never ran.
        let upgraded = format!(r#"{{"version":1,"life":"a","features":{new:?}}}"#);
        for (node, data) in [("", ""), ("/2", ""), ("/3", &upgraded)] {
            let path = format!("{}{node}", path::BROKER_LIVES);
            registry.session().create_if_absent(&path, data.as_bytes()).await.expect("a node");
        }
        let mixed = [admin(&registry, &[&new, &[]], &[]), admin(&registry, &[&new], &[2, 3])];
        for &feature in Feature::ALL {
            for admin in &mixed {
                let error = admin.require(feature).await.expect_err("an old broker").to_string();
                assert!(error.contains("broker 2 lacks it") && !admin.is_finalized(feature), "{error}");
            }
            admin(&registry, &[&new], &[3, 4]).require(feature).await.expect("all support it");
            let stays = matches!(feature, Feature::GroupTypes | Feature::Transactions);
            assert_eq!(mixed[0].require(feature).await.is_ok(), stays, "{feature:?}");
        }

        let none = Configs::new();
        let on = |key: &str| Configs::from([(key.to_owned(), true.to_string())]);
        let validated = on(confluent_value_schema_validation.name);
        let rejected = mixed[1].require_for_configs(&none, &validated).await;
        assert_eq!(rejected.map_err(|error| error.code), Err(ErrorCode::INVALID_CONFIG));
        assert_eq!(mixed[1].require_for_configs(&validated, &validated).await, Ok(()));
        let off = Configs::from([(confluent_value_schema_validation.name.to_owned(), false.to_string())]);
        assert_eq!(mixed[1].require_for_configs(&validated, &off).await, Ok(()));
        let released = admin(&registry, &[&new, &[Feature::SchemaValidation.name()]], &[]);
        let payload = Configs::from([(loggos_schema_validation.name.to_owned(), "payload".to_owned())]);
        assert_eq!(released.require_for_configs(&none, &validated).await, Ok(()));
        assert!(released.require_for_configs(&none, &payload).await.is_err());
        assert!(mixed[1].require_for_configs(&none, &on(HELD_TOPICS.name)).await.is_err());
        assert_eq!(mixed[1].require_for_configs(&on(HELD_TOPICS.name), &none).await, Ok(()));

        let shared = [&new[..], &[TIER_STORE]].concat();
        let tiered = on("remote.storage.enable");
        for (admin, expected) in [
            (admin(&registry, &[&new], &[]), "Ok"),
            (admin(&registry, &[&shared, &shared], &[]), "Ok"),
            (admin(&registry, &[&shared, &new], &[]), "Ok"),
            (admin(&registry, &[&new, &new], &[]), "broker 1 has none"),
            (admin(&registry, &[&shared], &[3]), "broker 3 has none"),
            (admin(&registry, &[&new, &[]], &[]), "broker 2 lacks it"),
        ] {
            let outcome = format!("{:?}", admin.check_tiering(&TopicName::new("t"), &none, &tiered).await);
            assert!(outcome.contains(expected), "{outcome}");
        }
        coordinator.shutdown().await;
    }
}
