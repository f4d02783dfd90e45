//! How a session begins, is taken up again, is replaced once it has expired, and ends. Called by `session` alone.

use std::time::{Duration, Instant};

use loggos_protocol::zookeeper::{WORD_REFUSED, meant_session_ms};
use zookeeper_client as zk;

use super::servers::Servers;
use super::{CALL_DEADLINE, Session, Shared, call, ensure_node, error_of};
use crate::RegistryError;

/// How long the server that is to be preferred may take, before any other will do.
const NEAR_DEADLINE: Duration = Duration::from_secs(1);
/// How long the first connection may take.
const CONNECT_DEADLINE: Duration = Duration::from_secs(20);
/// Without a first session by then, the server is asked whether it requires TLS.
const DIAGNOSE_AFTER: Duration = Duration::from_secs(1);
/// No attempt asks for more because others failed: what a ZooKeeper gives at least by default.
const PATIENT: Duration = Duration::from_secs(4);
/// Pauses between attempts to replace an expired session.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Session {
    /// Says goodbye, and waits so long at most until the ensemble has heard it: the session is over then, and not only
    /// when it would have expired. As long as there is another handle of it, it goes on.
    pub async fn end(self, patience: Duration) {
        let mut states = self.client().state_watcher();
        drop(self);
        let over = async {
            while !states.state().is_terminated() {
                states.changed().await;
            }
        };
        if tokio::time::timeout(patience, over).await.is_err() {
            tracing::debug!("the session with the coordinator is left to expire");
        }
    }
}

/// The first session: an ensemble that is only being formed, or has just lost its leader, is waited for.
pub(super) async fn first(
    servers: &Servers,
    near: Option<&str>,
    timeout: Duration,
) -> Result<zk::Client, RegistryError> {
    tokio::select! {
        client = retry_first(servers, near, timeout) => client,
        error = missing_tls(servers) => Err(error),
    }
}

