//! Finds the replication throttles that may keep replicas out of sync.

use std::collections::BTreeSet;

use loggos_client::admin::ConfigOwner;
use loggos_protocol::ids::TopicName;

use crate::inspector::Inspector;
use crate::model::health::{self, THROTTLED_REPLICAS, Throttles};

const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

impl Inspector {
    /// The throttles of the topics that have replicas out of sync; `None` if no rate applies to any.
    pub(super) async fn throttles(&self) -> Option<Throttles> {
        let lagging = self.metadata.topics.iter();
        let lagging = lagging.filter(|(_, topic)| topic.partitions.values().any(health::is_under_replicated));
        let owners = Vec::from_iter(lagging.map(|(name, _)| ConfigOwner::Topic(name.clone())));

        let mut topics = BTreeSet::new();
        for (name, configs) in self.configs(&owners, &THROTTLED_REPLICAS).await {
            if configs.iter().any(|config| config.value.as_ref().is_some_and(|list| !list.is_empty())) {
                topics.insert(TopicName::new(name));
            }
        }
        if topics.is_empty() {
            return None;
        }

        let mut rates = Vec::new();
        for broker in self.responsive.keys() {
            let configs = self.configs(&[ConfigOwner::Broker(*broker)], &RATES).await;
            rates
                .extend(configs.values().flatten().filter_map(|one| one.value.as_ref()?.parse::<i64>().ok()));
        }

        let bytes_per_second = rates.into_iter().min().filter(|rate| *rate < i64::MAX)?;
        Some(Throttles { topics, bytes_per_second })
    }
}
