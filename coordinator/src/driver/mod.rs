//! The main loop of a coordination server. This loop, the *driver*, feeds events to the Paxos engine, and
//! routes the engine's actions to four components, the *owners*. Each owner has private state, reads the
//! [`TreeReplica`], and doesn't refer to the other owners. One iteration of the loop is a *turn*.
//!
//! | file | job |
//! |---|---|
//! | `replica` | engine, tree and leader: changed by the loop, read by the owners |
//! | `restored` | the replica's first state, from a snapshot |
//! | `clients` | owner of connections, watches, and the order of each client's requests |
//! | `sessions`, `touch_batches` | owner of keep-alives and expiry |
//! | `membership` | owner of membership changes, and of this server's removal |
//! | `storage` | owner of the ledger: votes, snapshots, scrubbing, digests |
//! | `ensemble_clock`, `lock_delays` | the time that the voters agree on; the timers of lingering nodes |
//! | `policy_feed` | passes the members and the policy to the secret exchange |
//! | `health` | the leader's report on its members |
//! | `listed_servers` | compares `--servers` with the members |
//! | `network_reports` | every member's closed ports and slow lookups |
//! | `peer_introductions`, `fingerprints` | detect peers with an old copy of a directory, or a diverged history |
//! | `peer_events` | handles what other servers send |
//! | `actions` | routes the engine's actions, and applies chosen values |
//! | `report`, `status` | figures for four-letter words and for operators |
//!
//! No entry is applied before a majority has it on disk, and reads see applied state only, so every response
//! survives any crash. The modules `server` and `peer` feed the driver through bounded channels.
//!
//! Brokers' requests and all pings have a channel of their own, which is served first. Other clients get at
//! most [`TURN_TIME`] per turn, so that their load can't make a session expire.

mod actions;
mod clients;
mod ensemble_clock;
mod fingerprints;
mod health;
mod listed_servers;
mod lock_delays;
mod membership;
mod network_reports;
mod peer_events;
mod peer_introductions;
mod policy_feed;
mod replica;
mod report;
mod restored;
mod sessions;
mod status;
mod storage;
mod touch_batches;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::ids::Timestamp;
use loggos_protocol::zookeeper::ConnectRequest;
use loggos_sync::WakeGate;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;

use crate::client_log::ClientProblemLogger;
use crate::error::{DriverError, LedgerError, UnusableCause, UnusableMember};
use crate::ledger::{CALLED, IdentityFile, Ledger, SUPERSEDED};
use crate::metrics;
use crate::paxos::event::{LedgerWriteId, PaxosActions, PaxosEvent};
use crate::peer::calls::PeerContacts;
use crate::peer::handshake::{PeerRequest, PeerResponse, ServerInfo};
use crate::peer::listener::PendingRequest;
use crate::peer::notice::PeerIntroduction;
use crate::peer::{PeerEvent, PeerLinks};
use crate::session_expiry::TICK;
use crate::watches::ConnectionId;
use crate::wire::four_letter::{BufferStats, FourLetterReport, FourLetterWord, TRACE_MASK};
use crate::wire::outbox::ClientOutbox;
use crate::wire::request::{ClientTransport, IncomingZkRequest};
use clients::{ClientWork, ZkClientConnections};
use ensemble_clock::EnsembleClock;
use fingerprints::HistoryFingerprints;
use health::HealthReports;
use listed_servers::ListedServers;
use lock_delays::LockDelays;
pub(crate) use membership::config_text;
use membership::{MembershipManager, PeerReply};
use network_reports::NetworkReports;
use peer_introductions::PeerIntroductions;
pub(crate) use policy_feed::PolicyFeed;
use replica::clocks;
pub(crate) use replica::{RestoredState, TreeReplica};
use sessions::ZkSessionTracker;
pub use status::{EnsembleStatus, MemberStatus};
use storage::{DriverStorage, StorageCompletion};

