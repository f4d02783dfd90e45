//! One server's Multi-Paxos, behind `step(now, event, actions)`.
//!
//! The roles of the papers are in `acceptor`, `proposer` and `learner`. This file dispatches events to their
//! handlers:
//!
//! | file | job |
//! |---|---|
//! | `election` | leader election: pre-vote, prepare, backoff (phase 1a) |
//! | `prepare` | the acceptor's responses to pre-votes and prepares (phase 1b) |
//! | `leader` | proposals, counting of votes, heartbeat acknowledgements (phase 2a) |
//! | `follower` | votes (phase 2b) and acknowledgements of heartbeats |
//! | `commit_index` | heartbeats, and the announcement of chosen slots |
//! | `shared_votes` | a follower learns from its own vote and the leader's |
//! | `transfer` | leadership transfer |
//! | `reconfiguration` | membership changes |
//! | `promotion` | automatic membership changes, and why a member has no vote |
//! | `member_state` | each member's lag and silence, for health checks |
//! | `read_barrier` | linearizable reads, by read index |
//! | `keep_alive` | session keep-alives on their way to the leader |
//! | `restart` | acceptor and learner rebuilt from the ledger |
//! | `outputs` | the end of every step: writes, messages that waited for them, chosen values |
//! | `catch_up` | fetching of chosen values |
//! | `snapshot` | taking, sending and installing snapshots |
//! | `digest_check` | comparison of the servers' states |
//! | `repair` | repair of disk corruption found while the server runs |
//! | `addressing` | envelopes and incarnations |
//! | `rng` | seeded randomness |

mod addressing;
mod catch_up;
mod commit_index;
mod digest_check;
mod election;
mod follower;
mod keep_alive;
mod leader;
mod member_state;
mod outputs;
mod prepare;
mod promotion;
mod read_barrier;
mod reconfiguration;
mod repair;
mod restart;
mod rng;
mod shared_votes;
mod snapshot;
mod transfer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use self::addressing::{EnvelopeAddressing, EnvelopeCheck};
use self::catch_up::CatchUpFetch;
use self::election::Candidacy;
use self::keep_alive::LocalTouches;
use self::leader::PaxosLeaderState;
pub use self::member_state::MemberSyncState;
pub use self::promotion::PromotionBlocker;
use self::read_barrier::LocalReads;
use self::repair::LedgerRepair;
use self::restart::recover;
use self::rng::Rng;
use self::snapshot::{PeerSnapshotChunk, SnapshotDownload, StoredSnapshots};
use super::acceptor::Acceptor;
use super::ballot::{Ballot, ServerId, Slot};
use super::digests::DigestTracker;
use super::event::{
    LeaderView, PaxosAction, PaxosActions, PaxosEvent, PaxosOptions, PaxosStatus, RecoveredPaxosState,
    SafetyViolation, ServerIdentity,
};
use super::learner::Learner;
use super::lease::LeaseGrant;
use super::member_downtime::MemberDowntime;
use super::membership::{ConfigHistory, EnsembleConfig};
use super::message::{Envelope, PaxosMessage};
use super::monotonic_time::{ClockReadings, MonotonicTime};
use super::outbox::DurabilityOutbox;
use super::pause_monitor::PauseMonitor;
use super::planted_bugs::PlantedBugs;
use super::quorum::VoteTally;
use super::round_trip::RoundTrip;

/// The result of handling an event: an error means that a safety rule of Paxos was violated, and the server
/// must stop.
type StepResult = Result<(), SafetyViolation>;

/// The context for handling one event: the current clock readings, and the list that collects the resulting
/// actions.
struct Step<'a> {
    now: ClockReadings,
    actions: &'a mut PaxosActions,
}

impl Step<'_> {
    fn at(&self) -> MonotonicTime {
        self.now.at
    }

    fn act(&mut self, action: PaxosAction) {
        self.actions.push(action);
    }
}

/// A server's state in the election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Follows a leader, or waits for one.
    Follower,
    /// Collects pre-votes.
    PreCandidate {
        /// The ballot that this server would prepare.
        ballot: Ballot,
        /// The servers that have granted their pre-vote.
        pre_votes: VoteTally,
        /// When the pre-vote request was sent.
        since: MonotonicTime,
    },
    /// Runs phase 1, and collects promises.
    Candidate(Candidacy),
    /// Leads, and proposes values in phase 2.
    Leader(Box<PaxosLeaderState>),
}