async fn retry_first(
    servers: &Servers,
    near: Option<&str>,
    timeout: Duration,
) -> Result<zk::Client, RegistryError> {
    let deadline = tokio::time::Instant::now() + CONNECT_DEADLINE;
    let mut failed = 0;
    loop {
        match begin(servers, near, timeout, failed).await {
            Err(error) if tokio::time::Instant::now() < deadline => {
                tracing::debug!(%error, "no session with the coordinator yet");
                failed += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(RegistryError::Unreachable { cluster, mut reason }) if servers.security.has_tls() => {
                reason += "; if it runs, its log says why TLS fails (an external ZooKeeper needs --coordinator-config)";
                return Err(RegistryError::Unreachable { cluster, reason });
            }
            other => return other,
        }
    }
}

/// Returns only if the ensemble is a secured Loggos cell and this client has no TLS, so that retrying is useless.
async fn missing_tls(servers: &Servers) -> RegistryError {
    tokio::time::sleep(DIAGNOSE_AFTER).await;
    if let Some((host, port)) = servers.first().filter(|_| !servers.security.has_tls())
        && servers.security.four_letter_word(host, port, "srvr").await == WORD_REFUSED
    {
        let reason =
            "it requires TLS and a login: a broker needs --secret FILE, a tool --data-dir or --client-config";
        return RegistryError::Unreachable { cluster: servers.text().to_owned(), reason: reason.to_owned() };
    }
    std::future::pending().await
}

/// A session, after so many attempts that failed. The client library waits for one no longer than for a part of the
/// time-out that it asks for, and a ZooKeeper begins it only when a majority has it on disk: a short one may never
/// come. So each attempt asks for more than the last.
async fn begin(
    servers: &Servers,
    near: Option<&str>,
    wanted: Duration,
    failed: u32,
) -> Result<zk::Client, RegistryError> {
    let asked = wanted.saturating_mul(2_u32.saturating_pow(failed)).min(PATIENT).max(wanted);
    let client = connect(servers, near, asked).await?;
    if asked > wanted && client.session_timeout() <= meant(asked) {
        // This ensemble would have given a shorter one, and answers by now. The longer one ends with its client.
        match connect(servers, near, wanted).await {
            Ok(shorter) => return Ok(shorter),
            Err(error) => tracing::debug!(%error, "the session stays longer than it was to be"),
        }
    }
    Ok(client)
}

async fn connect(
    servers: &Servers,
    near: Option<&str>,
    timeout: Duration,
) -> Result<zk::Client, RegistryError> {
    if let Some(near) = near {
        // The library takes the servers of a list in any order.
        match tokio::time::timeout(NEAR_DEADLINE, reach(servers, timeout, near)).await {
            Ok(Ok(client)) => return Ok(client),
            Ok(Err(reason)) => {
                tracing::debug!(near, reason, "another server of the coordinator is looked for")
            }
            Err(_) => tracing::debug!(near, "another server of the coordinator is looked for"),
        }
    }
    let unreachable =
        |reason: String| RegistryError::Unreachable { cluster: servers.text().to_owned(), reason };
    let client = reach(servers, timeout, &servers.rooted().await).await.map_err(unreachable)?;
    if let Some(chroot) = servers.chroot() {
        make_chroot(&client, chroot).await?;
    }
    Ok(client)
}

/// Makes the node that our part of the tree begins at, and those above it, where they aren't there.
async fn make_chroot(client: &zk::Client, chroot: &str) -> Result<(), RegistryError> {
    let whole = client.clone().chroot("/").map_err(|_| RegistryError::Absent)?;
    if call(|| whole.check_stat(chroot)).await?.is_some() {
        return Ok(());
    }
    for (end, _) in chroot.match_indices('/').skip(1) {
        ensure_node(&whole, &chroot[..end], b"", zk::Acls::anyone_all()).await?;
    }
    ensure_node(&whole, chroot, b"", zk::Acls::anyone_all()).await
}

/// The time-out to ask for: Loggos' coordinator gives a short session to nobody who doesn't say that it's meant.
fn meant(timeout: Duration) -> Duration {
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    Duration::from_millis(u64::try_from(meant_session_ms(timeout_ms)).unwrap_or(0))
}

/// Makes one attempt to establish a session.
async fn reach(servers: &Servers, timeout: Duration, cluster: &str) -> Result<zk::Client, String> {
    let connector = zk::Client::connector().with_session_timeout(meant(timeout));
    match tokio::time::timeout(CONNECT_DEADLINE, servers.security.connect(connector, cluster)).await {
        Ok(connected) => connected.map_err(|error| error.to_string()),
        Err(_) => Err("no answer".to_owned()),
    }
}

/// Takes the session up again that the client library has given up.
async fn resume(shared: &Shared) -> Result<zk::Client, RegistryError> {
    let session = shared.client.read().session().clone();
    // The time-out is negotiated again, and must not become shorter than the lease assumes.
    let timeout = shared.client.read().session_timeout();
    let connector = zk::Client::connector().with_session_timeout(meant(timeout)).with_session(session);
    let servers = shared.servers.rooted().await;
    let client = tokio::time::timeout(CONNECT_DEADLINE, shared.servers.security.connect(connector, &servers));
    client.await.map_err(|_| RegistryError::Timeout)?.map_err(|error| error_of(&error))
}

/// Waits for the session's end and begins a new one, as long as anybody uses it.
pub(super) async fn replace_expired(shared: std::sync::Weak<Shared>) {
    loop {
        let Some(mut states) = shared.upgrade().map(|shared| shared.client.read().state_watcher()) else {
            return;
        };
        while !states.state().is_terminated() {
            tokio::select! {
                _ = states.changed() => {}
                () = tokio::time::sleep(CALL_DEADLINE) => {
                    if shared.strong_count() == 0 {
                        return;
                    }
                }
            }
        }
        let lost = Instant::now();
        let mut resumable = true;
        let mut failed = 0;
        loop {
            let Some(held) = shared.upgrade() else { return };
            if resumable && lost.elapsed() < held.grace {
                match resume(&held).await {
                    Ok(client) => {
                        tracing::info!("the session with the coordinator goes on");
                        held.replace(client);
                        break;
                    }
                    Err(RegistryError::Expired) => resumable = false,
                    Err(error) => tracing::debug!(%error, "the session is not taken up yet"),
                }
                drop(held);
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            let next_timeout = *held.timeout.read();
            match begin(&held.servers, held.near.as_deref(), next_timeout, failed).await {
                Ok(client) => {
                    tracing::warn!(
                        "the session with the coordinator has expired; continuing with a new session"
                    );
                    held.replace(client);
                    held.generation.send_modify(|generation| *generation += 1);
                    break;
                }
                Err(error) => {
                    failed += 1;
                    tracing::warn!(%error, "failed to open a new session with the coordinator; retrying");
                }
            }
            drop(held);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
