//! Starts and stops a coordination server: listeners, ensemble membership, ledger and driver, in this order.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use loggos_boxed::boxed;
use loggos_storage::disk::{Disk, FsDisk};
use loggos_trust::Trust;
use parking_lot::RwLock;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::bootstrap::{Listening, on_disk};
use crate::client_log::ClientLog;
use crate::config::CoordinatorOptions;
use crate::driver::{
    self, INPUTS_MAX, Inbox, PEER_EVENTS_MAX, PEER_REQUESTS_MAX, PolicyFeed, Replica, Restored, Start,
};
use crate::error::{CoordinatorError, DriverError, LedgerError};
use crate::ledger::{Identity, IdentityFile, Ledger, LedgerState, check_layout, check_not_superseded};
use crate::operator::Operator;
use crate::paxos::ballot::{Ballot, ServerId};
use crate::paxos::engine::Engine;
use crate::paxos::event::{self, Record, Recovered};
use crate::paxos::membership::{Config, ConfigHistory};
use crate::paxos::mutation::Mutations;
use crate::peer::Links;
use crate::peer::handshake::ServerInfo;
use crate::peer::listener::{ListenerState, Shared, accept};
use crate::secure_start::{become_member, prepare_exchange, secure_if_alone};
use crate::seed::Seed;
use crate::server::admission::Capacity;
use crate::server::connection::{Lanes, Limits};
use crate::server::early_clients::EarlyClients;
use crate::server::listener::{self, ConnectionLimits};
use crate::wire::outbox::Unsent;

#[derive(Debug)]
pub struct Coordinator;

