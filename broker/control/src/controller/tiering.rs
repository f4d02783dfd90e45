//! Which topics may be tiered, and which are by default. The rules for a topic's configs are Kafka's
//! (KIP-405, KIP-950).

use std::collections::BTreeSet;

use loggos_config::keys::topic::remote_storage_enable;
use loggos_config::{Configs, TopicConfig};
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_protocol::kafka::ErrorCode;

use super::{Admin, AdminError, FeatureError, TopicPlacement, placement};
use crate::features::TIER_STORE;
use crate::group::offsets_topic;
use crate::metadata::{ClusterView, PlacementEligibility};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum TieringError {
    #[error(
        "Tiered storage in a cluster needs a store that all brokers share, and broker {0} has none; start it \
         with --tier URL."
    )]
    NoSharedStore(BrokerId),
    #[error("The offsets topic cannot be tiered.")]
    OffsetsTopic,
    #[error(
        "It is invalid to disable remote storage without deleting remote data. If you want to keep the remote \
         data and turn to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. If \
         you want to disable remote storage and delete all remote data, please set \
         `remote.storage.enable=false,remote.log.delete.on.disable=true`."
    )]
    Disabled,
    #[error(
        "Invalid value {local} for configuration local.{key}: Value must not be more than {key} property \
         value: {total}"
    )]
    LocalRetention { key: &'static str, local: i64, total: i64 },
}

impl From<TieringError> for AdminError {
    fn from(error: TieringError) -> Self {
        Self::new(ErrorCode::INVALID_CONFIG, error.to_string())
    }
}

/// For a topic with tiered storage, rejects new replicas on `brokers` that lack the cluster's shared remote
/// store, and so couldn't read the topic's offloaded segments.
pub(super) fn check_tier_store<'a>(
    view: &ClusterView,
    configs: &Configs,
    brokers: impl IntoIterator<Item = &'a BrokerId>,
) -> Result<(), AdminError> {
    if !remote_storage_enable.is_enabled(configs) {
        return Ok(());
    }

    let lacks_store = |id: &&BrokerId| view.brokers.len() > 1 && view.lacks(**id, TIER_STORE);
    let Some(broker) = brokers.into_iter().find(lacks_store) else { return Ok(()) };
    Err(AdminError::new(
        ErrorCode::INVALID_REPLICA_ASSIGNMENT,
        TieringError::NoSharedStore(*broker).to_string(),
    ))
}

/// A broker without the shared remote store that would have to hold a replica of a new topic: the manual
/// assignment names it, or too few brokers have the store. `None` if the topic can avoid all such brokers.
fn unavoidable_without_store(view: &ClusterView, assignment: &TopicPlacement) -> Option<BrokerId> {
    let fitness = PlacementEligibility::new(view);
    let without = fitness.without_tier();
    match assignment {
        TopicPlacement::Automatic { factor, .. } => {
            let with_store = placement::takers(view).difference(without).count();
            let suffice = usize::try_from(*factor).is_ok_and(|factor| factor <= with_store);
            if suffice { None } else { without.first().copied() }
        }
        TopicPlacement::Explicit(assigned) => {
            assigned.iter().flat_map(|(_, replicas)| replicas).copied().find(|id| without.contains(id))
        }
    }
}

impl Admin {
    /// Enables tiered storage for a new topic if this broker has `--tier`, the request doesn't set
    /// `remote.storage.enable`, and the topic's brokers have the shared store.
    pub(super) async fn tier_by_default(
        &self,
        topic: &TopicName,
        assignment: &TopicPlacement,
        configs: &mut Configs,
    ) -> Result<(), AdminError> {
        let view = self.metadata.view();
        let has_store = view.brokers.get(&self.me).is_some_and(|me| me.features.contains(TIER_STORE));
        if !has_store
            || topic.as_str() == offsets_topic::TOPIC
            || configs.contains_key(remote_storage_enable.name)
        {
            return Ok(());
        }

        let checked = match unavoidable_without_store(&view, assignment) {
            Some(broker) => Err(TieringError::NoSharedStore(broker).into()),
            None => self.check_brokers(topic).await,
        };
        match checked {
            Ok(()) => {
                configs.insert(remote_storage_enable.name.to_owned(), true.to_string());
            }
            Err(error) if error.code != ErrorCode::INVALID_CONFIG => return Err(error),
            Err(reason) => tracing::warn!(%topic, %reason, "a new topic isn't tiered"),
        }
        Ok(())
    }

