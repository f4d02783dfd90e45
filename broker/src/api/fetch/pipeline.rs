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

/// The followers with a long round trip, as a bit for each broker id modulo 64.
#[derive(Default)]
pub struct FarFollowers(AtomicU64);

impl FarFollowers {
    fn set(&self, follower: BrokerId, is_far: bool) {
        let bit = 1_u64 << follower.raw().rem_euclid(64);
        // Update atomically, because several connections of one follower may call this concurrently.
        let next = |all: u64| ((all & bit != 0) != is_far).then_some(all ^ bit);
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    /// The extra bytes of requests that a connection may have in flight because a follower is distant. This
    /// costs little, since records take no memory once they are flushed.
    pub fn connection_bytes(&self) -> usize {
        if self.0.load(Ordering::Relaxed) == 0 { 0 } else { FAR_BYTES }
    }
}

/// The state that the pipelined fetches of one connection share.
#[derive(Default)]
pub(crate) struct FetchPipeline {
    state: Mutex<LeaderPipeline>,
    /// Signals a request that is urgent, or that ends the follower's idleness.
    wait_shortened: Notify,
}

/// The first phase of a follower's fetch, which applies its flushed offsets. Returns the request's sequence
/// number on the connection.
pub(super) fn arrive(fetch: &FetchContext, follower: BrokerId) -> Result<u64, ErrorCode> {
    let FetchContext { context, body, origin, .. } = fetch;
    // Check the sender here too: the flushed offsets advance the high watermark, and are applied before
    // `FetchContext::session` does its check.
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

    /// Completes when an urgent request has arrived after request number `request`.
    pub(super) async fn overtaken(&self, request: u64) {
        loop {
            let notified = self.wait_shortened.notified();
            if self.state.lock().is_overtaken(request) {
                return;
            }
            notified.await;
        }
    }

    /// Completes when an empty response should be sent. That is immediately, unless the follower is idle and
    /// this broker doesn't need the follower's next fetch to confirm its leadership.
    pub(super) async fn empty_response_due(&self, context: &RequestContext) {
        loop {
            let wait_shortened = self.wait_shortened.notified();
            let left = self.state.lock().idle_wait_left(context.table.fencing(), clock::moment());
            let Some(left) = left else { return };

            tokio::select! {
                biased;
                () = context.confirmation_needed.notified() => return,
                () = wait_shortened => {}
                // Check again after the sleep, because this broker's lease may have been renewed meanwhile.
                () = tokio::time::sleep(left) => {}
            }
        }
    }

    /// Counts a response against the allowance, and moves the session's cursors past it.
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
