//! Turns the reads of a fetch session's partitions into a response.
//!
//! Nothing here needs a `BrokerContext` or an async runtime, so the cluster simulation can use this module
//! too.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, Offset, PartitionId};
use loggos_protocol::kafka::fetch_response::{FetchEncoder, FetchedPartition, Part, Transactions};
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::messages::fetch_response::NodeEndpoint;
use loggos_protocol::kafka::{ErrorCode, RequestHeader};

use super::session::{CachedFetchSession, CachedPartition, FetchPartitionKey, IdleOffsets, is_full};
use crate::api::{READ_COMMITTED, leader_hints};
use crate::log::LogSlice;
use crate::partition::{LogReadResult, Partition, ReadRequest};

pub type FetchResult = (FetchedPartition<LogSlice>, Transactions);

#[inline]
pub fn without_records(partition: PartitionId, error: ErrorCode) -> FetchResult {
    let none = Offset::new(-1);
    let result = FetchedPartition {
        partition,
        error,
        high_watermark: none,
        log_start: none,
        diverging: None,
        leader: None,
        preferred: None,
        records: None,
    };
    (result, Transactions { last_stable_offset: none, aborted: None })
}

fn idle_result(partition: PartitionId, idle: IdleOffsets, read_committed: bool) -> FetchResult {
    let IdleOffsets { high_watermark, last_stable_offset, log_start } = idle;
    let (empty, _) = without_records(partition, ErrorCode::NONE);
    let transactions = Transactions { last_stable_offset, aborted: read_committed.then(Vec::new) };
    (FetchedPartition { high_watermark, log_start, ..empty }, transactions)
}

/// Converts `read`, the outcome of reading `partition` on this broker (`me`), to the partition's entry in a
/// Fetch response.
#[inline]
pub fn result_of(
    id: PartitionId,
    partition: &Partition,
    request: &ReadRequest,
    read: Result<LogReadResult, ErrorCode>,
    me: BrokerId,
) -> FetchResult {
    let (mut result, mut transactions) = without_records(id, ErrorCode::NONE);
    match read {
        Ok(read) => {
            result.high_watermark = read.high_watermark;
            result.log_start = read.log_start;
            result.diverging = read.diverging;
            result.records = read.slice;

            let aborted = read.aborted.iter().map(|aborted| (aborted.producer_id, aborted.first_offset));
            transactions.aborted = request.read_committed.then(|| aborted.collect());
            transactions.last_stable_offset = read.last_stable_offset;
        }
        Err(code) => {
            result.error = code;
            if code == ErrorCode::OFFSET_OUT_OF_RANGE {
                result.log_start = if request.origin.is_consumer() {
                    partition.log_start()
                } else {
                    partition.log().log_start()
                };
                transactions.last_stable_offset = partition.replica.last_stable_offset();
                result.high_watermark = partition.high_watermark();
            } else if code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                result.leader = leader_hints::successor(partition, me);
            } else if code == ErrorCode::FENCED_LEADER_EPOCH {
                // The client's leader epoch is outdated, so send the current leader and epoch (KIP-951), even
                // if the leader is this broker.
                result.leader = Some(partition.replica.leader());
            }
        }
    }
    (result, transactions)
}

#[inline]
pub fn has_more_than_offsets(result: &FetchedPartition<LogSlice>) -> bool {
    result.records.is_some()
        || result.diverging.is_some()
        || result.preferred.is_some()
        || !result.error.is_none()
}

/// The result's high watermark and log start offset. An incremental response includes a partition without
/// records if this pair has changed. The last stable offset needn't be compared, because it moves only
/// together with one of the two.
pub(super) const fn offsets(result: &FetchedPartition<LogSlice>) -> (Offset, Offset) {
    (result.high_watermark, result.log_start)
}

/// Keeps the results that the response includes, and notes their offsets as sent.
#[inline]
pub fn select_for_response(
    session: &mut CachedFetchSession,
    results: &mut BTreeMap<FetchPartitionKey, FetchResult>,
    is_full: bool,
) {
    if !is_full {
        // An incremental response omits unchanged partitions.
        results.retain(|key, (result, _)| {
            let last_sent = session.get(key).and_then(|cached| cached.last_sent);
            has_more_than_offsets(result) || last_sent != Some(offsets(result))
        });
    }

    for (key, (result, _)) in results.iter() {
        if let Some(cached) = session.get_mut(key) {
            cached.last_sent = Some(offsets(result));
        }
    }
}

/// Cuts off the incomplete batch at the end of each partition's records. The fetcher would discard those
/// bytes and fetch them again, and be charged twice against its quota. Returns the total size of the
/// remaining records.
pub fn keep_whole_batches(
    session: &CachedFetchSession,
    results: &mut BTreeMap<FetchPartitionKey, FetchResult>,
) -> usize {
    let mut bytes = 0;
    for (key, (result, _)) in results {
        let Some(slice) = &mut result.records else { continue };
        if let Some(partition) = session.get(key).and_then(|cached| cached.partition.as_ref()) {
            partition.log().drop_partial_batch(slice);
        }
        bytes += slice.len();
    }
    bytes
}

/// Advances each partition's cursor, the offset at which the next response to a follower continues, past the
/// records in `results`. The records must be whole batches.
#[inline]
pub fn advance_cursors(session: &mut CachedFetchSession, results: &BTreeMap<FetchPartitionKey, FetchResult>) {
    for (key, (result, _)) in results {
        if let Some(slice) = &result.records
            && let Some(CachedPartition { partition: Some(partition), cursor, .. }) = session.get_mut(key)
        {
            let stays = cursor.advance(partition.log().offset_after(slice));
            // `stays` is false if the follower asked for only one response with records of this partition.
            // The partition then leaves the session until the follower adds it again.
            if !stays {
                session.remove(key);
            }
        }
    }
}

/// Encodes the Fetch response. `endpoints` are the addresses of the leaders that `results` point the client
/// to (KIP-951).
#[inline]
pub fn encode_response(
    header: &RequestHeader,
    body: &FetchRequest,
    session: &CachedFetchSession,
    mut results: BTreeMap<FetchPartitionKey, FetchResult>,
    endpoints: &[NodeEndpoint],
) -> Vec<Part<LogSlice>> {
    // A consumer's full fetch is answered in the order of its request, which the session has. Any other
    // response lists the partitions in `results`, because a follower's partition may already have been
    // removed from the session.
    let result_keys;
    let listed: Vec<_> = if is_full(body) && !session.is_follower {
        let named = session.in_request_order().map(|cached| (&cached.key, cached.idle));
        named.filter(|(key, idle)| idle.is_some() || results.contains_key(*key)).collect()
    } else {
        result_keys = Vec::from_iter(results.keys().cloned());
        result_keys.iter().map(|key| (key, None)).collect()
    };
    let topics = Vec::from_iter(listed.chunk_by(|(one, _), (next, _)| is_same_topic(one, next)));

    let read_committed = body.isolation_level == READ_COMMITTED;
    let mut encoder = FetchEncoder::new(header, ErrorCode::NONE, session.id, topics.len());
    for topic in topics {
        let partitions = topic.iter().map(|&(key @ (.., partition), idle)| {
            let idle = || idle.map(|idle| idle_result(*partition, idle, read_committed));
            results.remove(key).or_else(idle).expect("a listed partition is idle or has a result")
        });
        let ((name, id, _), _) = topic[0];
        encoder.topic(name, *id, partitions);
    }
    encoder.finish(endpoints)
}

fn is_same_topic((name, id, _): &FetchPartitionKey, (other_name, other_id, _): &FetchPartitionKey) -> bool {
    id == other_id && name == other_name
}
