//! Starts and stops a coordination server: listeners, ensemble membership, ledger and driver, in this order.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_trust::Trust;
use parking_lot::RwLock;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::bootstrap::own_name::NameFinder;
use crate::bootstrap::{ListenAddresses, on_disk, rejoin};
use crate::client_log::ClientProblemLogger;
use crate::config::CoordinatorOptions;
use crate::driver::{
    self, DriverInbox, DriverParts, INPUTS_MAX, PEER_EVENTS_MAX, PEER_REQUESTS_MAX, PolicyFeed, TreeReplica,
};
use crate::error::{CoordinatorError, DriverError, UnusableCause, UnusableMember};
use crate::ledger::{IdentityFile, Ledger, StoredServerIdentity};
use crate::operator::Operator;
use crate::paxos::ballot::Slot;
use crate::paxos::event;
use crate::paxos::membership::{EnsembleConfig, EnsembleMember};
use crate::peer::handshake::{PeerRequest, PeerResponse, ServerInfo};
use crate::peer::listener::{ListenerState, PeerListenerContext, accept};
use crate::peer::notice::{PeerAddress, PeerIntroduction};
use crate::peer::{PeerLinks, send_request};
use crate::secure_start::{await_calls, become_member, prepare_exchange, settle_mode};
use crate::seed::Seed;
use crate::server::admission::ClientPortCapacity;
use crate::server::connection::{ClientConnectionSettings, DriverChannels};
use crate::server::early_clients::EarlyClients;
use crate::server::listener::{self, ConnectionLimits};
use crate::stored_state::{self, DirectoryOwner, StoredState};
use crate::tls;
use crate::wire::outbox::UnsentBytes;

/// For this long after it has founded its own ensemble, a standalone server stops if another ensemble
/// connects to it as a member, since it is then probably a member that has lost its disk.
const NEWLY_FOUNDED: Duration = Duration::from_secs(24 * 3600);

/// The entry point for starting a coordination server.
#[derive(Debug)]
pub struct CoordinationServer;

/// A running coordination server. Dropping it stops the server too, without waiting as
/// [`CoordinatorHandle::shutdown`] does.
#[derive(Debug)]
pub struct CoordinatorHandle {
    client_addr: SocketAddr,
    takes_clients: bool,
    capacity: ClientPortCapacity,
    peer_addr: SocketAddr,
    name: String,
    joined_as: String,
    has_founders_name: bool,
    operator: Operator,
    stop: Option<oneshot::Sender<()>>,
    driver: JoinHandle<Result<(), DriverError>>,
    accepting: Option<JoinHandle<()>>,
    stop_accepting: Option<oneshot::Sender<()>>,
    peers: PeerListeners,
}

