//! Opens, resumes, replaces and closes sessions.

use std::sync::Weak;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_protocol::zookeeper::broker_session::negotiated_ms;
use loggos_protocol::zookeeper::{WORD_REFUSED, meant_session_ms};
use parking_lot::RwLock;
use zookeeper_client as zk;

use super::cluster::ClusterBinding;
use super::established::{Established, declarable_min};
use super::handshake;
use super::servers::Servers;
use super::{CALL_DEADLINE, Session, Shared, call, ensure_node, error_of};
use crate::{ConnectError, RegistryError};

/// How long the preferred server may take before the others are tried.
const NEAR_DEADLINE: Duration = Duration::from_secs(1);
/// How long the preferred server may take at a start, when it may still be catching up.
const FIRST_NEAR_DEADLINE: Duration = Duration::from_secs(4);
/// How long the first connection may take.
const CONNECT_DEADLINE: Duration = Duration::from_secs(20);
/// Without a first session by then, check whether the server requires TLS.
const DIAGNOSE_AFTER: Duration = Duration::from_secs(1);
/// The limit for timeouts that are raised after failed attempts: ZooKeeper's default minimum.
const RAISED_TIMEOUT_MAX: Duration = Duration::from_secs(4);
/// Pauses between attempts to replace an expired session.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The pause after a session in a foreign tree, and how often that is logged. The pause is long because the
/// ZooKeeper library logs five lines for each session that it opens and closes.
const MISMATCH_PAUSE: Duration = Duration::from_secs(4);
const MISMATCH_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How often a session that can't be replaced checks whether TLS is the cause.
const HANDSHAKE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long a disconnected session may still reconnect once a new one could be opened. It covers the
/// library's backoff.
const RECONNECT_CHANCE: Duration = Duration::from_secs(2);
/// A session with a lease leaves a silent server after this part of its timeout, but not before the minimum,
/// which allows for a slow one.
const LEASE_SILENCE_PARTS: u32 = 6;
const LEASE_SILENCE_MIN: Duration = Duration::from_secs(2);

impl Session {
    /// Closes the session and waits up to `timeout` for the ensemble to confirm, so that it need not expire.
    /// The session continues while it has another handle.
    #[boxed]
    pub async fn end(self, timeout: Duration) {
        let mut states = self.client().state_watcher();
        drop(self);

        let closed = async {
            while !states.state().is_terminated() {
                states.changed().await;
            }
        };
        if tokio::time::timeout(timeout, closed).await.is_err() {
            tracing::debug!("the session with the coordinator is left to expire");
        }
    }
}

/// Opens sessions.
pub(super) struct Dialer {
    pub servers: Servers,
    /// The preferred server.
    pub near: Option<String>,
    pub is_broker: bool,
    pub has_lease: bool,
    /// The client addresses in the ensemble's last known membership. `servers` are tried first, because the
    /// operator may have chosen another route.
    pub members: RwLock<Vec<String>>,
    pub cluster: ClusterBinding,
}

impl Dialer {
    /// Opens the first session. Waits for an ensemble that is forming or electing a leader.
    #[boxed]
    pub async fn first(&self, timeout: Duration) -> Result<Established, RegistryError> {
        self.servers.security.reload_file().await;
        if self.near.is_none() {
            self.servers.await_lookup().await;
        }

        tokio::select! {
            session = self.retry_first(timeout) => session,
            error = missing_tls(&self.servers) => Err(error),
        }
    }

