//! A session with the ensemble, Loggos' own or ZooKeeper's. No other module uses `zookeeper_client`.
//!
//! | file | job |
//! |---|---|
//! | `lifecycle` | connects, resumes, replaces and closes sessions |
//! | `established` | one session and its timeout |
//! | `cluster` | keeps a broker out of a foreign or empty tree |
//! | `calls` | a request's deadline, retries and errors |
//! | `servers` | parses and resolves the connection string |
//! | `members` | follows the ensemble's membership, for brokers |
//! | `capabilities` | detects operations that an older ZooKeeper lacks |
//! | `node`, `tree_watch` | nodes, operations and watches |
//! | `security`, `node_acls` | TLS and login; the nodes' ACLs in an external ZooKeeper |
//! | `certificates`, `handshake` | the certificates, and their reload; why a handshake fails |
//! | `request_size` | keeps a broker from sending a request that would close its connection |
//! | `four_letter` | four-letter words |
//! | `ephemeral` | the calls that locks and leases need |
//!
//! An expired session is replaced by a new one. Owners of ephemeral nodes watch [`Session::generation`] and
//! create them again. Every call has a deadline.

mod calls;
mod capabilities;
mod certificates;
pub(crate) mod cluster;
mod ephemeral;
mod established;
mod four_letter;
mod handshake;
mod lifecycle;
mod members;
mod node;
mod node_acls;
mod request_size;
mod security;
mod servers;
mod tree_watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_protocol::ids::{Timestamp, Zxid};
use parking_lot::RwLock;
use tokio::sync::watch;
use zookeeper_client as zk;

use super::{ConnectError, RegistryError};
use calls::{CALL_DEADLINE, call, call_raw, error_of};
use capabilities::{Capabilities, Capability};
pub(crate) use established::Established;
pub use four_letter::send_four_letter_word;
pub use node::{Done, Op, Znode};
pub(crate) use request_size::REQUEST_BYTES_MAX;
use request_size::op_bytes;
pub use security::RegistrySecurity;
use servers::Servers;
pub use tree_watch::TreeWatch;

/// Concurrent reads, where each is a request of its own.
const READS: usize = 64;

/// The options of [`Session::connect_with`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SessionOptions {
    /// The session timeout to request.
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
    /// Whether a lock service's lease rests on this session. It then leaves a silent server sooner.
    pub has_lease: bool,
    /// The ensemble's `jute.maxbuffer`. A broker sends no larger request.
    pub request_bytes_max: usize,
}

impl SessionOptions {
    /// Options without a preferred server or a grace period.
    pub const fn new(timeout: Duration, security: RegistrySecurity) -> Self {
        Self {
            timeout,
            security,
            near: None,
            grace: Duration::ZERO,
            is_broker: false,
            has_lease: false,
            request_bytes_max: REQUEST_BYTES_MAX,
        }
    }
}

/// A session that replaces itself.
#[derive(Clone)]
pub struct Session {
    shared: Arc<Shared>,
}

struct Shared {
    dialer: lifecycle::Dialer,
    request_bytes_max: usize,
    /// The timeout that the first session requested.
    first_timeout: Duration,
    /// The timeout that the next session will request.
    timeout: RwLock<Duration>,
    /// How long to try resuming a session that seems lost, before it is replaced.
    grace: Duration,
    established: RwLock<Established>,
    /// Counts the library's clients, one for each resumed or new session.
    connection: AtomicU64,
    generation: watch::Sender<u64>,
    /// Becomes true when the task that replaces expired sessions returns, and closes before if it panics.
    renewal_returned: watch::Receiver<bool>,
    capabilities: Capabilities,
}

impl Shared {
    fn replace(&self, established: Established) {
        *self.established.write() = established;
        self.connection.fetch_add(1, Ordering::Release);
    }
}

impl Session {
    /// Connects to `host:port,…[/chroot]`, and creates the chroot if it is absent.
    ///
    /// # Errors
    /// `Unreachable`.
    #[boxed]
    pub async fn connect(cluster: &str, timeout: Duration) -> Result<Self, RegistryError> {
        Self::begin(cluster, None, timeout, Duration::ZERO).await
    }

    /// As `connect`, but prefers the server at `near`, the `host:port` of one in `cluster`. A client that
    /// shares that server's process is then unaffected by the loss of another.
    ///
    /// # Errors
    /// `Unreachable`.
    pub async fn connect_near(near: &str, cluster: &str, timeout: Duration) -> Result<Self, RegistryError> {
        Self::begin(cluster, Some(near.to_owned()), timeout, Duration::ZERO).await
    }

