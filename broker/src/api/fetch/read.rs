//! Reads a fetch session's partitions as slices of segment files, and waits for more data.
//!
//! A partition is read for every response as long as it has records at the fetch offset that the consumer or
//! follower may see. Once the fetcher has caught up, the partition isn't read until it notifies the session
//! of a change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Operation::{ClusterAction, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::fetch_response::FetchedPartition;
use tokio::task::JoinError;
use tokio::time::Instant;

use super::backlog::ConsumerBacklog;
use super::redirect;
use super::result::{
    FetchResult, has_more_than_offsets, offsets, result_of, select_for_response, without_records,
};
use super::session::{
    CachedFetchSession, CachedPartition, FetchPartition, FetchPartitionKey, FetchSlotIndex, IdleOffsets,
};
use crate::api::BrokerContext;
use crate::log::LogSlice;
use crate::offsets_topic;
use crate::partition::{self, FetchOrigin, Partition};
use crate::security::ClientAccess;

/// A read that waits for a download from tiered storage is repeated at this interval, so that the download
/// stays queued.
const COLD_POLL: Duration = Duration::from_secs(1);
/// A fetch that has no records yet and waits for tiered storage waits at least this long, even with a shorter
/// `max_wait_ms`, so that the client doesn't refetch in a busy loop. Kafka's `remote.fetch.max.wait.ms` is
/// similar.
const COLD_WAIT_MIN: Duration = Duration::from_millis(500);

/// The limits and options that decide what a Fetch response contains.
pub(crate) struct FetchParams<'a> {
    /// The most partitions that may have records in the response.
    pub max_slices: usize,
    pub max_bytes: usize,
    pub min_bytes: usize,
    /// Once the response has this many bytes, no further partition is added.
    pub enough_bytes: usize,
    pub origin: FetchOrigin,
    /// Whether the request is from a consumer whose Fetch version allows reading from a follower.
    pub accepts_follower: bool,
    pub read_committed: bool,
    /// The consumer's rack, for fetching from the nearest replica (KIP-392).
    pub rack: Option<&'a str>,
    /// Whether a new high watermark ends a follower's wait, because the follower's own consumers wait for it.
    pub sends_high_watermark: bool,
    /// Whether the response lists every partition, as opposed to only the changed partitions.
    pub is_full: bool,
    pub avoids_empty_pairs: bool,
    /// Whether the client is throttled, and so gets no records.
    pub is_over_quota: bool,
    pub access: &'a ClientAccess,
}

/// What the read of one partition has found.
struct PartitionRead {
    result: FetchResult,
    /// Whether the log has records at the fetch offset that this consumer or follower may read.
    is_behind: bool,
    waits_for_tier: bool,
}

impl PartitionRead {
    /// The partition's offsets, if the fetcher has caught up and the response has nothing else to report.
    fn idle_offsets(&self) -> Option<IdleOffsets> {
        let (result, transactions) = &self.result;
        let is_idle = !self.is_behind && !self.waits_for_tier && !has_more_than_offsets(result);
        is_idle.then_some(IdleOffsets {
            high_watermark: result.high_watermark,
            last_stable_offset: transactions.last_stable_offset,
            log_start: result.log_start,
        })
    }
}

/// The running totals of a response that is being built: its bytes of records, and in `slices` the number of
/// partitions with records.
#[derive(Default)]
struct FetchResponseSize {
    bytes: usize,
    slices: usize,
    /// Whether the read of any partition has waited for tiered storage.
    is_pending: bool,
}

impl FetchParams<'_> {
    /// Whether a response that has `bytes` of records from `slices` partitions may get the records of another
    /// partition. Partitions that don't fit come first in the next response.
    const fn has_slot(&self, bytes: usize, slices: usize) -> bool {
        slices < self.max_slices && bytes < self.enough_bytes
    }
}

/// Adds or updates `requested` in the session, and looks up its local replica, if there is one. Returns the
/// partition's index in the session.
pub(super) fn look_up(
    context: &BrokerContext,
    session: &mut CachedFetchSession,
    requested: FetchPartition,
) -> FetchSlotIndex {
    session.set(requested, |requested| find_replica(context, requested))
}

