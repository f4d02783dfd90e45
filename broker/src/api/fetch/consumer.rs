//! Handles a consumer's Fetch. The consumer's rate is limited by its fetch quota, or without a quota by the
//! pacing of lagging consumers. A broker that fetches records to repair its corrupt log uses this path too.

use std::sync::atomic::Ordering;

use loggos_protocol::acl::Operation::Read;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::TopicId;
use loggos_protocol::quota::QuotaType;

use super::interruption::FetchArrivalOrder;
use super::read::{collect, look_up, verify_slices};
use super::request::{FetchContext, FetchError, count_traffic};
use super::result::keep_whole_batches;
use super::session::CachedFetchSession;
use super::{redirect, stale_clients};
use crate::api::{HandlerResult, READ_COMMITTED, RequestContext, RequestSource, ResponseAction, throttling};
use crate::log::LogSlice;
use crate::offsets_topic;

/// The highest Fetch version that kafka-go's reader sends. That reader can't parse two empty batches in a
/// row, so responses up to this version avoid them.
const KAFKA_GO: i16 = 10;

pub(crate) fn begin(fetch: FetchContext) -> HandlerResult {
    let position = fetch.context.connection.overtaking.position();

    HandlerResult::pending(async move {
        let outcome = handle(&fetch, position).await.unwrap_or_else(|error| fetch.fail(&error));
        throttling::stamp_fetch(&fetch.context.throttle, &fetch.context.header, outcome)
    })
}

async fn handle(fetch: &FetchContext, position: FetchArrivalOrder) -> Result<ResponseAction, FetchError> {
    let context = &fetch.context;
    let arrived = fetch.arrived;
    let wait = fetch.max_wait();
    let RequestContext { connection, throttle, .. } = context;

    let mut session = fetch.session().await?;
    let read_committed = fetch.body.isolation_level == READ_COMMITTED;
    connection.client.fetches(arrived.into_std(), read_committed, session.due_positions());
    if reads_offsets_topic(context, &session) {
        context.offsets_topic.note_reader().await;
        // `note_reader` may just have created `__consumer_offsets`, which doesn't exist before its first
        // reader. So look up again the partitions for which no local replica was found.
        for requested in session.absent() {
            look_up(context, &mut session, requested);
        }
    }

    let allowance = throttling::fetch_allowance(throttle).await;
    let mut limits = fetch.limits(fetch.max_bytes().min(allowance.unwrap_or(0)));
    limits.is_over_quota = allowance.is_none();
    limits.avoids_empty_pairs = context.version() <= KAFKA_GO;
    // Respond without waiting to a throttled consumer, and to a closing consumer, which names no partitions.
    if limits.is_over_quota || session.partition_count() == 0 {
        limits.min_bytes = 0;
    }

    let overtaken = || connection.overtaking.overtaken(position);
    let has_quota = throttle.limit(QuotaType::Fetch).is_some();
    // A client with a fetch quota is already paced by that quota.
    let is_paced = fetch.origin.is_consumer() && !has_quota;
    if is_paced {
        let enough_bytes =
            connection.backlog.begin(&mut session, limits.max_bytes, arrived, wait, overtaken()).await;
        limits.enough_bytes = enough_bytes.max(limits.min_bytes);
    }

    let mut results = collect(context, &mut session, &limits, arrived + wait, overtaken()).await;
    if limits.rack.is_some() {
        connection.is_rack_consumer.store(true, Ordering::Relaxed);
        redirect::confirm_followers(context, &mut results).await;
    }
    verify_slices(context, &session, &limits, &connection.backlog, &mut results).await?;
    stale_clients::fail_one_partition(context, &mut session, &mut results);

    if has_quota {
        let bytes = keep_whole_batches(&session, &mut results);
        if context.source == RequestSource::Client {
            throttle.charge(QuotaType::Fetch, bytes as f64);
        }
    } else if is_paced {
        let slices = results.values().filter_map(|(result, _)| result.records.as_ref());
        connection.backlog.finish(&mut session, slices.map(LogSlice::len).sum());
    }

    count_traffic(&session, &results);
    let outcome = fetch.respond(&session, results);
    session.evict_if_many_are_absent();
    Ok(outcome)
}

/// Whether the session has `__consumer_offsets`, and the client may read it.
fn reads_offsets_topic(context: &RequestContext, session: &CachedFetchSession) -> bool {
    use offsets_topic::{ID, NAME, PARTITION, TOPIC};
    // Build the session key of `__consumer_offsets`. A session identifies all its topics by name or all by
    // id, and its first key shows which.
    let key = match session.first() {
        None => return false,
        Some(((_, TopicId::NONE, _), _)) => (NAME.clone(), TopicId::NONE, PARTITION),
        Some(((no_name, ..), _)) => {
            let id = context.metadata.view().topics.get(&*NAME).map_or(ID, |topic| topic.id);
            (no_name.clone(), id, PARTITION)
        }
    };
    session.get(&key).is_some() && context.access.allows(Read, Resource::topic(TOPIC))
}
