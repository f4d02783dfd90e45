//! The running parts of a server. A part whose disk has failed can't trust its state, so it is stopped, and
//! goes through a normal start once the disk works again (decision 0029).

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_broker::disk_health::DISK_FAULT;
use loggos_broker::disk_health::DiskFaultBackoff;
use loggos_broker::{Broker, BrokerHandle, BrokerOptions};
use loggos_console::{Ensemble, Policy, coordinator_routes};
use loggos_coordinator::{
    CoordinatorHandle, DriverError, EnsembleStatus, LedgerError, ServerMode, UnusableMember,
};
use loggos_embedded::{Embedded, Guard};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_registry::clock;
use loggos_registry::lease::Moment;
use loggos_runtime::http::{ClusterIdSource, NotReady, Port};
use loggos_runtime::{data_dir, signals};
use loggos_storage::disk::FsDisk;
use loggos_storage::probe;
use loggos_trust::Trust;
use tokio::task::JoinHandle;

use crate::banner::Addresses;
use crate::config::EnsembleOptions;
use crate::coordinator::{Deployment, start_coordinator};
use crate::error::StartError;
use crate::health::{SPLIT, broker_behind, coordinator_behind, is_split, stop_obstacles};
use crate::panics;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// An election takes less than this, and is no reason to be unready.
const QUORUM_GRACE: Duration = Duration::from_secs(2);
const APPLYING: &str = "the file of --apply is not applied yet; the log says why";
pub const JOINS_ANEW: &str =
    "the coordination server can't use its directory, and waits for a majority to join anew";

/// The restart schedule of a failed part.
#[derive(Default)]
struct Restart {
    backoff: DiskFaultBackoff,
    /// `None` while the part works.
    not_before: Option<Moment>,
    /// The file on which the disk failed last.
    failed_path: Option<PathBuf>,
}

impl Restart {
    fn failed(&mut self, path: Option<&Path>) {
        let now = clock::moment();
        self.not_before = Some(now.plus(self.backoff.after_fault(now)));
        self.failed_path = path.map(Path::to_owned);
    }

    /// Whether the back-off is over, and the disk under `dir` works.
    async fn is_due(&mut self, dir: &Path) -> bool {
        if self.not_before.is_none_or(|at| clock::moment() < at) {
            return false;
        }

        self.not_before = Some(clock::moment().plus(PROBE_INTERVAL));
        let dir = dir.to_owned();
        let path = self.failed_path.clone();
        let probed =
            tokio::task::spawn_blocking(move || probe::check_recovered(&FsDisk, &dir, path.as_deref()));
        matches!(probed.await, Ok(Ok(())))
    }

    /// Records the outcome of a start, and returns the started part.
    fn started<T>(&mut self, part: &str, started: Result<T, StartError>) -> Option<T> {
        self.not_before = None;
        if let Err(error) = &started {
            tracing::error!(error = error.to_string(), "the {part} can't start again yet; retrying");
            self.failed(self.failed_path.clone().as_deref());
        }
        started.ok()
    }
}

pub struct CoordinatorPart {
    /// `None` from a failure until its next start.
    pub handle: Option<CoordinatorHandle>,
    ensemble: EnsembleOptions,
    deployment: Deployment,
    restart: Restart,
    /// Why it can't go on with its directory, such as an old copy or a removal from the ensemble, until it
    /// has joined anew. The disk itself works, so the first attempt waits for no probe.
    unusable: Option<UnusableMember>,
}

impl CoordinatorPart {
    /// Wraps a running server, which keeps its ports across restarts.
    pub fn new(handle: CoordinatorHandle, mut ensemble: EnsembleOptions, deployment: Deployment) -> Self {
        ensemble.peer_listen = handle.peer_addr();
        if handle.takes_clients() {
            ensemble.coordinator_listen = handle.client_addr();
        }
        set_disk_fault_gauge(false);
        Self { handle: Some(handle), ensemble, deployment, restart: Restart::default(), unusable: None }
    }
}

pub struct BrokerPart {
    /// `None` while it restarts.
    pub handle: Option<BrokerHandle>,
    pub options: BrokerOptions,
    policy: Policy,
    console: Option<Embedded>,
    reloading: Option<JoinHandle<()>>,
    /// The log directory for whose sake it restarts.
    failed_dir: PathBuf,
    restart: Restart,
}

