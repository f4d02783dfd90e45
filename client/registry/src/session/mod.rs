//! A session with the ensemble, Loggos' own or ZooKeeper's. No other module uses `zookeeper_client`.
//!
//! | file | job |
//! |---|---|
//! | `lifecycle` | connects, resumes, replaces and closes sessions |
//! | `established` | one session and its timeout |
//! | `servers` | parses and resolves the connection string |
//! | `capabilities` | detects operations that an older ZooKeeper lacks |
//! | `node`, `tree_watch` | nodes, operations and watches |
//! | `security`, `node_acls` | TLS and login; the nodes' ACLs in an external ZooKeeper |
//! | `four_letter` | four-letter words |
//! | `ephemeral` | the calls that locks and leases need |
//!
//! An expired session is replaced by a new one. Owners of ephemeral nodes watch [`Session::generation`] and create
//! them again. Every call has a deadline.

mod capabilities;
mod ephemeral;
mod established;
mod four_letter;
mod lifecycle;
mod node;
mod node_acls;
mod security;
mod servers;
mod tree_watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use loggos_protocol::ids::{Timestamp, Zxid};
use parking_lot::RwLock;
use tokio::sync::watch;
use zookeeper_client as zk;

use super::RegistryError;
use capabilities::{Capabilities, Capability};
pub(crate) use established::Established;
pub use node::{Done, Op, Znode};
pub use security::RegistrySecurity;
use servers::Servers;
pub use tree_watch::TreeWatch;

/// How long a call may take before it is given up: longer than a fail-over of the ensemble.
const CALL_DEADLINE: Duration = Duration::from_secs(15);
/// Pause before a server that throttles is asked again; the next ones are twice as long each,
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// up to this.
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Reads under way at the same time, where each is a question of its own.
const READS: usize = 64;

/// The options of [`Session::connect_with`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SessionOptions {
    /// The session time-out to ask for.
    pub timeout: Duration,
    /// TLS and login.
    pub security: RegistrySecurity,
    /// See [`Session::connect_near`].
    pub near: Option<String>,
    /// See [`Session::connect_with_grace`].
    pub grace: Duration,
    /// Whether this is a broker's session. Loggos' coordinator serves it first, and lets a
    /// [`KeepAlive`](crate::keep_alive::KeepAlive) change its timeout. Not for use with `grace`.
    pub is_broker: bool,
}

impl SessionOptions {
    /// Options without a preferred server or a grace period.
    pub const fn new(timeout: Duration, security: RegistrySecurity) -> Self {
        Self { timeout, security, near: None, grace: Duration::ZERO, is_broker: false }
    }
}

/// A session that replaces itself.
#[derive(Clone)]
pub struct Session {
    shared: Arc<Shared>,
}

struct Shared {
    dialer: lifecycle::Dialer,
    /// The time-out that the first session requested.
    asked: Duration,
    /// The time-out that the next session will request.
    timeout: RwLock<Duration>,
    /// How long a session that seems lost is asked for again before a new one takes its place.
    grace: Duration,
    established: RwLock<Established>,
    /// Counts the clients that there were.
    connection: AtomicU64,
    generation: watch::Sender<u64>,
    capabilities: Capabilities,
}

impl Shared {
    fn replace(&self, established: Established) {
        *self.established.write() = established;
        self.connection.fetch_add(1, Ordering::Release);
    }
}

impl Session {
    /// Connects to `host:port,…[/chroot]`; the chroot is made if absent.
    ///
    /// # Errors
    /// `Unreachable`.
    pub async fn connect(cluster: &str, timeout: Duration) -> Result<Self, RegistryError> {
        Self::begin(cluster, None, timeout, Duration::ZERO).await
    }

    /// As `connect`; keeps to the server at `near`, `host:port` of one in `cluster`, for as long as that takes it: a
    /// client that lives and dies with one server needn't suffer when another is lost.
    ///
    /// # Errors
    /// `Unreachable`.
    pub async fn connect_near(near: &str, cluster: &str, timeout: Duration) -> Result<Self, RegistryError> {
        Self::begin(cluster, Some(near.to_owned()), timeout, Duration::ZERO).await
    }

    /// As `connect`; a session without contact is not given up before `grace` has passed, or the ensemble has said
    /// that it is no more. Watches of before tell that they have ended; the session's nodes are still there.
    ///
    /// # Errors
    /// `Unreachable`.
    pub async fn connect_with_grace(
        cluster: &str,
        timeout: Duration,
        grace: Duration,
    ) -> Result<Self, RegistryError> {
        Self::begin(cluster, None, timeout, grace).await
    }

    async fn begin(
        cluster: &str,
        near: Option<String>,
        timeout: Duration,
        grace: Duration,
    ) -> Result<Self, RegistryError> {
        Self::connect_with(
            cluster,
            SessionOptions { timeout, security: RegistrySecurity::default(), near, grace, is_broker: false },
        )
        .await
    }

