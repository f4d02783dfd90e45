//! Keeps sessions alive by *touches* (notes that a session's client was heard from), and expires sessions,
//! containers and TTL nodes.
//!
//! Only the leader expires a session, and only while it hears from a majority. The other servers collect the
//! sessions that they hear from, and report them to the leader in batches. A ping gets its response only when
//! the leader has confirmed (*registered*) the batch with the ping's session, also for the leader's own
//! clients. So a response guarantees the session a full timeout.
//!
//! Sessions that are due together expire in small batches, one after the other, so that clients' writes get
//! in between.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use loggos_protocol::ids::SessionId;
use loggos_protocol::zookeeper::broker_session::declaring_session;
use loggos_trust::Mode;

use super::replica::{TreeReplica, clocks};
use super::touch_batches::TouchBatches;
use crate::metrics;
use crate::paxos::ballot::ServerId;
use crate::paxos::event::PaxosEvent;
use crate::session_expiry::SessionExpiry;
use crate::tree::{AppliedEntry, TreeCommand};
use crate::watches::ConnectionId;

/// The shortest time between two batches of session keep-alives (touches) that this server sends to the
/// leader. This bounds the cost of many idle sessions.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// An expiry that isn't applied within this time is proposed again.
const EXPIRE_AGAIN: Duration = Duration::from_secs(1);
/// The most extra time that sessions get from a new leader, after a period without any leader.
const OUTAGE_GRACE_MAX: Duration = Duration::from_secs(3);
/// The most unused containers and TTL nodes that one periodic check removes.
const SWEEP_NODES: usize = 10_000;

/// A client's ping whose response waits until the leader has confirmed the batch of session keep-alives with
/// the number `batch`, which includes the client's session.
pub(super) struct PendingPing {
    batch: u64,
    pub connection: ConnectionId,
    pub at: Instant,
}

/// Tracks which sessions are alive: sends session keep-alives (touches) to the leader, and expires sessions
/// while this server leads.
#[derive(Default)]
pub(super) struct ZkSessionTracker {
    /// The sessions' deadlines; empty unless this server leads.
    expiry: SessionExpiry,
    /// In security mode `required`, the sessions whose deadline was last extended by a reconnect. A reconnect
    /// needs no login, so further reconnects don't extend the session until a logged-in client has sent a
    /// request on it.
    moved: BTreeSet<SessionId>,
    /// The last session in the latest batch of expiries. Once that session has ended, the whole batch is
    /// applied.
    last_expiring: Option<SessionId>,
    batches: TouchBatches,
    batch_sent: Option<Instant>,
    pings: VecDeque<PendingPing>,
    /// The server that led before the current leader.
    former_leader: ServerId,
    /// The length of the last period without a leader.
    outage: Duration,
    /// The uptime at the last search for unused containers and TTL nodes.
    swept: Duration,
}

impl ZkSessionTracker {
    /// Extends a session whose client has sent a request: directly on the leader, otherwise by adding it to
    /// the next batch of keep-alives for the leader.
    pub fn touch(&mut self, replica: &TreeReplica, session: SessionId) {
        if replica.view.leading {
            self.moved.remove(&session);
            self.expiry.touch(session, replica.uptime());
        } else {
            self.batches.touch([session]);
        }
    }

    /// Adds the session to the next batch of keep-alives, and holds the ping's response until the leader has
    /// confirmed that batch. An earlier batch with the same session doesn't count, since it predates the
    /// ping.
    pub fn ping(&mut self, connection: ConnectionId, session: SessionId, at: Instant) {
        let batch = self.batches.touch([session]);
        self.pings.push_back(PendingPing { batch, connection, at });
    }

    /// The time until the next batch of session keep-alives (touches) must be sent to the leader;
    /// `Duration::MAX` if there is nothing to send.
    pub fn touches_due(&self) -> Duration {
        match self.batch_sent {
            _ if !self.batches.is_due() => Duration::MAX,
            Some(sent) => BATCH_INTERVAL.saturating_sub(sent.elapsed()),
            None => Duration::ZERO,
        }
    }

    /// The event that makes the Paxos engine send the next batch of session keep-alives (touches) to the
    /// leader, if a batch is due.
    pub fn take_touches(&mut self) -> Option<PaxosEvent> {
        if !self.touches_due().is_zero() {
            return None;
        }

        self.batch_sent = Some(Instant::now());
        let (batch, sessions) = self.batches.take();
        let mut payload = BytesMut::new();
        for session in sessions {
            payload.put_i64(session.raw());
        }
        Some(PaxosEvent::Touches { batch, payload: payload.freeze() })
    }

    /// Handles the leader's confirmation of this server's batches of session keep-alives up to number
    /// `batch`. Returns the pings that were waiting for those batches, and may now get their response.
    pub fn on_registered(&mut self, batch: u64) -> impl Iterator<Item = PendingPing> {
        self.batches.registered(batch);
        std::iter::from_fn(move || self.pings.pop_front_if(|ping| ping.batch <= batch))
    }

    /// On the leader, extends the deadlines of the sessions in a server's batch of keep-alives. `payload` is
    /// the list of session ids, 8 bytes each.
    pub fn on_touched(&mut self, replica: &TreeReplica, mut payload: &[u8]) {
        let now = replica.uptime();
        while let Ok(session) = payload.try_get_i64() {
            self.moved.remove(&SessionId::new(session));
            self.expiry.touch(SessionId::new(session), now);
        }
    }