impl BrokerPart {
    /// Wraps a running broker, which keeps its port across restarts.
    pub fn new(handle: BrokerHandle, mut options: BrokerOptions, policy: Policy) -> Self {
        if !options.configs.contains_key("listeners") {
            options.listen = handle.kafka_addr();
        }
        Self {
            handle: Some(handle),
            options,
            policy,
            console: None,
            reloading: None,
            failed_dir: PathBuf::new(),
            restart: Restart::default(),
        }
    }

    /// Drops everything else that holds the broker's session.
    async fn detach(&mut self) {
        if let Some(console) = self.console.take() {
            console.stop().await;
        }
        if let Some(reloading) = self.reloading.take() {
            reloading.abort();
            let _ = reloading.await;
        }
    }

    async fn stop(&mut self) {
        self.detach().await;
        if let Some(handle) = self.handle.take() {
            handle.shutdown().await;
        }
    }
}

/// The broker's cluster id, or else the one in the coordinator's tree, which the first broker writes later.
fn cluster_id_source(
    broker: Option<&BrokerHandle>,
    coordinator: Option<&CoordinatorHandle>,
) -> ClusterIdSource {
    let of_broker = broker.map(BrokerHandle::cluster_id);
    let operator = coordinator.map(CoordinatorHandle::operator);
    Box::new(move || {
        let of_broker = of_broker.clone();
        let operator = operator.clone();
        Box::pin(async move {
            match of_broker {
                Some(id) => Some(id),
                None => operator?.status().await?.cluster_id,
            }
        })
    })
}

pub struct Parts {
    pub data_dir: PathBuf,
    pub trust: Trust,
    pub port: Port,
    /// The address of `--api-listen`.
    pub api: Option<SocketAddr>,
    pub guard: Arc<Guard>,
    pub coordinator: Option<CoordinatorPart>,
    pub broker: Option<BrokerPart>,
    /// Whether the file of `--apply` is yet to be applied.
    pub is_applying: Arc<AtomicBool>,
    /// Whether SIGHUP reloads the broker's certificates. It ends a temporary server instead.
    pub reloads_at_hangup: bool,
}

impl Parts {
    /// Mounts the parts on the HTTP port, and records their addresses. Scripts take those as the sign of a
    /// server that is ready, so they are not recorded while `--apply` is at work.
    pub async fn publish(&mut self) -> Result<Addresses, StartError> {
        let coordinator = self.coordinator.as_ref().and_then(|part| part.handle.as_ref());
        if let Some(part) = &mut self.broker {
            part.detach().await;
            if let Some(broker) = &part.handle {
                let ensemble = Ensemble {
                    operator: coordinator.map(CoordinatorHandle::operator),
                    connect_string: Some(part.options.coordinator.clone()),
                    trust: self.trust.clone(),
                };
                part.console =
                    Some(Embedded::start(broker, &self.port, part.policy, &self.data_dir, ensemble));
                if self.reloads_at_hangup {
                    let authentication = broker.authentication();
                    let reloading = signals::on_hangup(move || authentication.reload_certificates());
                    part.reloading = Some(reloading.map_err(StartError::Signals)?);
                }
            }
        }

        let broker = self.broker.as_ref().and_then(|part| part.handle.as_ref());

        // Not while the broker is down for a restart: the guard would take this for a server without a
        // broker, which has no users or ACLs to check.
        if broker.is_some() == self.broker.is_some() {
            self.guard.started(broker);
        }
        if let Some(broker) = broker {
            let id = broker.broker_id();
            let health = broker.disk_health();
            self.port.readiness().depend_on(Box::new(move || {
                let DiskHealth { state, cause } = health.borrow().clone();
                let verb = if state == DiskState::Failed { "has" } else { "is" };
                let reason = format!("the disk of broker {id} {verb} {}", state.name());
                state.is_sick().then_some(NotReady { reason, details: cause })
            }));
        }

        self.port.set_cluster_id(cluster_id_source(broker, coordinator));

        let operator = coordinator.map(CoordinatorHandle::operator);
        let stop_check = broker.map(BrokerHandle::stop_check);
        self.port
            .readiness()
            .set_stop_check(Box::new(move || Box::pin(stop_obstacles(operator.clone(), stop_check.clone()))));
        self.port.readiness().set_behind(Some(NotReady::because("starting")));

        // Before the addresses are published, because a script that waits for them may send a request at
        // once.
        self.port.start(
            coordinator.map(|own| coordinator_routes::router(own.operator())),
            loggos_broker::problems,
        );

        let listeners =
            broker.iter().flat_map(|broker| broker.listeners()).filter(|one| one.protocol.is_some());
        let options = self.broker.as_ref().map(|part| &part.options);
        if let Some(broker) = broker
            && options.is_some_and(|options| !options.log_dirs.is_empty())
            && let Err(error) = data_dir::record_broker_id(&self.data_dir, broker.broker_id().raw())
        {
            tracing::warn!(%error, "can't record the broker's id in the data directory; retrying at the next start");
        }

        let absolute = |dir: &PathBuf| Some(std::path::absolute(dir).ok()?.display().to_string());
        let addresses = Addresses {
            kafka: broker.map(BrokerHandle::kafka_addr),
            listeners: listeners.map(|one| (one.name.clone(), one.listen)).collect(),
            coordinator: coordinator.filter(|own| own.takes_clients()).map(CoordinatorHandle::client_addr),
            external_coordinator: options.and_then(BrokerOptions::external_coordinator),
            peer: coordinator.map(CoordinatorHandle::peer_addr),
            http: self.port.address(),
            api: self.api,
            pid: std::process::id(),
            log_dirs: options.iter().flat_map(|options| &options.log_dirs).filter_map(absolute).collect(),
            journal_dir: options.and_then(|options| options.journal_dir.as_ref()).and_then(absolute),
        };
        if !self.is_applying.load(Ordering::Relaxed) {
            addresses.save(&self.data_dir)?;
        }
        Ok(addresses)
    }

