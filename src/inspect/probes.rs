//! Looks at the places where groups stand: the next record, the member's fetches, and an open transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use loggos_client::simple::FetchFrom;
use loggos_client::{ConsumerConfig, Isolation, SimpleConsumer};
use loggos_protocol::facts::{ITEMS_MAX, NextRecord, Probe, ProbeResult, Query};
use loggos_protocol::ids::{BrokerId, Offset, PartitionId, Timestamp, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::describe_producers_request::TopicRequest;
use loggos_protocol::kafka::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, ListTransactionsRequest,
};

use super::inspector::{Inspector, REQUEST_TIMEOUT, wire_text};
use super::model::group::{Group, OpenTransaction};
use super::model::stuck;

/// Probes of a broker without facts. Each fetches a whole batch.
const FETCHED_PROBES_MAX: usize = 32;
/// Batches of markers and aborted records that such a probe skips.
const FETCHES_MAX: usize = 8;

impl Inspector {
    /// Finds the next record of each lagging partition, and where its member fetches.
    pub(super) async fn probe_records(&self, groups: &mut [Group]) {
        let mut wanted: BTreeMap<BrokerId, BTreeSet<Probe>> = BTreeMap::new();
        for probe in groups.iter().flat_map(|group| &group.partitions).filter_map(|row| row.probe()) {
            if let Some(leader) = self.metadata.leader(&probe.partition.topic, probe.partition.partition) {
                wanted.entry(leader).or_default().insert(probe);
            }
        }
        let each = wanted.into_iter().map(|(leader, probes)| self.probe(leader, Vec::from_iter(probes)));
        let results: BTreeMap<Probe, ProbeResult> = join_all(each).await.into_iter().flatten().collect();
        for row in groups.iter_mut().flat_map(|group| &mut group.partitions) {
            if let Some(result) = row.probe().and_then(|probe| results.get(&probe)) {
                row.set_probed(result, self.now);
            }
        }
    }

    async fn probe(&self, leader: BrokerId, probes: Vec<Probe>) -> Vec<(Probe, ProbeResult)> {
        let mut results = Vec::new();
        if matches!(self.responsive.get(&leader), Some(None)) {
            for probe in probes.into_iter().take(FETCHED_PROBES_MAX) {
                let fetched = tokio::time::timeout(REQUEST_TIMEOUT, self.fetch_next(leader, &probe)).await;
                let Ok(next) = fetched else { break };
                results.push((probe, ProbeResult { next: next.unwrap_or_default(), fetchers: Vec::new() }));
            }
            return results;
        }
        for chunk in probes.chunks(ITEMS_MAX) {
            let query = Query { probes: chunk.to_vec(), ..Query::default() };
            let facts = self.facts(leader, &query).await.unwrap_or_default();
            results.extend(query.probes.into_iter().zip(facts.probes));
        }
        results
    }

    async fn fetch_next(&self, leader: BrokerId, probe: &Probe) -> Option<NextRecord> {
        let mut isolation = Isolation::ReadCommitted;
        let mut from = [FetchFrom { partition: probe.partition.clone(), offset: probe.offset, max_bytes: 1 }];
        for _ in 0..FETCHES_MAX {
            let config = ConsumerConfig { isolation, ..ConsumerConfig::default() };
            let consumer = SimpleConsumer::with_cluster(self.cluster.clone(), config);
            let fetched = consumer.fetch_from(leader, &from, Duration::ZERO).await.ok()?.pop()?.1.ok()?;
            match fetched.records.first() {
                Some(record) => {
                    return Some(NextRecord::Found { offset: record.offset, timestamp: record.timestamp });
                }
                None if fetched.next > from[0].offset => from[0].offset = fetched.next,
                // This is the end, unless an open transaction hides what follows.
                None if isolation == Isolation::ReadCommitted => isolation = Isolation::ReadUncommitted,
                None => return (fetched.next >= fetched.high_watermark).then_some(NextRecord::None),
            }
        }
        None
    }

    /// Finds the oldest open transaction of each partition at which a group stands still.
    pub(super) async fn probe_transactions(&self, groups: &mut [Group]) {
        let mut wanted: BTreeMap<BrokerId, BTreeMap<TopicName, BTreeSet<i32>>> = BTreeMap::new();
        for group in groups.iter().filter(|group| !group.members.is_empty()) {
            for row in group.partitions.iter().filter(|row| stuck::stalled_ms(group, row, self.now).is_some())
            {
                let leader = self.metadata.leader(&row.id.topic, row.id.partition).unwrap_or(BrokerId::NONE);
                wanted
                    .entry(leader)
                    .or_default()
                    .entry(row.id.topic.clone())
                    .or_default()
                    .insert(row.id.partition.raw());
            }
        }
        let mut open = BTreeMap::new();
        for (leader, topics) in wanted {
            open.extend(self.open_transactions(leader, topics).await);
        }
        if open.is_empty() {
            return;
        }
        self.name_transactions(&mut open).await;
        for row in groups.iter_mut().flat_map(|group| &mut group.partitions) {
            row.transaction = open.get(&row.id).cloned();
        }
    }

    async fn open_transactions(
        &self,
        leader: BrokerId,
        topics: BTreeMap<TopicName, BTreeSet<i32>>,
    ) -> Vec<(TopicPartition, OpenTransaction)> {
        let topics = topics.into_iter().map(|(name, partitions)| {
            TopicRequest::default()
                .with_name(wire_text(name.as_str()))
                .with_partition_indexes(Vec::from_iter(partitions))
        });
        let request = DescribeProducersRequest::default().with_topics(topics.collect());
        let mut open = Vec::new();
        for topic in self.ask(leader, &request).await.unwrap_or_default().topics {
            for partition in topic.partitions {
                let producers =
                    partition.active_producers.iter().filter(|one| one.current_txn_start_offset >= 0);
                let Some(oldest) = producers.min_by_key(|one| one.current_txn_start_offset) else { continue };
                let transaction = OpenTransaction {
                    producer: oldest.producer_id.0,
                    first_offset: Offset::new(oldest.current_txn_start_offset),
                    since: Timestamp::new(oldest.last_timestamp),
                    ..OpenTransaction::default()
                };
                let id =
                    TopicPartition::new(topic.name.as_str(), PartitionId::new(partition.partition_index));
                open.push((id, transaction));
            }
        }
        open
    }

    /// Adds what the transactions' coordinators know.
    async fn name_transactions(&self, open: &mut BTreeMap<TopicPartition, OpenTransaction>) {
        let producers = open.values().map(|transaction| transaction.producer.into()).collect();
        let request = ListTransactionsRequest::default().with_producer_id_filters(producers);
        for (broker, listed) in self.ask_all(&request).await {
            let ids = listed.transaction_states.into_iter().map(|state| state.transactional_id).collect();
            let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
            let states = self.ask(broker, &request).await.unwrap_or_default().transaction_states;
            for state in states.iter().filter(|state| state.transaction_state.as_str() == "Ongoing") {
                for transaction in open.values_mut().filter(|one| one.producer == state.producer_id.0) {
                    transaction.id = Some(state.transactional_id.to_string());
                    transaction.since = Timestamp::new(state.transaction_start_time_ms);
                    transaction.timeout_ms = Some(state.transaction_timeout_ms.into());
                }
            }
        }
    }
}
