//! `loggos agent`: ships log files, sockets, syslog, the journal and host metrics to the brokers.
//!
//! | file | what it does |
//! |---|---|
//! | `config` | the TOML file |
//! | `input`, `pattern` (pure) | which files are followed, and by which rules |
//! | `discovery`, `directories` | which paths exist and have changed |
//! | `text` (pure) | the bytes of files into records: encodings, container formats, multi-line records |
//! | `tail` (pure) | which file to read next, from where: rotation, truncation, copies, inode reuse |
//! | `file_identity` (pure) | a file's identity and fingerprint |
//! | `lines` (pure) | the bytes of streams into records |
//! | `framing`, `syslog` (pure) | messages on a stream, and what their headers say |
//! | `files`, `file_system`, `sockets`, `journal`, `host_metrics` | the inputs |
//! | `item` | a record, and the position that its delivery advances |
//! | `sender`, `error` | the send loop; the errors that end the agent |
//! | `in_flight`, `spooler` | unacknowledged records; records that go through the spool |
//! | `listener` | binds sockets |
//! | `brokers`, `faults` | whether brokers and topics are there; what keeps the agent from shipping |
//! | `timestamps` (pure) | what replaces a timestamp that brokers reject |
//! | `spool`, `position`, `checkpoints` | what is kept on disk |
//! | `status`, `unread` | the metrics; the files that aren't read |
//!
//! It is an ordinary producer, so it works with any Kafka cluster.

mod brokers;
mod checkpoints;
mod config;
mod directories;
mod discovery;
mod error;
mod faults;
mod file_identity;
mod file_system;
mod files;
mod framing;
mod host_metrics;
mod in_flight;
mod input;
mod item;
mod journal;
mod lines;
mod listener;
mod pattern;
mod position;
mod sender;
mod sockets;
mod spool;
mod spooler;
mod status;
mod syslog;
mod tail;
mod text;
mod timestamps;
mod unread;

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use loggos_client::{Producer, Security};
use loggos_runtime::{client_config, exit, http, signals, telemetry};
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use self::config::{Config, Files, Key, Stdin};
use self::error::AgentError;
use self::item::{ItemBatch, Origin, Stamp, wall_clock};
use self::listener::Format;
use self::position::Positions;
use self::sender::{Inputs, Sender};
use self::sockets::Outlet;
use self::spool::Spool;
use self::status::Status;

/// Batches between an input and the sender.
const QUEUED_BATCHES: usize = 4;
/// How long the HTTP port may take to finish its last responses at shutdown.
const HTTP_STOP_DEADLINE: Duration = Duration::from_millis(200);

/// The command-line options; the file has the rest.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Files to follow, as shell patterns (quote them: the agent looks for new ones itself)
    paths: Vec<String>,

    /// The TOML file with everything else: see docs/guides/agent.md
    #[arg(long, env = "LOGGOS_AGENT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Ship the existing data, then exit
    #[arg(long)]
    once: bool,

    /// Ship the lines of stdin
    #[arg(long)]
    stdin: bool,

    /// Bootstrap brokers
    #[arg(long, env = "LOGGOS_BOOTSTRAP", value_name = "HOST:PORT,...")]
    bootstrap: Option<String>,

    /// Addresses, TLS and login, in a properties file for Java or librdkafka
    #[arg(long, env = "LOGGOS_CLIENT_CONFIG", value_name = "FILE")]
    client_config: Option<PathBuf>,

    /// The topic of every input that names none
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,

    /// Where positions and the spool are kept
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,

    /// Where /status and /metrics are served over HTTP
    #[arg(long, value_name = "ADDR:PORT")]
    http_listen: Option<SocketAddr>,

    /// The log level or filter on stderr
    #[arg(long, env = "LOGGOS_LOG", value_name = "FILTER", default_value = telemetry::DEFAULT_FILTER)]
    log: String,
}

