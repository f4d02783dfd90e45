//! The `loggos_*` families of topics, groups and clients, with bounded numbers of series. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use loggos_broker::client_metrics::Values;
use loggos_broker::facts::{TopicTotals, Totals};
use loggos_protocol::facts::ClientFacts;

use super::exposition::Exposition;
use crate::inspect::model::group::Group;
use crate::inspect::model::stuck;

/// Topics with series of their own.
const TOPICS_MAX: usize = 1000;
/// Groups, and pairs of a group and a topic, with series. Those that are stuck or lag most have them.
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
        let sum = labelled.entry(if index < TOPICS_MAX { name.as_str() } else { OTHERS }).or_default();
        sum.traffic += topic.traffic;
        sum.log_bytes += topic.log_bytes;
    }
    for (name, TopicTotals { traffic, log_bytes }) in labelled {
        let labels = [("topic", name)];
        out.add("loggos_records_in_total", &labels, traffic.records_in);
        out.add("loggos_bytes_in_total", &labels, traffic.bytes_in);
        out.add("loggos_bytes_out_total", &labels, traffic.bytes_out);
        out.add("loggos_log_bytes", &labels, log_bytes);
    }
    out.add("loggos_replication_bytes_out_total", &[], totals.traffic.replication_bytes_out);
}

pub fn add_clients(out: &mut Exposition, clients: &[ClientFacts]) {
    let mut connections: BTreeMap<[&str; 2], usize> = BTreeMap::new();
    for client in clients {
        let library =
            [&client.software, &client.version].map(|name| if name.is_empty() { "unknown" } else { name });
        let has_room = connections.len() < LIBRARIES_MAX || connections.contains_key(&library);
        *connections.entry(if has_room { library } else { [OTHERS; 2] }).or_default() += client.connections;
    }
    for ([software, version], count) in connections {
        out.add("loggos_clients", &[("software", software), ("version", version)], count);
    }
}

pub fn add_pushed(out: &mut Exposition, clients: &BTreeMap<String, Values>) {
    let values = clients.iter().flat_map(|(id, values)| values.iter().map(move |value| (id, value)));
    for (id, (metric, value)) in values.take(PUSHED_MAX) {
        out.add("loggos_client_metric", &[("client_id", id), ("metric", metric)], value);
    }
}

pub fn add_groups(out: &mut Exposition, groups: &mut [Group]) {
    groups.sort_by_cached_key(|group| {
        (stuck::reasons(group).is_empty(), group.members.is_empty(), Reverse(group.summary.lag))
    });
    for group in groups.iter().take(GROUPS_MAX) {
        let label = ("group", group.summary.group.as_str());
        out.add("loggos_group_members", &[label], group.members.len());
        out.add_known("loggos_group_rebalances_total", &[label], group.rebalances);
        for reason in stuck::reasons(group) {
            out.add("loggos_group_stuck", &[label, ("reason", reason)], 1);
        }
    }
    let lags =
        groups.iter().flat_map(|group| group.lag_by_topic().map(move |(topic, lag)| (group, topic, lag)));
    for (group, topic, lag) in lags.take(GROUPS_MAX) {
        let labels = [("group", group.summary.group.as_str()), ("topic", topic.as_str())];
        out.add("loggos_group_lag_records", &labels, lag.records);
        out.add("loggos_group_lag_records_max", &labels, lag.records_max);
        out.add_known("loggos_group_lag_seconds", &labels, lag.seconds);
    }
}