pub(super) fn find_replica(context: &BrokerContext, requested: &FetchPartition) -> Option<Arc<Partition>> {
    context.replica(requested.topic(), requested.partition).ok()
}

/// Reads the session's partitions that may have changed, and waits for more records until there are enough,
/// `deadline` passes or `overtaken` completes. `overtaken` signals that a later request is waiting, and is
/// ignored while the response is empty and waits for tiered storage.
///
/// For a consumer's full fetch, the results omit the partitions in which the consumer has caught up. Their
/// offsets are in [`CachedPartition::idle`].
pub(super) async fn collect(
    context: &BrokerContext,
    session: &mut CachedFetchSession,
    limits: &FetchParams<'_>,
    deadline: Instant,
    overtaken: impl Future<Output = ()>,
) -> BTreeMap<FetchPartitionKey, FetchResult> {
    let mut overtaken = std::pin::pin!(overtaken);
    let mut results: BTreeMap<FetchPartitionKey, FetchResult> = BTreeMap::new();
    let mut size = FetchResponseSize::default();
    let mut cold_deadline = None;
    loop {
        let must_respond = read_due(context, session, limits, &mut results, &mut size);
        let is_only_pending = size.is_pending && size.bytes == 0 && !limits.is_over_quota;
        let deadline = if is_only_pending {
            *cold_deadline.get_or_insert_with(|| deadline.max(Instant::now() + COLD_WAIT_MIN))
        } else {
            deadline
        };
        if must_respond
            || (size.bytes >= limits.min_bytes && !is_only_pending)
            || size.slices >= limits.max_slices
            || Instant::now() >= deadline
        {
            break;
        }

        let watch = Arc::clone(&session.watch);
        tokio::select! {
            biased;
            () = &mut overtaken, if !is_only_pending => break,
            () = watch.moved() => {}
            () = tokio::time::sleep_until(deadline) => break,
            () = async { tokio::time::sleep(COLD_POLL).await }, if size.is_pending => {}
        }
        session.take_moved();
    }

    select_for_response(session, &mut results, limits.is_full);
    results
}

