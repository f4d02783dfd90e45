//! `loggos mirror`: topics of other clusters into one, at the same offsets.
//!
//! | file | what it does |
//! |---|---|
//! | `plan` (pure) | topic selection, gaps, loops |
//! | `recreated` (pure) | source topics that were deleted and created again |
//! | `source` | sessions with one source: discovery, assignment, group offsets |
//! | `copier` | copies partitions, record by record |
//! | `groups` | offsets of consumer groups, and where topics have come from |
//! | `status`, `error` | progress; why a session ends |
//!
//! It is an ordinary Kafka client of both clusters.

mod copier;
mod error;
mod groups;
mod plan;
mod recreated;
mod report;
mod settings;
mod source;
mod status;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::future::BoxFuture;
use loggos_client::{ClusterConfig, ConsumerConfig, ProducerConfig, SimpleConsumer};
use loggos_protocol::batch::Compression;
use loggos_runtime::client_config::{self, Target};
use loggos_runtime::share::Share;
use loggos_runtime::{config_file, exit, http, signals, telemetry};
use serde::{Deserialize, Deserializer, de};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::error::MirrorError;
pub use self::plan::{GAP_HEADER, ORIGINS_GROUP, Selection, SelectionError, whole};
use self::recreated::OnRecreated;
pub use self::report::{PartitionReport, Report, TopicReport, TopicState};
pub use self::settings::{TopicPlan, config_differences, plan_topic};
use self::source::{Source, reading};
use self::status::Status;

const DEFAULT_SOURCE: &str = "source";
/// The delivery timeout: a mirror never gives up on a record.
const FOREVER: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The largest record that is mirrored.
const RECORD_LIMIT: usize = 64 * 1024 * 1024;

/// What [`copy`] mirrors.
#[derive(Clone, Debug)]
pub struct Spec {
    pub from: Target,
    pub to: Target,
    pub selection: Selection,
    /// The groups whose offsets are mirrored; see [`whole`].
    pub groups: Option<regex::Regex>,
    /// Whether to end when the copies have reached the ends that the source had at the start.
    pub once: bool,
    /// The way back: `from` holds opened copies of `to`'s topics, and what was written since returns there.
    pub reverse: bool,
}

/// Mirrors until `stop` is true, or with `once` to the end. `progress` always has the latest report.
///
/// A topic's trouble is in the report and not an error: see [`Report::problems`].
pub fn copy(
    spec: Spec,
    stop: watch::Receiver<bool>,
    progress: watch::Sender<Report>,
) -> BoxFuture<'static, Result<Report, MirrorError>> {
    Box::pin(async move {
        let Spec { from: Target { cluster, security }, to, selection, groups, once, .. } = spec;
        let from = reading(ConsumerConfig { cluster, ..ConsumerConfig::default() });
        let source = Source {
            name: DEFAULT_SOURCE.to_owned(),
            selection,
            groups,
            share: None,
            member_group: None,
            once,
            on_recreated: OnRecreated::Pause,
            from: SimpleConsumer::with_security(from, security),
            to: ProducerConfig { cluster: to.cluster, ..ProducerConfig::default() },
            to_security: to.security,
            status: Arc::default(),
        };
        source.run(stop).await?;
        Ok(progress.borrow().clone())
    })
}

