//! The start and shutdown order of `loggos serve` and `loggos coordinator`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use loggos_broker::api::LogLevels;
use loggos_broker::listeners::ListenerSpec;
use loggos_broker::{Broker, BrokerError, BrokerOptions};
use loggos_console::Policy;
use loggos_coordinator::CoordinatorOptions;
use loggos_embedded::{ChangeRules, Guard};
use loggos_import::foreign_data;
use loggos_protocol::address::{host_and_port, is_loopback};
use loggos_protocol::ids::BrokerId;
use loggos_runtime::http::{self, FORMING, Names, Port};
use loggos_runtime::signals::Shutdown;
use loggos_runtime::{data_dir, host_address};
use loggos_runtime::{systemd, telemetry};
use loggos_trust::Trust;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::banner::{self, Addresses};
use crate::config::{CommonOptions, CoordinatorRoleOptions, EnsembleOptions, ServeOptions};
use crate::coordinator::{Deployment, coordinator_options, start_coordinator};
use crate::declared::Declared;
use crate::error::StartError;
use crate::local_ensemble;
use crate::security_options::{self, Reach};
use crate::supervisor::{BrokerPart, CoordinatorPart, Parts};
use crate::{address_space, endpoints, first_start, panics, reload, variables, wildcard};

/// How long a stopping server may take to flush and deregister before the process exits regardless.
const STOP_DEADLINE: Duration = Duration::from_secs(30);
/// How long an exiting process waits for disk I/O in progress.
const ABORT_DEADLINE: Duration = Duration::from_millis(500);
/// How long the HTTP server may take to finish its last responses.
const HTTP_STOP_DEADLINE: Duration = Duration::from_millis(200);

/// Runs `loggos serve` until a signal ends it.
pub fn serve(mut options: ServeOptions) -> Result<ExitCode, StartError> {
    let started = Instant::now();
    start_logging(&options.common, Some(&options))?;
    let running = reload::Options::of(&options);

    let (mut broker_options, declared) = check_options(&mut options)?;
    let _lock = data_dir::claim(&options.common.data_dir)?;
    first_start::choose_listener(&options, &mut broker_options)?;
    wildcard::choose_for_server(&mut options, &mut broker_options)?;

    let builder = thread_pool(options.common.threads, true)?;
    run_until_signal(builder, running, started, start_server(options, broker_options), declared)
}

/// Runs a server until `stop` is sent or dropped, and sends its addresses when it is ready. The caller has
/// started the log and locked the data directory.
pub fn serve_until(
    mut options: ServeOptions,
    ready: oneshot::Sender<Addresses>,
    stop: oneshot::Receiver<()>,
) -> Result<ExitCode, StartError> {
    let (mut broker_options, declared) = check_options(&mut options)?;
    wildcard::choose_for_server(&mut options, &mut broker_options)?;

    let stop = async {
        let _ = stop.await;
        "none"
    };
    let announce = |up: Ready| drop(ready.send(up.addresses));

    let builder = thread_pool(options.common.threads, true)?;
    let starting = async {
        let parts = start_server(options, broker_options).await?;
        Ok(Parts { reloads_at_hangup: false, ..parts })
    };
    block_on(builder, start_and_run(starting, declared, stop, announce))
}

/// Checks the options and the data without a change to the disk, and reads the file of `--apply`.
fn check_options(options: &mut ServeOptions) -> Result<(BrokerOptions, Option<Declared>), StartError> {
    open_ports_beside_peer_port(options)?;
    let mut broker_options = broker_options(options)?;
    let external = !options.coordinator.is_empty();
    if external
        && (!options.ensemble.servers.is_empty()
            || !options.ensemble.join.is_empty()
            || !options.ensemble.peer_advertise.is_empty())
    {
        return Err(StartError::TwoEnsembles);
    }
    if !external && !options.coordinator_config.is_empty() {
        return Err(StartError::ConfigWithoutCoordinator);
    }

    let declared = Declared::read(options)?;
    broker_options.declared_topics = declared.as_ref().map(Declared::topics).unwrap_or_default();
    check_data(&options.common)?;
    loggos_import::kafka::check_log_dirs(&options.common.data_dir, &broker_options.log_dirs)?;
    Ok((broker_options, declared))
}