/// A running coordination server. Dropping it stops the server too, without waiting as
/// [`CoordinatorHandle::shutdown`] does.
#[derive(Debug)]
pub struct CoordinatorHandle {
    client_addr: SocketAddr,
    takes_clients: bool,
    capacity: Capacity,
    peer_addr: SocketAddr,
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
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for PeerListeners {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// A future that is compiled with this crate, and not with its caller's.
type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl Coordinator {
    /// Starts a server, and returns when clients can connect. With `servers` or `join` and an empty
    /// directory, that is once the ensemble is formed or has admitted this server.
    ///
    /// # Errors
    /// An invalid option, an address in use, or an unreadable directory. The message names the option.
    pub fn start(options: CoordinatorOptions) -> Boxed<Result<CoordinatorHandle, CoordinatorError>> {
        Self::start_with(options, Trust::default())
    }

    /// As [`Coordinator::start`], with the server's security mode and secret, which it keeps in step with its
    /// ensemble.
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
        let file = open_identity(&options.data_dir).await?;
        let dir = options.data_dir.clone();
        let seed = match file.get().is_member() {
            true => None,
            false => on_disk(&options.data_dir, move || Seed::read(&dir)).await?,
        };
        let clients = match is_witness(&options, file.get(), seed.is_some())? {
            true => None,
            false => Some(listener::bind("--coordinator-listen", options.client_listen)?),
        };
        let peers = listener::bind("--peer-listen", options.peer_listen)?;
        if let Some(clients) = &clients {
            options.client_listen = bound("--coordinator-listen", clients, options.client_listen)?;
        }
        options.peer_listen = bound("--peer-listen", &peers, options.peer_listen)?;
        let shares_port = options.bulk_listen == Some(options.peer_listen);
        let bulk = (!shares_port).then(|| bind_bulk(&options)).transpose()?;
        let listening = Listening {
            peer: options.peer_listen,
            bulk: bound("--bulk-listen", bulk.as_ref().unwrap_or(&peers), options.peer_listen)?,
            client: clients.as_ref().map(|_| options.client_listen),
            zone: options.zone.clone(),
        };
        let info = listening.info(&options, file.get());
        let exchange = Arc::new(prepare_exchange(trust, &options, file.get(), clients.is_none()).await?);
        let state = RwLock::new(ListenerState::joining(&info, seed.clone().map(Seed::into_parts)));
        let shared = Arc::new(Shared { state, exchange: Arc::clone(&exchange), log: ClientLog::default() });
        let listeners = std::iter::once(peers).chain(bulk);
        let tasks = listeners.map(|listener| tokio::spawn(accept(listener, Arc::clone(&shared)))).collect();
        let peer_listeners = PeerListeners { shared, tasks };
        let capacity = Capacity::of_process(options.connections_max);
        let joining = async {
            let file = become_member(&peer_listeners.shared, &options, &listening, &info, file, seed).await?;
            let (dir, identity, trust) =
                (options.data_dir.clone(), file.get().clone(), exchange.trust.clone());
            let restored = on_disk(&dir, move || restore(options, trust, &identity, &listening)).await?;
            Ok::<_, CoordinatorError>((file, restored))
        };
        let mut early_clients = EarlyClients::default();
        let (file, (ledger, replica)) = match &clients {
            Some(listener) => tokio::select! {
                joined = joining => joined?,
                never = early_clients.accept(listener, capacity.total()) => match never {},
            },
            None => joining.await?,
        };
        let clients = clients.map(|clients| (clients, early_clients.into_waiting()));
        let handle = Self::serve(replica, ledger, file, info, clients, peer_listeners);
        secure_if_alone(&exchange).await?;
        Ok(handle)
    }

    fn serve(
        replica: Replica,
        ledger: Ledger,
        file: IdentityFile,
        info: ServerInfo,
        clients: Option<(TcpListener, Vec<(TcpStream, SocketAddr)>)>,
        mut peers: PeerListeners,
    ) -> CoordinatorHandle {
        let identity = file.get().clone();
        let options = &replica.options;
        let (trust, exchange) = (replica.trust.clone(), Arc::clone(&peers.shared.exchange));
        let policy_feed = PolicyFeed::new(Arc::clone(&exchange), &replica);
        peers.tasks.push(tokio::spawn(async move { match exchange.run().await {} }));
        let (client_addr, peer_addr) = (options.client_listen, options.peer_listen);
        let own = identity.of_engine();
        let takes_clients = clients.is_some();
        log_start(&replica, own, takes_clients);
        let client_log = ClientLog::default();
        let limits = Limits {
            frame: options.frame_limit,
            unsent: Unsent::default(),
            client_log: client_log.clone(),
            trust: trust.clone(),
        };
        let capacity = Capacity::of_process(options.connections_max);
        let most = ConnectionLimits { all: capacity, per_address: options.connections_per_address };
        let [(urgent, received_urgent), (ordinary, received)] = [INPUTS_MAX; 2].map(mpsc::channel);
        let lanes = Lanes { urgent: urgent.clone(), ordinary };
        let (frames, peer_events) = mpsc::channel(PEER_EVENTS_MAX);
        let (requests, pending_requests) = mpsc::channel(PEER_REQUESTS_MAX);
        let (stop, stopped) = oneshot::channel();
        *peers.shared.state.write() = ListenerState::Member {
            identity: own,
            bulk_port: info.bulk_port,
            frames: frames.clone(),
            requests,
        };
        let info =
            ServerInfo { ensemble: own.ensemble, server: own.server, founding: identity.founding, ..info };
        let links = Links::new(trust.clone(), own, frames);
        let stateless = (!takes_clients).then_some(file);
        let start =
            Start { replica, info, ledger: Arc::new(ledger), links, policy_feed, stateless, client_log };
        let inbox = Inbox {
            urgent: received_urgent,
            inputs: received,
            peers: peer_events,
            requests: pending_requests,
            stop: stopped,
        };
        let driver = tokio::spawn(driver::run(start, inbox));
        let (stop_accepting, accept_until) = oneshot::channel();
        let accepting = clients.map(|(socket, waiting)| {
            tokio::spawn(listener::accept(socket, waiting, lanes, limits, most, accept_until))
        });
        CoordinatorHandle {
            client_addr,
            takes_clients,
            capacity,
            peer_addr,
            operator: Operator { inputs: urgent, identity: own, trust },
            stop: Some(stop),
            driver,
            accepting,
            stop_accepting: Some(stop_accepting),
            peers,
        }
    }
}

impl CoordinatorHandle {
    pub const fn client_addr(&self) -> SocketAddr {
        self.client_addr
    }

    /// Whether clients can connect; false on a witness.
    pub const fn takes_clients(&self) -> bool {
        self.takes_clients
    }

    /// The most file descriptors that its clients' connections take.
    pub fn client_descriptors(&self) -> usize {
        self.capacity.total()
    }

