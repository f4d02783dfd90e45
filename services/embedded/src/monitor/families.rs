//! The `loggos_*` families of topics, groups and clients, with bounded numbers of series. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use loggos_broker::client_metrics::ClientMetricValues;
use loggos_broker::share_delivery::{SharePartitionManager, counters};
use loggos_broker::stats::{TopicTotals, Totals};
use loggos_inspect::model::group::Group;
use loggos_inspect::model::{share, stuck};
use loggos_protocol::facts::{ClientFacts, ShareFacts};
use loggos_protocol::ids::Timestamp;
use loggos_runtime::exposition::Exposition;

loggos_metrics::declare! {
    LOG_BYTES: Gauge(Bytes) = "loggos_log_bytes", "Bytes of a topic's logs that this broker keeps";
    REPLICATION_BYTES_OUT_TOTAL: Counter(Bytes) = "loggos_replication_bytes_out_total",
        "Bytes of the batches that followers fetched";
    CLIENTS: Gauge(Count) = "loggos_clients", "Connections by the client library that they name";
    CLIENT_METRIC: Gauge(Number) = "loggos_client_metric",
        "The latest value that clients of this id have pushed (KIP-714)";
    GROUP_MEMBERS: Gauge(Count) = "loggos_group_members", "Members of a group";
    GROUP_REBALANCES_TOTAL: Counter(Count) = "loggos_group_rebalances_total",
        "Rebalances of a group since this broker became its coordinator";
    GROUP_STUCK: Gauge(Number) = "loggos_group_stuck",
        "1 while a group is stuck for this reason; `loggos group describe` explains it";
    GROUP_LAG_RECORDS: Gauge(Count) = "loggos_group_lag_records",
        "Offsets between a group's commits and the ends of a topic's partitions";
    GROUP_LAG_RECORDS_MAX: Gauge(Count) = "loggos_group_lag_records_max",
        "The lag of the partition in which a group lags most";
    GROUP_LAG_SECONDS: Gauge(Seconds) = "loggos_group_lag_seconds",
        "How long the oldest record at which a group stands in a topic has waited";
    SHARE_ACQUIRED: Gauge(Count) = "loggos_share_acquired_records",
        "Records of a topic that the members of a share group hold";
    SHARE_WAITING: Gauge(Count) = "loggos_share_waiting_records",
        "Records of a topic that wait for another attempt of a share group, or with order for a member";
    SHARE_BLOCKED: Gauge(Count) = "loggos_share_blocked_records",
        "Records of a topic that wait until a share group has finished another of their key";
    SHARE_ARCHIVING: Gauge(Count) = "loggos_share_archiving_records",
        "Records of a topic whose dead letter is not written yet";
    SHARE_DEAD_LETTERS: Gauge(Count) = "loggos_share_dead_letters",
        "A share group's dead letters since its last redrive";
    SHARE_OLDEST_OPEN: Gauge(Seconds) = "loggos_share_oldest_open_seconds",
        "How long ago a share group's oldest open record was first delivered; 0 without one";
}

/// Topics with series of their own.
const TOPICS_MAX: usize = 1000;
/// Groups, and pairs of a group and a topic, with series. Stuck and lagging groups come first.
const GROUPS_MAX: usize = 2000;
/// Client libraries with series of their own.
const LIBRARIES_MAX: usize = 100;
/// Series of the metrics that clients push.
const PUSHED_MAX: usize = 5000;
/// The label under which the remaining topics and libraries are summed.
const OTHERS: &str = "(others)";

pub fn add_traffic(out: &mut Exposition, totals: &Totals) {
    let mut labelled: BTreeMap<&str, TopicTotals> = BTreeMap::new();
    for (index, (name, topic)) in totals.topics.iter().enumerate() {
        let label = if index < TOPICS_MAX { name.as_str() } else { OTHERS };
        let sum = labelled.entry(label).or_default();
        sum.traffic += topic.traffic;
        sum.log_bytes += topic.log_bytes;
    }

    for (name, TopicTotals { traffic, log_bytes }) in labelled {
        let labels = [("topic", name)];
        for (metric, total) in traffic.topic_metrics() {
            out.add(metric, &labels, total);
        }
        out.add(&LOG_BYTES, &labels, log_bytes);
    }
    out.add(&REPLICATION_BYTES_OUT_TOTAL, &[], totals.traffic.replication_bytes_out);
}

