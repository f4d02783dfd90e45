//! Handles a follower's Fetch. A follower keeps several fetches in flight on its connection (decision 0044).

use std::collections::BTreeMap;

use loggos_protocol::ids::BrokerId;
use tokio::time::Instant;

use super::read::{FetchParams, collect, verify_slices};
use super::request::{FetchContext, FetchError, count_traffic};
use super::result::{FetchResult, keep_whole_batches};
use super::session::{CachedFetchSession, FetchPartitionKey};
use super::{pipeline, stale_clients};
use crate::api::{HandlerResult, RequestContext, ResponseAction};

/// The most partitions with records in a response to a follower. The follower acknowledges nothing until it
/// has written the whole response.
const FOLLOWER_SLICES_MAX: usize = 1000;
/// How many times `CachedFetchSession::recheck` runs for each request of a follower that has no new records
/// to fetch. Each run checks a limited number of partitions for stale follower offsets. An idle follower
/// sends about this many times fewer requests, so the rate of checks stays the same.
const IDLE_RECHECK_BATCHES: usize = 8;

pub(crate) fn begin(fetch: FetchContext, follower: BrokerId) -> HandlerResult {
    let arrival = pipeline::arrive(&fetch, follower);

    HandlerResult::pending(async move {
        let handled = match arrival {
            Ok(number) => handle(&fetch, follower, number).await,
            Err(code) => Err(FetchError::Refused(code)),
        };
        handled.unwrap_or_else(|error| fetch.fail(&error))
    })
}

/// Builds the response to the connection's fetch with sequence number `number`, once the earlier fetches are
/// answered. Two things were already recorded when the request arrived: the offsets that the follower has
/// flushed, and that it still follows this leader.
async fn handle(fetch: &FetchContext, follower: BrokerId, number: u64) -> Result<ResponseAction, FetchError> {
    let context = &fetch.context;
    let pipeline = &context.connection.fetch_pipeline;
    // `max_wait_ms` counts from now, not from the request's arrival. Otherwise all the requests that a
    // caught-up follower has in flight would time out together.
    let began = Instant::now();

    let mut session = fetch.session().await?;
    let recheck_batches = if pipeline.is_idle() { IDLE_RECHECK_BATCHES } else { 1 };
    for _ in 0..recheck_batches {
        session.recheck(follower, began.into_std());
    }

    let max_bytes = pipeline.allowance(fetch.max_bytes());
    let limits = FetchParams { enough_bytes: max_bytes, ..follower_limits(fetch, max_bytes) };
    let mut results = if max_bytes == 0 {
        BTreeMap::new()
    } else {
        collect_pipelined(context, &mut session, &limits, began + fetch.max_wait(), number).await
    };

    verify_slices(context, &session, &limits, &context.connection.backlog, &mut results).await?;
    stale_clients::fail_one_partition(context, &mut session, &mut results);
    // The next response continues where this response ends, which must be a batch boundary.
    keep_whole_batches(&session, &mut results);

    // Count the traffic first, because `pipeline.respond` may remove partitions from the session.
    count_traffic(&session, &results);
    pipeline.respond(&mut session, &results);
    Ok(fetch.respond(&session, results))
}

/// Reads until there is enough data or `deadline` has passed. If nothing was found and the follower has
/// declared itself idle, keeps waiting beyond `deadline`, until a partition changes or an empty response is
/// due.
async fn collect_pipelined(
    context: &RequestContext,
    session: &mut CachedFetchSession,
    limits: &FetchParams<'_>,
    deadline: Instant,
    number: u64,
) -> BTreeMap<FetchPartitionKey, FetchResult> {
    let pipeline = &context.connection.fetch_pipeline;
    loop {
        let results = collect(context, session, limits, deadline, pipeline.overtaken(number)).await;
        if !results.is_empty() || session.has_deferred() {
            return results;
        }

        tokio::select! {
            biased;
            () = pipeline.empty_response_due(context) => return results,
            () = session.watch.moved() => {}
        }
    }
}

fn follower_limits(fetch: &FetchContext, max_bytes: usize) -> FetchParams<'_> {
    let limits = fetch.limits(max_bytes);
    FetchParams {
        max_slices: limits.max_slices.min(FOLLOWER_SLICES_MAX),
        // Followers need a new high watermark promptly only if they serve consumers, which requires racks.
        sends_high_watermark: fetch.context.has_rack(),
        ..limits
    }
}
