//! Serves a follower's pipelined fetches (decision 0044). The responses go out in order, but the flushed
//! offsets in a request are applied on arrival, because producers wait for them.
//!
//! A *report* is a partition entry whose fetch offset is the follower's flushed log end. Applying a report
//! early is safe because it needs nothing from the fetch session: it goes through `Partition::read` like any
//! fetch, which checks the leader epoch, the replica and divergence. A *cursor* is the offset at which the
//! next response continues. The cursor runs ahead of the reports, and never counts as replicated.
//!
//! An *urgent* request makes the earlier requests stop waiting for records, so that it is served immediately.
//! An *idle* follower allows the leader to hold an empty response for longer than `max_wait_ms`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::request::{FetchContext, check_replica};
use super::result::{FetchResult, advance_cursors};
use super::session::{CachedFetchSession, FetchPartitionKey};
use crate::api::RequestContext;
use crate::log::LogSlice;
use crate::partition::fetch_arrival;
use crate::partition::pipelining::{LeaderPipeline, PipelineHeader};

/// The extra bytes that a producer's connection may have in flight while a follower has a long round trip,
/// since acknowledgements then take longer.
const FAR_BYTES: usize = 8 << 20;

/// The set of followers with a long round trip to this broker, as a bitmap: a follower's bit is its broker id
/// modulo 64.
#[derive(Default)]
pub struct FarFollowers(AtomicU64);

impl FarFollowers {
    fn set(&self, follower: BrokerId, is_far: bool) {
        let bit = 1_u64 << follower.raw().rem_euclid(64);
        // Update atomically, because several connections of one follower may call this concurrently.
        let next = |all: u64| ((all & bit != 0) != is_far).then_some(all ^ bit);
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    /// The extra bytes of requests that each client connection may have in flight: `FAR_BYTES` while any
    /// follower has a long round trip, which delays acknowledgements, and otherwise 0. This costs little,
    /// since records take no memory once they are flushed.
    pub fn connection_bytes(&self) -> usize {
        if self.0.load(Ordering::Relaxed) == 0 { 0 } else { FAR_BYTES }
    }
}

/// The state that the pipelined fetches of one connection share.
#[derive(Default)]
pub(crate) struct FetchPipeline {
    state: Mutex<LeaderPipeline>,
    /// Wakes the fetch that is waiting, when the follower sends a request that must be served at once, or
    /// stops allowing delayed empty responses.
    wait_shortened: Notify,
}

/// Runs as soon as a follower's fetch arrives, even if earlier fetches are unanswered. Records the offsets
/// that the follower has flushed, which may advance high watermarks. Returns the request's sequence number on
/// the connection.
pub(super) fn arrive(fetch: &FetchContext, follower: BrokerId) -> Result<u64, ErrorCode> {
    let FetchContext { context, body, origin, .. } = fetch;
    // Check now that the sender is a broker. `FetchContext::session` checks that too, but only after the
    // request's offsets have been applied below and have advanced the high watermark.
    check_replica(context, *origin)?;
    let header = PipelineHeader::of(body).ok_or(ErrorCode::INVALID_REQUEST)?;

    let number = context.connection.fetch_pipeline.arrive(context, follower, header);
    context.far_followers.set(follower, header.is_far);

    fetch_arrival::apply_reports(&context.table, body, *origin);
    Ok(number)
}

impl FetchPipeline {
    fn arrive(&self, context: &RequestContext, follower: BrokerId, header: PipelineHeader) -> u64 {
        let mut state = self.state.lock();
        let was_idle = state.is_idle();
        let number = fetch_arrival::note_request(&context.table, &mut state, follower, header);

        if header.is_urgent || (was_idle && !state.is_idle()) {
            self.wait_shortened.notify_waiters();
        }
        number
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().is_idle()
    }

    /// The most bytes of records that the next response may have.
    pub(crate) fn allowance(&self, max_bytes: usize) -> usize {
        self.state.lock().allowance(max_bytes)
    }

    /// Completes when the fetch with sequence number `request` should stop waiting for records, because the
    /// follower has marked a later request as urgent.
    pub(super) async fn overtaken(&self, request: u64) {
        loop {
            let notified = self.wait_shortened.notified();
            if self.state.lock().is_overtaken(request) {
                return;
            }
            notified.await;
        }
    }

    /// Completes when an empty response should be sent to the follower. Normally that is immediately. A
    /// follower that has declared itself idle allows a delay, which ends early if this broker needs the
    /// follower's next fetch as proof that it is still the leader.
    pub(super) async fn empty_response_due(&self, context: &RequestContext) {
        loop {
            let wait_shortened = self.wait_shortened.notified();
            let left = self.state.lock().idle_wait_left(context.table.fencing(), clock::moment());
            let Some(left) = left else { return };

            tokio::select! {
                biased;
                () = context.confirmation_needed.notified() => return,
                () = wait_shortened => {}
                // Compute the remaining delay again after the sleep. If this broker's lease (the
                // coordinator's confirmation of its session) was renewed meanwhile, it doesn't need the
                // follower's fetch yet.
                () = tokio::time::sleep(left) => {}
            }
        }
    }

    /// Records a response: deducts its bytes from what the follower may be sent, and advances each
    /// partition's read position past the sent records, so that the next response continues there.
    pub(crate) fn respond(
        &self,
        session: &mut CachedFetchSession,
        results: &BTreeMap<FetchPartitionKey, FetchResult>,
    ) {
        let slices = results.values().filter_map(|(result, _)| result.records.as_ref());
        self.state.lock().respond(slices.map(LogSlice::len).sum(), clock::moment());

        advance_cursors(session, results);
    }
}
