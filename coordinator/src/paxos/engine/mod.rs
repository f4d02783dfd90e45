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

use self::addressing::{Addressing, Admission};
use self::catch_up::Fetch;
use self::election::Candidacy;
use self::keep_alive::Touches;
use self::leader::Leadership;
pub use self::member_state::MemberState;
pub use self::promotion::NotPromoted;
use self::read_barrier::LocalReads;
use self::repair::Repair;
use self::restart::recover;
use self::rng::Rng;
use self::snapshot::{Chunk, Download, Stored};
use super::acceptor::Acceptor;
use super::ballot::{Ballot, ServerId, Slot};
use super::digests::Digests;
use super::event::{Action, Actions, Event, Identity, LeaderView, Options, Recovered, Status, Violation};
use super::learner::Learner;
use super::lease::Grant;
use super::membership::{Config, ConfigHistory};
use super::message::{Envelope, Message};
use super::moment::{Moment, Now};
use super::mutation::Mutations;
use super::outbox::Outbox;
use super::quorum::Tally;
use super::round_trip::RoundTrip;
use super::silences::Silences;
use super::stalls::Stalls;

/// A step either succeeds or proves a safety violation.
type Outcome = Result<(), Violation>;

/// The context of a step: its time, and the list of its actions.
struct Step<'a> {
    now: Now,
    actions: &'a mut Actions,
}

impl Step<'_> {
    fn at(&self) -> Moment {
        self.now.at
    }

    fn act(&mut self, action: Action) {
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
        pre_votes: Tally,
        /// When the pre-vote request was sent.
        since: Moment,
    },
    /// Runs phase 1, and collects promises.
    Candidate(Candidacy),
    /// Leads, and proposes values in phase 2.
    Leader(Box<Leadership>),
}

/// One server's Multi-Paxos state machine: acceptor, learner, and proposer while it leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Engine {
    identity: Identity,
    configured: Options,
    /// The options in effect: `configured`, with the timeouts stretched by the measured round trip.
    options: Options,
    round_trip: RoundTrip,
    mutations: Mutations,
    rng: Rng,
    addressing: Addressing,
    acceptor: Acceptor,
    learner: Learner,
    configs: ConfigHistory,
    /// See [`Recovered::entry`].
    entry: Arc<Config>,
    outbox: Outbox,
    grant: Grant,
    state: Phase,
    view: LeaderView,
    /// The highest ballot seen anywhere.
    seen: Ballot,
    /// The latest commit index from a leader, with that leader's ballot.
    announced: (Ballot, Slot),
    /// The ballot of the latest leader that has sent its own votes here, and the slot up to which those votes
    /// are durable (see `shared_votes`).
    leader_votes: (Ballot, Slot),
    /// The election timer.
    election_at: Moment,
    /// Until when an election keeps waiting for promises that are large, or that come from disks as slow as
    /// this server's.
    promises_due: Moment,
    /// Whether the election was already postponed once because this process was paused.
    stall_postponed: bool,
    /// Whether the election was postponed for another candidate, since this server last ran or heard a
    /// leader.
    deferred: bool,
    /// Candidacies that failed since a leader was last heard.
    failures: u32,
    touches: Touches,
    /// The ballot and round of the last acknowledged heartbeat.
    acknowledged: (Ballot, u64),
    fetch: Option<Fetch>,
    /// The servers that have sent a message since a fetch from them last timed out.
    responsive: BTreeSet<ServerId>,
    download: Option<Download>,
    /// The server that last sent a part of a large response, and until when more is expected.
    receiving: Option<(ServerId, Moment)>,
    stored: Stored,
    repair: Option<Repair>,
    digests: Digests,
    stalls: Stalls,
    silences: Silences,
    reads: LocalReads,
    /// The number of promises sent. It serves as the response id, which keeps the parts of different promises
    /// apart.
    promises_sent: u64,
    /// This server's random offset of the snapshot thresholds, so that the servers don't take snapshots at
    /// the same time.
    snapshot_share: u64,
    /// The content of the last `Action::Peers`.
    reported_peers: Config,
    /// Whether `Event::Start` was handled.
    started: bool,
    /// Whether a safety violation has stopped the engine.
    stopped: bool,
}