    /// Where the other servers connect.
    pub const fn peer_addr(&self) -> SocketAddr {
        self.peer_addr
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
        // Sending fails if the driver has failed, which it has logged.
        let _ = self.stop.take().map(|stop| stop.send(()));
        if let Ok(Err(error)) = (&mut self.driver).await {
            tracing::error!(%error, "the coordinator stopped on an error; fix its cause before a restart");
        }
        drop(self.stop_accepting.take());
        drop(self.peers);
        if let Some(accepting) = &mut self.accepting {
            // The task's own wait has a deadline.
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

/// The default bulk port is this far above the peer port: 2888 and 3888 are ZooKeeper's usual pair.
const BULK_PORT_OFFSET: u16 = 1000;

/// Binds the configured bulk address, or else the default port. If that is taken any free port will do,
/// because peers learn it from the handshake.
fn bind_bulk(options: &CoordinatorOptions) -> Result<TcpListener, CoordinatorError> {
    if let Some(address) = options.bulk_listen {
        return listener::bind("--bulk-listen", address);
    }
    let above = options.peer_listen.port().checked_add(BULK_PORT_OFFSET).unwrap_or(0);
    let at = |port| SocketAddr::new(options.peer_listen.ip(), port);
    listener::bind("--bulk-listen", at(above)).or_else(|_| listener::bind("--bulk-listen", at(0)))
}

/// Whether the server is a witness. A member's directory decides that, and the option only for a new one.
///
/// # Errors
/// If the option says witness, and the directory belongs to a full server.
fn is_witness(
    options: &CoordinatorOptions,
    identity: &Identity,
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

async fn open_identity(dir: &Path) -> Result<IdentityFile, CoordinatorError> {
    let path: PathBuf = dir.to_owned();
    on_disk(dir, move || {
        let disk: Arc<dyn Disk> = Arc::new(FsDisk);
        check_layout(&disk, &path)?;
        disk.create_dir_durably(&path).map_err(|e| LedgerError::io("make", &path, &e))?;
        check_not_superseded(&disk, &path)?;
        IdentityFile::open(&disk, &path, rand::random_range(1..=u64::MAX))
    })
    .await
}

/// A promise is durable before any vote. An acceptor that loses it can undo a chosen value, unless it is the
/// only voter.
fn has_lost_promise(state: &LedgerState, at_snapshot: &Config, server: ServerId) -> bool {
    let latest = state.records.iter().rev().find_map(|record| record.value().config());
    let has_voted = state.records.iter().any(|record| matches!(record, Record::Accepted { .. }))
        || state.uncertain_above.is_some()
        || (state.snapshot.is_some() && at_snapshot.is_voter(server));
    has_voted
        && state.promised == Ballot::NONE
        && latest.map_or(at_snapshot, |config| config).voters().len() > 1
}

/// Opens the ledger, and rebuilds tree and engine from it. Blocks on the disk.
fn restore(
    options: CoordinatorOptions,
    trust: Trust,
    identity: &Identity,
    listening: &Listening,
) -> Result<(Ledger, Replica), LedgerError> {
    let (dir, settings) = (&options.data_dir, options.engine());
    let (ledger, state) = Ledger::open(Arc::new(FsDisk), dir, 0, false)?;
    let corrupt = |why: &str| LedgerError::Corrupt { path: dir.to_owned(), why: why.to_owned() };
    let restored = Restored::from_snapshot(state.snapshot.as_ref(), identity, dir, settings.alpha)?;
    let Restored { tree, applied, configs } = restored;
    let configs = with_current_addresses(configs, identity, listening, &options);
    if state.uncertain_above.is_some() && configs.latest().1.voters().len() == 1 {
        // No other server has the lost votes.
        return Err(corrupt(
            "entries that were acknowledged can't be read any more (`loggos coordinator recover` goes on without them)",
        ));
    }
    if has_lost_promise(&state, configs.latest().1, identity.server) {
        return Err(LedgerError::PromiseLost { path: dir.join("promise") });
    }
    let recovered = Recovered {
        promised: state.promised,
        records: state.records,
        chosen_upto: state.chosen_upto,
        snapshot: state.snapshot.map(|snapshot| snapshot.meta),
        configs: configs.clone(),
        entry: Arc::new(identity.entry.clone()),
        uncertain_above: state.uncertain_above,
    };
    let engine = Engine::new(identity.of_engine(), recovered, settings, Mutations::NONE, rand::random());
    Ok((
        ledger,
        Replica::new(options, trust, identity.of_engine(), engine, Restored { tree, applied, configs }),
    ))
}

/// A standalone server may have changed its ports since its first start, and has no peer to notify.
fn with_current_addresses(
    configs: ConfigHistory,
    identity: &Identity,
    listening: &Listening,
    options: &CoordinatorOptions,
) -> ConfigHistory {
    let (slot, config) = configs.latest();
    match config.members.as_slice() {
        [only] if only.id == identity.server => {
            // The last server of a list keeps the name by which its replacements will reach it.
            let now = match options.servers.contains(&only.peer) {
                true => listening.member(only.peer.clone(), only.token),
                false => listening.standalone(only.token),
            };
            let member = crate::paxos::membership::Member { id: only.id, role: only.role, ..now };
            let config = Config { members: vec![member], next_id: config.next_id };
            ConfigHistory::from_entries(vec![(slot, Arc::new(config))], options.engine().alpha)
                .unwrap_or(configs)
        }
        _ => configs,
    }
}

fn log_start(replica: &Replica, own: event::Identity, takes_clients: bool) {
    let (client_addr, tree) = (replica.options.client_listen, &replica.tree);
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
        let mut handle = Coordinator::start(options).await.expect("it starts");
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
