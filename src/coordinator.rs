//! Starts a coordination server from its options, at first and after a failure.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use loggos_coordinator::config::{WaitingObserver, descriptor_limit};
use loggos_coordinator::{
    CoordinationServer, CoordinatorError, CoordinatorHandle, CoordinatorOptions, UnusableMember,
};
use loggos_platform::socket::check_not_listening;
use loggos_protocol::printable;
use loggos_runtime::http::Port;
use loggos_scheduler::on_coordination_thread;
use loggos_storage::disk::{Disk, FsDisk};
use loggos_trust::Trust;

use crate::config::EnsembleOptions;
use crate::error::StartError;

/// How many ports above the default one are tried.
const FALLBACK_PORTS: u16 = 100;
/// The file that records the peer address, if the default port was in use.
const PEER_FILE: &str = "peer-address";
/// A ledger entry may fill half of a file, and is somewhat longer than its request.
const REQUESTS_PER_SMALL_FILE: u64 = 4;

pub fn coordinator_options(
    data_dir: &Path,
    ensemble: &EnsembleOptions,
) -> Result<CoordinatorOptions, StartError> {
    let bulk_listen = match ensemble.bulk_listen.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| StartError::BulkListen(text.to_owned()))?),
    };
    if !loggos_translate::MAX_BUFFER_BYTES.contains(&ensemble.jute_maxbuffer) {
        return Err(StartError::MaxBuffer(ensemble.jute_maxbuffer));
    }

    let mut ledger_file_bytes = CoordinatorOptions::default().ledger_file_bytes;
    if ensemble.has_small_ledger {
        let needed = (REQUESTS_PER_SMALL_FILE * ensemble.jute_maxbuffer as u64).next_power_of_two();
        ledger_file_bytes = ledger_file_bytes.min(needed);
    }

    Ok(CoordinatorOptions {
        frame_limit: ensemble.jute_maxbuffer,
        ledger_file_bytes,
        data_dir: data_dir.join("coordinator"),
        client_listen: ensemble.coordinator_listen,
        peer_listen: ensemble.peer_listen,
        peer_advertise: ensemble.advertised_address(),
        bulk_listen,
        servers: ensemble.server_addresses(),
        join: ensemble.join_address(),
        zone: ensemble.zone.clone(),
        heartbeat: Duration::from_millis(ensemble.heartbeat_ms),
        lease: Duration::from_millis(ensemble.lease_ms),
        grow_to: ensemble.grow_to,
        replace_after: Duration::from_millis(ensemble.replace_after_ms),
        read_only: ensemble.read_only_mode,
        reconfig: ensemble.reconfig_enabled,
        enforce_quota: ensemble.enforce_quota,
        session_min: Duration::from_millis(ensemble.session_min_ms.into()),
        session_max: Duration::from_millis(ensemble.session_max_ms.into()),
        connections_per_address: ensemble.connections_per_address,
        unused_check: Duration::from_millis(ensemble.unused_check_ms),
        super_digest: (!ensemble.super_digest.is_empty()).then(|| ensemble.super_digest.clone()),
        ..CoordinatorOptions::default()
    })
}

/// How a coordination server is deployed in its process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Deployment {
    Alone,
    Witness,
    Combined,
}

pub async fn start_coordinator(
    data_dir: &Path,
    ensemble: &EnsembleOptions,
    part: Deployment,
    trust: &Trust,
    unusable: Option<UnusableMember>,
    port: &Port,
) -> Result<CoordinatorHandle, StartError> {
    let readiness = port.readiness();
    let mut options = CoordinatorOptions {
        on_waiting: WaitingObserver::new(move |reason| readiness.wait(&printable::escape(reason))),
        witness: part == Deployment::Witness,
        unusable,
        ..coordinator_options(data_dir, ensemble)?
    };
    if part == Deployment::Combined {
        // The broker needs most descriptors.
        options.connections_max = options.connections_max.min(descriptor_limit() / 8);
    }

    let default = options.peer_listen;
    let is_standalone = ensemble.servers.is_empty() && ensemble.join.is_empty();
    let has_default_port = is_standalone
        && ensemble.peer_advertise.is_empty()
        && default.port() == CoordinatorOptions::default().peer_listen.port();
    if has_default_port && let Some(before) = saved_peer(data_dir).filter(|before| is_near(default, *before))
    {
        options.peer_listen = before;
    }
    let may_move = has_default_port && options.last_name().is_none();

    let start = async |options| {
        let starting = Box::pin(CoordinationServer::start_with(options, trust.clone()));
        if part == Deployment::Combined { on_coordination_thread(starting).await } else { starting.await }
    };
    let error = match start(options.clone()).await {
        Err(error @ CoordinatorError::AddressInUse { option: "--peer-listen", .. }) if may_move => error,
        outcome => return Ok(outcome?),
    };

    // No peer dials a standalone server, so any port will do. The next start reuses it, for servers that
    // join.
    let taken = options.peer_listen;
    options.peer_listen = free_port_near(default);
    let handle = start(options).await?;
    // Servers that have joined this one dial the old port, so it can't move.
    if handle.operator().status().await.is_some_and(|status| status.members.len() > 1) {
        handle.shutdown().await;
        return Err(error.into());
    }

    save_peer(data_dir, handle.peer_addr())?;
    tracing::info!(%taken, instead = %handle.peer_addr(), "another server has the port for peers (--peer-listen)");
    Ok(handle)
}

fn is_near(default: SocketAddr, other: SocketAddr) -> bool {
    let above = other.port().checked_sub(default.port());
    default.ip() == other.ip() && above.is_some_and(|above| (1..=FALLBACK_PORTS).contains(&above))
}

/// A free port not far above the default one.
fn free_port_near(default: SocketAddr) -> SocketAddr {
    let ports = default.port() + 1..=default.port() + FALLBACK_PORTS;
    let mut free = ports.map(|port| SocketAddr::new(default.ip(), port));
    let is_free =
        |at: &SocketAddr| check_not_listening(*at).is_ok() && std::net::TcpListener::bind(at).is_ok();
    free.find(is_free).unwrap_or(SocketAddr::new(default.ip(), 0))
}

/// The peer address of an earlier start on this directory, if it was not the configured one.
fn saved_peer(dir: &Path) -> Option<SocketAddr> {
    std::fs::read_to_string(dir.join(PEER_FILE)).ok()?.trim().parse().ok()
}

/// Records the peer address for the next start, because servers that join will dial it.
fn save_peer(dir: &Path, peer: SocketAddr) -> Result<(), StartError> {
    let path = dir.join(PEER_FILE);
    let write = || FsDisk.replace(&path, format!("{peer}\n").as_bytes());
    loggos_runtime::data_dir::spend_reserves_on(dir, write)
        .map_err(|source| StartError::Write { path, source })
}