    /// Keeps the parts running and `/readyz` current. Returns only a failure that no restart would cure.
    pub async fn supervise(&mut self) -> DriverError {
        let mut quorum_at = clock::moment();
        loop {
            let status = self.ensemble_status().await;
            let has_quorum = self.coordinator.is_none()
                || status
                    .as_ref()
                    .is_some_and(|status| !matches!(status.mode, ServerMode::Looking | ServerMode::ReadOnly));
            let has_lease = self.running_broker().is_none_or(BrokerHandle::has_lease);
            let behind = status.as_ref().and_then(coordinator_behind);
            self.port
                .readiness()
                .set_behind(behind.or_else(|| self.running_broker().and_then(broker_behind)));

            if has_quorum && has_lease {
                quorum_at = clock::moment();
            }
            let is_working = clock::moment() < quorum_at.plus(QUORUM_GRACE);
            self.port.readiness().wait(match (&self.coordinator, &self.broker) {
                (Some(CoordinatorPart { unusable: Some(_), .. }), _) => JOINS_ANEW,
                (Some(CoordinatorPart { handle: None, .. }), _) => {
                    "the disk of the coordination server has failed"
                }
                (_, Some(BrokerPart { handle: None, .. })) => "the broker recovers its logs",
                _ if status.as_ref().is_some_and(is_split) => SPLIT,
                _ if is_working && self.is_applying.load(Ordering::Relaxed) => APPLYING,
                _ if is_working => "",
                _ if !has_quorum => "the coordination servers have no quorum",
                _ if self.running_broker().is_some_and(BrokerHandle::has_cluster_mismatch) => {
                    "the coordinator has lost this cluster's registry, or serves another cluster"
                }
                _ => "the broker has no session: the coordinator has no quorum, or can't be reached",
            });

            // Without a quorum the broker could not join again, and until then it may serve reads.
            let has_restarted =
                self.restart_coordinator().await || (has_quorum && self.restart_broker().await);
            if has_restarted && let Err(error) = self.publish().await {
                tracing::warn!(
                    error = error.to_string(),
                    "the server runs again, but can't record its addresses"
                );
            }

            loggos_storage::pool::release_unused();
            if let Err(error) = self.wait().await {
                return error;
            }
        }
    }

