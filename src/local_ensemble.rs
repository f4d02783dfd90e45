//! Starts the coordination server of a combined server, and points its broker at that ensemble.
//!
//! A member is unusable if it can't go on with its directory, for instance because that is an old copy or the
//! member was removed. It may learn that only from the other servers, after it has started.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use loggos_broker::lifecycle::check_coordinator_directory;
use loggos_broker::{BrokerOptions, LocalCoordinator};
use loggos_coordinator::recovery::Survivor;
use loggos_coordinator::{CoordinatorHandle, DriverError, EnsembleStatus};
use loggos_protocol::address::{host_and_port, is_loopback};
use loggos_runtime::http::{FORMING, Port};
use loggos_storage::disk::{Disk, FsDisk};
use loggos_trust::Trust;

use crate::config::EnsembleOptions;
use crate::coordinator::{Deployment, start_coordinator};
use crate::error::StartError;
use crate::supervisor::JOINS_ANEW;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Refuses a coordinator directory of another cluster than the log directories.
pub async fn check_directory(data_dir: &Path, broker: &BrokerOptions) -> Result<(), StartError> {
    let dir = data_dir.join("coordinator");
    let read_cluster_id = move || {
        let disk: Arc<dyn Disk> = Arc::new(FsDisk);
        Survivor::open(&disk, &dir).ok()?.cluster_id()
    };
    Ok(check_coordinator_directory(broker, read_cluster_id).await?)
}

/// Starts the coordination server, and waits until it has a leader. An unusable member joins anew first.
pub async fn start(
    data_dir: &Path,
    ensemble: &EnsembleOptions,
    trust: &Trust,
    port: &Port,
) -> Result<(CoordinatorHandle, EnsembleStatus), StartError> {
    port.readiness().wait(FORMING);
    let mut unusable = None;
    loop {
        let mut handle =
            start_coordinator(data_dir, ensemble, Deployment::Combined, trust, unusable, port).await?;
        if !handle.takes_clients() {
            handle.shutdown().await;
            return Err(StartError::WitnessDirectory);
        }

        port.readiness().wait("the coordination servers have no leader yet");
        while let Some(status) = handle.operator().status().await {
            if status.leader != 0 {
                return Ok((handle, status));
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }

        unusable = match handle.failed().await {
            DriverError::Unusable(why) => Some(why),
            error => return Err(StartError::CoordinatorFailed(error)),
        };
        port.readiness().wait(JOINS_ANEW);
        handle.close_ports().await;
    }
}

/// Points the broker at all servers of the ensemble, the local one first, and chooses the host that it
/// advertises.
pub fn broker_options(
    options: BrokerOptions,
    ensemble: &EnsembleOptions,
    handle: &CoordinatorHandle,
    status: &EnsembleStatus,
) -> BrokerOptions {
    let mut own = handle.client_addr();
    if own.ip().is_unspecified() {
        own.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let others = status.members.iter().filter(|member| member.server != status.server);
    let mut servers = vec![own.to_string()];
    servers.extend(others.clone().map(|member| member.client.clone()).filter(|client| !client.is_empty()));
    let coordinator = servers.join(",");

    // Clients must resolve what the broker advertises. They may not know the host name of a lone server, or
    // of one that has joined, so those advertise an IP address unless the operator has named them.
    let (name, _) = host_and_port(handle.name()).unwrap_or_default();
    let has_peers = others.count() > 0 || ensemble.servers.len() > 1;
    let is_listed = ensemble.server_addresses().iter().any(|server| server == handle.name());
    let is_usable = has_peers && (is_listed || handle.has_founders_name() || name.parse::<IpAddr>().is_ok());
    let is_named = (is_usable || !ensemble.peer_advertise.is_empty()) && !is_loopback(name);
    let host = is_named.then(|| name.to_owned());

    let local_coordinator = Some(LocalCoordinator {
        server: status.server,
        name: handle.name().to_owned(),
        joined_as: handle.joined_as().to_owned(),
        address: own.to_string(),
        descriptors: handle.client_descriptors(),
    });
    BrokerOptions { coordinator, local_coordinator, host, ..options }
}
