//! Collects what the forecast of full disks needs: the topics' rates, sizes and retention.

use std::collections::BTreeMap;

use loggos_client::admin::ConfigOwner;
use loggos_protocol::facts::{Facts, Series};
use loggos_protocol::ids::{BrokerId, TopicName, TopicPartition};

use crate::inspector::Inspector;
use crate::model::forecast::{self, Forecast, Replica, Retention};
use crate::model::log_dir::LogDirs;

/// The history from which rates are taken.
const HISTORY_HOURS: u32 = 24;
/// The most series that a broker serves in one query.
const SERIES_MAX: usize = 8;
/// Topics whose configs are described in one request.
const TOPICS_AT_ONCE: usize = 200;

type ByTopic = BTreeMap<TopicName, f64>;

impl Inspector {
    /// For each broker, the disk that will fill first. `facts` have the present traffic.
    pub(super) async fn forecasts(
        &self,
        dirs: &BTreeMap<BrokerId, LogDirs>,
        facts: &BTreeMap<BrokerId, Facts>,
    ) -> BTreeMap<BrokerId, Forecast> {
        let Some(total_rate) = self.total_rate().await else { return BTreeMap::new() };

        let mut partition_bytes = BTreeMap::<&TopicPartition, f64>::new();
        for (id, size) in dirs.values().flat_map(|dirs| &dirs.replicas) {
            // One more byte gives the empty partitions of a new topic equal shares.
            let largest = partition_bytes.entry(id).or_default();
            *largest = largest.max(*size as f64 + 1.0);
        }
        let mut topic_bytes = ByTopic::new();
        for (id, bytes) in &partition_bytes {
            *topic_bytes.entry(id.topic.clone()).or_default() += bytes;
        }

        let rates = self.topic_rates(total_rate, &topic_bytes, facts).await;
        let retentions = self.retentions(&rates).await;

        // A partition has the share of its topic's traffic that it has of its topic's size.
        let replica = |(id, size): &(TopicPartition, i64)| {
            let share = partition_bytes.get(id)? / topic_bytes.get(&id.topic)?;
            Some(Replica {
                topic: id.topic.clone(),
                bytes: *size as f64,
                bytes_per_second: rates.get(&id.topic)? * share,
                retention: *retentions.get(&id.topic)?,
            })
        };
        let of_broker = |(broker, dirs): (&BrokerId, &LogDirs)| {
            let forecasts = dirs.file_systems.iter().filter_map(|disk| {
                let replicas: Vec<Replica> = disk.replicas.iter().filter_map(replica).collect();
                forecast::forecast(disk.free as f64, &replicas)
            });
            Some((*broker, forecasts.min_by(|one, other| one.seconds_left.total_cmp(&other.seconds_left))?))
        };
        dirs.iter().filter_map(of_broker).collect()
    }

    /// The bytes per second that the cluster can expect; `None` without traffic, or with too short a history.
    async fn total_rate(&self) -> Option<f64> {
        if !self.has_facts() {
            return None;
        }
        let history = self.summed_history(vec![Series::BytesIn(None)], HISTORY_HOURS).await;
        forecast::expected_rate(history.first()?).filter(|rate| *rate > 0.0)
    }

    /// The rates of the busiest and of the largest topics come from their own histories. The others share the
    /// rest of `total_rate` by their present traffic.
    async fn topic_rates(
        &self,
        total_rate: f64,
        bytes: &ByTopic,
        facts: &BTreeMap<BrokerId, Facts>,
    ) -> ByTopic {
        let mut present = ByTopic::new();
        for (topic, partitions) in facts.values().flat_map(|facts| &facts.traffic) {
            *present.entry(topic.clone()).or_default() +=
                partitions.values().map(|one| one.bytes_in).sum::<f64>();
        }
        present.retain(|_, rate| *rate > 0.0);

        let mut measured = [leading_topics(&present), leading_topics(bytes)].concat();
        measured.sort();
        measured.dedup();

        let mut rates = ByTopic::new();
        for topics in measured.chunks(SERIES_MAX) {
            let series = topics.iter().map(|topic| Series::BytesIn(Some(topic.clone()))).collect();
            for (topic, history) in topics.iter().zip(self.summed_history(series, HISTORY_HOURS).await) {
                rates.insert(topic.clone(), forecast::expected_rate(&history).unwrap_or(0.0));
            }
        }

        present.retain(|topic, _| !rates.contains_key(topic));
        let rest = (total_rate - rates.values().sum::<f64>()).max(0.0);
        let present_sum: f64 = present.values().sum();
        rates.extend(present.into_iter().map(|(topic, rate)| (topic, rest * rate / present_sum)));
        rates
    }

    async fn retentions(&self, topics: &ByTopic) -> BTreeMap<TopicName, Retention> {
        let owners: Vec<ConfigOwner> = topics.keys().cloned().map(ConfigOwner::Topic).collect();
        let mut retentions = BTreeMap::new();
        for owners in owners.chunks(TOPICS_AT_ONCE) {
            for (name, configs) in self.configs(owners, &forecast::KEYS).await {
                retentions.insert(TopicName::new(name), Retention::new(&configs));
            }
        }
        retentions
    }
}

/// The topics with the greatest values, as many as one query takes.
fn leading_topics(values: &ByTopic) -> Vec<TopicName> {
    let mut sorted = Vec::from_iter(values);
    sorted.sort_by(|(_, a), (_, b)| b.total_cmp(a));
    sorted.into_iter().take(SERIES_MAX).map(|(topic, _)| topic.clone()).collect()
}