/// The tasks that accept peers, and the secret exchange; they end with the server.
#[derive(Debug)]
struct PeerListeners {
    shared: Arc<PeerListenerContext>,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for PeerListeners {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// A boxed future, so that its code is compiled with this crate and not with the caller's.
type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl CoordinationServer {
    /// Starts a server, and returns when clients can connect. With `servers` or `join` and an empty
    /// directory, that is once the ensemble is formed or has admitted this server.
    ///
    /// # Errors
    /// An invalid option, an address in use, or an unreadable directory. The message names the option.
    pub fn start(options: CoordinatorOptions) -> Boxed<Result<CoordinatorHandle, CoordinatorError>> {
        Self::start_with(options, Trust::default())
    }

    /// As [`CoordinationServer::start`], with the server's security mode and secret, which it keeps in step
    /// with its ensemble.
    pub fn start_with(
        options: CoordinatorOptions,
        trust: Trust,
    ) -> Boxed<Result<CoordinatorHandle, CoordinatorError>> {
        Box::pin(Self::begin(options, trust))
    }

    async fn begin(
        mut options: CoordinatorOptions,
        trust: Trust,
    ) -> Result<CoordinatorHandle, CoordinatorError> {
        options.check()?;
        options.widen();

        let dir = options.data_dir.clone();
        let DirectoryOwner { last_known, mut file } =
            on_disk(&options.data_dir, move || DirectoryOwner::read(&dir)).await?;
        if let Some(unusable) = options.unusable.take()
            && unusable.server == last_known.server
        {
            file = Err(unusable);
        }
        let new_until = newly_founded_until(&options, &last_known);

        let dir = options.data_dir.clone();
        let seed = if last_known.is_member() {
            None
        } else {
            on_disk(&options.data_dir, move || Seed::read(&dir)).await?
        };

        let clients = if is_witness(&options, &last_known, seed.is_some())? {
            None
        } else {
            Some(listener::bind("--coordinator-listen", options.client_listen)?)
        };
        let peers = listener::bind("--peer-listen", options.peer_listen)?;
        if let Some(clients) = &clients {
            options.client_listen = bound("--coordinator-listen", clients, options.client_listen)?;
        }
        options.peer_listen = bound("--peer-listen", &peers, options.peer_listen)?;
        let shares_port = options.bulk_listen == Some(options.peer_listen);
        let bulk = if shares_port { None } else { Some(bind_bulk(&options)?) };
        let listening = ListenAddresses {
            peer: options.peer_listen,
            given_name: options.peer_advertise.clone(),
            bulk: bound("--bulk-listen", bulk.as_ref().unwrap_or(&peers), options.peer_listen)?,
            client: clients.as_ref().map(|_| options.client_listen),
            zone: options.zone.clone(),
        };

        let info = listening.info(&options, &last_known);
        let exchange = Arc::new(prepare_exchange(trust, &options, &last_known, clients.is_none()).await?);
        let state = RwLock::new(ListenerState::joining(&info, seed.clone().map(Seed::into_parts)));
        let shared = Arc::new(PeerListenerContext {
            state,
            exchange: Arc::clone(&exchange),
            log: ClientProblemLogger::default(),
            calls: Arc::default(),
        });
        let listeners = std::iter::once(peers).chain(bulk);
        let tasks = listeners.map(|listener| tokio::spawn(accept(listener, Arc::clone(&shared)))).collect();
        let peer_listeners = PeerListeners { shared, tasks };

        let capacity = ClientPortCapacity::of_process(options.connections_max);
        let on_waiting = options.on_waiting.clone();
        let starting =
            Starting { shared: &peer_listeners.shared, options, listening, info: &info, last_known };
        let joining = starting.restore(file, seed);
        let mut early_clients = EarlyClients::default();
        let member = match &clients {
            Some(listener) => tokio::select! {
                joined = joining => joined?,
                never = early_clients.accept(listener, capacity.total()) => match never {},
            },
            None => joining.await?,
        };

        let clients = clients.map(|clients| (clients, early_clients));
        let handle = Self::serve(member, new_until, info, clients, peer_listeners);
        if let Err(error) = settle_mode(&exchange, &handle.operator, &on_waiting).await {
            handle.shutdown().await;
            return Err(error);
        }
        Ok(handle)
    }

    fn serve(
        RestoredMember { file, ledger, replica, introduction }: RestoredMember,
        new_until: Instant,
        info: ServerInfo,
        clients: Option<(TcpListener, EarlyClients)>,
        mut peers: PeerListeners,
    ) -> CoordinatorHandle {
        let identity = file.get().clone();
        let options = &replica.options;
        let trust = replica.trust.clone();
        let exchange = Arc::clone(&peers.shared.exchange);
        let policy_feed = PolicyFeed::new(Arc::clone(&exchange), &replica);
        peers.tasks.push(tokio::spawn(async move { match exchange.run().await {} }));

        let client_addr = options.client_listen;
        let peer_addr = options.peer_listen;
        let own = identity.of_engine();
        let takes_clients = clients.is_some();
        log_start(&replica, own, takes_clients);

        let client_log = ClientProblemLogger::default();
        let limits = ClientConnectionSettings {
            frame: options.frame_limit,
            unsent: UnsentBytes::default(),
            client_log: client_log.clone(),
            trust: trust.clone(),
        };
        let capacity = ClientPortCapacity::of_process(options.connections_max);
        let most = ConnectionLimits { all: capacity, per_address: options.connections_per_address };

        let (urgent, received_urgent) = mpsc::channel(INPUTS_MAX);
        let (ordinary, received) = mpsc::channel(INPUTS_MAX);
        let lanes = DriverChannels { urgent: urgent.clone(), ordinary };
        let (frames, peer_events) = mpsc::channel(PEER_EVENTS_MAX);
        let (requests, pending_requests) = mpsc::channel(PEER_REQUESTS_MAX);
        let (stop, stopped) = oneshot::channel();
        *peers.shared.state.write() = ListenerState::Member {
            identity: own,
            bulk_port: info.bulk_port,
            frames: frames.clone(),
            requests,
        };

        let name = introduction.address.peer.clone();
        let has_founders_name =
            identity.founding.members.iter().any(|founder| founder.id == own.server || founder.peer == name);
        let joined_as = identity.entry.member(own.server).map_or(&name, |member| &member.peer).clone();
        let info = ServerInfo {
            token: identity.token,
            ensemble: own.ensemble,
            server: own.server,
            founding: identity.founding,
            ..info
        };

        let links = PeerLinks::new(trust.clone(), own, introduction.clone(), frames);
        let stateless = (!takes_clients).then_some(file);
        let start = DriverParts {
            replica,
            info,
            ledger: Arc::new(ledger),
            links,
            introduction,
            calls: Arc::clone(&peers.shared.calls),
            new_until,
            policy_feed,
            stateless,
            client_log,
        };
        let inbox = DriverInbox {
            urgent: received_urgent,
            inputs: received,
            peers: peer_events,
            requests: pending_requests,
            stop: stopped,
        };
        let driver = tokio::spawn(driver::run(start, inbox));

        let (stop_accepting, mut accept_until) = oneshot::channel();
        let accepting = clients.map(|(socket, mut early_clients)| {
            tokio::spawn(async move {
                // With `--secure`, clients go on waiting while this server would let anybody in.
                let trust = &limits.trust;
                tokio::select! {
                    biased;
                    () = tls::until_disallowed(trust, || trust.is_open_despite_flag()) => {}
                    _ = &mut accept_until => return,
                    never = early_clients.accept(&socket, capacity.total()) => match never {},
                }

                let waiting = early_clients.into_waiting();
                listener::accept(socket, waiting, lanes, limits, most, accept_until).await;
            })
        });

        CoordinatorHandle {
            client_addr,
            takes_clients,
            capacity,
            peer_addr,
            name,
            joined_as,
            has_founders_name,
            operator: Operator { inputs: urgent, identity: own, trust },
            stop: Some(stop),
            driver,
            accepting,
            stop_accepting: Some(stop_accepting),
            peers,
        }
    }
}

/// A starting server whose peer port is open, but whose main loop doesn't run yet.
struct Starting<'a> {
    shared: &'a PeerListenerContext,
    options: CoordinatorOptions,
    listening: ListenAddresses,
    info: &'a ServerInfo,
    last_known: StoredServerIdentity,
}

struct RestoredMember {
    file: IdentityFile,
    ledger: Ledger,
    replica: TreeReplica,
    introduction: PeerIntroduction,
}

impl Starting<'_> {
    /// Joins or forms an ensemble unless the server is a usable member, and rebuilds the member's state.
    async fn restore(
        self,
        file: Result<IdentityFile, UnusableMember>,
        seed: Option<Seed>,
    ) -> Result<RestoredMember, CoordinatorError> {
        let Self { shared, options, listening, info, last_known } = &self;
        let stored = match file {
            Ok(file) => {
                let file = become_member(shared, options, listening, info, file, seed).await?;
                self.read_if_usable(file).await?
            }
            Err(unusable) => Err(unusable),
        };
        let stored = match stored {
            Ok(stored) => stored,
            Err(unusable) => {
                let file = rejoin(shared, options, listening, info, last_known, unusable).await?;
                self.read(file).await?
            }
        };

        let trust = shared.exchange.trust.clone();
        let identity = stored.file.get();
        let finder = NameFinder { trust: &trust, listening, boot: info.boot };
        let name = finder.of_member(identity, stored.membership(), options).await?;
        let own = EnsembleMember { id: identity.server, ..listening.member(name, identity.token) };
        let introduction = PeerIntroduction {
            address: PeerAddress { peer: own.peer.clone(), bulk_port: own.bulk_port },
            client: own.client.clone(),
            zone: own.zone.clone(),
            boot: info.boot,
            incarnation: identity.incarnation.raw(),
            // Peers compare the stored commit index with earlier ones to detect an old copy of a directory. A
            // witness (a voter without a tree) deletes its votes without a snapshot, so its stored index
            // proves nothing, and isn't sent.
            stored_slot: if own.role.holds_state() { stored.stored_slot().map(Slot::raw) } else { None },
            position: None,
        };

        let for_replica = options.clone();
        let rebuild = move || Ok(stored.into_replica(for_replica, trust, &own));
        let (file, ledger, replica) = on_disk(&options.data_dir, rebuild).await?;
        Ok(RestoredMember { file, ledger, replica, introduction })
    }

