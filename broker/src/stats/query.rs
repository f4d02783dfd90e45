//! Answers a client's query for statistics. Each statistic belongs to a topic, a group or the cluster, and is
//! omitted unless the client may describe that resource.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use loggos_protocol::acl::Resource;
use loggos_protocol::facts::{
    BrokerFacts, ExtraFacts, Facts, GroupFacts, ITEMS_MAX, Points, Probe, ProbeResult, Query, RetentionTrial,
    Series,
};
use loggos_protocol::ids::{BrokerId, GroupId, Offset, TopicPartition};
use loggos_protocol::kafka::strays::StraySummary;
use loggos_registry::clock;

use super::{LagHistory, StatsCollector, history, shares, strays};
use crate::config::TopicConfig;

/// The most history series in one query, because each series costs a pass over the history.
const SERIES_MAX: usize = 8;
/// When a tool asks about a consumer's position in a partition (a probe), at most this many connections with
/// that consumer's client id and host are reported. With more than one, it is unclear anyway which is the
/// consumer in question.
const FETCHERS_MAX: usize = 8;

pub(crate) type MayDescribe = Box<dyn Fn(Resource<'_>) -> bool + Send + Sync>;

impl StatsCollector {
    pub(crate) async fn query_facts(self: Arc<Self>, query: Query, may: MayDescribe) -> Facts {
        let mut facts = self.overview(&query, &may);
        for id in query.groups.iter().take(ITEMS_MAX).filter(|id| may(Resource::group(id.as_str()))) {
            facts.groups.extend(self.group(id, &may).await.map(|group| (id.clone(), group)));
        }
        if !query.probes.is_empty() || !query.series.is_empty() {
            let from_disk = move || (self.probe(&query.probes, &may), self.read_history(&query, &may));
            (facts.probes, facts.history) = tokio::task::spawn_blocking(from_disk).await.unwrap_or_default();
        }
        facts
    }

    pub(crate) async fn query_extra_facts(&self, query: &Query, may: &MayDescribe) -> ExtraFacts {
        let mut extra = ExtraFacts::default();
        extra.responder = Some(self.table.me());
        extra.lacks_quorum = !self.has_quorum();
        extra.lacks_rates = !self.meter.lock().has_rates;
        extra.has_unconfirmed_clock = clock::confirmed().is_none();
        if may(Resource::CLUSTER) {
            let (offsets, limit) = (self.groups.offset_usage(), self.groups.limits().offsets);
            extra.group_offsets = Some((offsets.count, offsets.capacity(limit)));
            extra.group_offset_bytes = Some((offsets.bytes, limit.bytes));
            extra.cluster_mismatch = self.registry.session().cluster_mismatch();
            extra.external_coordinator.clone_from(&self.external_coordinator);
            extra.absent_hosts = self.absent_hosts();
            extra.slow_lookups = crate::dns_lookups::problems(self.table.me(), &self.metadata.view());
            extra.differing_defaults = self.metadata.view().topic_defaults.differences();
            extra.expiring_certificates = self.authentication.expiring_certificates();
            extra.bad_links = self.metadata.view().bad_links();
            extra.unknown_cordoned_dirs =
                self.table.dirs().unknown_among(&self.table.configs().cordoned_log_dirs);

            let kept = strays::needing_attention(&self.table);
            extra.strays = StraySummary::by_cause(kept.iter().map(|one| &one.facts));
        }

        if may(Resource::CLUSTER) && self.shows_clients() {
            extra.refused_clients = self.refused.recent(Instant::now());
        }

        if !query.probes.is_empty() && self.shows_clients() {
            extra.first_fetches = self.first_fetches(&query.probes, may);
        }

        if !query.retention_trials.is_empty() {
            extra.trial_starts = self.trial_starts(&query.retention_trials, may).await;
        }

        let mut quarantined = self.groups.quarantine.subjects(Instant::now());
        quarantined.retain(|subject| subject.is_visible(may));
        extra.quarantined = quarantined.iter().map(ToString::to_string).collect();

        let shared_topics = LazyLock::new(|| self.metadata.view().shared_dead_letter_topics());
        for id in query.groups.iter().take(ITEMS_MAX).filter(|id| may(Resource::group(id.as_str()))) {
            if let Some(mut paces) = self.groups.paces(id).await {
                paces.retain(|(partition, _)| may(Resource::topic(partition.topic.as_str())));
                extra.paces.insert(id.clone(), paces);
            }
            if self.metadata.view().group_paused_until(id, clock::now).is_some()
                && let Ok(mut pause) = self.groups.pause_status(id).await
                && pause.until.is_some()
            {
                pause.restrict(may);
                extra.pauses.insert(id.clone(), pause);
            }
            if self.groups.has_connected_outsider(id).await {
                extra.standalone_groups.insert(id.clone());
            }

            let mut queue = self.shares.queue_facts(id, &|topic| may(Resource::topic(topic)));
            queue.shares_dead_letter_topic =
                queue.dead_letter_topic.as_ref().is_some_and(|topic| shared_topics.contains(topic));
            extra.queues.insert(id.clone(), queue);

            let mut partitions = Vec::from_iter(self.shares.statuses(id).into_iter().map(shares::facts));
            partitions.retain(|(partition, _)| may(Resource::topic(partition.topic.as_str())));
            if !partitions.is_empty() {
                extra.shares.insert(id.clone(), partitions);
            }
        }
        extra
    }

    /// A dry run of retention: for each of `trials`, which names a partition and limits on age and size, the
    /// log start offset that those limits would give. A partition with records in tiered storage is omitted,
    /// because tiered objects expire at other boundaries than segments.
    async fn trial_starts(
        &self,
        trials: &[RetentionTrial],
        may: &MayDescribe,
    ) -> Vec<(TopicPartition, Offset)> {
        let mut logs = Vec::new();
        for RetentionTrial { partition: id, millis, bytes } in trials.iter().take(ITEMS_MAX) {
            let Some(partition) = self.table.get(&id.topic, id.partition) else { continue };
            let has_parts = partition.remote.head().is_some_and(|head| head.root.is_some());
            if has_parts || !partition.leads() || !may(Resource::topic(id.topic.as_str())) {
                continue;
            }

            let mut config = TopicConfig::clone(&partition.config());
            config.cleanup_policy.delete = true;
            config.retention_ms = *millis;
            config.retention_bytes = *bytes;
            logs.push((id.clone(), Arc::clone(partition.log()), config));
        }

        let now = clock::now();
        let try_all = move || {
            logs.into_iter()
                .map(|(id, log, config)| (id, log.retention().start_under(&config, now)))
                .collect()
        };
        tokio::task::spawn_blocking(try_all).await.unwrap_or_default()
    }

    fn absent_hosts(&self) -> BTreeMap<BrokerId, String> {
        let view = self.metadata.view();
        let mut hosts = view.topic_defaults.hosts.clone();
        hosts.retain(|id, host| !view.brokers.contains_key(id) && !host.is_empty());
        hosts
    }

    fn shows_clients(&self) -> bool {
        self.table.configs().loggos_facts_clients_enable
    }

    fn overview(&self, query: &Query, may: &MayDescribe) -> Facts {
        let mut facts = Facts { now: clock::local(), ..Facts::default() };
        if may(Resource::CLUSTER) {
            let version = env!("CARGO_PKG_VERSION").to_owned();
            let connections = self.clients.open().len();
            facts.broker = Some(BrokerFacts { version, started: self.started, connections });
            facts.clients = (query.clients && self.shows_clients()).then(|| self.clients());
        }

        facts.leaderless = self.leaderless.lock().clone().into_iter().collect();
        facts.leaderless.retain(|(partition, _)| may(Resource::topic(partition.topic.as_str())));
        if query.traffic {
            facts.traffic = self.meter.lock().rates.clone();
            facts.traffic.retain(|topic, _| may(Resource::topic(topic.as_str())));
        }
        facts
    }

    async fn group(&self, id: &GroupId, may: &MayDescribe) -> Option<GroupFacts> {
        let mut group = self.groups.facts(id).await?;
        group.commits.retain(|topic, _| may(Resource::topic(topic.as_str())));
        group.dropped_commits.retain(|topic, _| may(Resource::topic(topic.as_str())));
        group.unsubscribed.retain(|topic| may(Resource::topic(topic.as_str())));
        group.stall_ms = self.metadata.view().group_config(id, &self.table.configs()).loggos_group_stall_ms;
        group.is_bookmark = Some(self.metadata.view().is_bookmark(id));

        let LagHistory { trend, ends } = self.lag_histories.lock().get(id).cloned().unwrap_or_default();
        group.trend = trend;
        group.ends = ends;
        group.ends.retain(|topic, _| may(Resource::topic(topic.as_str())));

        if !self.shows_clients() {
            group.departures.clear();
        }
        Some(group)
    }

    fn probe(&self, probes: &[Probe], may: &MayDescribe) -> Vec<ProbeResult> {
        let clients = self.shows_clients().then(|| self.clients.by_name());
        let result = |probe: &Probe| {
            let partition = self.table.get(&probe.partition.topic, probe.partition.partition);
            let partition = partition.filter(|found| may(Resource::topic(found.topic().as_str())))?;
            let connections = probe.client.as_ref().and_then(|name| clients.as_ref()?.get(name));
            let fetchers = connections
                .into_iter()
                .flatten()
                .filter_map(|one| one.fetcher(partition.topic_id(), partition.id()));
            let fetchers = fetchers.take(FETCHERS_MAX).collect();

            let evicted = self.cold.estimate_next_record(&partition, probe.offset);
            let next = evicted.unwrap_or_else(|| self.next_records.find(&partition, probe.offset));
            Some(ProbeResult { next, fetchers })
        };
        probes.iter().take(ITEMS_MAX).map(|probe| result(probe).unwrap_or_default()).collect()
    }

    /// For each of `probes`, which names a partition and a client (by id and host), the offset of that
    /// client's first fetch of the partition. If several connections match, returns the highest offset, so
    /// that a lag computed from it is never too high, and raises no false alert.
    fn first_fetches(&self, probes: &[Probe], may: &MayDescribe) -> Vec<Option<Offset>> {
        let clients = self.clients.by_name();
        let first_fetch = |probe: &Probe| {
            let partition = self.table.get(&probe.partition.topic, probe.partition.partition);
            let partition = partition.filter(|found| may(Resource::topic(found.topic().as_str())))?;
            let connections = clients.get(probe.client.as_ref()?)?;
            connections.iter().filter_map(|one| one.first_fetch(partition.topic_id(), partition.id())).max()
        };
        probes.iter().take(ITEMS_MAX).map(first_fetch).collect()
    }

    fn read_history(&self, query: &Query, may: &MayDescribe) -> Vec<Points> {
        let series = &query.series[..query.series.len().min(SERIES_MAX)];
        let Some(dir) = self.history_dir.get() else { return Vec::new() };
        if series.is_empty() {
            return Vec::new();
        }

        let found = history::read(dir, series, query.hours, clock::now()).into_iter().zip(series);
        found.map(|(points, series)| if may(resource(series)) { points } else { Points::new() }).collect()
    }
}

fn resource(series: &Series) -> Resource<'_> {
    match series {
        Series::BytesIn(Some(topic)) | Series::BytesOut(Some(topic)) => Resource::topic(topic.as_str()),
        Series::LagRecords(group) | Series::LagSeconds(group) => Resource::group(group.as_str()),
        Series::BytesIn(None) | Series::BytesOut(None) | Series::DiskUsed => Resource::CLUSTER,
    }
}