/// Options of `loggos mirror`.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Brokers of the source
    #[arg(long, value_name = "HOST:PORT,...", required_unless_present_any = ["config", "from_config"])]
    from: Option<String>,

    /// Brokers of the target
    #[arg(long, env = "LOGGOS_BOOTSTRAP", value_name = "HOST:PORT,...")]
    to: Option<String>,

    /// Addresses, TLS and login of the source, in a properties file for Java or librdkafka
    #[arg(long, value_name = "FILE")]
    from_config: Option<PathBuf>,

    /// The same for the target
    #[arg(long, env = "LOGGOS_CLIENT_CONFIG", value_name = "FILE")]
    to_config: Option<PathBuf>,

    /// Which topics: a regular expression that matches the whole name
    #[arg(long, value_name = "REGEX", default_value = ".*")]
    topics: String,

    /// Topics to exclude, by such an expression
    #[arg(long, value_name = "REGEX")]
    exclude: Option<String>,

    /// The prefix of topic names in the target
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// Mirror the committed offsets of these consumer groups
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,

    /// How to handle a source topic that was deleted and created again
    #[arg(long, value_enum, value_name = "ACTION", default_value = "pause")]
    on_recreated: OnRecreated,

    /// Mirror the existing records, then exit
    #[arg(long)]
    once: bool,

    /// Divide the partitions with other mirrors, as a member of this group in the target
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    /// Divide the partitions with other mirrors by a fixed rule, such as 2/3
    #[arg(long, value_name = "I/N", value_parser = Share::parse, conflicts_with = "group")]
    share: Option<Share>,

    /// How batches are compressed: none, gzip, snappy, lz4 or zstd
    #[arg(long, value_name = "CODEC", default_value = "lz4")]
    compression: String,

    /// A TOML file with several [[source]]s: see docs/guides/mirror.md
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Where /status and /metrics are served over HTTP
    #[arg(long, value_name = "ADDR:PORT")]
    http_listen: Option<SocketAddr>,

    /// The log level or filter on stderr
    #[arg(long, env = "LOGGOS_LOG", value_name = "FILTER", default_value = telemetry::DEFAULT_FILTER)]
    log: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    #[serde(default, deserialize_with = "config_file::addresses")]
    to: Option<String>,
    to_config: Option<PathBuf>,
    #[serde(rename = "source")]
    sources: Vec<SourceConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct SourceConfig {
    name: String,
    /// Required in a file.
    #[serde(deserialize_with = "config_file::addresses")]
    from: Option<String>,
    from_config: Option<PathBuf>,
    #[serde(default = "everything", deserialize_with = "patterns")]
    topics: String,
    #[serde(default, deserialize_with = "patterns")]
    exclude: Option<String>,
    #[serde(default, deserialize_with = "prefix")]
    prefix: String,
    #[serde(default, deserialize_with = "patterns")]
    groups: Option<String>,
    on_recreated: Option<OnRecreated>,
}

impl SourceConfig {
    /// The source's cluster, which has no default address.
    fn cluster(&self) -> Result<Target, MirrorError> {
        let file = client_config::read(self.from_config.as_deref())?;
        if self.from.is_none() && file.bootstrap().is_none() {
            return Err(MirrorError::NoSourceAddress);
        }
        Ok(Target::new(&file, self.from.as_deref()))
    }
}

/// A regular expression, or a list of them.
fn patterns<'de, D: Deserializer<'de>, T: From<String>>(value: D) -> Result<T, D::Error> {
    let pattern = Vec::<String>::deserialize(value)?.join("|");
    whole("expected a regular expression", &pattern).map_err(de::Error::custom)?;
    Ok(pattern.into())
}

fn prefix<'de, D: Deserializer<'de>>(value: D) -> Result<String, D::Error> {
    let prefix = String::deserialize(value)?;
    match Selection::new("", None, &prefix) {
        Ok(_) => Ok(prefix),
        Err(_) => Err(de::Error::custom(format!("expected only a-z A-Z 0-9 . _ -, found {prefix:?}"))),
    }
}

fn everything() -> String {
    ".*".to_owned()
}