impl Engine {
    /// An engine with its recovered state. It does nothing before [`Event::Start`].
    pub fn new(
        identity: Identity,
        recovered: Recovered,
        options: Options,
        mutations: Mutations,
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
            addressing: Addressing::new(identity, recovered.configs.latest().0),
            seen: acceptor.promised(),
            acceptor,
            learner,
            outbox: Outbox::default(),
            grant: Grant::after_start(Ballot::NONE, Moment::ZERO, &options, mutations),
            state: Phase::Follower,
            view: LeaderView::default(),
            announced: (Ballot::NONE, Slot::ZERO),
            leader_votes: (Ballot::NONE, Slot::ZERO),
            election_at: Moment::NEVER,
            stall_postponed: false,
            deferred: false,
            failures: 0,
            touches: Touches::default(),
            acknowledged: (Ballot::NONE, 0),
            fetch: None,
            responsive: BTreeSet::new(),
            download: None,
            receiving: None,
            stored: Stored::new(recovered.snapshot),
            repair: None,
            digests: Digests::default(),
            stalls: Stalls::default(),
            silences: Silences::default(),
            reads: LocalReads::default(),
            promises_sent: 0,
            reported_peers: Config::default(),
            started: false,
            promises_due: Moment::ZERO,
            stopped: false,
            configs: recovered.configs,
            entry: recovered.entry,
            round_trip: RoundTrip::default(),
            configured: options.clone(),
            options,
        }
    }

    /// Handles one event. After [`Action::Stop`] nothing happens any more.
    pub fn step(&mut self, now: Now, event: Event, actions: &mut Actions) {
        if self.stopped || (!self.started && event != Event::Start) {
            return;
        }

        let promised = self.acceptor.promised();
        let chosen_upto = self.learner.chosen_upto();
        let mut step = Step { now, actions };
        let outcome = self.handle(&mut step, event).and_then(|()| self.finish_step(&mut step));
        if let Err(violation) = outcome {
            self.stopped = true;
            step.act(Action::Stop(violation));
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

    /// Asserts the invariants that hold between two steps.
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

    /// When the next [`Event::Tick`] is due.
    pub fn next_deadline(&self) -> Moment {
        if self.stopped || !self.started {
            return Moment::NEVER;
        }
        [self.state_deadline(), self.fetch_deadline(), self.download_deadline(), self.read_index_deadline()]
            .into_iter()
            .min()
            .unwrap_or(Moment::NEVER)
    }

    /// The engine's state for operators and tests.
    pub fn status(&self) -> Status {
        Status {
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

    /// The end of the prefix that is known to be chosen, even if this server hasn't received all the values
    /// yet.
    pub fn known_chosen(&self) -> Slot {
        self.announced.1.max(self.learner.chosen_upto())
    }

    /// Since when this server leads; `None` if it doesn't.
    pub fn leads_since(&self) -> Option<Moment> {
        match &self.state {
            Phase::Leader(leading) => Some(leading.since),
            _ => None,
        }
    }

    /// The highest slot that any server can know as chosen; `None` unless this one leads under a lease.
    pub fn highest_possible_slot(&self, now: Moment) -> Option<Slot> {
        let Phase::Leader(leading) = &self.state else { return None };
        let has_lease = leading.started && self.lease_until()? > now;
        has_lease.then(|| leading.proposer.last_proposed().max(self.learner.chosen_upto()))
    }

    /// Until when a leader may rely on its lease; `None` if this server doesn't lead.
    pub fn lease_until(&self) -> Option<Moment> {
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
    fn sample_round_trip(&mut self, sent: Moment, now: Moment, trips: u32) {
        let before = self.round_trip();
        self.round_trip.sample(sent, now, trips, &self.configured);
        if self.round_trip() != before {
            self.options = self.round_trip.stretch(&self.configured);
        }
    }

    pub const fn configs(&self) -> &ConfigHistory {
        &self.configs
    }

    fn handle(&mut self, step: &mut Step<'_>, event: Event) -> Outcome {
        match event {
            Event::Start => return self.start(step),
            Event::Tick => return self.on_tick(step),
            Event::Received(envelope) => return self.receive(step, envelope),
            Event::Persisted(ticket) => self.persisted(step, ticket),
            Event::Propose(entries) => self.propose(step, entries),
            Event::Read(id) => self.read(step, id),
            Event::Touches { batch, payload } => self.touch(step, batch, payload),
            Event::Reconfigure { id, change } => self.reconfigure(step, id, &change),
            Event::SnapshotStored { slot, bytes } => self.snapshot_stored(step, slot, bytes),
            Event::SnapshotChunkStored { slot, offset } => self.chunk_stored(step, slot, offset),
            Event::SnapshotReceived { slot, bytes, head } => {
                return self.snapshot_received(step, slot, bytes, head);
            }
            Event::SnapshotBroken { slot } => self.snapshot_broken(step, slot),
            Event::SnapshotNotStored { .. } => {
                self.learner.snapshot_failed();
                self.repair_snapshot_done(step, None);
            }
            Event::CorruptionFound => self.start_repair(step),
            Event::Digest(digest) => return self.on_digest(step, digest),
            Event::Stalled(span) => self.stalled(step, span),
            Event::Transfer(target) => self.transfer(step, target),
            Event::Unreachable(server) => self.unreachable(step, server),
            Event::Receiving(server) => self.on_receiving(step, server),
            Event::Silences { ballot, silences } => self.on_silences(ballot, silences),
        }
        Ok(())
    }

    fn start(&mut self, step: &mut Step<'_>) -> Outcome {
        if self.started {
            return Ok(());
        }

        self.started = true;
        self.grant = Grant::after_start(self.acceptor.promised(), step.at(), &self.options, self.mutations);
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

    fn on_tick(&mut self, step: &mut Step<'_>) -> Outcome {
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

    fn receive(&mut self, step: &mut Step<'_>, envelope: Envelope) -> Outcome {
        let from = envelope.from;
        match self.addressing.admit(&envelope) {
            Admission::Rejected => return Ok(()),
            Admission::StaleIncarnation => {
                // The sender may be a member that this server doesn't know yet, and so has never probed.
                self.probe(step, from);
                return Ok(());
            }
            Admission::Admitted => {}
            Admission::NewIncarnation => self.on_peer_restart(step, from),
        }

        self.responsive.insert(from);
        if !self.is_leader() {
            // A leader of version 0.3.0 sends no health reports, so only a message can reset the sender's
            // recorded silence.
            self.silences.end(from);
        }

        let addressed = envelope.to_incarnation == self.identity.incarnation;
        match envelope.message {
            Message::Canvass { ballot, chosen_upto } => self.on_canvass(step, from, ballot, chosen_upto),
            Message::CanvassOk { ballot } => self.on_canvass_ok(step, from, ballot),
            Message::CanvassNo { promised, chosen_upto, .. } => {
                self.on_canvass_no(step, from, promised, chosen_upto)
            }
            Message::Prepare { ballot, from_slot, released } => {
                self.on_prepare(step, from, ballot, from_slot, released);
            }
            Message::Promise(promise) => self.on_promise(step, from, promise),
            Message::Accept { ballot, .. } if ballot.owner() != from => {}
            Message::Accept { ballot, slot, value, chosen_upto } => {
                return self.on_accept(step, ballot, slot, value, chosen_upto);
            }
            Message::Accepted { ballot, slots } if ballot.owner() == from => {
                self.on_shared_votes(ballot, &slots);
            }
            Message::Accepted { ballot, slots } => return self.count_votes(step, from, ballot, &slots),
            Message::Reject { ballot, promised, lease_left: _, chosen_upto } => {
                self.on_reject(step, from, ballot, promised, chosen_upto);
            }
            Message::Heartbeat(heartbeat) => return self.on_heartbeat(step, from, heartbeat, addressed),
            Message::HeartbeatAck(ack) => {
                return self.on_heartbeat_ack(step, from, ack, envelope.config_slot);
            }
            Message::FetchChosen { from: first } => self.on_fetch(step, from, first),
            Message::Chosen { first, values, chosen_upto } => {
                return self.on_chosen(step, from, first, values, chosen_upto);
            }
            Message::SnapOffer { slot, .. } => self.on_snap_offer(step, from, slot),
            Message::SnapFetch { slot, offset } => self.on_snap_fetch(step, from, slot, offset),
            Message::SnapChunk { slot, offset, total, bytes } => {
                self.on_snap_chunk(step, from, Chunk { slot, offset, total, bytes });
            }
            Message::Forward { entries } => self.on_forward(step, from, entries),
            Message::ReadIndex { id } => self.on_read_index(step, from, id),
            Message::ReadIndexOk { id, slot } => self.on_read_index_ok(step, id, slot),
            Message::ReadIndexNo { id } => self.on_read_index_no(step, id),
            Message::TransferNow { ballot } => self.on_transfer_now(step, from, ballot),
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

    /// Whether this server holds no state: a witness or an aspirant.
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
        step.act(Action::Leader(view));
    }
}