/// One server's Multi-Paxos state machine: acceptor, learner, and proposer while it leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PaxosEngine {
    identity: ServerIdentity,
    configured: PaxosOptions,
    /// The options in effect: `configured`, with the timeouts stretched by the measured round trip.
    options: PaxosOptions,
    round_trip: RoundTrip,
    mutations: PlantedBugs,
    rng: Rng,
    addressing: EnvelopeAddressing,
    acceptor: Acceptor,
    learner: Learner,
    configs: ConfigHistory,
    /// The membership that admitted this server to the ensemble. See [`RecoveredPaxosState::entry`].
    entry: Arc<EnsembleConfig>,
    outbox: DurabilityOutbox,
    grant: LeaseGrant,
    state: Phase,
    view: LeaderView,
    /// The highest ballot seen anywhere.
    seen: Ballot,
    /// The latest commit index from a leader, with that leader's ballot.
    announced: (Ballot, Slot),
    /// The ballot of the latest leader that has told this follower of its own votes, and the slot up to which
    /// those votes are durable. With three voters, the follower's vote then completes a majority (see
    /// `shared_votes`).
    leader_votes: (Ballot, Slot),
    /// The election timer.
    election_at: MonotonicTime,
    /// Until when an election keeps waiting for promises that are large, or that come from disks as slow as
    /// this server's.
    promises_due: MonotonicTime,
    /// Whether the election was already postponed once because this process was paused.
    stall_postponed: bool,
    /// Whether this server has postponed its own candidacy after granting another server a pre-vote. That
    /// happens only once until this server runs for election or hears a leader.
    deferred: bool,
    /// Candidacies that failed since a leader was last heard.
    failures: u32,
    touches: LocalTouches,
    /// The ballot and round of the last acknowledged heartbeat.
    acknowledged: (Ballot, u64),
    fetch: Option<CatchUpFetch>,
    /// The servers that have sent a message since a fetch from them last timed out.
    responsive: BTreeSet<ServerId>,
    download: Option<SnapshotDownload>,
    /// The server from which a large catch-up response is partly received, and until when the rest is
    /// expected.
    receiving: Option<(ServerId, MonotonicTime)>,
    stored: StoredSnapshots,
    repair: Option<LedgerRepair>,
    digests: DigestTracker,
    stalls: PauseMonitor,
    silences: MemberDowntime,
    reads: LocalReads,
    /// The number of promises sent. A large promise is split into several messages, which carry this number
    /// as `response_id`, so that the candidate doesn't mix two promises.
    promises_sent: u64,
    /// This server's random offset of the snapshot thresholds, so that the servers don't take snapshots at
    /// the same time.
    snapshot_share: u64,
    /// The peers that were last reported in `PaxosAction::Peers`, so that only changes are reported.
    reported_peers: EnsembleConfig,
    /// Whether `PaxosEvent::Start` was handled.
    started: bool,
    /// Whether a safety violation has stopped the engine.
    stopped: bool,
}

impl PaxosEngine {
    /// An engine with its recovered state. It does nothing before [`PaxosEvent::Start`].
    pub fn new(
        identity: ServerIdentity,
        recovered: RecoveredPaxosState,
        options: PaxosOptions,
        mutations: PlantedBugs,
        seed: u64,
    ) -> Self {
        let mut rng = Rng::new(seed);
        let snapshot_share = rng.below(16);
        let (acceptor, learner) = recover(identity.server, &recovered, mutations);

        Self {
            identity,
            mutations,
            snapshot_share,
            rng,
            addressing: EnvelopeAddressing::new(identity, recovered.configs.latest().0),
            seen: acceptor.promised(),
            acceptor,
            learner,
            outbox: DurabilityOutbox::default(),
            grant: LeaseGrant::after_start(Ballot::NONE, MonotonicTime::ZERO, &options, mutations),
            state: Phase::Follower,
            view: LeaderView::default(),
            announced: (Ballot::NONE, Slot::ZERO),
            leader_votes: (Ballot::NONE, Slot::ZERO),
            election_at: MonotonicTime::NEVER,
            stall_postponed: false,
            deferred: false,
            failures: 0,
            touches: LocalTouches::default(),
            acknowledged: (Ballot::NONE, 0),
            fetch: None,
            responsive: BTreeSet::new(),
            download: None,
            receiving: None,
            stored: StoredSnapshots::new(recovered.snapshot),
            repair: None,
            digests: DigestTracker::default(),
            stalls: PauseMonitor::default(),
            silences: MemberDowntime::default(),
            reads: LocalReads::default(),
            promises_sent: 0,
            reported_peers: EnsembleConfig::default(),
            started: false,
            promises_due: MonotonicTime::ZERO,
            stopped: false,
            configs: recovered.configs,
            entry: recovered.entry,
            round_trip: RoundTrip::default(),
            configured: options.clone(),
            options,
        }
    }