impl Options {
    fn config(&self) -> Result<(Config, Security), AgentError> {
        let mut config = self.config.as_deref().map_or_else(|| Ok(Config::default()), Config::read)?;
        if !self.paths.is_empty() {
            config.files.push(Files::with_paths(self.paths.clone()));
        }
        if self.stdin && config.stdin.is_none() {
            config.stdin = Some(Stdin { topic: None, key: Key::Path });
        }
        if let Some(bootstrap) = &self.bootstrap {
            config.bootstrap.clone_from(bootstrap);
        }
        if let Some(topic) = &self.topic {
            config.topic.clone_from(topic);
        }
        if let Some(directory) = &self.state_dir {
            config.state_dir.clone_from(directory);
        }
        config.http_listen = self.http_listen.unwrap_or(config.http_listen);
        let file = client_config::read(self.client_config.as_deref().or(config.client_config.as_deref()))?;
        if config.bootstrap.is_empty() {
            config.bootstrap =
                file.bootstrap().unwrap_or_else(|| client_config::DEFAULT_BOOTSTRAP.to_owned());
        }
        config.validate()?;
        Ok((config, file.security))
    }
}

/// Where the agent can be reached, kept in `<state-dir>/addresses.json`.
#[derive(Serialize)]
struct Addresses {
    http: SocketAddr,
    listeners: Vec<String>,
    pid: u32,
}

pub fn run(options: &Options) -> ExitCode {
    start(options).unwrap_or_else(|error| exit::Failure::of_start(&error, error.is_transient()).report())
}

fn start(options: &Options) -> Result<ExitCode, AgentError> {
    telemetry::start_for_server(&options.log)?;
    let (config, security) = options.config()?;
    std::fs::create_dir_all(&config.state_dir)
        .map_err(|error| AgentError::CreateStateDir(config.state_dir.clone(), error))?;
    let _lock = lock(&config.state_dir)?;
    // One thread does all the sending, to keep the agent's footprint small.
    let work = async { ship(Arc::new(config), security, options.once).await.map_err(exit::Failure::failed) };
    Ok(exit::run(&mut tokio::runtime::Builder::new_current_thread(), work))
}

fn lock(directory: &Path) -> Result<File, AgentError> {
    let path = directory.join("lock");
    let file = File::create(&path).map_err(|error| AgentError::StateFile(path.clone(), error))?;
    rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| AgentError::StateDirInUse(directory.to_owned()))?;
    Ok(file)
}

async fn ship(config: Arc<Config>, security: Security, once: bool) -> Result<(), AgentError> {
    let status = Arc::new(Status::default());

    let (mut positions, clean) = Positions::open(&config.state_dir)
        .map_err(|error| AgentError::OpenPositions(config.state_dir.clone(), error))?;
    status::set(&status.unclean_start, u64::from(!clean));
    let spool = &config.spool;
    let spool =
        Spool::open(&config.state_dir.join("spool"), spool.max_bytes, spool.when_full, positions.spool())
            .map_err(|error| AgentError::OpenSpool(config.state_dir.clone(), error))?;
    let (files_to, files) = mpsc::channel(QUEUED_BATCHES);
    let (live_to, live) = mpsc::channel(QUEUED_BATCHES);
    let (stop, stopped) = watch::channel(false);
    let halt = Arc::new(AtomicBool::new(false));
    let host = if config.host.is_empty() { machine_name() } else { config.host.clone() };
    let mut inputs =
        InputStarter { config: &config, host: &host, once, status: &status, tasks: JoinSet::new() };
    let descriptors = file_system::descriptor_budget();
    if !config.files.is_empty() {
        let follower = files::Follower::new(
            &config,
            &host,
            positions.take_restored(),
            files_to.clone(),
            Arc::clone(&status),
            files::Run { once, stop: Arc::clone(&halt), descriptors },
        )?;
        std::thread::Builder::new()
            .name("tail".to_owned())
            .spawn(move || follower.run())
            .map_err(AgentError::Thread)?;
    }
    inputs.journals(&positions, &files_to);
    let listeners = inputs.live(&live_to).await?;
    drop((files_to, live_to));
    let producer = Producer::with_security(config.producer()?, security);
    let http = serve_http(&config, &status, &listeners, stopped.clone()).await?;
    tokio::spawn(async move {
        signals::wait().await;
        stop.send_replace(true);
    });
    let sender = Sender::new(Arc::clone(&config), producer, spool, positions, Arc::clone(&status), once);
    let outcome = sender.run(Inputs { files, live }, stopped).await;
    halt.store(true, Ordering::Release);
    let _ = tokio::time::timeout(HTTP_STOP_DEADLINE, http).await;
    outcome.and_then(|()| if once { status.unread.check() } else { Ok(()) })
}

struct InputStarter<'a> {
    config: &'a Arc<Config>,
    host: &'a str,
    once: bool,
    status: &'a Arc<Status>,
    tasks: JoinSet<()>,
}