    async fn read_if_usable(
        &self,
        file: IdentityFile,
    ) -> Result<Result<StoredState, UnusableMember>, CoordinatorError> {
        let stored = match self.read(file).await {
            Err(CoordinatorError::Ledger(error)) => {
                return Ok(Err(stored_state::unusable(error, &self.last_known)?));
            }
            read => read?,
        };
        if stored.membership().voters() != [self.last_known.server].into() {
            return Ok(Ok(stored));
        }

        let Err(unusable) = self.check_sole_voter(stored.membership()).await else { return Ok(Ok(stored)) };
        let close = move || {
            stored.close();
            Ok(Err(unusable))
        };
        on_disk(&self.options.data_dir, close).await
    }

    /// Checks that a sole voter, which would lead at once, is not a copy from before its ensemble grew. No
    /// member can join without the sole voter's vote, so an unknown member proves an old copy.
    async fn check_sole_voter(&self, membership: &EnsembleConfig) -> Result<(), UnusableMember> {
        for call in await_calls(self.shared, &self.listening).await {
            call.check(self.last_known.of_engine(), membership)?;
        }

        // If the ensemble has removed this server's id meanwhile, no peer connects to this server, so also
        // ask the servers in `--servers` and `--join`.
        for contact in self.options.servers.iter().chain(&self.options.join) {
            let response = send_request(&self.shared.exchange.trust, contact, None, &PeerRequest::Info).await;
            if let Ok((PeerResponse::ServerInfo(peer), _)) = response
                && peer.ensemble == self.last_known.ensemble
                && peer.config.next_id > membership.next_id
            {
                let contacts = vec![contact.clone()];
                return Err(UnusableMember {
                    server: self.last_known.server,
                    cause: UnusableCause::OldCopy,
                    contacts,
                });
            }
        }
        Ok(())
    }