pub fn add_clients(out: &mut Exposition, clients: &[ClientFacts]) {
    let mut connections: BTreeMap<[&str; 2], usize> = BTreeMap::new();
    for client in clients {
        let library =
            [&client.software, &client.version].map(|name| if name.is_empty() { "unknown" } else { name });
        let has_capacity = connections.len() < LIBRARIES_MAX || connections.contains_key(&library);
        let labels = if has_capacity { library } else { [OTHERS; 2] };
        *connections.entry(labels).or_default() += client.connections;
    }

    for ([software, version], count) in connections {
        out.add(&CLIENTS, &[("software", software), ("version", version)], count);
    }
}

pub fn add_pushed(out: &mut Exposition, clients: &BTreeMap<String, ClientMetricValues>) {
    let values = clients.iter().flat_map(|(id, values)| values.iter().map(move |value| (id, value)));
    for (id, (metric, value)) in values.take(PUSHED_MAX) {
        out.add(&CLIENT_METRIC, &[("client_id", id), ("metric", metric)], value);
    }
}

pub fn add_groups(out: &mut Exposition, groups: &mut [Group]) {
    groups.sort_by_cached_key(|group| {
        (stuck::reasons(group).is_empty(), group.members.is_empty(), Reverse(group.summary.lag))
    });
    for group in groups.iter().take(GROUPS_MAX) {
        let label = ("group", group.summary.group.as_str());
        out.add(&GROUP_MEMBERS, &[label], group.members.len());
        out.add_known(&GROUP_REBALANCES_TOTAL, &[label], group.rebalances);
        for reason in stuck::reasons(group) {
            out.add(&GROUP_STUCK, &[label, ("reason", reason)], 1);
        }
    }

    let consuming = groups.iter().filter(|group| !group.is_bookmark());
    let lags = consuming.flat_map(|group| group.lag_by_topic().map(move |(topic, lag)| (group, topic, lag)));
    for (group, topic, lag) in lags.take(GROUPS_MAX) {
        let labels = [("group", group.summary.group.as_str()), ("topic", topic.as_str())];
        out.add(&GROUP_LAG_RECORDS, &labels, lag.records);
        out.add(&GROUP_LAG_RECORDS_MAX, &labels, lag.records_max);
        out.add_known(&GROUP_LAG_SECONDS, &labels, lag.seconds);
    }
}

/// What has become of share groups' records. A count of 0 is there too, so that an alert sees it increase.
pub fn add_share_totals(out: &mut Exposition, shares: &SharePartitionManager) {
    for (group, topics) in shares.totals() {
        for (topic, tally) in topics {
            for (metric, count) in counters(&tally) {
                out.add(metric, &[("group", group.as_str()), ("topic", topic.as_str())], count);
            }
        }
    }
}

/// The open records of share groups, in the topics where a leader has reported them.
pub fn add_shares(out: &mut Exposition, groups: &[Group], now: Timestamp) {
    for group in groups.iter().filter(|group| group.dead_letters.is_some()).take(GROUPS_MAX) {
        out.add_known(&SHARE_DEAD_LETTERS, &[("group", group.summary.group.as_str())], group.dead_letters);
    }

    let consuming = groups.iter().filter(|group| !group.is_bookmark());
    let topics = consuming.flat_map(|group| group.by_topic().map(move |(topic, rows)| (group, topic, rows)));
    let reported = topics.filter(|(.., rows)| rows.iter().any(|row| row.share.is_some()));
    for (group, topic, rows) in reported.take(GROUPS_MAX) {
        let labels = [("group", group.summary.group.as_str()), ("topic", topic.as_str())];
        let sum = |of: fn(&ShareFacts) -> u64| {
            rows.iter().filter_map(|row| row.share.as_ref()).map(of).sum::<u64>()
        };
        out.add(&SHARE_ACQUIRED, &labels, sum(|facts| facts.acquired));
        out.add(&SHARE_WAITING, &labels, sum(|facts| facts.waiting));
        if share::is_ordered(group) {
            out.add(&SHARE_BLOCKED, &labels, sum(|facts| facts.blocked.unwrap_or(0)));
        }
        out.add(&SHARE_ARCHIVING, &labels, sum(|facts| facts.archiving));
        let oldest = rows.iter().filter_map(|row| share::oldest_open_seconds(row, now)).max();
        out.add(&SHARE_OLDEST_OPEN, &labels, oldest.unwrap_or(0));
    }
}