    /// As `connect`, with TLS and a login.
    ///
    /// # Errors
    /// `Unreachable`.
    pub async fn connect_with(cluster: &str, options: SessionOptions) -> Result<Self, RegistryError> {
        let SessionOptions { timeout, security, near, grace, is_broker } = options;
        let mut servers = Servers::parse(cluster)
            .map_err(|reason| RegistryError::Unreachable { cluster: cluster.to_owned(), reason })?;
        servers.security = security.clone();
        let dialer = lifecycle::Dialer { servers, near, is_broker };
        let established = dialer.first(timeout).await?;
        let capabilities = Capabilities::default();
        capabilities.learn(&established.client).await;
        let shared = Arc::new(Shared {
            dialer,
            asked: timeout,
            timeout: RwLock::new(timeout),
            grace,
            established: RwLock::new(established),
            connection: AtomicU64::new(0),
            generation: watch::Sender::new(0),
            capabilities,
        });
        tokio::spawn(lifecycle::replace_expired(Arc::downgrade(&shared)));
        tokio::spawn(security.follow_secret(shared.generation.subscribe()));
        Ok(Self { shared })
    }

    /// Counts the sessions: each new number is a new session, without the old one's ephemeral nodes.
    pub fn generation(&self) -> watch::Receiver<u64> {
        self.shared.generation.subscribe()
    }

    /// Changes when another server may answer that has seen less than the last one: what was read and written before
    /// may seem undone until the next [`Session::sync`].
    pub fn connection(&self) -> u64 {
        self.shared.connection.load(Ordering::Acquire)
    }

    /// This session's number in the ensemble.
    pub fn id(&self) -> i64 {
        self.client().session_id().0
    }

    /// How long the ensemble waits for a sign of us, at least.
    pub fn timeout(&self) -> Duration {
        self.established().shortest_timeout()
    }

    /// Whether a server of the ensemble hears us, as far as we know.
    pub fn is_connected(&self) -> bool {
        self.client().state() == zk::SessionState::SyncConnected
    }

    /// How long the first session asked to be waited for.
    pub fn asked_timeout(&self) -> Duration {
        self.shared.asked
    }

    /// How long the next session, if there is one, is to be waited for.
    pub fn ask_for(&self, timeout: Duration) {
        *self.shared.timeout.write() = timeout;
    }

    /// Has the ensemble's leader answer; gives the session that was answered, and how long it is waited for.
    ///
    /// # Errors
    /// As `get`.
    pub async fn touch(&self) -> Result<(i64, Duration), RegistryError> {
        let session = self.established();
        session.sync().await?;
        Ok((session.id(), session.shortest_timeout()))
    }