    /// Handles one event. After [`PaxosAction::Stop`] nothing happens any more.
    pub fn step(&mut self, now: ClockReadings, event: PaxosEvent, actions: &mut PaxosActions) {
        if self.stopped || (!self.started && event != PaxosEvent::Start) {
            return;
        }

        let promised = self.acceptor.promised();
        let chosen_upto = self.learner.chosen_upto();
        let mut step = Step { now, actions };
        let outcome = self.handle(&mut step, event).and_then(|()| self.finish_step(&mut step));
        if let Err(violation) = outcome {
            self.stopped = true;
            step.act(PaxosAction::Stop(violation));
            return;
        }

        assert!(self.acceptor.promised() >= promised, "I1: a promise never decreases");
        assert!(self.learner.chosen_upto() >= chosen_upto, "I8: the chosen prefix never shrinks");
        assert!(!self.outbox.is_dirty(), "I9: a step issues all of its writes");
        assert!(self.is_leader() || !self.view.leading, "I14: a server that steps down says so");
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Asserts the invariants that hold between two calls of `step`.
    fn check_invariants(&self) {
        let promised = self.acceptor.promised();
        let chosen_upto = self.learner.chosen_upto();
        self.acceptor.check_invariants(chosen_upto);
        self.learner.check_invariants();
        self.outbox.check_invariants(chosen_upto);

        debug_assert!(self.seen >= promised, "I3: the next candidacy goes above the promise");
        debug_assert!(self.acknowledged.0 <= promised, "I15: an acknowledged leader has a promise");
        debug_assert!(self.announced.0 <= self.seen, "I10: a commit index comes with its ballot");
        debug_assert_eq!(self.view.leader, self.view.ballot.owner(), "a leader owns its ballot");

        if let Phase::Leader(leading) = &self.state {
            leading.proposer.check_invariants(chosen_upto);
            debug_assert_eq!(leading.proposer.ballot(), promised, "I14: a higher promise ends a leadership");
            debug_assert_eq!(self.view.ballot, promised, "a leader follows no other server");
            debug_assert_eq!(self.view.leading, leading.started, "I16: a leader serves once it has started");
            debug_assert!(
                !leading.started || leading.proposer.start() <= chosen_upto,
                "I16: its start is chosen"
            );
        }
    }

    /// When the next [`PaxosEvent::Tick`] is due.
    pub fn next_deadline(&self) -> MonotonicTime {
        if self.stopped || !self.started {
            return MonotonicTime::NEVER;
        }
        [self.state_deadline(), self.fetch_deadline(), self.download_deadline(), self.read_index_deadline()]
            .into_iter()
            .min()
            .unwrap_or(MonotonicTime::NEVER)
    }

    /// The engine's state for operators and tests.
    pub fn status(&self) -> PaxosStatus {
        PaxosStatus {
            identity: self.identity,
            leader: self.view,
            promised: self.acceptor.promised(),
            chosen_upto: self.learner.chosen_upto(),
            floor: self.learner.floor(),
            config: self.configs.at(self.learner.chosen_upto().next()).as_ref().clone(),
            lease_until: self.lease_until(),
            round_trip: self.round_trip(),
            uncertain: self.acceptor.is_uncertain(),
            votes_kept: self.acceptor.kept().0,
        }
    }

    /// The highest commit index that this server has heard of. The server may not have received all values up
    /// to that slot yet.
    pub fn known_chosen(&self) -> Slot {
        self.announced.1.max(self.learner.chosen_upto())
    }

    /// Since when this server leads; `None` if it doesn't.
    pub fn leads_since(&self) -> Option<MonotonicTime> {
        match &self.state {
            Phase::Leader(leading) => Some(leading.since),
            _ => None,
        }
    }

    /// The highest slot that any server can know as chosen; `None` unless this one leads under a lease.
    pub fn highest_possible_slot(&self, now: MonotonicTime) -> Option<Slot> {
        let Phase::Leader(leading) = &self.state else { return None };
        let has_lease = leading.started && self.lease_until()? > now;
        has_lease.then(|| leading.proposer.last_proposed().max(self.learner.chosen_upto()))
    }

    /// Until when a leader may rely on its lease; `None` if this server doesn't lead.
    pub fn lease_until(&self) -> Option<MonotonicTime> {
        match &self.state {
            Phase::Leader(leading) => Some(leading.lease_until(&self.configs, &self.learner, &self.options)),
            _ => None,
        }
    }

    /// Whether this server was elected after a majority had heard no leader for a whole lease.
    pub fn leads_after_silence(&self) -> bool {
        matches!(&self.state, Phase::Leader(leading) if !leading.by_transfer)
    }

    /// The measured round trip to a majority or to the leader; zero on a fast network.
    pub fn round_trip(&self) -> Duration {
        self.round_trip.estimate()
    }

    /// Records a round-trip sample: a request sent at `sent` got its response after `trips` round trips.
    fn sample_round_trip(&mut self, sent: MonotonicTime, now: MonotonicTime, trips: u32) {
        let before = self.round_trip();
        self.round_trip.sample(sent, now, trips, &self.configured);
        if self.round_trip() != before {
            self.options = self.round_trip.stretch(&self.configured);
        }
    }

    pub const fn configs(&self) -> &ConfigHistory {
        &self.configs
    }

    fn handle(&mut self, step: &mut Step<'_>, event: PaxosEvent) -> StepResult {
        match event {
            PaxosEvent::Start => return self.start(step),
            PaxosEvent::Tick => return self.on_tick(step),
            PaxosEvent::Received(envelope) => return self.receive(step, envelope),
            PaxosEvent::Persisted(ticket) => self.persisted(step, ticket),
            PaxosEvent::Propose(entries) => self.propose(step, entries),
            PaxosEvent::Read(id) => self.read(step, id),
            PaxosEvent::Touches { batch, payload } => self.touch(step, batch, payload),
            PaxosEvent::Reconfigure { id, change } => self.reconfigure(step, id, &change),
            PaxosEvent::SnapshotStored { slot, bytes } => self.snapshot_stored(step, slot, bytes),
            PaxosEvent::SnapshotChunkStored { slot, offset } => self.chunk_stored(step, slot, offset),
            PaxosEvent::SnapshotReceived { slot, bytes, head } => {
                return self.snapshot_received(step, slot, bytes, head);
            }
            PaxosEvent::SnapshotBroken { slot } => self.snapshot_broken(step, slot),
            PaxosEvent::SnapshotNotStored { .. } => {
                self.learner.snapshot_failed();
                self.repair_snapshot_done(step, None);
            }
            PaxosEvent::CorruptionFound => self.start_repair(step),
            PaxosEvent::Digest(digest) => return self.on_digest(step, digest),
            PaxosEvent::Stalled(span) => self.stalled(step, span),
            PaxosEvent::Transfer(target) => self.transfer(step, target),
            PaxosEvent::Unreachable(server) => self.unreachable(step, server),
            PaxosEvent::Receiving(server) => self.on_receiving(step, server),
            PaxosEvent::Silences { ballot, silences } => self.on_silences(ballot, silences),
        }
        Ok(())
    }

    fn start(&mut self, step: &mut Step<'_>) -> StepResult {
        if self.started {
            return Ok(());
        }

        self.started = true;
        self.grant =
            LeaseGrant::after_start(self.acceptor.promised(), step.at(), &self.options, self.mutations);
        self.deliver(step)?;
        self.report_peers(step);
        self.await_leader(step);

        let voters = self.configs.at(self.learner.chosen_upto().next()).voters();
        if self.is_eligible() && voters.len() == 1 {
            // The only voter has no other candidate to wait for.
            self.prepare(step, Ballot::NONE);
        }
        self.probe_all(step);
        Ok(())
    }

    fn on_tick(&mut self, step: &mut Step<'_>) -> StepResult {
        match &self.state {
            Phase::Leader(_) => self.tick_leader(step)?,
            Phase::Follower | Phase::PreCandidate { .. } if self.election_at <= step.at() => {
                self.election_due(step);
            }
            Phase::Candidate(_) => self.tick_candidate(step),
            _ => {}
        }

        self.retry_fetch(step);
        self.retry_chunk(step);
        self.retry_read_index(step);
        Ok(())
    }

    fn receive(&mut self, step: &mut Step<'_>, envelope: Envelope) -> StepResult {
        let from = envelope.from;
        match self.addressing.admit(&envelope) {
            EnvelopeCheck::Rejected => return Ok(()),
            EnvelopeCheck::StaleIncarnation => {
                // The sender has addressed an earlier run of this process. Send it a fetch request, which
                // tells it the current incarnation. The requests sent at startup missed any member that this
                // server doesn't know yet.
                self.probe(step, from);
                return Ok(());
            }
            EnvelopeCheck::Admitted => {}
            EnvelopeCheck::NewIncarnation => self.on_peer_restart(step, from),
        }

        self.responsive.insert(from);
        if !self.is_leader() {
            // Reset the sender's downtime, which this server would continue to count as leader. The leader's
            // health reports usually do that, but a leader of version 0.3.0 sends none.
            self.silences.end(from);
        }

        let addressed = envelope.to_incarnation == self.identity.incarnation;
        match envelope.message {
            PaxosMessage::Canvass { ballot, chosen_upto } => self.on_canvass(step, from, ballot, chosen_upto),
            PaxosMessage::CanvassOk { ballot } => self.on_canvass_ok(step, from, ballot),
            PaxosMessage::CanvassNo { promised, chosen_upto, .. } => {
                self.on_canvass_no(step, from, promised, chosen_upto)
            }
            PaxosMessage::Prepare { ballot, from_slot, released } => {
                self.on_prepare(step, from, ballot, from_slot, released);
            }
            PaxosMessage::Promise(promise) => self.on_promise(step, from, promise),
            PaxosMessage::Accept { ballot, .. } if ballot.owner() != from => {}
            PaxosMessage::Accept { ballot, slot, value, chosen_upto } => {
                return self.on_accept(step, ballot, slot, value, chosen_upto);
            }
            PaxosMessage::Accepted { ballot, slots } if ballot.owner() == from => {
                self.on_shared_votes(ballot, &slots);
            }
            PaxosMessage::Accepted { ballot, slots } => return self.count_votes(step, from, ballot, &slots),
            PaxosMessage::Reject { ballot, promised, lease_left: _, chosen_upto } => {
                self.on_reject(step, from, ballot, promised, chosen_upto);
            }
            PaxosMessage::Heartbeat(heartbeat) => return self.on_heartbeat(step, from, heartbeat, addressed),
            PaxosMessage::HeartbeatAck(ack) => {
                return self.on_heartbeat_ack(step, from, ack, envelope.config_slot);
            }
            PaxosMessage::FetchChosen { from: first } => self.on_fetch(step, from, first),
            PaxosMessage::Chosen { first, values, chosen_upto } => {
                return self.on_chosen(step, from, first, values, chosen_upto);
            }
            PaxosMessage::SnapOffer { slot, .. } => self.on_snap_offer(step, from, slot),
            PaxosMessage::SnapFetch { slot, offset } => self.on_snap_fetch(step, from, slot, offset),
            PaxosMessage::SnapChunk { slot, offset, total, bytes } => {
                self.on_snap_chunk(step, from, PeerSnapshotChunk { slot, offset, total, bytes });
            }
            PaxosMessage::Forward { entries } => self.on_forward(step, from, entries),
            PaxosMessage::ReadIndex { id } => self.on_read_index(step, from, id),
            PaxosMessage::ReadIndexOk { id, slot } => self.on_read_index_ok(step, id, slot),
            PaxosMessage::ReadIndexNo { id } => self.on_read_index_no(step, id),
            PaxosMessage::TransferNow { ballot } => self.on_transfer_now(step, from, ballot),
        }
        Ok(())
    }

    /// Handles a peer's restart. The peer's earlier lease grants and acknowledgements no longer count, and if
    /// the peer was the leader, its lease has ended.
    fn on_peer_restart(&mut self, step: &mut Step<'_>, server: ServerId) {
        self.fetch_again(step, server);
        if let Phase::Leader(leading) = &mut self.state {
            leading.reset(server);
        }
        if self.view.leader == server {
            self.grant.release(self.view.ballot);
            self.unreachable(step, server);
        }
    }

    /// Records the highest ballot seen. The next candidacy goes above it.
    fn see(&mut self, ballot: Ballot) {
        self.seen = self.seen.max(ballot);
    }

    fn is_leader(&self) -> bool {
        matches!(self.state, Phase::Leader(_))
    }

    /// Whether this server holds no tree: it is a witness, or an aspirant (a witness that has no vote yet).
    fn is_witness(&self) -> bool {
        self.configs.latest().1.role(self.identity.server).is_some_and(|role| !role.holds_state())
    }

    fn set_view(&mut self, step: &mut Step<'_>, view: LeaderView) {
        if self.view == view {
            return;
        }

        let is_other_leadership = self.view.leader != view.leader || self.view.ballot != view.ballot;
        self.view = view;
        if is_other_leadership {
            self.reject_reads(step);
        }
        step.act(PaxosAction::Leader(view));
    }
}