    /// Checks a change of a topic's tiering configs. For a new topic, `before` is empty.
    pub(super) async fn check_tiering(
        &self,
        topic: &TopicName,
        before: &Configs,
        after: &Configs,
    ) -> Result<(), AdminError> {
        let is_tiered = |configs: &Configs| remote_storage_enable.is_enabled(configs);
        if !is_tiered(before) && !is_tiered(after) {
            return Ok(());
        }

        let view = self.metadata.view();
        check_configs(after, &TopicConfig::new(after, &view.broker_config(self.me, &self.start)))?;
        if is_tiered(before) {
            return Ok(());
        }

        if topic.as_str() == offsets_topic::TOPIC {
            return Err(TieringError::OffsetsTopic.into());
        }
        self.check_brokers(topic).await
    }

    /// Checks that the brokers can tier the topic. Only a single-broker cluster may tier without a shared
    /// store. A live broker without the store is ignored if it has no replica of the topic, since it will
    /// never get one.
    async fn check_brokers(&self, topic: &TopicName) -> Result<(), AdminError> {
        let mut view = ClusterView::clone(&self.metadata.view());
        let has_others = view.brokers.keys().chain(view.replica_counts.keys()).any(|id| *id != self.me);

        let partitions = view.topics.get(topic).into_iter().flat_map(|known| known.partitions.values());
        let own: BTreeSet<BrokerId> = partitions.flat_map(|partition| &partition.replicas).copied().collect();
        let without = PlacementEligibility::new(&view).without_tier().clone();
        if without.len() < view.brokers.len() {
            for avoided in without.difference(&own) {
                view.brokers.remove(avoided);
                view.replica_counts.remove(avoided);
            }
        }

        match self.require(&view, TIER_STORE).await {
            Err(FeatureError::Unsupported { broker, .. }) if has_others => {
                Err(TieringError::NoSharedStore(broker).into())
            }
            Err(FeatureError::Registry(error)) => Err(error.into()),
            Ok(()) | Err(FeatureError::Unsupported { .. }) => Ok(()),
        }
    }
}

/// Checks the configs of a topic that has or had tiered storage. `given` are the topic's own configs, and
/// `config` the effective values. A local retention above the total retention is rejected only if the topic
/// itself sets it. If it comes from a broker default, the shorter total retention simply applies.
fn check_configs(given: &Configs, config: &TopicConfig) -> Result<(), TieringError> {
    if !config.remote_storage_enable {
        return if config.remote_log_delete_on_disable { Ok(()) } else { Err(TieringError::Disabled) };
    }

    let limits = [
        ("retention.ms", config.local_retention_ms, config.retention_ms),
        ("retention.bytes", config.local_retention_bytes, config.retention_bytes.map(u64::cast_signed)),
    ];
    for (key, local, total) in limits {
        if let Some(total) = total
            && (local == -1 || local > total)
            && given.contains_key(&format!("local.{key}"))
        {
            return Err(TieringError::LocalRetention { key, local, total });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use loggos_config::BrokerConfig;

    use super::*;

    #[test]
    fn a_topics_own_local_retention_is_within_its_retention() {
        let defaults = Configs::from([("log.local.retention.ms".to_owned(), "5000".to_owned())]);
        let broker = BrokerConfig::from_startup(defaults).expect("valid");
        for (words, is_valid) in [
            ("retention.ms=10", true),
            ("retention.ms=10 local.retention.ms=10", true),
            ("retention.ms=10 local.retention.ms=-2", true),
            ("retention.ms=-1 local.retention.ms=-1 local.retention.bytes=7", true),
            ("retention.ms=10 local.retention.ms=11", false),
            ("local.retention.ms=-1", false),
            ("retention.bytes=6 local.retention.bytes=7", false),
            ("remote.storage.enable=false", false),
            ("remote.storage.enable=false remote.log.delete.on.disable=true local.retention.ms=-1", true),
        ] {
            let pairs = ["remote.storage.enable=true"].into_iter().chain(words.split(' '));
            let pairs = pairs.filter_map(|pair| pair.split_once('='));
            let given: Configs = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            assert_eq!(
                check_configs(&given, &TopicConfig::new(&given, &broker)).is_ok(),
                is_valid,
                "{words}"
            );
        }
    }
}