/// Capacity of the channel from client connections.
pub(crate) const INPUTS_MAX: usize = 4096;
/// Capacity of the channel from peer connections.
pub(crate) const PEER_EVENTS_MAX: usize = 1024;
/// Capacity of the channel for peers' requests.
pub(crate) const PEER_REQUESTS_MAX: usize = 64;
/// Capacity of the channels for the results of background work.
const RESULTS_MAX: usize = 64;
/// The most client inputs that one iteration of the main loop handles before replies are sent.
const TURN_INPUTS: usize = 512;
/// After this long, an iteration of the main loop starts no more work for clients other than brokers.
const TURN_TIME: Duration = Duration::from_millis(2);
/// The most events from peer connections that one iteration of the main loop handles.
const TURN_PEER_EVENTS: usize = 256;
/// The longest time for which the main loop sleeps before it sends the Paxos engine a `Tick`.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The period of the timer that detects pauses of the process: the timer's lateness is the pause's length.
const STALL_PROBE: Duration = Duration::from_millis(50);
/// The period at which gauges are set and clients whose login is no longer valid are disconnected.
const GAUGES: Duration = Duration::from_secs(1);
/// A stopping server has this long to complete pending writes and to transfer its leadership.
const STOP_DEADLINE: Duration = Duration::from_secs(2);

/// A message from a client connection or an operator.
#[derive(Debug)]
pub(crate) enum DriverInput {
    /// A client's first frame.
    Connect {
        connection: ConnectionId,
        transport: Box<ClientTransport>,
        connect: ConnectRequest,
        outbox: Arc<ClientOutbox>,
    },
    /// A client's request: any frame after the connect request.
    Request { connection: ConnectionId, arrival: IncomingZkRequest },
    /// A client's socket isn't being read, because its next request waits for memory. The client's pings are
    /// stuck behind that request, so the server must extend the session without them.
    Queued { connection: ConnectionId },
    /// The socket is closed.
    Closed { connection: ConnectionId },
    /// A four-letter word.
    Word { word: FourLetterWord, response: oneshot::Sender<FourLetterReport> },
    /// An operator's status request.
    Status(oneshot::Sender<EnsembleStatus>),
    /// A request from an operator or a peer, such as a membership change or a leadership transfer.
    Admin(PendingRequest),
}

/// The components from which the server's main loop (the driver) is built.
pub(crate) struct DriverParts {
    pub replica: TreeReplica,
    pub info: ServerInfo,
    pub ledger: Arc<Ledger>,
    pub links: PeerLinks,
    pub introduction: PeerIntroduction,
    pub calls: Arc<PeerContacts>,
    /// Until when a standalone server counts as newly founded. If a server of another ensemble connects to it
    /// as a member before then, this server stops, since it is probably a member that has lost its disk.
    pub new_until: Instant,
    pub policy_feed: PolicyFeed,
    /// The identity file, if this server is a witness (a voter without a tree). A witness has no snapshots,
    /// so it stores the membership in that file.
    pub stateless: Option<IdentityFile>,
    pub client_log: ClientProblemLogger,
}

/// The channels from which the server's main loop (the driver) takes its inputs.
pub(crate) struct DriverInbox {
    /// The inputs that are served first: new connections, pings, operators' requests, and everything from
    /// brokers.
    pub urgent: mpsc::Receiver<DriverInput>,
    pub inputs: mpsc::Receiver<DriverInput>,
    pub peers: mpsc::Receiver<PeerEvent>,
    pub requests: mpsc::Receiver<PendingRequest>,
    pub stop: oneshot::Receiver<()>,
}