    /// Waits until the next check, or a failure of the coordination server.
    async fn wait(&mut self) -> Result<(), DriverError> {
        let pause = tokio::time::sleep(CHECK_INTERVAL);
        let Some(CoordinatorPart { handle: running @ Some(_), restart, unusable, .. }) =
            &mut self.coordinator
        else {
            pause.await;
            return Ok(());
        };

        let error = tokio::select! {
            () = pause => return Ok(()),
            error = running.as_mut().expect("the pattern says so").failed() => error,
        };
        match &error {
            DriverError::Unusable(why) => {
                *unusable = Some(why.clone());
                running.take().expect("the pattern says so").close_ports().await;
                return Ok(());
            }
            DriverError::Ledger(LedgerError::Journal(error)) => restart.failed(error.path()),
            DriverError::Ledger(LedgerError::Io { path, .. } | LedgerError::Full { path, .. }) => {
                restart.failed(Some(path))
            }
            _ => return Err(error),
        }

        *running = None;
        set_disk_fault_gauge(true);
        tracing::error!(%error, "the disk of the coordination server has failed; it recovers when the disk works");
        Ok(())
    }

    /// The status of the local coordination server, if one runs.
    async fn ensemble_status(&self) -> Option<EnsembleStatus> {
        self.coordinator.as_ref()?.handle.as_ref()?.operator().status().await
    }

    fn running_broker(&self) -> Option<&BrokerHandle> {
        self.broker.as_ref()?.handle.as_ref()
    }

    /// Returns whether the coordination server has restarted.
    async fn restart_coordinator(&mut self) -> bool {
        let Some(part) = &mut self.coordinator else { return false };
        let is_first_attempt = part.unusable.is_some() && part.restart.not_before.is_none();
        if !is_first_attempt && !part.restart.is_due(&self.data_dir.join("coordinator")).await {
            return false;
        }
        if part.unusable.is_none() {
            tracing::info!("the disk works again; the coordination server recovers its ledger");
        }

        let unusable = part.unusable.clone();
        let started = start_coordinator(
            &self.data_dir,
            &part.ensemble,
            part.deployment,
            &self.trust,
            unusable,
            &self.port,
        )
        .await;
        part.handle = part.restart.started("coordination server", started);
        if part.handle.is_some() {
            part.unusable = None;
        }
        set_disk_fault_gauge(part.handle.is_none() && part.unusable.is_none());
        part.handle.is_some()
    }

    /// Returns whether the broker has restarted.
    async fn restart_broker(&mut self) -> bool {
        let Some(part) = &mut self.broker else { return false };
        if part.handle.as_ref().is_some_and(BrokerHandle::has_outlived_registry) {
            tracing::error!(
                "the registry has gone back to an earlier state; the broker restarts to compare its logs with it"
            );
            part.failed_dir.clone_from(&self.data_dir);
        } else if Self::is_disk_back(part, &self.data_dir).await {
            tracing::info!("the disk works again; the broker restarts to recover its logs");
        } else {
            return false;
        }

        self.port.readiness().clear_stop_check();
        self.guard.stopping();
        part.stop().await;

        let started = Broker::start(part.options.clone(), self.trust.clone(), panics::on_task_failure).await;
        part.handle = part.restart.started("broker", started.map_err(StartError::from));
        part.handle.is_some()
    }

    /// Whether a broker that has lost a disk, or has failed to start again, is due for its next start.
    async fn is_disk_back(part: &mut BrokerPart, data_dir: &Path) -> bool {
        if let Some(broker) = &part.handle {
            let Some((dir, file)) = broker.disk_failure() else { return false };
            if part.restart.not_before.is_none() {
                part.restart.failed(file.as_deref());
            }
            part.failed_dir = dir;
        } else if part.options.log_dirs.len() > 1 {
            // The broker can start without that directory, should it have failed again.
            data_dir.clone_into(&mut part.failed_dir);
        }
        part.restart.is_due(&part.failed_dir).await
    }

    /// Stops the parts, in the reverse order of their start.
    pub async fn stop(&mut self) {
        self.port.readiness().wait("stopping");
        self.port.readiness().clear_stop_check();
        self.guard.stopping();
        if let Some(broker) = &mut self.broker {
            broker.stop().await;
        }
        if let Some(coordinator) = self.coordinator.take().and_then(|part| part.handle) {
            coordinator.shutdown().await;
        }
    }
}

fn set_disk_fault_gauge(has_failed: bool) {
    DISK_FAULT.with([("role", "coordinator"), ("cause", DiskState::Failed.name())]).set(u8::from(has_failed));
}