/// A server whose peer port alone was opened is about to be joined by other machines, which need its broker
/// too. An operator who has set another listener has chosen what stays on loopback.
fn open_ports_beside_peer_port(options: &mut ServeOptions) -> Result<(), StartError> {
    let has_defaults = options.listen == BrokerOptions::default().listen
        && options.ensemble.coordinator_listen == CoordinatorOptions::default().client_listen
        && !crate::settings::resolved(&options.set)?.contains_key("listeners");
    let is_first = options.coordinator.is_empty()
        && options.ensemble.servers.is_empty()
        && options.ensemble.join.is_empty();
    if has_defaults && is_first && !options.ensemble.peer_listen.ip().is_loopback() {
        let interface = options.ensemble.peer_listen.ip();
        options.listen.set_ip(interface);
        options.ensemble.coordinator_listen.set_ip(interface);

        let wildcards = &mut options.common.origins.wildcards;
        if wildcards.contains("peer-listen") {
            wildcards.extend(["listen", "coordinator-listen"].map(str::to_owned));
        }
    }
    Ok(())
}

/// Refuses the data of Kafka or ZooKeeper, and an outdated import of it.
pub fn check_data(CommonOptions { data_dir: dir, origins, .. }: &CommonOptions) -> Result<(), StartError> {
    foreign_data::check(dir)?;
    let configured = origins.kafkas_directories.as_deref().unwrap_or_default();
    let is_first = !dir.join(data_dir::ADDRESSES_FILE).exists();
    for warning in loggos_import::fingerprint::check(dir, configured, is_first)? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

fn start_logging(common: &CommonOptions, serve: Option<&ServeOptions>) -> Result<(), StartError> {
    telemetry::start_for_server(&common.lines())?;
    panics::install_hook();
    for warning in common.origins.warnings.iter().chain(&variables::warnings(serve)) {
        tracing::warn!("{}", loggos_protocol::printable::escape(warning));
    }
    Ok(())
}

/// Starts the server and runs it until a signal, which may arrive during start-up.
fn run_until_signal(
    builder: Builder,
    options: reload::Options,
    started: Instant,
    starting: impl Future<Output = Result<Parts, StartError>>,
    declared: Option<Declared>,
) -> Result<ExitCode, StartError> {
    let announce = |up: Ready| {
        banner::announce(&up.data_dir, &up.addresses, up.advertised.as_deref(), &up.trust, started.elapsed());
    };

    block_on(builder, async {
        let mut shutdown = Shutdown::handle().map_err(StartError::Signals)?;
        options.follow().map_err(StartError::Signals)?;
        start_and_run(starting, declared, shutdown.signal(), announce).await
    })
}

/// Runs a server to its end on a new runtime.
fn block_on(
    mut builder: Builder,
    server: impl Future<Output = Result<ExitCode, StartError>>,
) -> Result<ExitCode, StartError> {
    raise_descriptor_limit();
    let runtime = builder.enable_all().build().map_err(StartError::Runtime)?;
    let outcome = runtime.block_on(server);

    // Disk work of an unfinished start is safe to abort, as by a kill.
    runtime.shutdown_timeout(ABORT_DEADLINE);
    outcome
}

/// A server that has become ready.
struct Ready {
    data_dir: PathBuf,
    addresses: Addresses,
    /// What its clients are given, as one line.
    advertised: Option<String>,
    trust: Trust,
}

/// Starts the server and runs it until `stop` returns a signal's name, which may happen during start-up.
async fn start_and_run(
    starting: impl Future<Output = Result<Parts, StartError>>,
    declared: Option<Declared>,
    stop: impl Future<Output = &'static str>,
    announce: impl FnOnce(Ready),
) -> Result<ExitCode, StartError> {
    let mut stop = pin!(stop);
    let up = tokio::select! {
        up = starting => up?,
        signal = &mut stop => {
            systemd::notify_stopping();
            tracing::info!(signal, "stopped before everything was up");
            return Ok(ExitCode::SUCCESS);
        }
    };
    run(up, declared, stop, announce).await
}

/// Starts a broker, and a coordination server unless the ensemble is external.
async fn start_server(options: ServeOptions, mut broker_options: BrokerOptions) -> Result<Parts, StartError> {
    let external = !options.coordinator.is_empty();
    let trust = security_options::open(
        &options.common,
        reach(&options.common.data_dir, &options.ensemble, Some(&broker_options))?,
        &options.coordinator_config,
    )?;
    check_imported(&options, &mut broker_options, &trust)?;

    let advertised: Vec<_> = endpoints::advertised_hosts(&broker_options.listeners()?).collect();
    let policy = options.console.policy()?;
    let (port, guard) = open_http(&options.common, &options.ensemble, advertised, &trust, policy).await?;
    let api = open_api(&options.api_listen, &port).await?;

    let coordinator = if external {
        tracing::info!(
            ensemble = options.coordinator,
            "a broker alone, as --coordinator or LOGGOS_COORDINATOR says: the coordinator is elsewhere"
        );
        None
    } else {
        let mut ensemble = options.ensemble.clone();
        if ensemble.zone.is_empty() {
            ensemble.zone.clone_from(&options.rack);
        }
        local_ensemble::check_directory(&options.common.data_dir, &broker_options).await?;
        let (handle, status) =
            local_ensemble::start(&options.common.data_dir, &ensemble, &trust, &port).await?;
        broker_options = local_ensemble::broker_options(broker_options, &ensemble, &handle, &status);
        Some(CoordinatorPart::new(handle, ensemble, Deployment::Combined))
    };

    first_start::choose_host(&options.common.data_dir, &mut broker_options)?;

    port.readiness().wait("the broker recovers its logs and joins its cluster");
    let given = broker_options.clone();
    let broker = Broker::start(broker_options, trust.clone(), panics::on_task_failure).await?;

    let ensemble = coordinator_options(&options.common.data_dir, &options.ensemble)?;
    if ensemble.spans_machines() || host_address::towards(&options.coordinator).is_some() {
        for listener in broker.listeners().iter().filter(|one| one.is_inter_broker) {
            warn_if_loopback(&given, listener);
        }
    }

    let broker = Some(BrokerPart::new(broker, given, policy));
    let data_dir = options.common.data_dir;
    Ok(Parts {
        data_dir,
        trust,
        port,
        api,
        guard,
        coordinator,
        broker,
        is_applying: Arc::default(),
        reloads_at_hangup: true,
    })
}

/// Checks that a directory from `loggos import kafka` is started with the settings that it needs.
fn check_imported(
    options: &ServeOptions,
    broker: &mut BrokerOptions,
    trust: &Trust,
) -> Result<(), StartError> {
    let dir = &options.common.data_dir;
    let listeners = broker.listeners()?;
    let EnsembleOptions { servers, join, .. } = &options.ensemble;
    let is_alone = servers.len() <= 1 && join.is_empty() && options.coordinator.is_empty();
    let is_new = trust.options().is_unused;
    // The mode changes only once the coordinator runs, and not in a cluster that exists already.
    let will_be_secure = options.common.secure && (is_new || is_alone);

    let start = loggos_import::kafka::Start {
        configs: &mut broker.configs,
        is_secure: will_be_secure || trust.mode() == loggos_trust::Mode::Required,
        has_sasl: listeners.iter().filter_map(|listener| listener.protocol).any(|one| one.has_sasl()),
        is_exposed: listeners.iter().any(|listener| !listener.listen.ip().is_loopback()),
        is_founding_alone: is_alone && is_new,
        translated: &options.common.origins.translated,
        has_kafkas_file: options.common.origins.kafkas_directories.is_some(),
    };
    for warning in loggos_import::kafka::check_start(dir, start)? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Runs `loggos coordinator` until a signal ends it.
pub fn coordinate(mut options: CoordinatorRoleOptions) -> Result<ExitCode, StartError> {
    let started = Instant::now();
    start_logging(&options.common, None)?;
    check_data(&options.common)?;
    let _lock = data_dir::claim(&options.common.data_dir)?;

    let running = reload::Options::of(&options);
    wildcard::choose_for_coordinator(&mut options.common, &mut options.ensemble)?;

    let common = &options.common;
    let starting = async {
        let trust =
            security_options::open(&options.common, reach(&common.data_dir, &options.ensemble, None)?, "")?;
        let (port, guard) = open_http(&options.common, &options.ensemble, None, &trust, Policy::AUTO).await?;
        port.readiness().wait(FORMING);

        let part = if options.witness { Deployment::Witness } else { Deployment::Alone };
        let coordinator =
            start_coordinator(&options.common.data_dir, &options.ensemble, part, &trust, None, &port).await?;
        let coordinator = Some(CoordinatorPart::new(coordinator, options.ensemble.clone(), part));
        Ok(Parts {
            data_dir: common.data_dir.clone(),
            trust,
            port,
            api: None,
            guard,
            coordinator,
            broker: None,
            is_applying: Arc::default(),
            reloads_at_hangup: true,
        })
    };

    // One task makes all decisions, so a second thread would mostly hand it back and forth.
    let builder = thread_pool(common.threads.max(1), common.threads > 1)?;
    run_until_signal(builder, running, started, starting, None)
}

fn server_hosts(ensemble: &EnsembleOptions) -> impl Iterator<Item = String> {
    let named = ensemble.server_addresses().into_iter().chain(ensemble.advertised_address());
    named.filter_map(|server| Some(host_and_port(&server)?.0.to_owned()))
}

/// The listeners and hosts that the options name.
fn reach(
    data_dir: &Path,
    ensemble: &EnsembleOptions,
    broker: Option<&BrokerOptions>,
) -> Result<Reach, StartError> {
    let mut reach = Reach::default();
    if broker.is_none_or(|broker| broker.coordinator.is_empty()) {
        let own = coordinator_options(data_dir, ensemble)?;
        reach.listeners.extend([own.client_listen, own.peer_listen].into_iter().chain(own.bulk_listen));
        reach.hosts.extend(server_hosts(ensemble));
        reach.hosts.extend(own.last_name().and_then(|name| Some(host_and_port(&name)?.0.to_owned())));
        reach.spans_machines = own.spans_machines();
    }

    if let Some(broker) = broker {
        let listeners = broker.listeners()?;
        reach.listeners.extend(listeners.iter().map(|listener| listener.listen));
        reach.hosts.extend(endpoints::advertised_hosts(&listeners));
        reach.hosts.extend(broker.replication_advertise.clone().map(|(host, _)| host));
        reach.has_secured_listener = listeners
            .iter()
            .filter_map(|listener| listener.protocol)
            .any(|one| one.has_tls() || one.has_sasl());
    }
    Ok(reach)
}

/// Opens the HTTP port, under all names of this server.
async fn open_http(
    common: &CommonOptions,
    ensemble: &EnsembleOptions,
    advertised: impl IntoIterator<Item = String>,
    trust: &Trust,
    policy: Policy,
) -> Result<(Port, Arc<Guard>), StartError> {
    let servers = server_hosts(ensemble);
    let machine = host_address::host_name();
    let own = servers.chain(advertised).chain([machine]).collect();
    let names = Names { own, given: common.http_host.clone() };
    let listener = http::bind(common.http_listen).await?;

    let changes = ChangeRules {
        policy,
        is_on_loopback: common.http_listen.ip().is_loopback(),
        token: http::token::read_or_create(&common.data_dir),
    };
    let guard = Arc::new(Guard::new(trust.clone(), changes));
    Ok((Port::open(listener, names, common.data_dir.clone(), guard.clone())?, guard))
}

/// Opens the port of `--api-listen`, if that is given.
async fn open_api(text: &str, port: &Port) -> Result<Option<SocketAddr>, StartError> {
    if text.is_empty() {
        return Ok(None);
    }

    let address: SocketAddr = text.parse().map_err(|_| StartError::ApiAddress(text.to_owned()))?;
    let failed = |error| StartError::ApiListen(address, error);
    loggos_platform::socket::check_not_listening(address).map_err(failed)?;
    let listener = tokio::net::TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    port.serve_api(listener);
    Ok(Some(bound))
}

/// After start-up: applies the file of `--apply`, announces the server, waits for a signal, and stops in
/// reverse order.
async fn run(
    mut parts: Parts,
    declared: Option<Declared>,
    signal: Pin<&mut impl Future<Output = &'static str>>,
    announce: impl FnOnce(Ready),
) -> Result<ExitCode, StartError> {
    parts.is_applying.store(declared.is_some(), Ordering::Relaxed);
    let addresses = parts.publish().await?;
    let completion = complete_start(&parts, addresses, declared, announce);

    // In this order, so that without a file the banner comes before the server counts as ready.
    let outcome = tokio::select! {
        biased;
        Err(error) = completion => Err(error),
        signal = signal => Ok(signal),
        error = parts.supervise() => {
            tracing::error!(%error, "the coordination server has failed; exiting");
            return Ok(ExitCode::FAILURE);
        }
    };

    systemd::notify_stopping();
    if let Ok(signal) = &outcome {
        tracing::info!(signal, "stopping");
    }
    let code = stop(parts).await;
    outcome.map(|_| code)
}

/// Applies the file, if there is one, and then announces the server. It borrows nothing, because the parts
/// are supervised meanwhile: the file may have to wait for other brokers.
fn complete_start<F: FnOnce(Ready)>(
    parts: &Parts,
    addresses: Addresses,
    declared: Option<Declared>,
    announce: F,
) -> impl Future<Output = Result<(), StartError>> + use<F> {
    let broker = parts.broker.as_ref().and_then(|part| Some((part.handle.as_ref()?, &part.options)));
    let advertised = broker.map(|(broker, given)| banner::describe_advertised(given, broker.listeners()));
    let applying = declared.zip(broker).map(|(declared, (broker, _))| declared.apply(broker));

    let data_dir = parts.data_dir.clone();
    let trust = parts.trust.clone();
    let readiness = parts.port.readiness();
    let is_applying = Arc::clone(&parts.is_applying);
    async move {
        if let Some(applying) = applying {
            applying.await?;
            is_applying.store(false, Ordering::Relaxed);
            // The requests have just succeeded, so there is a quorum and a session.
            readiness.wait("");
            addresses.save(&data_dir)?;
        }
        announce(Ready { data_dir, addresses, advertised, trust });
        Ok(())
    }
}

async fn stop(mut parts: Parts) -> ExitCode {
    let code = if tokio::time::timeout(STOP_DEADLINE, parts.stop()).await.is_ok() {
        tracing::info!("stopped cleanly");
        ExitCode::SUCCESS
    } else {
        tracing::error!(
            deadline_ms = STOP_DEADLINE.as_millis() as u64,
            "shutdown timed out; exiting uncleanly, the next start recovers"
        );
        ExitCode::FAILURE
    };
    let _ = tokio::time::timeout(HTTP_STOP_DEADLINE, parts.port.close()).await;
    code
}

/// Warns if a loopback address is advertised to brokers on other machines, which can't replicate from it.
fn warn_if_loopback(given: &BrokerOptions, listener: &ListenerSpec) {
    let (host, port) = given.replication_advertise.clone().unwrap_or_else(|| given.advertised(listener));
    if is_loopback(&host) {
        tracing::warn!(
            "brokers on other machines are given {}, which leads them to themselves: give --listen 0.0.0.0:{}, or \
             --replication-advertise HOST:PORT",
            endpoints::shown(&host, port),
            listener.listen.port()
        );
    }
}

pub fn broker_options(options: &ServeOptions) -> Result<BrokerOptions, StartError> {
    let configs = crate::settings::resolved(&options.set)?;
    let replication_advertise = advertised("--replication-advertise", &options.replication_advertise)?;
    let advertise = advertised("--advertise", &options.advertise)?;

    let mut listen = options.listen;
    if options.coordinator.is_empty()
        && coordinator_options(&options.common.data_dir, &options.ensemble)?.spans_machines()
        && listen == BrokerOptions::default().listen
    {
        listen.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }

    let tier = (!options.tier.is_empty()).then(|| loggos_tier::store::open(&options.tier));
    let mut broker = BrokerOptions {
        data_dir: options.common.data_dir.join("broker"),
        log_dirs: options
            .log_dirs
            .iter()
            .map(|dir| dir.trim())
            .filter(|dir| !dir.is_empty())
            .map(Into::into)
            .collect(),
        journal_dir: (!options.journal_dir.is_empty()).then(|| options.journal_dir.clone().into()),
        listen,
        advertise,
        host: None,
        find_host: host_address::address,
        replication_advertise,
        coordinator: options.coordinator.clone(),
        local_coordinator: None,
        broker_id: (options.broker_id >= 0).then(|| BrokerId::new(options.broker_id)),
        cluster_id: (!options.cluster_id.is_empty()).then(|| options.cluster_id.clone()),
        rack: (!options.rack.is_empty()).then(|| options.rack.clone()),
        tier: tier.transpose().map_err(BrokerError::Tier)?,
        tier_url: options.tier.clone(),
        configs,
        config_files: crate::settings::files(&options.set)?,
        registry_request_bytes_max: Some(options.ensemble.jute_maxbuffer),
        session_timeout: Duration::from_millis(options.session_timeout_ms.into()),
        log_levels: Some(LogLevels { get: telemetry::levels, set: telemetry::set_level }),
        declared_topics: Default::default(),
    };

    let first = endpoints::listeners(&broker)?.swap_remove(0);
    let default = BrokerOptions::default().listen;
    if first.protocol.is_none() {
        // Kafka's spelling of the default listener.
        broker.configs.retain(|name, _| name != "listeners" && name != "advertised.listeners");
        broker.advertise = first.advertise;
    }
    if options.listen != default && options.listen != first.listen {
        return Err(StartError::ListenConflict { option: options.listen, config: first.listen });
    }
    if first.listen != default {
        broker.listen = first.listen;
    }
    Ok(broker)
}

/// Parses an advertised address; `None` if it is empty.
fn advertised(option: &str, text: &str) -> Result<Option<(String, u16)>, StartError> {
    if text.is_empty() { Ok(None) } else { Ok(Some(endpoints::dialable(option, text)?)) }
}

/// Raises the descriptor limit to the maximum, for the segments of many partitions and for connections.
fn raise_descriptor_limit() {
    if let Err(error) = loggos_platform::process::raise_descriptor_limit() {
        tracing::warn!(%error, "can't raise the limit of open files (ulimit -n); continuing with the current one");
    }
}

/// A runtime with this many threads, or for 0 one per processor, as far as the address space allows.
fn thread_pool(threads: usize, is_multi_thread: bool) -> Result<Builder, StartError> {
    let mut builder =
        if is_multi_thread { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    if let Some(fitted) = address_space::threads(threads)? {
        builder.worker_threads(fitted.workers).max_blocking_threads(fitted.blocking);
        return Ok(builder);
    }
    if threads > 0 {
        builder.worker_threads(threads);
    }
    if is_multi_thread {
        loggos_scheduler::start_background_threads().map_err(StartError::Runtime)?;
    }
    Ok(builder)
}