    async fn read(&self, file: IdentityFile) -> Result<StoredState, CoordinatorError> {
        let dir = self.options.data_dir.clone();
        let alpha = self.options.engine().alpha;
        let file_bytes = self.options.ledger_file_bytes;
        on_disk(&self.options.data_dir, move || StoredState::read(&dir, file, alpha, file_bytes)).await
    }
}

impl CoordinatorHandle {
    pub const fn client_addr(&self) -> SocketAddr {
        self.client_addr
    }

    /// Whether clients can connect; false on a witness, which only votes.
    pub const fn takes_clients(&self) -> bool {
        self.takes_clients
    }

    /// The most file descriptors that the client connections take.
    pub fn client_descriptors(&self) -> usize {
        self.capacity.total()
    }

    /// Where the other servers connect.
    pub const fn peer_addr(&self) -> SocketAddr {
        self.peer_addr
    }

    /// The name by which the other servers reach this server, `host:port`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The name under which this server joined. A replacement inherits its predecessor's name.
    pub fn joined_as(&self) -> &str {
        &self.joined_as
    }

    /// Whether this server is in its ensemble's first membership, or has the peer address of a server in that
    /// membership.
    pub const fn has_founders_name(&self) -> bool {
        self.has_founders_name
    }

    pub fn operator(&self) -> Operator {
        self.operator.clone()
    }