/// Reads once each partition that the session has marked for reading, and adds the outcomes to `results`.
/// Returns whether the response must be sent at once, for example because of an error.
fn read_due(
    context: &BrokerContext,
    session: &mut CachedFetchSession,
    limits: &FetchParams<'_>,
    results: &mut BTreeMap<FetchPartitionKey, FetchResult>,
    FetchResponseSize { bytes, slices, is_pending }: &mut FetchResponseSize,
) -> bool {
    session.take_moved();
    let mut must_respond = false;
    let mut skipped = Vec::new();
    let mut due = session.take_due().into_iter();
    loop {
        // Deferred partitions are those whose records didn't fit into an earlier response. They have waited
        // longest, so they are read first while the response has room.
        let deferred = if limits.has_slot(*bytes, *slices) { session.next_deferred() } else { None };
        let Some(token) = deferred.or_else(|| due.next()) else { break };

        let Some(mut cached) = session.slot(token) else { continue };
        let is_closed = cached.partition.as_deref().is_some_and(Partition::is_closed);
        if is_closed {
            look_up(context, session, cached.requested.clone());
            cached = session.slot(token).expect("a partition keeps its slot");
        }

        if let Some((FetchedPartition { records: Some(slice), high_watermark, .. }, _)) =
            results.get(&cached.key)
        {
            let end = cached.partition.as_deref().map(Partition::high_watermark);
            if !is_closed && end == Some(*high_watermark) {
                session.make_due(token);
                continue;
            }
            // An earlier pass has already read this partition, but the partition has changed since. Take the
            // old records out of the totals, because the read below replaces them.
            *bytes -= slice.len();
            *slices -= 1;
        }

        let has_slot = limits.has_slot(*bytes, *slices);
        let left = if has_slot { limits.max_bytes.saturating_sub(*bytes) } else { 0 };
        let read = match limits.origin {
            FetchOrigin::Follower(follower, _) => {
                read_for_follower(context, cached, follower, left, *bytes == 0, limits)
            }
            _ => read_for_consumer(context, cached, left, *bytes == 0, limits),
        };

        let cached = session.slot_mut(token).expect("a partition keeps its slot");
        cached.idle = if limits.is_full && limits.origin.is_consumer() { read.idle_offsets() } else { None };
        if cached.idle.is_some() {
            cached.last_sent = Some(offsets(&read.result.0));
            results.remove(&cached.key);
            continue;
        }

        let key = cached.key.clone();
        let PartitionRead { result: (result, transactions), is_behind, waits_for_tier } = read;
        *is_pending |= waits_for_tier;
        // An error ends the fetch's wait, except an error from tiered storage. That error is sent only at the
        // deadline, because the client would repeat the failing fetch immediately.
        must_respond |= !result.error.is_none() && !waits_for_tier;
        must_respond |= result.diverging.is_some() || result.preferred.is_some();
        // Respond now if a size limit has cut off this partition's records, since waiting would add none.
        must_respond |= result.records.as_ref().is_some_and(LogSlice::has_more);
        must_respond |= limits.sends_high_watermark && cached.last_sent != Some(offsets(&result));

        let len = result.records.as_ref().map_or(0, LogSlice::len);
        if *bytes == 0 && len > 0 {
            session.served_first(key.clone());
        }
        *bytes += len;
        *slices += usize::from(result.records.is_some());
        if has_slot && *bytes >= limits.enough_bytes {
            session.filled_by = Some(key.clone());
        }

        // Read the partition again next time if it had records, or after an error, which leaves open whether
        // the fetcher has caught up.
        if len > 0 || !result.error.is_none() {
            session.make_due(token);
        } else if is_behind && has_slot {
            // A consumer's next batch didn't fit behind the response's other records. That batch can come
            // only in a later response, so don't delay it by waiting for `min_bytes`.
            must_respond |= *bytes > 0 && !waits_for_tier && limits.origin.is_consumer();
            skipped.push(token);
        } else if is_behind {
            session.defer(token);
        }
        results.insert(key, (result, transactions));
    }

    session.defer_first(&skipped);
    must_respond
}

/// Reads a partition for a consumer. `left` is the response's remaining room in bytes. If the response has no
/// records yet (`is_first`), it gets at least one batch, however large, unless the consumer is over its quota
/// or is redirected to a replica in its rack.
fn read_for_consumer(
    context: &BrokerContext,
    cached: &CachedPartition,
    left: usize,
    is_first: bool,
    limits: &FetchParams<'_>,
) -> PartitionRead {
    let mut read = read(context, cached, left, is_first && !limits.is_over_quota, limits);
    if let Some(rack) = limits.rack {
        redirect::redirect(context, cached, rack, &mut read.result.0);
    }
    read
}

/// Reads a partition for a follower. While the response has room, each partition gets at least one batch, so
/// that busy partitions can't keep the others out of sync.
fn read_for_follower(
    context: &BrokerContext,
    cached: &CachedPartition,
    follower: BrokerId,
    left: usize,
    is_first: bool,
    limits: &FetchParams<'_>,
) -> PartitionRead {
    let is_throttled = cached
        .partition
        .as_ref()
        .is_some_and(|partition| partition.leader.is_throttled_for(context.me, follower));
    let (left, at_least_one) = if is_throttled && !context.table.may_send_throttled() {
        (0, false)
    } else {
        (left, is_first || left > 0)
    };

    let read = read(context, cached, left, at_least_one, limits);
    if is_throttled {
        context.table.sent_throttled(read.result.0.records.as_ref().map_or(0, LogSlice::len));
    }
    read
}

