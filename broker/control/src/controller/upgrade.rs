//! Feature gates for rolling upgrades: checks that all brokers support a feature (decision 0058).

use loggos_boxed::boxed;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{LifeRecord, Record};
use loggos_registry::RegistryError;

use super::Admin;
use crate::metadata::ClusterView;

#[derive(Debug, thiserror::Error)]
pub enum FeatureError {
    #[error(
        "All brokers need the feature {feature}, and broker {broker} lacks it; upgrade that broker and start it, \
         or reassign its replicas if it is lost."
    )]
    Unsupported { feature: &'static str, broker: BrokerId },
    #[error(transparent)]
    Registry(#[from] RegistryError),
}

impl Admin {
    /// Succeeds if the live brokers of `view` advertise `feature`, and the stopped brokers that hold replicas
    /// did so in their last run. A broker that has never run, as after an import, doesn't count.
    #[boxed]
    pub async fn require(&self, view: &ClusterView, feature: &'static str) -> Result<(), FeatureError> {
        if let Some(broker) = view.brokers.keys().copied().find(|id| view.lacks(*id, feature)) {
            return Err(FeatureError::Unsupported { feature, broker });
        }

        for &broker in view.replica_counts.keys().filter(|id| !view.brokers.contains_key(id)) {
            let Some(node) = self.registry.session().get(&path::lives(broker)).await? else { continue };
            let last_run = LifeRecord::from_bytes(&node.data);
            if !last_run.is_ok_and(|last| last.features().any(|had| had == feature)) {
                return Err(FeatureError::Unsupported { feature, broker });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use loggos_config::Configs;
    use loggos_protocol::ids::TopicName;
    use loggos_registry::Registry;
    use tokio::sync::watch;

    use super::*;
    use crate::features::TIER_STORE;
    use crate::metadata::ReplicaCounts;
    use crate::registry_races::{broker_with, two_sessions};

    /// Broker 1, in a cluster whose live brokers have these features and whose `stopped` ones hold replicas.
    fn admin(registry: &Registry, live: &[&[&str]], stopped: &[i32]) -> Admin {
        let view = ClusterView {
            brokers: (1..).map(BrokerId::new).zip(live.iter().copied().map(broker_with)).collect(),
            replica_counts: stopped.iter().map(|id| (BrokerId::new(*id), ReplicaCounts::default())).collect(),
            ..ClusterView::default()
        };
        Admin::new(
            BrokerId::new(1),
            registry.clone(),
            watch::channel(Arc::new(view)).1.into(),
            Configs::new(),
        )
    }

    #[tokio::test]
    async fn a_feature_waits_for_live_and_stopped_brokers_and_tiering_for_a_shared_store() {
        const NEXT: &str = "loggos.next";
        let dir = tempfile::tempdir().expect("a directory");
        let (coordinator, _, registry) = two_sessions(&dir).await;
        // Broker 2 last ran a release that recorded no features, broker 3 a release with the feature, and
        // broker 4 never ran.
        let upgraded = format!(r#"{{"version":1,"life":"a","features":["{NEXT}"]}}"#);
        for (node, data) in [("", ""), ("/2", ""), ("/3", &upgraded)] {
            let path = format!("{}{node}", path::BROKER_LIVES);
            registry.session().create_if_absent(&path, data.as_bytes()).await.expect("a node");
        }

        for (admin, expected) in [
            (admin(&registry, &[&[NEXT], &[]], &[]), Some(2)),
            (admin(&registry, &[&[NEXT]], &[2, 3]), Some(2)),
            (admin(&registry, &[&[NEXT]], &[3, 4]), None),
        ] {
            let lacking = match admin.require(&admin.metadata.view(), NEXT).await {
                Ok(()) => None,
                Err(FeatureError::Unsupported { broker, .. }) => Some(broker.raw()),
                Err(error) => panic!("{error}"),
            };
            assert_eq!(lacking, expected);
        }

        let none = Configs::new();
        let tiered = Configs::from([("remote.storage.enable".to_owned(), true.to_string())]);
        for (admin, expected) in [
            (admin(&registry, &[&[]], &[]), "Ok"),
            (admin(&registry, &[&[TIER_STORE], &[TIER_STORE]], &[]), "Ok"),
            (admin(&registry, &[&[TIER_STORE], &[]], &[]), "Ok"),
            (admin(&registry, &[&[], &[]], &[]), "broker 1 has none"),
            (admin(&registry, &[&[TIER_STORE]], &[3]), "broker 3 has none"),
        ] {
            let outcome = format!("{:?}", admin.check_tiering(&TopicName::new("t"), &none, &tiered).await);
            assert!(outcome.contains(expected), "{outcome}");
        }
        coordinator.shutdown().await;
    }
}
