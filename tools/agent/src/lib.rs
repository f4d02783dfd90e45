//! `loggos agent`: ships log files, sockets, syslog, the journal and host metrics to the brokers.
//!
//! | file | what it does |
//! |---|---|
//! | `config` | the TOML file |
//! | `input`, `pattern` (pure) | which files are followed, and by which rules |
//! | `discovery`, `directories` | which paths exist and have changed |
//! | `scans` (pure) | from when on a pattern's unknown archives are read |
//! | `text` (pure) | the bytes of files into records: encodings, container formats, multi-line records |
//! | `tail` (pure) | which file to read next, from where: rotation, truncation, copies, inode reuse |
//! | `file_identity` (pure) | a file's identity and fingerprint |
//! | `lines` (pure) | the bytes of streams into records |
//! | `filter` (pure) | the patterns that drop records and mask text |
//! | `framing`, `syslog` (pure) | messages on a stream, and what their headers say |
//! | `files`, `file_system`, `sockets`, `journal`, `host_metrics` | the inputs |
//! | `journal_selection` (pure) | the journal's entries by unit and priority |
//! | `headers` (pure) | the fixed headers |
//! | `outbox` | the files' batches for each topic, and which topics are paused |
//! | `item` | a record, and the position that its delivery advances |
//! | `routing` (pure) | a record's partition |
//! | `pipeline` | the inputs and the sender of one configuration |
//! | `sender`, `topic_sender` | the send loop; what it keeps apart for each topic |
//! | `error` | the errors that end the agent |
//! | `in_flight`, `spooler` | unacknowledged records; records that go through the spool |
//! | `listener`, `socket_inputs` | binds sockets; keeps them open over reloads |
//! | `handover` | keeps files open over reloads |
//! | `brokers`, `faults` | whether brokers and topics are there; what keeps the agent from shipping |
//! | `timestamps` (pure) | what replaces a timestamp that brokers reject |
//! | `spool`, `position`, `checkpoints` | what is kept on disk |
//! | `status`, `unread` | the metrics; the files that aren't read |
//! | `loss`, `kernel_drops`, `leftover` | logs losses; those of a socket's buffer; what a shutdown leaves unsent |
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
mod filter;
mod framing;
mod handover;
mod headers;
mod host_metrics;
mod in_flight;
mod input;
mod item;
mod journal;
mod journal_selection;
mod kernel_drops;
mod leftover;
mod lines;
mod listener;
mod loss;
mod outbox;
mod pattern;
mod pipeline;
mod position;
mod routing;
mod scans;
mod sender;
mod socket_inputs;
mod sockets;
mod spool;
mod spooler;
mod status;
mod syslog;
mod tail;
mod text;
mod timestamps;
mod topic_sender;
mod unread;

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use loggos_client::Security;
use loggos_runtime::{client_config, exit, http, signals, systemd, telemetry};
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::config::{Config, Files, Stdin};
use self::error::AgentError;
use self::pipeline::{KeptOpen, Pipeline};
use self::sender::Stop;
use self::status::Status;

/// How long the HTTP port may take to finish its last responses at shutdown.
const HTTP_STOP_DEADLINE: Duration = Duration::from_millis(200);

/// The command-line options; the file has the rest.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Files to follow, as shell patterns. Quote the patterns, so that the agent also finds new files
    paths: Vec<String>,

    /// A TOML file with inputs and further settings: see docs/guides/agent.md
    #[arg(long, env = "LOGGOS_AGENT_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Ship the existing data, then exit
    #[arg(long)]
    once: bool,

    /// Ship the lines of stdin
    #[arg(long)]
    stdin: bool,

    /// Bootstrap brokers
    #[arg(
        long,
        short = 'b',
        visible_alias = "bootstrap-server",
        env = "LOGGOS_BOOTSTRAP",
        value_name = "HOST:PORT,..."
    )]
    bootstrap: Option<String>,

    /// Addresses, TLS and login, in a properties file for Java or librdkafka
    #[arg(long, env = "LOGGOS_CLIENT_CONFIG", value_name = "FILE")]
    client_config: Option<PathBuf>,

    /// The topic for inputs that don't name their own
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,

    /// The `host` header of the records, instead of the machine's name
    #[arg(long, env = "LOGGOS_AGENT_HOST", value_name = "NAME")]
    host: Option<String>,

    /// The directory for the files' read positions and for unacknowledged records; use a persistent disk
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
            config.stdin = Some(Stdin::default());
        }
        if let Some(bootstrap) = &self.bootstrap {
            config.bootstrap.clone_from(bootstrap);
        }
        if let Some(topic) = &self.topic {
            config.topic.clone_from(topic);
        }
        if let Some(host) = &self.host {
            config.host.clone_from(host);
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

    /// Opens the HTTP port. The default port, or that of a shared config file, may be a running agent's, so a
    /// run with `--once` then takes a free one, unless `--http-listen` insists on it.
    async fn bind_http(&self, address: SocketAddr) -> Result<TcpListener, http::HttpError> {
        match http::bind(address).await {
            Err(http::HttpError::InUse(_)) if self.once && self.http_listen.is_none() => {
                http::bind(SocketAddr::new(address.ip(), 0)).await
            }
            bound => bound,
        }
    }

    /// The configuration after a SIGHUP, if it differs from the running one and can replace it.
    fn reload(&self, running: &Config) -> Option<(Config, Security)> {
        let keep = |error: &AgentError| tracing::error!(%error, "can't reload the configuration; keeping the old one");
        let (new, security) = self.config().inspect_err(keep).ok()?;
        if new == *running {
            tracing::info!("the configuration is unchanged");
        } else if self.once || running.stdin.is_some() || new.stdin.is_some() {
            tracing::warn!("with --once or stdin, the new configuration takes effect at the next start");
        } else if (&new.state_dir, new.http_listen) != (&running.state_dir, running.http_listen) {
            tracing::warn!(
                "with another state-dir or http-listen, the new configuration takes effect at the next start"
            );
        } else {
            tracing::info!("reloading the configuration");
            return Some((new, security));
        }
        None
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
    let work = async { ship(options, (config, security)).await.map_err(exit::Failure::from) };
    Ok(exit::run(&mut tokio::runtime::Builder::new_current_thread(), work))
}

fn lock(directory: &Path) -> Result<File, AgentError> {
    let path = directory.join("lock");
    let file = File::create(&path).map_err(|error| AgentError::StateFile(path.clone(), error))?;
    rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| AgentError::StateDirInUse(directory.to_owned()))?;
    Ok(file)
}