/// Authorizes and reads one partition, for a response with `left` bytes of room. With `at_least_one`, the
/// first batch is returned even if it is larger.
fn read(
    context: &BrokerContext,
    cached: &CachedPartition,
    left: usize,
    at_least_one: bool,
    limits: &FetchParams<'_>,
) -> PartitionRead {
    let CachedPartition { partition, requested, .. } = cached;
    if !may_read(context, requested, partition.as_deref(), limits) {
        let result = without_records(requested.partition, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        return PartitionRead { result, is_behind: false, waits_for_tier: false };
    }
    let Some(partition) = partition else {
        let absent = context.absent(requested.topic(), requested.partition);
        let (mut result, transactions) = without_records(requested.partition, absent.code);
        result.leader = absent.leader;
        return PartitionRead { result: (result, transactions), is_behind: false, waits_for_tier: false };
    };

    let read_request = cached.read_request(limits.origin, limits.read_committed, left, at_least_one);
    let read = read_replica(context, partition, read_request, requested.current_leader_epoch, limits);
    let waits_for_tier = match &read {
        Ok(read) => read.is_pending,
        Err(code) => {
            *code == ErrorCode::KAFKA_STORAGE_ERROR && requested.offset < partition.log().log_start()
        }
    };
    let is_behind = read.as_ref().is_ok_and(|read| is_behind(partition, &read_request, read));

    let (mut result, transactions) =
        result_of(requested.partition, partition, &read_request, read, context.me);
    if limits.avoids_empty_pairs
        && let Some(slice) = &mut result.records
    {
        slice.avoid_empty_pairs();
    }
    PartitionRead { result: (result, transactions), is_behind, waits_for_tier }
}

/// Reads as the leader, or else as a follower that may serve this consumer.
fn read_replica(
    context: &BrokerContext,
    partition: &Arc<Partition>,
    request: partition::ReadRequest,
    epoch: LeaderEpoch,
    limits: &FetchParams<'_>,
) -> Result<partition::LogReadResult, ErrorCode> {
    let mut read = context.tier.cold().read(partition, request, epoch);
    // If this replica isn't the leader, serve the consumer as a follower (KIP-392), with two exceptions. A
    // former leader refuses, because consumers with stale metadata would otherwise keep reading from it. A
    // follower of `__consumer_offsets` refuses, because commits are copied into that topic only while its
    // leader gets consumers' fetches.
    if matches!(read, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))
        && limits.accepts_follower
        && !partition.replica.has_led()
        && partition.topic().as_str() != offsets_topic::TOPIC
    {
        let request = partition::ReadRequest { origin: FetchOrigin::RackConsumer, ..request };
        // Turn every read error into `NOT_LEADER_OR_FOLLOWER`. In particular, only the leader may return
        // `OFFSET_OUT_OF_RANGE`, which makes a consumer reset its offset.
        read = partition
            .replica
            .check_current_epoch(epoch)
            .and_then(|()| partition.read(request, epoch).or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)));
    }
    read
}

/// Whether the log has records at the fetch offset that the fetcher may read: below the last stable offset or
/// the high watermark for a consumer, and below the log end for a broker.
fn is_behind(
    partition: &Partition,
    request: &partition::ReadRequest,
    read: &partition::LogReadResult,
) -> bool {
    let visible_end = match (request.origin.is_consumer(), request.read_committed) {
        (true, true) => read.last_stable_offset,
        (true, false) => read.high_watermark,
        (false, _) => partition.log().log_end(),
    };
    // A fetcher whose log diverges gets no records until it has truncated.
    read.diverging.is_none() && request.offset < visible_end
}

/// Authorizes one read, so that a revoked ACL also stops a session or a fetch that is waiting.
fn may_read(
    context: &BrokerContext,
    requested: &FetchPartition,
    partition: Option<&Partition>,
    limits: &FetchParams<'_>,
) -> bool {
    let allows = |topic: &TopicName| limits.access.allows(Read, Resource::topic(topic.as_str()));
    match (limits.origin, partition) {
        (FetchOrigin::Follower(..) | FetchOrigin::Repairer, _) => {
            limits.access.allows(ClusterAction, Resource::CLUSTER)
        }
        (_, Some(partition)) => allows(partition.topic()),
        _ if !requested.by_id => allows(&requested.topic),
        _ => offsets_topic::listed_by_id(&context.metadata.view(), requested.topic_id)
            .is_none_or(|topic| allows(&topic.name)),
    }
}