    /// As `connect`, but tries to resume a disconnected session until `grace` has passed or the ensemble
    /// reports it expired. A resumed session keeps its ephemeral nodes, but its watches end.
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
            SessionOptions { near, grace, ..SessionOptions::new(timeout, RegistrySecurity::default()) },
        )
        .await
    }

    /// As `connect`, with TLS and a login.
    ///
    /// # Errors
    /// `Unreachable`.
    #[boxed]
    pub async fn connect_with(cluster: &str, options: SessionOptions) -> Result<Self, RegistryError> {
        let SessionOptions { timeout, security, near, grace, is_broker, has_lease, request_bytes_max } =
            options;
        let mut servers = Servers::parse(cluster).map_err(|error| RegistryError::Unreachable {
            cluster: cluster.to_owned(),
            reason: ConnectError::InvalidAddress(error.to_string()),
        })?;
        servers.security = security.clone();

        let dialer = lifecycle::Dialer {
            servers,
            near,
            is_broker,
            has_lease,
            members: RwLock::default(),
            cluster: Default::default(),
        };
        let established = dialer.first(timeout).await?;
        let capabilities = Capabilities::default();
        capabilities.learn(&established.client).await;

        let (has_returned, renewal_returned) = watch::channel(false);
        let shared = Arc::new(Shared {
            dialer,
            request_bytes_max,
            first_timeout: timeout,
            timeout: RwLock::new(timeout),
            grace,
            established: RwLock::new(established),
            connection: AtomicU64::new(0),
            generation: watch::Sender::new(0),
            renewal_returned,
            capabilities,
        });

        let renewal = lifecycle::replace_expired(Arc::downgrade(&shared));
        let rotation = security.follow_certificates(shared.generation.subscribe());
        tokio::spawn(futures::future::join(renewal, rotation).map(move |_| has_returned.send_replace(true)));
        if is_broker {
            tokio::spawn(members::follow(Arc::downgrade(&shared), shared.generation.subscribe()));
        }
        Ok(Self { shared })
    }

    /// Completes if an expired session would no longer be replaced, because that task has panicked.
    #[doc(hidden)]
    pub fn renewal_failed(&self) -> impl Future<Output = ()> + use<> {
        let mut returned = self.shared.renewal_returned.clone();
        async move {
            if returned.wait_for(|returned| *returned).await.is_ok() {
                std::future::pending().await
            }
        }
    }

    /// Counts the sessions: each new number is a new session, without the old one's ephemeral nodes.
    pub fn generation(&self) -> watch::Receiver<u64> {
        self.shared.generation.subscribe()
    }

    /// Changes when the session may have moved to a lagging server. Earlier reads and writes may then seem
    /// undone until the next [`Session::sync`].
    pub fn connection(&self) -> u64 {
        self.shared.connection.load(Ordering::Acquire)
    }

    /// The session id.
    pub fn id(&self) -> i64 {
        self.client().session_id().0
    }

    /// The least time that the ensemble waits before it expires the session.
    pub fn timeout(&self) -> Duration {
        self.established().shortest_timeout()
    }

    /// Whether the session is connected, as far as the client knows.
    pub fn is_connected(&self) -> bool {
        self.client().state() == zk::SessionState::SyncConnected
    }

    /// The timeout that the first session requested.
    pub fn asked_timeout(&self) -> Duration {
        self.shared.first_timeout
    }

    /// Sets the timeout that the next session will request.
    pub fn ask_for(&self, timeout: Duration) {
        *self.shared.timeout.write() = timeout;
    }

    /// Makes a round trip to the leader. Returns the id and the timeout of the session that made it.
    #[boxed]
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

    /// Rejects a broker's oversized request. Other clients may know of a higher `jute.maxbuffer`.
    fn check_size(&self, ops: impl IntoIterator<Item = usize>) -> Result<(), RegistryError> {
        if !self.shared.dialer.is_broker {
            return Ok(());
        }
        request_size::check(self.shared.request_bytes_max, self.shared.established.read().client.path(), ops)
    }

    /// Whether a `multi` of `ops` is within the limit of a request.
    pub(crate) fn fits_one_request(&self, ops: &[Op]) -> bool {
        let sizes = ops.iter().map(|op| self.bytes_with_acl(op));
        request_size::check(self.shared.request_bytes_max, self.client().path(), sizes).is_ok()
    }

    fn bytes_with_acl(&self, op: &Op) -> usize {
        match op {
            Op::Create { path, data, .. } => self.create_bytes(path, data),
            other => other.bytes(),
        }
    }

    fn create_bytes(&self, path: &str, data: &[u8]) -> usize {
        // An ACL entry has 4 bytes each for its permissions and two lengths, and the list 4 for its count.
        let acl: usize = self.acls(path).iter().map(|acl| 12 + acl.scheme().len() + acl.id().len()).sum();
        op_bytes(path, Some(data)) + 4 + acl
    }

    /// A node, if there is one.
    #[boxed]
    pub async fn get(&self, path: &str) -> Result<Option<Znode>, RegistryError> {
        self.check_size([op_bytes(path, None)])?;
        read(&self.client(), path).await
    }

    /// Reads a node after a `sync`, so that all earlier writes are visible.
    #[boxed]
    pub async fn get_latest(&self, path: &str) -> Result<Option<Znode>, RegistryError> {
        self.check_size([op_bytes(path, None)])?;
        // One client for both, because another's server may lag.
        let client = self.client();
        call(|| client.sync("/")).await?;
        read(&client, path).await
    }

    /// A node's creation time, by the ensemble's clock.
    #[boxed]
    pub async fn created_at(&self, path: &str) -> Result<Option<Timestamp>, RegistryError> {
        let client = self.client();
        Ok(call(|| client.check_stat(path)).await?.map(|stat| Timestamp::new(stat.ctime)))
    }

    /// The zxid and version of a node's last write, without the transfer of its data.
    #[boxed]
    pub(crate) async fn last_write(&self, path: &str) -> Result<Option<(Zxid, i32)>, RegistryError> {
        let client = self.client();
        Ok(call(|| client.check_stat(path)).await?.map(|stat| (Zxid::new(stat.mzxid), stat.version)))
    }

    /// Reads many nodes in one request and at one point in time, in the order of `paths`. A broker reads
    /// them one by one if the paths exceed a request.
    #[boxed]
    pub async fn get_many(&self, paths: &[String]) -> Result<Vec<Option<Znode>>, RegistryError> {
        let client = self.client();
        let read = || async {
            let mut reader = client.new_multi_reader();
            paths.iter().try_for_each(|path| reader.add_get_data(path))?;
            reader.commit().await
        };

        let sizes = || paths.iter().map(|path| op_bytes(path, None));
        // A caller that needs one point in time counts the paths, but can't know the chroot.
        let read = if self.shared.dialer.is_broker
            && request_size::check(self.shared.request_bytes_max, "", sizes()).is_err()
        {
            None
        } else {
            self.check_size(sizes())?;
            self.shared.capabilities.if_supported(Capability::ReadMany, &client, read).await?
        };

        let Some(read) = read else {
            // Without multiRead the reads are concurrent, and may see different times.
            let reads = paths.iter().cloned().map(|path| async move { self.get(&path).await });
            return futures::stream::iter(reads).buffered(READS).try_collect().await;
        };

        let found = read.into_iter().map(|one| match one {
            zk::MultiReadResult::Data { data, stat } => Ok(Some(znode(data, &stat))),
            zk::MultiReadResult::Error { err: zk::Error::NoNode } => Ok(None),
            zk::MultiReadResult::Error { err } => Err(error_of(&err)),
            _ => Err(RegistryError::Other {
                reason: "a multiRead returned children instead of data".to_owned(),
            }),
        });
        found.collect()
    }

    /// Whether [`Session::get_many`] reads at one point in time, which needs ZooKeeper 3.6.
    pub fn reads_many_atomically(&self) -> bool {
        self.shared.capabilities.has(Capability::ReadMany)
    }

    /// The names of a node's children; none if there is no node.
    #[boxed]
    pub async fn children(&self, path: &str) -> Result<Vec<String>, RegistryError> {
        let client = self.client();
        self.check_size([op_bytes(path, None)])?;
        match call(|| client.list_children(path)).await {
            Ok(mut names) => {
                names.sort();
                Ok(names)
            }
            Err(RegistryError::Absent) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Creates a persistent node, unless it exists.
    ///
    /// # Errors
    /// `Absent` without a parent.
    #[boxed]
    pub async fn create_if_absent(&self, path: &str, data: &[u8]) -> Result<(), RegistryError> {
        self.check_size([self.create_bytes(path, data)])?;
        ensure_node(&self.client(), path, data, self.acls(path)).await
    }

    /// Creates an empty node and its ancestors, unless they exist.
    #[boxed]
    pub async fn create_path(&self, path: &str) -> Result<(), RegistryError> {
        for (end, _) in path.match_indices('/').skip(1) {
            self.create_if_absent(&path[..end], b"").await?;
        }
        self.create_if_absent(path, b"").await
    }

    /// Creates a persistent sequential node.
    pub async fn create_numbered(&self, path: &str, data: &[u8]) -> Result<(), RegistryError> {
        let client = self.client();
        self.check_size([self.create_bytes(path, data)])?;
        let options = zk::CreateMode::PersistentSequential.with_acls(self.acls(path));
        call(|| client.create(path, data, &options)).await.map(|_| ())
    }

    /// Replaces a node's data, and returns its new version.
    ///
    /// # Errors
    /// `Conflict` if the version differs.
    #[boxed]
    pub async fn set(&self, path: &str, data: &[u8], version: Option<i32>) -> Result<i32, RegistryError> {
        let client = self.client();
        self.check_size([op_bytes(path, Some(data))])?;
        call(|| client.set_data(path, data, version)).await.map(|stat| stat.version)
    }

    /// Deletes a node, if it exists.
    #[boxed]
    pub async fn delete(&self, path: &str) -> Result<(), RegistryError> {
        let client = self.client();
        self.check_size([op_bytes(path, None)])?;
        match call(|| client.delete(path, None)).await {
            Err(RegistryError::Absent) => Ok(()),
            other => other,
        }
    }

    /// Applies `ops` atomically.
    ///
    /// # Errors
    /// `Refused` with the failed operation and its error.
    #[boxed]
    pub async fn multi(&self, ops: &[Op]) -> Result<Vec<Done>, RegistryError> {
        let client = self.client();
        self.check_size(ops.iter().map(|op| self.bytes_with_acl(op)))?;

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

    /// Makes all earlier writes of any client visible to the next read.
    #[boxed]
    pub async fn sync(&self) -> Result<(), RegistryError> {
        let client = self.client();
        call(|| client.sync("/")).await
    }

    /// Watches `path` and all nodes below it.
    #[boxed]
    pub async fn watch_tree(&self, path: &str) -> Result<TreeWatch, RegistryError> {
        let client = self.client();
        let watch = || client.watch(path, zk::AddWatchMode::PersistentRecursive);
        // Without persistent watches, `TreeWatch` polls.
        let watcher = self.shared.capabilities.if_supported(Capability::ReadMany, &client, watch).await?;
        Ok(TreeWatch { watcher, lost: false })
    }

    /// Waits until a node is deleted.
    ///
    /// # Errors
    /// `Timeout` after `deadline`.
    #[boxed]
    pub async fn wait_gone(&self, path: &str, deadline: Duration) -> Result<(), RegistryError> {
        let client = self.client();
        let deleted = async {
            loop {
                let (found, watcher) = call(|| client.check_and_watch_stat(path)).await?;
                if found.is_none() {
                    return Ok(());
                }
                watcher.changed().await;
            }
        };
        tokio::time::timeout(deadline, deleted).await.map_err(|_| RegistryError::Timeout)?
    }
}

async fn read(client: &zk::Client, path: &str) -> Result<Option<Znode>, RegistryError> {
    match call(|| client.get_data(path)).await {
        Ok((data, stat)) => Ok(Some(znode(data, &stat))),
        Err(RegistryError::Absent) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a persistent node, unless it exists.
async fn ensure_node(
    client: &zk::Client,
    path: &str,
    data: &[u8],
    acls: zk::Acls<'_>,
) -> Result<(), RegistryError> {
    let options = zk::CreateMode::Persistent.with_acls(acls);
    created_or_exists(client, path, call_raw(|| client.create(path, data, &options)).await?).await
}

/// Treats an existing node as success. ZooKeeper checks the permission to create before it looks for the
/// node.
async fn created_or_exists<T>(
    client: &zk::Client,
    path: &str,
    result: Result<T, zk::Error>,
) -> Result<(), RegistryError> {
    let failure = match result {
        Ok(_) | Err(zk::Error::NodeExists) => return Ok(()),
        Err(error) => error,
    };
    if failure == zk::Error::NoAuth && call(|| client.check_stat(path)).await?.is_some() {
        return Ok(());
    }
    Err(error_of(&failure))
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
