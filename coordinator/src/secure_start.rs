//! The security steps of a server's start: when `--secure` takes effect, when it fails the start, and when
//! the server must have its secret.
//!
//! A *call* is a connection from a server that considers this server a member of its ensemble. A server with
//! an empty directory that gets a call is a member that has lost its disk, and must not found a second
//! ensemble.

use std::time::{Duration, Instant};

use loggos_trust::{Mode, OpenClusterError, PeerTls, SecretOrigin, Trust};

use crate::bootstrap::{self, ListenAddresses};
use crate::config::{CoordinatorOptions, WaitingObserver};
use crate::error::CoordinatorError;
use crate::ledger::{IdentityFile, StoredServerIdentity};
use crate::operator::Operator;
use crate::peer::calls::{CALL_INTERVAL, PeerContact};
use crate::peer::exchange::{SecretExchange, SecureJoinCheck, ServerList};
use crate::peer::handshake::ServerInfo;
use crate::peer::listener::{NEEDS_SECRET, PeerListenerContext};
use crate::seed::Seed;

/// The interval at which a starting server checks whether it has replayed its log, and so knows the
/// membership.
const REPLAY_POLL: Duration = Duration::from_millis(2);
/// How long a start waits for the log's replay, to learn whether the server is standalone and can make its
/// secret by itself. After this deadline the secret exchange makes it in the background.
const REPLAY_DEADLINE: Duration = Duration::from_secs(60);
/// The interval at which a server with `--secure` checks whether it has learnt its cluster's mode.
const MODE_POLL: Duration = Duration::from_millis(20);
/// How long a member with `--secure` goes on voting once it has found its cluster open. Servers that were
/// restarted with it need its vote to learn the mode too. Meanwhile it also applies any last change of the
/// policy that a new leader has yet to complete.
const REFUSAL_DELAY: Duration = Duration::from_secs(10);
const AWAITS_MODE: &str = "this server has --secure, and last knew its cluster as open; it serves no client \
     until a majority of the servers has told it the current mode";

/// Builds the task that shares the cluster secret with the peers. Fails if a server with a tree was given a
/// witness's reduced secret, or a member in security mode `required` has no secret. Applies `--secure` to a
/// new data directory.
pub(crate) async fn prepare_exchange(
    trust: Trust,
    options: &CoordinatorOptions,
    identity: &StoredServerIdentity,
    is_witness: bool,
) -> Result<SecretExchange, CoordinatorError> {
    let invalid = |why: &str| Err(CoordinatorError::Option { option: "--secret", why: why.to_owned() });
    match trust.credentials() {
        Some(own) if own.secret().is_witness() && !is_witness => {
            return invalid(
                "this is a witness's secret; replace the file `secret` in the data directory by a full server's",
            );
        }
        None if identity.is_member() && trust.mode() == Mode::Required => return invalid(NEEDS_SECRET),
        _ => {}
    }

    let addresses: Vec<String> = if identity.is_member() {
        Vec::new()
    } else {
        options.servers.iter().chain(&options.join).cloned().collect()
    };
    let exchange = SecretExchange::new(
        trust,
        is_witness,
        ServerList { addresses, own: None, is_membership: identity.is_member() },
    );

    if !identity.is_member() {
        exchange.change(Trust::secure_if_requested).await.map_err(cannot_store)?;
    }
    Ok(exchange)
}

/// Forms or joins an ensemble, unless the server is a member already. Meanwhile runs the secret exchange,
/// which obtains the cluster secret from the peers.
pub(crate) async fn become_member(
    shared: &PeerListenerContext,
    options: &CoordinatorOptions,
    listening: &ListenAddresses,
    info: &ServerInfo,
    file: IdentityFile,
    seed: Option<Seed>,
) -> Result<IdentityFile, CoordinatorError> {
    let exchange = &shared.exchange;
    if file.get().is_member() {
        return Ok(file);
    }

    let founds_alone = options.servers.is_empty() && options.join.is_none() && listening.client.is_some();
    if founds_alone && let Some(call) = await_calls(shared, listening).await.first() {
        return Err(CoordinatorError::Called { caller: call.from });
    }
    // Generate the cluster secret only after the check above that no existing ensemble claims this server as
    // a member. If one does, the directory must stay without a secret, because a secret of its own would keep
    // it from joining that ensemble.
    if founds_alone && exchange.trust.mode() != Mode::Local {
        secure_alone(exchange).await?;
    }

    let file = tokio::select! {
        file = bootstrap::ensure_member(shared, options, listening, info, file, seed) => file?,
        never = exchange.run() => match never {},
        () = until_join_is_refused(exchange) => {
            exchange.change(Trust::undo_secure).await.map_err(cannot_store)?;
            return Err(OpenClusterError.into());
        }
    };
    // Poll the peers once more, so that the ensemble's security policy overrides this server's flags before
    // it serves. A failure is ignored here, since the background polls retry and report it.
    let _ = exchange.round().await;
    Ok(file)
}