impl Options {
    /// The sources and the target.
    fn resolve(&self) -> Result<(Vec<SourceConfig>, Target), MirrorError> {
        let (mut to, mut to_config) = (self.to.clone(), self.to_config.clone());
        let mut sources = Vec::new();
        if let Some(path) = &self.config {
            let file = config_file::read(path, |root| File::deserialize(root))?;
            to = to.or(file.to);
            to_config = to_config.or(file.to_config);
            sources = file.sources;
        }
        if self.from.is_some() || self.from_config.is_some() {
            sources.push(SourceConfig {
                name: DEFAULT_SOURCE.to_owned(),
                from: self.from.clone(),
                from_config: self.from_config.clone(),
                topics: self.topics.clone(),
                exclude: self.exclude.clone(),
                prefix: self.prefix.clone(),
                groups: self.groups.clone(),
                on_recreated: None,
            });
        }
        for (index, one) in sources.iter().enumerate() {
            let others = sources.iter().enumerate().filter(|(other, _)| *other != index);
            if let Some((_, other)) =
                others.into_iter().find(|(_, other)| other.prefix.starts_with(&one.prefix))
            {
                return Err(MirrorError::OverlappingPrefixes(one.name.clone(), other.name.clone()));
            }
        }
        if sources.is_empty() {
            return Err(MirrorError::NoSource);
        }
        Ok((sources, Target::new(&client_config::read(to_config.as_deref())?, to.as_deref())))
    }
}

pub fn run(options: &Options) -> ExitCode {
    start(options).unwrap_or_else(|error| exit::Failure::usage(error).report())
}

fn start(options: &Options) -> Result<ExitCode, MirrorError> {
    telemetry::start_for_server(&options.log)?;
    let (sources, to) = options.resolve()?;
    let sources =
        sources.into_iter().map(|one| Ok((one.cluster()?, one))).collect::<Result<_, MirrorError>>()?;
    let work = async { mirror(options, sources, to).await.map_err(exit::Failure::failed) };
    Ok(exit::run(&mut tokio::runtime::Builder::new_multi_thread(), work))
}

async fn mirror(
    options: &Options,
    sources: Vec<(Target, SourceConfig)>,
    to: Target,
) -> Result<(), MirrorError> {
    let status = Arc::new(Status::default());
    let (stop, stopped) = watch::channel(false);
    if let Some(address) = options.http_listen {
        let (listener, shown) = (http::bind(address).await?, Arc::clone(&status));
        http::serve_status(listener, move || shown.to_json(), stopped.clone())?;
    }
    let producer = ProducerConfig {
        cluster: ClusterConfig { auto_create_topics: false, ..to.cluster },
        compression: Compression::from_name(&options.compression).ok_or(MirrorError::Compression)?,
        linger: Duration::from_millis(5),
        batch_bytes: 256 * 1024,
        max_request_bytes: RECORD_LIMIT,
        buffer_bytes: RECORD_LIMIT,
        max_block: FOREVER,
        delivery_timeout: FOREVER,
        ..ProducerConfig::default()
    };
    let mut running = JoinSet::new();
    for (Target { cluster, security }, one) in sources {
        let source = Source {
            selection: Selection::new(&one.topics, one.exclude.as_deref(), &one.prefix)?,
            groups: one.groups.as_deref().map(|pattern| whole("groups", pattern)).transpose()?,
            share: options.share,
            member_group: options.group.as_ref().map(|group| group_of(group, &one.name)),
            once: options.once,
            on_recreated: one.on_recreated.unwrap_or(options.on_recreated),
            from: SimpleConsumer::with_security(
                reading(ConsumerConfig { cluster, ..ConsumerConfig::default() }),
                security,
            ),
            to: producer.clone(),
            to_security: to.security.clone(),
            status: Arc::clone(&status),
            name: one.name,
        };
        running.spawn(source.run(stopped.clone()));
    }
    tokio::spawn(async move {
        signals::wait().await;
        stop.send_replace(true);
    });
    let drawing = tokio::spawn(status.draw_progress());
    // One failed source doesn't stop the others.
    let mut first = Ok(());
    while let Some(ended) = running.join_next().await {
        let outcome = ended.map_err(MirrorError::Task).and_then(|outcome| outcome);
        if let Err(error) = &outcome {
            tracing::error!(
                %error,
                "mirroring of a source has failed for good; the others continue"
            );
        }
        first = first.and(outcome);
    }
    drawing.abort();
    let _ = drawing.await;
    first
}

/// Each source of a file has a group of its own.
fn group_of(group: &str, source: &str) -> String {
    if source == DEFAULT_SOURCE { group.to_owned() } else { format!("{group}.{source}") }
}