/// Runs the pipeline until it ends or a signal stops it, and restarts it when SIGHUP finds another
/// configuration.
async fn ship(options: &Options, mut current: (Config, Security)) -> Result<(), AgentError> {
    let mut shutdown = signals::Shutdown::handle().map_err(AgentError::Signals)?;
    let mut hangups = signals::hangups().map_err(AgentError::Signals)?;
    let (close, closed) = watch::channel(false);
    let shown = watch::Sender::new(Arc::<Status>::default());
    let mut http = None;
    let mut previous = None;
    let mut kept = KeptOpen::default();
    let mut tasks = JoinSet::new();
    let mut is_stopping = false;

    let outcome = loop {
        tasks.shutdown().await;
        let config = &current.0;
        let status = Arc::new(shown.borrow().after_reload());
        let starting = Pipeline::start(
            config.clone(),
            current.1.clone(),
            options.once,
            Arc::clone(&status),
            &mut kept,
            &mut tasks,
        );
        let pipeline = match starting.await {
            Ok(pipeline) => pipeline,
            Err(error) => {
                let Some(old) = previous.take() else { break Err(error) };
                tracing::error!(%error, "can't reload the configuration; keeping the old one");
                current = old;
                continue;
            }
        };

        shown.send_replace(status);
        let listeners = kept.sockets.addresses();
        let address = match &http {
            Some((address, _)) => {
                publish(config, *address, &listeners)?;
                *address
            }
            None => {
                let listener = options.bind_http(config.http_listen).await?;
                let address = listener.local_addr().map_err(http::HttpError::Start)?;
                publish(config, address, &listeners)?;
                let shown = shown.subscribe();
                let serving = http::serve_status(listener, move || shown.borrow().to_json(), closed.clone())?;
                http = Some((address, serving));
                address
            }
        };
        tracing::info!(http = %address, listeners = listeners.join(" "), "agent started");

        let (stop, stopped) = watch::channel(is_stopping.then_some(Stop::Shutdown));
        let mut running = std::pin::pin!(pipeline.run(stopped, &mut kept.sockets));
        let mut next = None;
        let outcome = loop {
            tokio::select! {
                outcome = &mut running => break outcome,
                _ = shutdown.signal() => {
                    systemd::notify_stopping();
                    is_stopping = true;
                }
                _ = hangups.recv(), if !is_stopping => next = options.reload(config).or(next),
            }

            // A reload that has begun reads nothing more. So the next pipeline does the shutdown.
            if next.is_some() {
                stop.send_replace(Some(Stop::Reload));
            } else if is_stopping {
                stop.send_replace(Some(Stop::Shutdown));
            }
        };

        match next {
            Some(next) if outcome.is_ok() => previous = Some(std::mem::replace(&mut current, next)),
            _ => break outcome,
        }
    };

    close.send_replace(true);
    if let Some((_, serving)) = http {
        let _ = tokio::time::timeout(HTTP_STOP_DEADLINE, serving).await;
    }
    outcome
}

/// Records where the agent can be reached.
fn publish(config: &Config, http: SocketAddr, listeners: &[String]) -> Result<(), AgentError> {
    let addresses = Addresses { http, listeners: listeners.to_vec(), pid: std::process::id() };
    let text = serde_json::to_string_pretty(&addresses).expect("addresses and numbers are JSON");
    let temporary = config.state_dir.join("addresses.json.new");
    let path = config.state_dir.join("addresses.json");
    std::fs::write(&temporary, text)
        .and_then(|()| std::fs::rename(&temporary, &path))
        // The sender reports a full disk.
        .or_else(|error| if spooler::is_exhaustion(&error) { Ok(()) } else { Err(error) })
        .map_err(|error| AgentError::StateFile(path.clone(), error))
}