async fn until_join_is_refused(exchange: &SecretExchange) {
    while exchange.join_check() != SecureJoinCheck::Refused {
        tokio::time::sleep(MODE_POLL).await;
    }
}

/// Before a sole voter starts to serve, waits for connections from peers that consider it a member of their
/// ensemble, and returns them. Only a server with `--peer-advertise` expects peers, and so delays its start.
/// The main loop checks later connections.
pub(crate) async fn await_calls(
    shared: &PeerListenerContext,
    listening: &ListenAddresses,
) -> Vec<PeerContact> {
    if listening.given_name.is_none() {
        return Vec::new();
    }

    tokio::time::sleep(CALL_INTERVAL).await;
    shared.calls.take()
}

/// Completes the start of a running member. A standalone server gets its secret, and applies `--secure`. Any
/// other server with that flag fails if its cluster is open by default.
pub(crate) async fn settle_mode(
    exchange: &SecretExchange,
    operator: &Operator,
    on_waiting: &WaitingObserver,
) -> Result<(), CoordinatorError> {
    let trust = &exchange.trust;
    if trust.is_open_despite_flag() {
        return enforce_secure_flag(exchange, operator, on_waiting).await;
    }

    if trust.mode() == Mode::Open && trust.credentials().is_none() && is_alone(exchange).await {
        secure_alone(exchange).await?;
    }
    Ok(())
}

/// Waits for the cluster's current mode, because the stored one is outdated if the cluster was secured while
/// this server was down. Like any start, this waits for a majority as long as it takes.
async fn enforce_secure_flag(
    exchange: &SecretExchange,
    operator: &Operator,
    on_waiting: &WaitingObserver,
) -> Result<(), CoordinatorError> {
    tracing::info!("{AWAITS_MODE}");
    on_waiting.report(AWAITS_MODE);

    let mut refuse_at = None;
    // If the main loop has ended, the server serves nobody, and its handle reports the cause.
    while exchange.trust.is_open_despite_flag() && operator.is_running() {
        if exchange.has_current_policy() {
            if exchange.listed() == 1 {
                return secure_alone(exchange).await;
            }
            refuse_at.get_or_insert_with(|| Instant::now() + REFUSAL_DELAY);
        }
        if refuse_at.is_some_and(|at| Instant::now() >= at) {
            return Err(OpenClusterError.into());
        }
        tokio::time::sleep(MODE_POLL).await;
    }
    Ok(())
}

/// Whether the ensemble has only one server. Waits for the log's replay, because other servers may have
/// joined after the snapshot.
async fn is_alone(exchange: &SecretExchange) -> bool {
    let deadline = Instant::now() + REPLAY_DEADLINE;
    while exchange.listed() == 0 && Instant::now() < deadline {
        tokio::time::sleep(REPLAY_POLL).await;
    }
    exchange.listed() == 1
}

/// Generates a standalone server's cluster secret if it has none, and applies `--secure`. No peer has to
/// agree, so both take effect before the server's start returns.
async fn secure_alone(exchange: &SecretExchange) -> Result<(), CoordinatorError> {
    let trust = &exchange.trust;
    if trust.is_open_despite_flag()
        && trust.credentials().is_some()
        && trust.origin() != SecretOrigin::Supplied
    {
        tracing::warn!(
            "this server has run open, so any server that ever joined it has the cluster secret; \
             `loggos secret replace` locks them out"
        );
    }

    let stored = exchange.change(|trust| {
        trust.generate_secret()?;
        trust.raise_peer_tls(PeerTls::Required)?;
        trust.secure_standalone()
    });
    match stored.await {
        Err(error) if exchange.trust.options().secure => Err(cannot_store(error)),
        // Without `--secure`, ignore a failed write: a server in security mode `open` must start even on a
        // full disk. The background task that shares the secret retries the write.
        _ => Ok(()),
    }
}

fn cannot_store(error: std::io::Error) -> CoordinatorError {
    CoordinatorError::Option {
        option: "--data-dir",
        why: format!("can't store the security settings: {error}"),
    }
}