    /// The text of `/zookeeper/config`, whatever the chroot.
    pub(super) async fn membership(&self) -> Result<String, RegistryError> {
        let client = self.client();
        let (text, _) = call(|| client.get_config()).await?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Host and port of the first server that it was given.
    pub(super) fn first_server(&self) -> Option<(String, u16)> {
        self.shared.dialer.servers.first().map(|(host, port)| (host.to_owned(), port))
    }

    pub(super) fn security(&self) -> &RegistrySecurity {
        &self.shared.dialer.servers.security
    }

    pub(super) async fn get_outside_chroot(&self, path: &str) -> Result<Option<Znode>, RegistryError> {
        read(&self.client().chroot("/").map_err(|_| RegistryError::Absent)?, path).await
    }

    fn client(&self) -> zk::Client {
        self.shared.established.read().client.clone()
    }

    pub(crate) fn established(&self) -> Established {
        self.shared.established.read().clone()
    }

    /// A node, if there is one.
    ///
    /// # Errors
    /// A connection or session error.
    pub async fn get(&self, path: &str) -> Result<Option<Znode>, RegistryError> {
        read(&self.client(), path).await
    }

    /// Reads a node after a `sync`, so that all earlier writes are visible.
    ///
    /// # Errors
    /// As `get`.
    pub async fn get_latest(&self, path: &str) -> Result<Option<Znode>, RegistryError> {
        // Both by one client: another's server may have seen less.
        let client = self.client();
        call(|| client.sync("/")).await?;
        read(&client, path).await
    }

    /// When a node was made, by the ensemble's clock.
    ///
    /// # Errors
    /// As `get`.
    pub async fn created_at(&self, path: &str) -> Result<Option<Timestamp>, RegistryError> {
        let client = self.client();
        Ok(call(|| client.check_stat(path)).await?.map(|stat| Timestamp::new(stat.ctime)))
    }

    /// Many nodes as they are at one time, in the order in which they were asked for: one question, however many.
    ///
    /// # Errors
    /// As `get`.
    pub async fn get_many(&self, paths: &[String]) -> Result<Vec<Option<Znode>>, RegistryError> {
        let client = self.client();
        let read = || async {
            let mut reader = client.new_multi_reader();
            paths.iter().try_for_each(|path| reader.add_get_data(path))?;
            reader.commit().await
        };
        let Some(read) = self.shared.capabilities.unless_refused(Capability::ReadMany, &client, read).await?
        else {
            // They are asked for side by side, and may be of different times.
            let reads = paths.iter().cloned().map(|path| async move { self.get(&path).await });
            return futures::stream::iter(reads).buffered(READS).try_collect().await;
        };
        let found = read.into_iter().map(|one| match one {
            zk::MultiReadResult::Data { data, stat } => Ok(Some(znode(data, &stat))),
            zk::MultiReadResult::Error { err: zk::Error::NoNode } => Ok(None),
            zk::MultiReadResult::Error { err } => Err(error_of(&err)),
            _ => Err(RegistryError::Other { reason: "names for data that was asked for".to_owned() }),
        });
        found.collect()
    }

    /// The names of a node's children; none if there is no node.
    ///
    /// # Errors
    /// As `get`.
    pub async fn children(&self, path: &str) -> Result<Vec<String>, RegistryError> {
        let client = self.client();
        match call(|| client.list_children(path)).await {
            Ok(mut names) => {
                names.sort();
                Ok(names)
            }
            Err(RegistryError::Absent) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Makes a node that stays, unless it is there.
    ///
    /// # Errors
    /// As `get`; `Absent` without a parent.
    pub async fn create_if_absent(&self, path: &str, data: &[u8]) -> Result<(), RegistryError> {
        ensure_node(&self.client(), path, data, self.acls(path)).await
    }

    /// Makes an empty node and its ancestors, unless they are there.
    ///
    /// # Errors
    /// As `get`.
    pub async fn create_path(&self, path: &str) -> Result<(), RegistryError> {
        for (end, _) in path.match_indices('/').skip(1) {
            self.create_if_absent(&path[..end], b"").await?;
        }
        self.create_if_absent(path, b"").await
    }

    /// Makes a node whose name gets the parent's next number.
    ///
    /// # Errors
    /// As `get`.
    pub async fn create_numbered(&self, path: &str, data: &[u8]) -> Result<(), RegistryError> {
        let client = self.client();
        let options = zk::CreateMode::PersistentSequential.with_acls(self.acls(path));
        call(|| client.create(path, data, &options)).await.map(|_| ())
    }

    /// Replaces a node's data; gives its new version.
    ///
    /// # Errors
    /// As `get`; `Conflict` when the version is another.
    pub async fn set(&self, path: &str, data: &[u8], version: Option<i32>) -> Result<i32, RegistryError> {
        let client = self.client();
        call(|| client.set_data(path, data, version)).await.map(|stat| stat.version)
    }

    /// Removes a node; no error if it isn't there.
    ///
    /// # Errors
    /// As `get`.
    pub async fn delete(&self, path: &str) -> Result<(), RegistryError> {
        let client = self.client();
        match call(|| client.delete(path, None)).await {
            Err(RegistryError::Absent) => Ok(()),
            other => other,
        }
    }

    /// All of `ops` or none.
    ///
    /// # Errors
    /// `Refused` names the part that failed and why; else as `get`.
    pub async fn multi(&self, ops: &[Op]) -> Result<Vec<Done>, RegistryError> {
        let client = self.client();
        let write = || async {
            let mut writer = client.new_multi_writer();
            for op in ops {
                match op {
                    Op::Check { path, version } => writer.add_check_version(path, *version)?,
                    Op::Create { path, data, ephemeral } => {
                        let mode =
                            if *ephemeral { zk::CreateMode::Ephemeral } else { zk::CreateMode::Persistent };
                        writer.add_create(path, data, &mode.with_acls(self.acls(path)))?;
                    }
                    Op::Set { path, data, version } => writer.add_set_data(path, data, *version)?,
                    Op::Delete { path, version } => writer.add_delete(path, *version)?,
                }
            }
            match writer.commit().await {
                Err(zk::MultiWriteError::RequestFailed { source }) => Err(source),
                done => Ok(done),
            }
        };
        let done = call(write).await?;
        match done {
            Ok(results) => Ok(results
                .into_iter()
                .map(|result| match result {
                    zk::MultiWriteResult::Create { stat, .. } | zk::MultiWriteResult::SetData { stat } => {
                        Some((Zxid::new(stat.czxid), stat.version))
                    }
                    _ => None,
                })
                .collect()),
            Err(zk::MultiWriteError::OperationFailed { index, source }) => {
                Err(RegistryError::Refused { part: index, source: Box::new(error_of(&source)) })
            }
            Err(zk::MultiWriteError::RequestFailed { source }) => Err(error_of(&source)),
        }
    }

    /// Sees to it that what is read next is at least as new as what anybody wrote before.
    ///
    /// # Errors
    /// As `get`.
    pub async fn sync(&self) -> Result<(), RegistryError> {
        let client = self.client();
        call(|| client.sync("/")).await
    }

    /// Tells of every change at and below `path` from now on.
    ///
    /// # Errors
    /// As `get`.
    pub async fn watch_tree(&self, path: &str) -> Result<TreeWatch, RegistryError> {
        let client = self.client();
        let watch = || client.watch(path, zk::AddWatchMode::PersistentRecursive);
        // Where there are no such watches we look again and again instead.
        let watcher = self.shared.capabilities.unless_refused(Capability::ReadMany, &client, watch).await?;
        Ok(TreeWatch { watcher, lost: false })
    }

    /// Waits until a node has gone.
    ///
    /// # Errors
    /// As `get`; `Timeout` when it's still there after `deadline`.
    pub async fn wait_gone(&self, path: &str, deadline: Duration) -> Result<(), RegistryError> {
        let client = self.client();
        let gone = async {
            loop {
                let (found, watcher) = call(|| client.check_and_watch_stat(path)).await?;
                if found.is_none() {
                    return Ok(());
                }
                watcher.changed().await;
            }
        };
        tokio::time::timeout(deadline, gone).await.map_err(|_| RegistryError::Timeout)?
    }
}

async fn read(client: &zk::Client, path: &str) -> Result<Option<Znode>, RegistryError> {
    match call(|| client.get_data(path)).await {
        Ok((data, stat)) => Ok(Some(znode(data, &stat))),
        Err(RegistryError::Absent) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Sees to it that a lasting node stands.
async fn ensure_node(
    client: &zk::Client,
    path: &str,
    data: &[u8],
    acls: zk::Acls<'_>,
) -> Result<(), RegistryError> {
    let options = zk::CreateMode::Persistent.with_acls(acls);
    created_or_exists(client, path, ask(|| client.create(path, data, &options)).await?).await
}

/// The end of a create that is as well served by a node that is there already. A ZooKeeper asks whether we may create
/// anything here before it looks for the node.
async fn created_or_exists<T>(
    client: &zk::Client,
    path: &str,
    made: Result<T, zk::Error>,
) -> Result<(), RegistryError> {
    let refused = match made {
        Ok(_) | Err(zk::Error::NodeExists) => return Ok(()),
        Err(error) => error,
    };
    if refused == zk::Error::NoAuth && call(|| client.check_stat(path)).await?.is_some() {
        return Ok(());
    }
    Err(error_of(&refused))
}

fn znode(data: Vec<u8>, stat: &zk::Stat) -> Znode {
    Znode {
        data,
        version: stat.version,
        created: Zxid::new(stat.czxid),
        modified: Zxid::new(stat.mzxid),
        owner: stat.ephemeral_owner,
    }
}

/// Has the ensemble do something, and waits for its answer. A throttled call had no effect and is retried here;
/// otherwise a sequence of calls might never complete.
async fn call<T, F: Future<Output = Result<T, zk::Error>>>(
    work: impl FnMut() -> F,
) -> Result<T, RegistryError> {
    ask(work).await?.map_err(|error| error_of(&error))
}

/// The same, with the answer in the client library's words.
async fn ask<T, F: Future<Output = Result<T, zk::Error>>>(
    // The client library sends when it's called, not when it's waited for.
    mut work: impl FnMut() -> F,
) -> Result<Result<T, zk::Error>, RegistryError> {
    let asking = async {
        let mut pause = BUSY_PAUSE;
        loop {
            match work().await {
                Err(zk::Error::Throttled) => tokio::time::sleep(pause).await,
                answer => return answer,
            }
            pause = (pause * 2).min(BUSY_PAUSE_MAX);
        }
    };
    tokio::time::timeout(CALL_DEADLINE, asking).await.map_err(|_| RegistryError::Timeout)
}

fn error_of(error: &zk::Error) -> RegistryError {
    match error {
        zk::Error::NoNode => RegistryError::Absent,
        zk::Error::NodeExists => RegistryError::Exists,
        zk::Error::BadVersion => RegistryError::Conflict,
        zk::Error::NotEmpty => RegistryError::NotEmpty,
        zk::Error::Unimplemented => RegistryError::Unsupported,
        zk::Error::Throttled => RegistryError::Timeout,
        zk::Error::SessionExpired | zk::Error::SessionMoved => RegistryError::Expired,
        zk::Error::ConnectionLoss | zk::Error::Timeout | zk::Error::NoHosts => RegistryError::Lost,
        // A socket's own error, such as a reset, or no sign of life on it: the library's words for a lost connection too.
        zk::Error::Custom(_) => RegistryError::Lost,
        other => RegistryError::Other { reason: other.to_string() },
    }
}