    async fn retry_first(&self, timeout: Duration) -> Result<Established, RegistryError> {
        let deadline = tokio::time::Instant::now() + CONNECT_DEADLINE;
        let mut failed = 0;
        loop {
            match self.begin(timeout, failed, FIRST_NEAR_DEADLINE).await {
                Err(error) if tokio::time::Instant::now() < deadline => {
                    tracing::debug!(%error, "no session with the coordinator yet");
                    failed += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(RegistryError::Unreachable { cluster, reason: ConnectError::NoSession(mut reason) })
                    if self.servers.security.has_tls() =>
                {
                    match handshake::diagnose(&self.servers).await {
                        Some(failure) => reason = failure.to_string(),
                        None => reason += "; if it runs, its log says why",
                    }
                    if !self.servers.security.has_certificate_files() {
                        reason += " (an external ZooKeeper needs --coordinator-config)";
                    }
                    return Err(RegistryError::Unreachable {
                        cluster,
                        reason: ConnectError::NoSession(reason),
                    });
                }
                other => return other,
            }
        }
    }

    /// Opens a session after `failed` attempts. The library waits only a fraction of the requested timeout,
    /// and ZooKeeper first syncs the session on a majority, so a short one may never open. Each attempt
    /// therefore requests more than the last.
    async fn begin(
        &self,
        configured: Duration,
        failed: u32,
        near_deadline: Duration,
    ) -> Result<Established, RegistryError> {
        let requested =
            configured.saturating_mul(2_u32.saturating_pow(failed)).min(RAISED_TIMEOUT_MAX).max(configured);
        let session = self.connect(requested, near_deadline).await?;

        if requested > configured && session.shortest_timeout() <= deliberate(requested) {
            // The ensemble responds now and allows a shorter timeout. The longer session closes when it is
            // dropped.
            match self.connect(configured, near_deadline).await {
                Ok(shorter) => return Ok(shorter),
                Err(error) => {
                    tracing::debug!(%error, "keeping a session with a longer timeout than configured")
                }
            }
        }
        Ok(session)
    }

    async fn connect(
        &self,
        timeout: Duration,
        near_deadline: Duration,
    ) -> Result<Established, RegistryError> {
        if let Some(near) = &self.near {
            // The library shuffles a list of servers.
            let established =
                tokio::time::timeout(near_deadline.max(timeout), self.establish(near, timeout, true));
            match established.await.unwrap_or(Err(RegistryError::Timeout)) {
                Ok(session) => return Ok(session),
                Err(error) => tracing::debug!(near, %error, "trying another server of the coordinator"),
            }
        }

        let session = match self.establish(&self.servers.rooted().await, timeout, false).await {
            Ok(session) => session,
            Err(error) => {
                let others = self.servers.others_among(&self.members.read()).ok_or(error)?;
                self.establish(&others.rooted().await, timeout, false).await?
            }
        };

        if let Some(chroot) = self.servers.chroot() {
            create_chroot(&session.client, chroot).await?;
        }
        Ok(session)
    }

    /// Makes one attempt to establish a session in the right cluster's tree.
    async fn establish(
        &self,
        cluster: &str,
        timeout: Duration,
        is_near: bool,
    ) -> Result<Established, RegistryError> {
        let session = self.negotiate(cluster, timeout, is_near).await?;
        self.cluster.check(&session).await?;
        Ok(session)
    }

    /// Opens a session and settles its timeout. A broker negotiates a long timeout, and declares the shorter
    /// `timeout` in a node (decision 0027). If the server doesn't support that, the broker opens a
    /// second session with a fixed timeout, as any other client does.
    async fn negotiate(
        &self,
        cluster: &str,
        timeout: Duration,
        is_near: bool,
    ) -> Result<Established, RegistryError> {
        if self.is_broker && self.servers.security.external.is_none() {
            // 2/5 and 7/5 are the library's own shares of a session timeout, after which it gives up a
            // connection and the session. Here they apply to the declared timeout.
            let mut connector = zk::Client::connector().with_session_timeout(in_ms(timeout, negotiated_ms));
            if !is_near {
                // A silent server must be left before the declared timeout ends, not the negotiated one.
                connector = connector.with_connection_timeout(timeout * 2 / 5);
            }
            let deadline = if is_near { CONNECT_DEADLINE } else { timeout * 7 / 5 };
            let client = self.open(connector, cluster, deadline).await?;

            match declarable_min(&client).await {
                Ok(Some(min)) if min > timeout => {
                    return Box::pin(self.negotiate(cluster, min, is_near)).await;
                }
                Ok(Some(_)) => return Established::declaring(client, timeout, is_near).await,
                Err(error) if error.retriable() => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }

        self.open(self.fixed_connector(timeout), cluster, CONNECT_DEADLINE).await.map(Established::fixed)
    }

    /// The settings of a session that declares no timeout.
    ///
    /// The library waits two fifths of the timeout for a silent server, and then tries the servers in random
    /// order, so it may wait as long for the same one again. A lease is older than the last response, and
    /// would end before that.
    fn fixed_connector(&self, timeout: Duration) -> zk::Connector {
        let connector = zk::Client::connector().with_session_timeout(deliberate(timeout));
        if !self.is_broker && self.servers.has_slow_tls_names() {
            // The library's wait for a server covers its own lookup, so a short one would never connect. This
            // is the longest that it accepts.
            return connector.with_connection_timeout(deliberate(timeout) / 5 * 3);
        }

        let silence = (timeout / LEASE_SILENCE_PARTS).max(LEASE_SILENCE_MIN);
        if self.has_lease && silence < timeout / 5 * 2 {
            connector.with_connection_timeout(silence)
        } else {
            connector
        }
    }

    async fn open(
        &self,
        connector: zk::Connector,
        cluster: &str,
        deadline: Duration,
    ) -> Result<zk::Client, RegistryError> {
        let connected = tokio::time::timeout(deadline, self.servers.security.connect(connector, cluster));
        connected.await.unwrap_or(Err(zk::Error::Timeout)).map_err(|error| RegistryError::Unreachable {
            cluster: self.servers.text().to_owned(),
            reason: ConnectError::NoSession(error.to_string()),
        })
    }
}

/// Returns only if the ensemble is a secured Loggos coordinator and this client has no TLS, so that retrying
/// is useless.
async fn missing_tls(servers: &Servers) -> RegistryError {
    tokio::time::sleep(DIAGNOSE_AFTER).await;
    if !servers.security.has_tls()
        && let Some((host, port)) = servers.first()
        && servers.four_letter_word(host, port, "srvr").await == WORD_REFUSED
    {
        let cluster = servers.text().to_owned();
        return RegistryError::Unreachable { cluster, reason: ConnectError::RequiresTls };
    }
    std::future::pending().await
}

async fn log_handshake_failure(servers: Servers) {
    if let Some(error) = handshake::diagnose(&servers).await {
        tracing::error!(%error, "can't open a session with the coordinator");
    }
}

/// Creates the chroot node and its ancestors, where absent.
async fn create_chroot(client: &zk::Client, chroot: &str) -> Result<(), RegistryError> {
    let unrooted = client.clone().chroot("/").map_err(|_| RegistryError::Absent)?;
    if call(|| unrooted.check_stat(chroot)).await?.is_some() {
        return Ok(());
    }

    for (end, _) in chroot.match_indices('/').skip(1) {
        ensure_node(&unrooted, &chroot[..end], b"", zk::Acls::anyone_all()).await?;
    }
    ensure_node(&unrooted, chroot, b"", zk::Acls::anyone_all()).await
}

/// The timeout to request. Loggos' coordinator grants a short timeout only if it is marked as deliberate.
fn deliberate(timeout: Duration) -> Duration {
    in_ms(timeout, meant_session_ms)
}

fn in_ms(timeout: Duration, convert: fn(i32) -> i32) -> Duration {
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    Duration::from_millis(u64::try_from(convert(timeout_ms)).unwrap_or(0))
}

/// Resumes a session that the client library has abandoned.
async fn resume(shared: &Shared) -> Result<zk::Client, RegistryError> {
    let session = shared.established.read().client.session().clone();
    // The timeout is negotiated again, and must not become shorter than the lease assumes.
    let timeout = shared.established.read().client.session_timeout();
    let connector = shared.dialer.fixed_connector(timeout).with_session(session);

    let servers = shared.dialer.servers.rooted().await;
    let security = &shared.dialer.servers.security;
    let client = tokio::time::timeout(CONNECT_DEADLINE, security.connect(connector, &servers));
    client.await.map_err(|_| RegistryError::Timeout)?.map_err(|error| error_of(&error))
}

/// Why a session may have to be replaced.
enum Failure {
    /// The library has abandoned it, or the ensemble has expired it.
    Ended,
    /// A broker cannot reconnect. The ensemble may be down, or too distant for the session's connection
    /// timeout.
    Disconnected,
    /// A broker has lost its connection to an ensemble that has become distant, and needs this timeout to
    /// keep one.
    Outgrown(Duration),
}

/// Replaces each session that ends or cannot be used, until the last handle is dropped.
pub(super) async fn replace_expired(shared: Weak<Shared>) {
    while let Some((failure, mut states)) = next_failure(&shared).await {
        let next = match failure {
            Failure::Ended => {
                let is_resumed = resume_within_grace(&shared).await;
                if is_resumed {
                    continue;
                }
                next_session(&shared, Duration::ZERO).await
            }
            Failure::Outgrown(needed) => next_session(&shared, needed.min(RAISED_TIMEOUT_MAX)).await,
            Failure::Disconnected => {
                let mut ends = states.clone();
                let replacement = async {
                    let next = next_session(&shared, Duration::ZERO).await;
                    // The ensemble is back, so the old session gets its chance first.
                    let ended = wait_for(&mut ends, zk::SessionState::is_terminated);
                    let _ = tokio::time::timeout(RECONNECT_CHANCE, ended).await;
                    next
                };
                tokio::select! {
                    biased;
                    () = wait_for(&mut states, |state| state == zk::SessionState::SyncConnected) => {
                        // A session can't move to another tree, so the right one is back.
                        if let Some(held) = shared.upgrade() {
                            held.dialer.cluster.forget_mismatch();
                        }
                        continue;
                    }
                    next = replacement => next,
                }
            }
        };

        let Some(next) = next else { return };
        let Some(shared) = shared.upgrade() else { return };
        tracing::warn!("the session with the coordinator has expired; continuing with a new session");
        shared.replace(next);
        shared.generation.send_modify(|generation| *generation += 1);
    }
}

async fn wait_for(states: &mut zk::StateWatcher, condition: impl Fn(zk::SessionState) -> bool) {
    while !condition(states.state()) {
        states.changed().await;
    }
}

/// Watches the current session; `None` once the last handle is gone.
async fn next_failure(shared: &Weak<Shared>) -> Option<(Failure, zk::StateWatcher)> {
    let current = || shared.upgrade().map(|shared| shared.established.read().clone());
    let (mut states, declares, shortest) = current()
        .map(|session| (session.client.state_watcher(), session.declares(), session.shortest_timeout()))?;

    let failure = loop {
        let state = states.state();
        if state.is_terminated() {
            break Failure::Ended;
        }
        // Only a disconnected session with a declared timeout is replaced before it has ended. For the
        // others, the wait is limited so that this task notices when the last handle is gone.
        if !declares || state != zk::SessionState::Disconnected {
            let _ = tokio::time::timeout(CALL_DEADLINE, states.changed()).await;
            shared.upgrade()?;
            continue;
        }

        if let Some(needed) = current()?.outgrown_by() {
            break Failure::Outgrown(needed);
        }
        if tokio::time::timeout(shortest, states.changed()).await.is_err() {
            break Failure::Disconnected;
        }
    };
    Some((failure, states))
}

/// Whether the session was resumed with a new client.
async fn resume_within_grace(shared: &Weak<Shared>) -> bool {
    let lost = Instant::now();
    while let Some(held) = shared.upgrade().filter(|held| lost.elapsed() < held.grace) {
        match resume(&held).await {
            Ok(client) => {
                tracing::info!("the session with the coordinator goes on");
                held.replace(Established::fixed(client));
                return true;
            }
            Err(RegistryError::Expired) => break,
            Err(error) => tracing::debug!(%error, "the session is not resumed yet"),
        }

        drop(held);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    false
}

/// Opens a session with at least this timeout; `None` once the last handle is gone.
async fn next_session(shared: &Weak<Shared>, at_least: Duration) -> Option<Established> {
    let mut failed = 0;
    let mut mismatch_logged: Option<Instant> = None;
    let mut handshake_checked: Option<Instant> = None;
    loop {
        let held = shared.upgrade()?;
        let timeout = at_least.max(*held.timeout.read());
        let pause = match held.dialer.begin(timeout, failed, NEAR_DEADLINE).await {
            // A registry that was swapped for a copy gives its ids out again, and callers notice a new
            // session by its id.
            Ok(session) if session.id() == held.established.read().id() => Duration::ZERO,
            Ok(session) => return Some(session),
            Err(error) if !error.retriable() && held.dialer.cluster.has_mismatch() => {
                if mismatch_logged.is_none_or(|at| at.elapsed() >= MISMATCH_LOG_INTERVAL) {
                    mismatch_logged = Some(Instant::now());
                    tracing::error!(%error, "the coordinator has lost this cluster's registry, or serves another; start it on the right data");
                }
                MISMATCH_PAUSE
            }
            Err(error) => {
                held.dialer.cluster.forget_mismatch();
                tracing::warn!(%error, "failed to open a new session with the coordinator; retrying");
                if held.dialer.servers.security.has_certificate_files()
                    && handshake_checked.is_none_or(|at| at.elapsed() >= HANDSHAKE_LOG_INTERVAL)
                {
                    handshake_checked = Some(Instant::now());
                    // In the background, so that a silent server delays no attempt.
                    tokio::spawn(log_handshake_failure(held.dialer.servers.clone()));
                }

                failed += 1;
                RETRY_PAUSE
            }
        };

        drop(held);
        tokio::time::sleep(pause).await;
    }
}