struct Driver {
    replica: TreeReplica,
    clients: ZkClientConnections,
    sessions: ZkSessionTracker,
    clock_survey: EnsembleClock,
    listed_servers: ListedServers,
    health: HealthReports,
    network: NetworkReports,
    lock_delays: LockDelays,
    membership: MembershipManager,
    storage: DriverStorage,
    links: PeerLinks,
    roster: PeerIntroductions,
    fingerprints: HistoryFingerprints,
    calls: Arc<PeerContacts>,
    new_until: Instant,
    policy_feed: PolicyFeed,
    stall_probed: Instant,
    gauges_set: Instant,
    /// Sizes of the entries that this server proposed as leader.
    proposal_sizes: BufferStats,
    /// ZooKeeper's trace mask: stored and reported, without effect.
    trace_mask: i64,
    failure: Option<DriverError>,
}

/// Runs until `inbox.stop` fires or the server fails.
pub(crate) async fn run(start: DriverParts, mut inbox: DriverInbox) -> Result<(), DriverError> {
    let (mut driver, BackgroundResults { mut completions, mut replies, mut persisted }) =
        Driver::start(start);
    let mut ticks = tokio::time::interval(TICK);
    let mut stall_probes = tokio::time::interval(STALL_PROBE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    stall_probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut urgent = Vec::with_capacity(TURN_INPUTS);
    let mut inputs = Vec::with_capacity(TURN_INPUTS);
    let mut backlog = VecDeque::with_capacity(TURN_INPUTS);
    let mut events = Vec::with_capacity(TURN_PEER_EVENTS);
    let mut deadline = std::pin::pin!(tokio::time::sleep(SLEEP_MAX));
    let mut stopping: Option<Instant> = None;
    // A write wakes this task twice, and none of these sources.
    let [mut probe_gate, mut tick_gate, mut completion_gate, mut reply_gate, mut peer_gate, mut admin_gate] =
        std::array::from_fn(|_| WakeGate::default());

    loop {
        // Reuse one timer for the next deadline, because postponing a timer is much cheaper than creating a
        // new one.
        deadline.as_mut().reset(tokio::time::Instant::now() + driver.until_deadline());
        let has_capacity = driver.clients.has_capacity();
        let has_backlog = driver.clients.has_deferred() || (has_capacity && !backlog.is_empty());
        tokio::select! {
            biased;
            _ = &mut inbox.stop, if stopping.is_none() => {
                stopping = Some(Instant::now());
                driver.feed(PaxosEvent::Transfer(None));
            }
            // The engine must learn of a process pause before its timers fire. Otherwise it would suspect
            // peers only because it couldn't receive their messages.
            _ = probe_gate.wait(|task| stall_probes.poll_tick(task)) => driver.probe_stall(),
            _ = persisted.changed() => {
                let newest = persisted.borrow_and_update().clone();
                match newest {
                    Ok(ticket) => driver.feed(PaxosEvent::Persisted(ticket)),
                    Err(error) => driver.fail(error.into()),
                }
            }
            Some(completion) = completion_gate.wait(|task| completions.poll_recv(task)) => {
                let event = driver.storage.on_completion(&driver.replica, &driver.links, completion);
                driver.feed(event);
            }
            Some(reply) = reply_gate.wait(|task| replies.poll_recv(task)) => driver.on_peer_reply(reply),
            _ = peer_gate.wait(|task| inbox.peers.poll_recv_many(task, &mut events, TURN_PEER_EVENTS)) => {
                for event in events.drain(..) {
                    driver.on_peer_event(event);
                }
                // Run the leader's timers here if they are due. This `select!` prefers peer events to the
                // timer, so a steady stream of votes would otherwise keep the leader from sending heartbeats.
                if driver.replica.view.leading && driver.replica.engine.next_deadline() <= clocks().at {
                    driver.feed(PaxosEvent::Tick);
                }
            }
            () = &mut deadline => driver.feed(PaxosEvent::Tick),
            _ = tick_gate.wait(|task| ticks.poll_tick(task)) => driver.tick(),
            Some(request) = admin_gate.wait(|task| inbox.requests.poll_recv(task)) => {
                driver.on_input(DriverInput::Admin(request));
            }
            count = inbox.urgent.recv_many(&mut urgent, TURN_INPUTS) => match count {
                0 => break,
                _ if stopping.is_some() => urgent.clear(),
                _ => urgent.drain(..).for_each(|input| driver.on_input(input)),
            },
            1.. = inbox.inputs.recv_many(&mut inputs, TURN_INPUTS), if has_capacity && backlog.is_empty() => {
                backlog.extend(inputs.drain(..));
                // Drain the urgent channel first. A connection's `Connect` travels on that channel, and must
                // be handled before the connection's requests, which were just taken from the ordinary
                // channel.
                for _ in 0..inbox.urgent.len() {
                    let Ok(input) = inbox.urgent.try_recv() else { break };
                    if stopping.is_none() {
                        driver.on_input(input);
                    }
                }
            }
            () = std::future::ready(()), if has_backlog => {}
        }

        if stopping.is_some() {
            backlog.clear();
        }
        let is_behind = driver.serve_backlog(&mut backlog);
        driver.end_turn();
        if is_behind {
            // Yield, because the tasks that read the sockets may share this thread.
            tokio::task::yield_now().await;
        }

        if driver.failure.is_some() || stopping.is_some_and(|since| driver.may_stop(since)) {
            break;
        }
    }
    driver.finish().await
}

/// The channels on which the main loop receives the results of the work that it hands to other tasks.
struct BackgroundResults {
    completions: mpsc::Receiver<StorageCompletion>,
    replies: mpsc::Receiver<PeerReply>,
    persisted: watch::Receiver<Result<LedgerWriteId, LedgerError>>,
}

impl Driver {
    fn start(start: DriverParts) -> (Self, BackgroundResults) {
        let (complete, completions) = mpsc::channel(RESULTS_MAX);
        let (reply, replies) = mpsc::channel(RESULTS_MAX);
        let (durable, persisted) = watch::channel(Ok(LedgerWriteId(0)));
        let mut driver = Self {
            clock_survey: EnsembleClock::default(),
            listed_servers: ListedServers::new(&start.info.founding),
            health: HealthReports::default(),
            network: NetworkReports::default(),
            lock_delays: LockDelays::restore(&start.replica.tree, start.replica.uptime()),
            fingerprints: HistoryFingerprints::new(start.replica.applied, &start.replica.tree),
            roster: PeerIntroductions::default(),
            calls: start.calls,
            new_until: start.new_until,
            replica: start.replica,
            clients: ZkClientConnections::new(start.client_log),
            sessions: ZkSessionTracker::default(),
            membership: MembershipManager::new(start.info, reply),
            storage: DriverStorage::new(start.ledger, start.stateless, durable, complete),
            links: start.links,
            policy_feed: start.policy_feed,
            stall_probed: Instant::now(),
            gauges_set: Instant::now(),
            proposal_sizes: BufferStats::default(),
            trace_mask: TRACE_MASK,
            failure: None,
        };

        driver.roster.introduce(driver.replica.identity.server, start.introduction);
        driver.check_removal();
        driver.feed(PaxosEvent::Start);
        driver.end_turn();
        (driver, BackgroundResults { completions, replies, persisted })
    }

    /// Feeds an event to the engine, and performs all resulting actions.
    fn feed(&mut self, event: impl Into<Option<PaxosEvent>>) {
        self.step(event.into());
        self.route_client_outputs();
    }

    /// Passes one event to the Paxos engine, and performs the resulting actions. Calls never nest: all
    /// actions of one event are performed before the next event is passed.
    fn step(&mut self, event: Option<PaxosEvent>) {
        let Some(event) = event else { return };
        if self.membership.is_retired() {
            return;
        }

        let mut actions = PaxosActions::new();
        let mut now = clocks();
        let time_ms = self.clock_survey.timestamp_ms(now);
        // Stamp new entries no earlier than the end of any lock-delay that has run out. A lock-delay keeps an
        // expired session's ephemeral nodes for a while. It is timed by the monotonic clock, but the tree
        // rejects a node's `Remove` entry whose timestamp precedes the delay's end.
        now.wall = Timestamp::new(time_ms.max(self.lock_delays.earliest_ms().unwrap_or(time_ms)));

        self.replica.engine.step(now, event, &mut actions);
        for action in actions.drain() {
            self.perform(action);
        }
    }

    fn route_client_outputs(&mut self) {
        while let Some(output) = self.clients.next_output() {
            match output {
                ClientWork::Touch(session) => self.sessions.touch(&self.replica, session),
                ClientWork::Ping { connection, session, at } => self.sessions.ping(connection, session, at),
                ClientWork::Barrier(id) => self.step(Some(PaxosEvent::Read(id))),
                ClientWork::Reconfig { connection, leader, request } => {
                    let event = self.membership.submit(&self.replica, connection, leader, *request);
                    self.step(event);
                }
            }
        }
    }

    /// Serves clients other than brokers until this iteration of the main loop has used up `TURN_TIME`.
    /// Returns whether the time ran out.
    fn serve_backlog(&mut self, backlog: &mut VecDeque<DriverInput>) -> bool {
        while self.clients.has_deferred() || (self.clients.has_capacity() && !backlog.is_empty()) {
            if !self.clients.has_time() {
                return true;
            }

            self.clients.resume_deferred(&self.replica);
            self.route_client_outputs();
            if self.clients.has_capacity()
                && let Some(input) = backlog.pop_front()
            {
                self.on_input(input);
            }
        }
        false
    }

    fn on_input(&mut self, input: DriverInput) {
        match input {
            DriverInput::Connect { connection, transport, connect, outbox } => {
                self.clients.on_connect(&self.replica, connection, &transport, connect, outbox);
            }
            DriverInput::Request { connection, arrival } => {
                self.clients.on_request(&self.replica, connection, arrival)
            }
            DriverInput::Queued { connection } => self.clients.on_queued(&self.replica, connection),
            DriverInput::Closed { connection } => self.clients.on_closed(connection),
            // Ignore a failed send, because the caller may have stopped waiting for the response.
            DriverInput::Word { word, response } => drop(response.send(self.report(word))),
            DriverInput::Status(response) => drop(response.send(self.status())),
            DriverInput::Admin(PendingRequest { request: PeerRequest::Unauthenticated, response }) => {
                drop(response.send(PeerResponse::json(&self.clients.unauthenticated(&self.replica))));
            }
            DriverInput::Admin(pending) => {
                let event = self.membership.on_request(&self.replica, pending);
                self.step(event);
            }
        }
        self.route_client_outputs();
    }

    fn check_removal(&mut self) {
        if self.membership.check_removal(&self.replica) {
            self.clients.stop_serving();
        }
    }

    /// Detects a pause of the process. A late timer means that the process was suspended, or waited for a
    /// CPU.
    fn probe_stall(&mut self) {
        let late = self.stall_probed.elapsed().saturating_sub(STALL_PROBE);
        self.stall_probed = Instant::now();
        if late >= STALL_PROBE {
            metrics::STALL_SECONDS.handle().record(late.as_secs_f64());
            self.feed(PaxosEvent::Stalled(late));
        }
    }

    fn tick(&mut self) {
        self.links.resume_panic();
        self.links.close_unused();
        if let Some(report) = self.health.tick(&self.replica) {
            self.links.broadcast(&report);
        }
        if self.network.is_due() {
            self.network.report(&self.links, self.health.current(&self.replica).as_ref());
        }

        self.clients.tick(&self.replica, self.links.lossless_for(self.replica.view.leader));
        self.route_client_outputs();

        self.membership.tick(&self.replica, &self.calls);
        self.tick_roster();
        self.check_calls();
        if self.replica.leaderless.is_none() {
            self.storage.store_last_membership(&self.replica);
        }
        self.policy_feed.tick(&self.replica, self.health.is_in_sync(&self.replica));

        let upkeep = self.storage.tick(&self.replica);
        self.feed(upkeep);
        self.expire_sessions();
        self.expire_nodes();
        self.listed_servers.tick(&self.replica, &self.health);

        if self.gauges_set.elapsed() >= GAUGES {
            self.gauges_set = Instant::now();
            self.set_gauges();
            self.clock_survey.set_gauge(clocks());
            self.clients.disconnect_revoked(&self.replica);
        }
    }

    fn expire_nodes(&mut self) {
        let replica = &self.replica;
        let now = clocks();
        if !self.membership.is_removed() {
            self.clock_survey.tick(replica, now);
        }

        // Collect the removals of ephemeral nodes that have outlived their expired session for its
        // lock-delay. Only the leader proposes them, but followers run this too, to drop the timers of nodes
        // that are gone.
        let mut entries = self.lock_delays.sweep(&replica.tree, replica.uptime());
        entries.extend(self.clock_survey.rewind(replica, now));
        entries.extend(self.sessions.sweep(replica, self.clock_survey.time_ms(now)));
        if replica.leads_majority() {
            self.propose(entries);
        }
    }

    fn expire_sessions(&mut self) {
        // Expire no session while too many writes are pending. The client sockets aren't read then, so a
        // session that seems silent may be alive.
        if self.clients.has_capacity() {
            // Propose the expiries at once. The leader confirms a ping only after the entries queued before
            // it, so a later ping can't be confirmed for a session that is about to expire.
            let expiries = self.sessions.expire(&self.replica);
            self.feed(expiries);
        }
    }

    /// Ends an iteration of the main loop: passes on the session keep-alives and proposes the log entries
    /// that the iteration has collected, and sends the queued peer messages and client replies.
    fn end_turn(&mut self) {
        let touches = self.sessions.take_touches();
        self.feed(touches);
        let entries = self.clients.take_proposals();
        self.propose(entries);
        if self.sessions.has_applied_expiries(&self.replica) {
            self.expire_sessions();
        }

        self.links.flush();
        self.clients.flush();
    }

    fn propose(&mut self, entries: Vec<Bytes>) {
        if self.replica.view.leading {
            for entry in &entries {
                self.proposal_sizes.note(entry.len());
            }
        }
        if !entries.is_empty() {
            self.feed(PaxosEvent::Propose(entries));
        }
    }

    fn until_deadline(&self) -> Duration {
        if self.membership.is_retired() {
            return SLEEP_MAX;
        }
        let engine = self.replica.engine.next_deadline().since(clocks().at);
        engine.min(self.sessions.touches_due()).min(SLEEP_MAX)
    }

    fn fail(&mut self, error: DriverError) {
        self.failure.get_or_insert(error);
    }

    /// Whether a server that began to stop at `since` may end now: it has completed its clients' writes and
    /// handed over any leadership, or it was removed from the ensemble, or the deadline has passed.
    fn may_stop(&self, since: Instant) -> bool {
        let alone = self.replica.config().voter_ids().count() <= 1;
        let idle = self.clients.is_idle() && (alone || !self.replica.view.leading);
        idle || self.membership.is_retired() || since.elapsed() > STOP_DEADLINE
    }

    async fn finish(self) -> Result<(), DriverError> {
        self.clients.close_all();

        let mark = match &self.failure {
            Some(DriverError::Unusable(UnusableMember { cause: UnusableCause::Superseded, .. })) => {
                Some(SUPERSEDED)
            }
            Some(DriverError::Ledger(LedgerError::Called { .. })) => Some(CALLED),
            _ => None,
        };
        if let Some(name) = mark {
            self.storage.mark(self.replica.options.data_dir.clone(), name).await;
        }

        match &self.failure {
            Some(DriverError::Unusable(_)) => {
                self.storage.close_and_await_writers(&self.replica.options.data_dir).await?
            }
            Some(error) => {
                tracing::error!(%error, "the coordinator failed; it closes all client connections and stops");
                self.storage.close().await;
            }
            None => self.storage.close().await,
        }
        self.failure.map_or(Ok(()), Err)
    }
}