impl InputStarter<'_> {
    fn outlet(&self, topic: Option<&String>, path: &str, key: Key, to: &mpsc::Sender<ItemBatch>) -> Outlet {
        Outlet {
            stamp: Arc::new(Stamp::new(self.config.topic_of(topic), self.host, path, key)),
            batches: to.clone(),
            status: Arc::clone(self.status),
            limit: self.config.max_record_bytes,
        }
    }

    fn journals(&mut self, positions: &Positions, to: &mpsc::Sender<ItemBatch>) {
        for (index, options) in self.config.journal.iter().enumerate() {
            let input = format!("journal-{index}");
            let cursor = positions.journal(&input).map(str::to_owned);
            let follower = journal::Follower {
                options: options.clone(),
                input: input.into(),
                topic: self.config.topic_of(options.topic.as_ref()),
                host: self.host.to_owned(),
                batches: to.clone(),
                status: Arc::clone(self.status),
                limit: self.config.max_record_bytes,
            };
            self.tasks.spawn(follower.run(cursor, self.once));
        }
    }

    /// Starts the inputs that can't be read twice. Returns the listeners' addresses.
    async fn live(&mut self, to: &mpsc::Sender<ItemBatch>) -> Result<Vec<String>, AgentError> {
        let mut addresses = Vec::new();
        if let Some(stdin) = &self.config.stdin {
            let outlet = self.outlet(stdin.topic.as_ref(), "stdin", stdin.key, to);
            std::thread::spawn(move || {
                if let Err(error) = sockets::read_stdin(&outlet) {
                    outlet.status.faults.report("stdin", format!("it can't be read any further: {error}"));
                }
            });
        }
        let lines = self.config.lines.iter().map(|listener| (listener, Format::Lines));
        let syslog = self.config.syslog.iter().map(|listener| (listener, Format::Syslog));
        for (listener, format) in lines.chain(syslog) {
            if self.once {
                tracing::info!(listen = listener.listen, "--once does not open this socket");
                continue;
            }
            let socket = listener::bind(&listener.listen, listener.mode, format).await?;
            addresses.push(socket.address());
            let outlet = self.outlet(listener.topic.as_ref(), &listener.listen, listener.key, to);
            self.tasks.spawn(sockets::serve(socket, format, outlet));
        }
        if let Some(metrics) = &self.config.metrics {
            let outlet = self.outlet(metrics.topic.as_ref(), "metrics", metrics.key, to);
            let interval = Duration::from_millis(metrics.interval_ms.max(100));
            self.tasks.spawn(ship_metrics(outlet, interval, self.once));
        }
        Ok(addresses)
    }
}

async fn ship_metrics(outlet: Outlet, interval: Duration, once: bool) {
    let mut ticks = tokio::time::interval(interval);
    let mut number = 0;
    loop {
        ticks.tick().await;
        status::add(&outlet.status.records_read, 1);
        let item = outlet.stamp.item(host_metrics::sample().into(), number, wall_clock(), None, Origin::None);
        number += 1;
        if outlet.batches.send(vec![item]).await.is_err() || once {
            return;
        }
    }
}

async fn serve_http(
    config: &Config,
    status: &Arc<Status>,
    listeners: &[String],
    stopped: watch::Receiver<bool>,
) -> Result<tokio::task::JoinHandle<std::io::Result<()>>, AgentError> {
    let listener = http::bind(config.http_listen).await?;
    let http = listener.local_addr().map_err(http::HttpError::Start)?;
    let addresses = Addresses { http, listeners: listeners.to_vec(), pid: std::process::id() };
    let text = serde_json::to_string_pretty(&addresses).expect("addresses and numbers are JSON");
    let (temporary, path) =
        (config.state_dir.join("addresses.json.new"), config.state_dir.join("addresses.json"));
    std::fs::write(&temporary, text)
        .and_then(|()| std::fs::rename(&temporary, &path))
        // The sender reports a full disk.
        .or_else(|error| if spooler::is_exhaustion(&error) { Ok(()) } else { Err(error) })
        .map_err(|error| AgentError::StateFile(path.clone(), error))?;
    tracing::info!(%http, listeners = listeners.join(" "), "agent started");
    let shown = Arc::clone(status);
    Ok(http::serve_status(listener, move || shown.to_json(), stopped)?)
}

fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
