//! Serves a follower's pipelined fetches (decision 0044). Their responses go out in order, but their
//! reports of flushes count on arrival, as producers wait for them.
//!
//! A *report* is a partition's entry whose fetch offset is the follower's flushed end. Counting it early is
//! safe, because it needs nothing from the session: it goes through `Partition::read` like any fetch, which
//! checks the leader epoch, the replica and divergence. A *cursor* is where the next response continues. It
//! runs ahead of the reports, and never counts as replicated.
//!
//! An *urgent* request makes the earlier ones stop waiting for records, so that its own turn comes at once.
//! An *idle* follower lets an empty response wait for longer than its request says.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::RequestContext;
use super::fetch_request::{Fetch, check_replica};
use super::fetch_result::{FetchResult, advance_cursors};
use super::fetch_session::{PartitionKey, Session};
use crate::log::LogSlice;
use crate::partition::arrival;
use crate::partition::pipelining::{Header, Pipeline};

/// What a producer's connection may have in flight in addition, while its records cross a long link.
const FAR_BYTES: usize = 8 << 20;

/// The followers with a long round trip, as a bit for each broker id modulo 64.
#[derive(Default)]
pub struct FarFollowers(AtomicU64);

impl FarFollowers {
    fn set(&self, follower: BrokerId, is_far: bool) {
        let bit = 1_u64 << follower.raw().rem_euclid(64);
        // Several connections of one follower may do this at once.
        let next = |all: u64| ((all & bit != 0) != is_far).then_some(all ^ bit);
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    /// The bytes that far followers add to a connection's requests in flight. Flushed records take no memory.
    pub fn connection_bytes(&self) -> usize {
        if self.0.load(Ordering::Relaxed) == 0 { 0 } else { FAR_BYTES }
    }
}

/// The state that the pipelined fetches of one connection share.
#[derive(Default)]
pub(super) struct FetchPipeline {
    state: Mutex<Pipeline>,
    /// Signals a request that is urgent, or that ends the follower's idleness.
    wait_shortened: Notify,
}

/// The first phase of a follower's fetch. Returns its number on the connection.
pub(super) fn arrive(fetch: &Fetch, follower: BrokerId) -> Result<u64, ErrorCode> {
    let Fetch { context, body, origin, .. } = fetch;
    // Reports advance the high watermark, and come before the check of the sender in `Fetch::session`.
    check_replica(context, *origin)?;
    let header = Header::of(body).ok_or(ErrorCode::INVALID_REQUEST)?;

    let number = context.connection.fetch_pipeline.arrive(context, follower, header);
    context.far_followers.set(follower, header.is_far);

    arrival::apply_reports(&context.table, body, *origin);
    Ok(number)
}

impl FetchPipeline {
    fn arrive(&self, context: &RequestContext, follower: BrokerId, header: Header) -> u64 {
        let mut state = self.state.lock();
        let was_idle = state.is_idle();
        let number = arrival::note_request(&context.table, &mut state, follower, header);

        if header.is_urgent || (was_idle && !state.is_idle()) {
            self.wait_shortened.notify_waiters();
        }
        number
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().is_idle()
    }

    /// The bytes of records for the next response.
    pub(super) fn allowance(&self, max_bytes: usize) -> usize {
        self.state.lock().allowance(max_bytes)
    }

    /// Completes when a later request is urgent.
    pub(super) async fn overtaken(&self, request: u64) {
        loop {
            let notified = self.wait_shortened.notified();
            if self.state.lock().is_overtaken(request) {
                return;
            }
            notified.await;
        }
    }

    /// Completes when an empty response is due: at once, unless the follower is idle and this broker can do
    /// without its confirmation.
    pub(super) async fn empty_response_due(&self, context: &RequestContext) {
        loop {
            let wait_shortened = self.wait_shortened.notified();
            let left = self.state.lock().idle_wait_left(context.table.fencing(), clock::moment());
            let Some(left) = left else { return };

            tokio::select! {
                biased;
                () = context.confirmation_needed.notified() => return,
                () = wait_shortened => {}
                // The lease may have been renewed by then.
                () = tokio::time::sleep(left) => {}
            }
        }
    }

    /// Counts a response against the allowance, and moves the session's cursors past it.
    pub(super) fn respond(&self, session: &mut Session, results: &BTreeMap<PartitionKey, FetchResult>) {
        let slices = results.values().filter_map(|(result, _)| result.records.as_ref());
        self.state.lock().respond(slices.map(LogSlice::len).sum(), clock::moment());

        advance_cursors(session, results);
    }
}