    /// Updates the deadlines of the sessions that a command has created, moved or ended.
    pub fn on_applied(&mut self, replica: &TreeReplica, command: &TreeCommand, applied: &AppliedEntry) {
        if replica.view.leading
            && !applied.skipped
            && let Some(session) = applied.session()
        {
            if !matches!(command, TreeCommand::Attach { .. }) {
                self.track(replica, session);
            } else if replica.trust.mode() != Mode::Required {
                self.expiry.touch(session, replica.uptime());
            } else {
                let is_first_move = self.moved.insert(session);
                if is_first_move {
                    self.expiry.touch(session, replica.uptime());
                }
            }
        }

        if replica.view.leading {
            let declaring = applied.events.iter().filter_map(|event| declaring_session(&event.event.path));
            for session in declaring {
                self.track(replica, session);
            }
        }

        for session in &applied.ended {
            self.expiry.untrack(*session);
            self.batches.remove(*session);
            self.moved.remove(session);
        }
    }

    fn track(&mut self, replica: &TreeReplica, session: SessionId) {
        if let Some(timeout) = replica.session_timeout(session) {
            self.expiry.track(session, timeout, replica.uptime());
        }
    }

    pub fn set_outage(&mut self, outage: Duration) {
        self.outage = outage;
    }

    pub fn set_former_leader(&mut self, server: ServerId) {
        self.former_leader = server;
    }

    /// Starts the session deadlines on a new leader. Every session gets a full timeout, because this server
    /// hasn't seen the earlier keep-alives. Two round trips are added for the next keep-alives to arrive, and
    /// more after a long time without a leader, from which links and clients return gradually.
    ///
    /// If the former leader has fallen silent, the session of a client in that server's own process (its
    /// broker) gets a lease and a quarter of its timeout less. That is safe: the client's last `sync` needed
    /// a majority, and the majority that elected this server hasn't responded to the former leader for a
    /// whole lease. The client relies on a `sync` for only three quarters of its timeout (see
    /// `tree/setting`).
    pub fn on_elected(&mut self, replica: &TreeReplica) {
        self.expiry = SessionExpiry::default();
        let now = replica.uptime();
        let former = self.former_leader;
        // `responding` always includes this server. So if this server is itself the former leader, the former
        // leader doesn't count as silent.
        let responding = replica.engine.members_within(clocks().at, u64::MAX);
        let fell_silent =
            replica.engine.leads_after_silence() && !former.is_none() && !responding.contains(&former);
        let outage = self.outage.saturating_sub(replica.options.engine().election_max).min(OUTAGE_GRACE_MAX);
        let grace = outage + replica.engine.round_trip() * 2;

        for (session, _) in replica.tree.sessions() {
            let Some(timeout) = replica.session_timeout(session) else { continue };
            let lost = fell_silent && replica.tree.server_beside(session) == former.raw();
            let spent = if lost { replica.options.lease + timeout / 4 } else { Duration::ZERO };
            self.expiry.track_until(session, timeout, timeout.saturating_sub(spent) + grace, now);
        }
    }

    /// Called when this server stops leading. Drops the session deadlines, and queues a keep-alive for each
    /// session that is `connected` here, so that the next leader hears of those sessions.
    pub fn on_step_down(&mut self, connected: impl Iterator<Item = SessionId>) {
        self.expiry = SessionExpiry::default();
        self.moved.clear();
        self.batches.touch(connected);
    }

    /// Whether the latest batch of session expiries that this leader has proposed is applied, so that the
    /// next batch can be proposed at once, instead of at the next tick.
    pub fn has_applied_expiries(&self, replica: &TreeReplica) -> bool {
        self.last_expiring.is_some_and(|session| replica.tree.session_timeout_ms(session).is_none())
    }

    /// The proposal that expires the next batch of sessions whose deadlines have passed.
    ///
    /// An expiry deletes ephemeral nodes, so each `Expire` entry names this leader's epoch. The tree ignores
    /// an entry that is chosen after a later leader's first entry (`LeaderStart`), because that leader gives
    /// the session a new timeout.
    pub fn expire(&mut self, replica: &TreeReplica) -> Option<PaxosEvent> {
        self.last_expiring = None;
        if !replica.leads_majority() {
            return None;
        }

        let now = replica.uptime();
        let lag = replica.engine.lag_behind_followers(clocks().at);
        let due = self.expiry.expired_batch(now, lag, |session| replica.tree.ephemeral_count_of(session));

        let mut entries = Vec::new();
        for session in due {
            self.last_expiring = Some(session);
            metrics::EXPIRED.increment(1);
            tracing::info!(session = format_args!("{:#x}", session.raw()), "a session expires");
            // The proposed expiry may be lost, so keep tracking the session. If the session still exists
            // after `EXPIRE_AGAIN`, its expiry is proposed again.
            if let Some(timeout) = replica.session_timeout(session) {
                self.expiry.track_until(session, timeout, timeout.min(EXPIRE_AGAIN), now);
            }
            entries.push(TreeCommand::Expire { session, epoch: replica.tree.epoch() }.encode());
        }
        (!entries.is_empty()).then_some(PaxosEvent::Propose(entries))
    }

    /// Entries that remove unused containers and TTL nodes. `time_ms` is the time on which the voters' clocks
    /// agree; if it is `None`, no node is removed because of its age.
    ///
    /// The tree checks each node again when it applies the entry, so a node that is used meanwhile stays.
    pub fn sweep(&mut self, replica: &TreeReplica, time_ms: Option<i64>) -> Vec<Bytes> {
        if !replica.leads_majority()
            || replica.uptime().saturating_sub(self.swept) < replica.options.unused_check
        {
            return Vec::new();
        }

        self.swept = replica.uptime();
        let paths = replica.tree.removable(time_ms.unwrap_or(i64::MIN), SWEEP_NODES);
        paths.into_iter().map(|path| TreeCommand::Remove { path }.encode()).collect()
    }
}