    /// Waits until the server fails: a disk error, a safety violation or a panic.
    #[boxed]
    pub async fn failed(&mut self) -> DriverError {
        // While this handle lives, only a panic ends a listener.
        let listeners = std::future::poll_fn(|context| {
            let tasks = self.peers.tasks.iter_mut().chain(&mut self.accepting);
            tasks.map(|task| Pin::new(task).poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let outcome = tokio::select! {
            biased;
            outcome = &mut self.driver => outcome,
            Err(panic) = listeners => Err(panic),
        };
        match outcome {
            Ok(Err(error)) => error,
            Err(panic) => DriverError::Panicked(panic.to_string()),
            Ok(Ok(())) => std::future::pending().await,
        }
    }

    /// Completes the pending requests, transfers the leadership, and stops. Sessions survive.
    pub fn shutdown(self) -> Boxed<()> {
        Box::pin(self.end())
    }

    async fn end(mut self) {
        // Ignore a failed send: the main loop has then already ended with an error, which it has logged.
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Ok(Err(error)) = (&mut self.driver).await {
            tracing::error!(%error, "the coordinator stopped on an error; fix its cause before a restart");
        }
        self.close_ports().await;
    }

    /// Frees the ports of a server whose driver has ended, for its next start.
    #[boxed]
    pub async fn close_ports(mut self) {
        drop(self.stop_accepting.take());
        for task in std::mem::take(&mut self.peers.tasks).into_iter().filter(|task| !task.is_finished()) {
            task.abort();
            let _ = task.await;
        }

        if let Some(accepting) = &mut self.accepting {
            // This wait is bounded, because the accepting task has its own deadline.
            let _ = accepting.await;
        }
    }
}

fn bound(
    option: &'static str,
    listener: &TcpListener,
    address: SocketAddr,
) -> Result<SocketAddr, CoordinatorError> {
    listener.local_addr().map_err(|source| CoordinatorError::Listen { option, address, source })
}

/// The default bulk port (for catch-up traffic) is this far above the peer port: 2888 and 3888 are
/// ZooKeeper's usual pair.
const BULK_PORT_OFFSET: u16 = 1000;

/// Binds the port for catch-up traffic between servers: `--bulk-listen`, or else the default port. If the
/// default is taken, any free port will do, because peers learn the port from the handshake.
fn bind_bulk(options: &CoordinatorOptions) -> Result<TcpListener, CoordinatorError> {
    if let Some(address) = options.bulk_listen {
        return listener::bind("--bulk-listen", address);
    }

    let above = options.peer_listen.port().checked_add(BULK_PORT_OFFSET).unwrap_or(0);
    let at = |port| SocketAddr::new(options.peer_listen.ip(), port);
    listener::bind("--bulk-listen", at(above)).or_else(|_| listener::bind("--bulk-listen", at(0)))
}

/// Whether the server is a witness, which votes but holds no tree. For a member, its stored role decides
/// that. The option `--witness` counts only for a new data directory.
///
/// # Errors
/// If the option says witness, and the directory belongs to a full server.
fn is_witness(
    options: &CoordinatorOptions,
    identity: &StoredServerIdentity,
    has_seed: bool,
) -> Result<bool, CoordinatorError> {
    let known = identity.entry.role(identity.server).map(|role| !role.holds_state());
    if options.witness && (has_seed || known == Some(false)) {
        return Err(CoordinatorError::Option {
            option: "--witness",
            why: "this data directory belongs to a full server; a witness begins with an empty one"
                .to_owned(),
        });
    }
    Ok(known.unwrap_or(options.witness))
}

/// Until when this server counts as newly founded, and so stops if another ensemble connects to it as a
/// member. On a random port it never counts as such: a peer that connects there is looking for the port's
/// previous owner.
fn newly_founded_until(options: &CoordinatorOptions, identity: &StoredServerIdentity) -> Instant {
    let age = if options.peer_listen.port() == 0 {
        NEWLY_FOUNDED
    } else if identity.is_member() {
        let created = options.data_dir.join("identity").metadata().and_then(|file| file.created());
        created.ok().and_then(|time| time.elapsed().ok()).unwrap_or(NEWLY_FOUNDED)
    } else {
        Duration::ZERO
    };
    Instant::now() + NEWLY_FOUNDED.saturating_sub(age)
}

fn log_start(replica: &TreeReplica, own: event::ServerIdentity, takes_clients: bool) {
    let client_addr = replica.options.client_listen;
    let tree = &replica.tree;
    tracing::info!(
        clients = %if takes_clients { client_addr.to_string() } else { "none: a witness".to_owned() },
        cell = %own.ensemble,
        server = %own.server,
        zxid = tree.zxid().raw(),
        "the coordinator serves"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn failure_after(plant: fn(&mut CoordinatorHandle)) -> String {
        let dir = tempfile::tempdir().expect("a directory");
        let free = "127.0.0.1:0".parse().expect("an address");
        let options = CoordinatorOptions {
            data_dir: dir.path().to_owned(),
            client_listen: free,
            peer_listen: free,
            ..CoordinatorOptions::default()
        };
        let mut handle = CoordinationServer::start(options).await.expect("it starts");
        plant(&mut handle);
        let failed = tokio::time::timeout(std::time::Duration::from_secs(20), handle.failed()).await;
        failed.expect("it is reported").to_string()
    }

    #[tokio::test]
    async fn a_driver_that_panics_is_a_failure() {
        let failure = failure_after(|handle| handle.driver = tokio::spawn(async { panic!("planted") }));
        assert!(failure.await.contains("planted"));
    }

    #[tokio::test]
    async fn a_listener_that_panics_is_a_failure() {
        let failure =
            failure_after(|handle| handle.accepting = Some(tokio::spawn(async { panic!("planted") })));
        assert!(failure.await.contains("planted"));
    }
}