/// Verifies the batches in each slice (a range of a segment file) of `results`, unless they are known to be
/// intact. For a consumer, also shortens each slice to what is worth sending now, and starts reading the
/// following records from disk for the next fetch.
pub(super) async fn verify_slices(
    context: &BrokerContext,
    session: &CachedFetchSession,
    limits: &FetchParams<'_>,
    backlog: &ConsumerBacklog,
    results: &mut BTreeMap<FetchPartitionKey, FetchResult>,
) -> Result<(), JoinError> {
    let is_consumer = limits.origin.is_consumer();
    let is_ready = |(result, _): &mut FetchResult| {
        let is_checked = |slice: &mut LogSlice| if is_consumer { slice.trim() } else { slice.is_checked() };
        result.error.is_none() && result.records.as_mut().is_none_or(is_checked)
    };

    let mut reads = Vec::new();
    for (key, result) in results {
        let untrimmed = result.0.records.as_ref().map_or(0, LogSlice::len);
        if is_consumer && let Some(slice) = result.0.records.as_mut() {
            backlog.finish_direct_read(key, slice).await;
        }

        if !is_ready(result)
            && let Some(cached) = session.get(key)
        {
            // A running read-ahead may be verifying these same records. Wait for it, so that they aren't read
            // from disk twice.
            if result.0.records.is_some()
                && let Some(partition) = &cached.partition
            {
                backlog.read_aheads_done(partition.log().device()).await;
            }
            if !is_ready(result) {
                verify_slice(context, cached, limits, result).await?;
            }
        }

        if is_consumer
            && let Some(slice) = result.0.records.as_ref()
            && let Some(read) = slice.read_ahead(untrimmed)
        {
            match read.direct(slice) {
                Some(direct) => backlog.begin_direct_read(key.clone(), direct),
                None => reads.push(read),
            }
        }
    }

    backlog.read_ahead(reads);
    Ok(())
}

/// Verifies one partition's records for a response, on a blocking thread. If the partition's read has failed
/// and its log has reported corruption, first scans the log for the corrupt ranges, and reads again.
async fn verify_slice(
    context: &BrokerContext,
    cached: &CachedPartition,
    limits: &FetchParams<'_>,
    (result, transactions): &mut FetchResult,
) -> Result<(), JoinError> {
    let Some(partition) = &cached.partition else { return Ok(()) };
    let isolation = partition.log().isolation();
    let may_survey = !isolation.is_hung() && !isolation.is_saturated();
    if !result.error.is_none() && may_survey && partition.log().integrity().needs_survey() {
        // The requested batch may be intact but lie after corrupt bytes that the offset lookup could not
        // skip. Scan the log to record the corrupt ranges, which reads can then skip, and read again.
        let log = Arc::clone(partition.log());
        let _ = tokio::task::spawn_blocking(move || log.repairer().survey()).await?;
        (*result, *transactions) = read(context, cached, 1, true, limits).result;
    }

    let Some(mut slice) = result.records.take() else { return Ok(()) };
    let partition = Arc::clone(partition);
    // A read for a fetcher that is far behind runs at a lower priority than other disk work. A follower's
    // read at or beyond the high watermark doesn't, because producers wait for those records to be
    // replicated.
    let is_backlog = slice.has_more() && cached.requested.offset < partition.high_watermark();
    let device = partition.log().device();
    let check = move || slice.clone().read_isolated(|| partition.check(&mut slice)).map(|()| slice);
    let checked = if is_backlog {
        loggos_scheduler::spawn_reading(device, check)
    } else {
        tokio::task::spawn_blocking(check)
    };
    match checked.await? {
        Ok(slice) => result.records = Some(slice),
        Err(code) => result.error = code,
    }
    Ok(())
}
