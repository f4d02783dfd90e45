//! A follower's fetch, pipelined or not.

use std::collections::BTreeMap;
use std::convert::identity;

use loggos_protocol::ids::BrokerId;
use loggos_registry::clock;
use tokio::time::Instant;

use super::fetch_read::{Limits, collect, verify_slices};
use super::fetch_request::{Fetch, count_traffic};
use super::fetch_result::keep_whole_batches;
use super::{Outcome, Progress, fetch_pipeline, stale_clients};

/// The most partitions with records for a follower, which acknowledges none before it has written all.
const FOLLOWER_SLICES_MAX: usize = 1000;

pub(super) fn begin(fetch: Fetch, follower: BrokerId) -> Progress {
    let pipelined = fetch_pipeline::arrive(&fetch.context, &fetch.body, fetch.origin);
    Progress::pending(async move { handle(&fetch, follower, pipelined).await.unwrap_or_else(identity) })
}

async fn handle(fetch: &Fetch, follower: BrokerId, pipelined: Option<u64>) -> Result<Outcome, Outcome> {
    let context = &fetch.context;
    let pipeline = &fetch.context.connection.fetch_pipeline;
    // Pipelined requests wait one after the other, or an idle follower would get all their responses.
    let began = if pipelined.is_some() { Instant::now() } else { fetch.arrived };
    // This refuses a client that poses as `follower`, so it precedes the note for the fencing.
    let mut session = fetch.session().await?;

    let mut limits = if pipelined.is_some() {
        let max_bytes = pipeline.allowance(fetch.max_bytes());
        Limits { enough_bytes: max_bytes, ..fetch.limits(max_bytes) }
    } else {
        // A pipelined request was noted on its arrival.
        context.table.fencing().follower_fetched(follower, clock::moment());
        fetch.limits(fetch.max_bytes())
    };
    limits.max_slices = limits.max_slices.min(FOLLOWER_SLICES_MAX);
    // Only in a cluster with racks are consumers sent to followers.
    limits.sends_high_watermark = context.has_rack();
    session.recheck(follower, began.into_std());

    let deadline = began + fetch.max_wait();
    let mut results = match limits.enough_bytes {
        0 => BTreeMap::new(),
        _ => collect(context, &mut session, &limits, deadline, pipeline.overtaken(pipelined)).await,
    };
    verify_slices(context, &session, &limits, &context.connection.backlog, &mut results).await?;
    stale_clients::fail_one_partition(context, &mut session, &mut results);
    if pipelined.is_some() {
        // The next response continues where this one ends, which must be between two batches.
        keep_whole_batches(&session, &mut results);
    }

    // The pipeline may take partitions out of the session.
    count_traffic(&session, &results);
    if pipelined.is_some() {
        pipeline.respond(&mut session, &results);
    }
    Ok(fetch.respond(&session, results))
}
