//! `loggos mirror`: topics of other clusters into one, at the same offsets.
//!
//! | file | what it does |
//! |---|---|
//! | `spec`, `plan` (pure) | what is mirrored; topic selection |
//! | `session` | one source: a pass every few seconds, and when it is done |
//! | `survey` | what a cluster holds at the start of a pass |
//! | `decision` (pure) | whether a topic is mirrored, and who may write its copy |
//! | `topic`, `settings` (pure) | the requests before and after that decision; the copy's configs |
//! | `replication_factor` | how many replicas a topic has, also while it is being moved |
//! | `origin` (pure), `recreated` (pure) | where a copy has come from; topics that were created again |
//! | `partition`, `compare` | where a partition resumes, and the checks of its copy |
//! | `copier`, `shape` (pure), `writer` | fetches batches, fits them to the target, and writes them |
//! | `groups`, `left_behind` | offsets of consumer groups; what no mirror copies |
//! | `permissions` | requests that the mirror's user may lack the permission for |
//! | `reconcile`, `group_plan` (pure) | which side has changed a copied value; a group's commits |
//! | `report` (pure), `status`, `error` | progress and trouble |
//!
//! It is an ordinary Kafka client of both clusters.

mod compare;
mod copier;
mod decision;
mod error;
mod group_plan;
mod groups;
mod left_behind;
mod origin;
mod partition;
mod permissions;
mod plan;
mod reconcile;
mod recreated;
mod replication_factor;
mod report;
mod session;
mod settings;
mod shape;
mod spec;
mod status;
mod survey;
mod topic;
mod writer;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use futures::future::BoxFuture;
use loggos_protocol::batch::Compression;
use loggos_runtime::client_config::{self, Target};
use loggos_runtime::share::Share;
use loggos_runtime::{config_file, exit, http, signals, telemetry};
use serde::{Deserialize, Deserializer, de};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::error::MirrorError;
pub use self::group_plan::GroupPlan;
pub use self::groups::{GroupCopy, Groups};
pub use self::origin::Origin;
use self::plan::spelled_out;
pub use self::plan::{Selection, SelectionError, whole};
pub use self::reconcile::{Changed, Copied, reconcile};
use self::recreated::OnRecreated;
pub use self::replication_factor::Reassignments;
pub use self::report::{PartitionReport, Report, TopicReport, TopicState};
pub use self::settings::{
    APPEND_OFFSETS, ASSIGNED, GIVEN, KEEPS_TIMES, TopicPlan, config_differences, is_safer, plan_topic,
};
pub use self::shape::GAP_HEADER;
use self::spec::Source;
pub use self::spec::Spec;
use self::status::Status;

const DEFAULT_SOURCE: &str = "source";

/// Mirrors until `stop` is true, or with `once` to the end. `progress` always has the latest report.
///
/// A topic's trouble is in the report and not an error: see [`Report::problems`]. Several mirrors may write
/// the same partition at once only if it has given offsets.
pub fn copy(
    spec: Spec,
    stop: watch::Receiver<bool>,
    progress: watch::Sender<Report>,
) -> BoxFuture<'static, Result<Report, MirrorError>> {
    Box::pin(session::run(Source::new(DEFAULT_SOURCE.to_owned(), spec), stop, progress))
}

/// The two clusters and the topics, for `loggos mirror` and `loggos migrate`.
#[derive(Args, Clone, Debug)]
pub struct RouteOptions {
    /// Brokers of the source cluster. In `loggos migrate`, always the old cluster
    #[arg(long, value_name = "HOST:PORT,...", required_unless_present = "from_config")]
    pub from: Option<String>,

    /// Brokers of the target cluster. In `loggos migrate`, always the new Loggos cluster
    #[arg(long, env = "LOGGOS_BOOTSTRAP", value_name = "HOST:PORT,...")]
    pub to: Option<String>,

    /// Addresses, TLS and login of the source, in a properties file for Java or librdkafka
    #[arg(long, value_name = "FILE")]
    pub from_config: Option<PathBuf>,

    /// Addresses, TLS and login of the target, in a properties file for Java or librdkafka
    #[arg(long, env = "LOGGOS_CLIENT_CONFIG", value_name = "FILE")]
    pub to_config: Option<PathBuf>,

    /// The topics to copy, as a regular expression that matches the whole name, such as 'orders.*'
    #[arg(long, value_name = "REGEX", default_value = ".*")]
    pub topics: String,

    /// The topics to leave out, as a regular expression that matches the whole name
    #[arg(long, value_name = "REGEX")]
    pub exclude: Option<String>,
}

/// Options of `loggos mirror`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("from", |from| from.required_unless_present("config")))]
pub struct Options {
    #[command(flatten)]
    route: RouteOptions,

    /// Put this prefix before each topic's name in the target
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// Also copy the committed offsets of the consumer groups whose whole name matches
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,

    /// How to handle a source topic that was deleted and created again
    #[arg(long, value_enum, value_name = "ACTION", default_value = "pause")]
    on_recreated: OnRecreated,

    /// Mirror the existing records, then exit
    #[arg(long)]
    once: bool,

    /// Fail back: copy new records from the standby (--from) to the original topics (--to). Original topics
    /// in Loggos then reject producers until you set loggos.append.offsets=assigned
    #[arg(long)]
    reverse: bool,

    /// Don't copy these topic configs; for an archive, use 'retention.*' and give each copy its retention
    #[arg(long, value_name = "REGEX")]
    exclude_configs: Option<String>,

    /// Share the partitions with the other mirrors that join this consumer group in the target
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    /// Copy a fixed share of the partitions, without a group: 2/3 is the second of three mirrors
    #[arg(long, value_name = "I/N", value_parser = Share::parse, conflicts_with = "group")]
    share: Option<Share>,

    /// Recompress all batches: none, gzip, snappy, lz4 or zstd [default: each batch keeps its codec]
    #[arg(long, value_name = "CODEC")]
    compression: Option<String>,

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
        let mut to = self.route.to.clone();
        let mut to_config = self.route.to_config.clone();
        let mut sources = Vec::new();
        if let Some(path) = &self.config {
            let file = config_file::read(path, |root| File::deserialize(root))?;
            to = to.or(file.to);
            to_config = to_config.or(file.to_config);
            sources = file.sources;
        }

        if self.route.from.is_some() || self.route.from_config.is_some() {
            sources.push(SourceConfig {
                name: DEFAULT_SOURCE.to_owned(),
                from: self.route.from.clone(),
                from_config: self.route.from_config.clone(),
                topics: self.route.topics.clone(),
                exclude: self.route.exclude.clone(),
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
    start(options).unwrap_or_else(|error| exit::Failure::of_settings(error).report())
}

fn start(options: &Options) -> Result<ExitCode, MirrorError> {
    telemetry::start_for_server(&options.log)?;
    let (sources, to) = options.resolve()?;
    let sources =
        sources.into_iter().map(|one| Ok((one.cluster()?, one))).collect::<Result<_, MirrorError>>()?;

    let work = async {
        match mirror(options, sources, to).await.map_err(exit::Failure::failed)? {
            problems if problems.is_empty() => Ok(()),
            problems => Err(exit::Failure::Listed("not everything was mirrored".to_owned(), problems)),
        }
    };
    Ok(exit::run(&mut tokio::runtime::Builder::new_multi_thread(), work))
}

/// Returns the problems that are left after `--once`.
async fn mirror(
    options: &Options,
    sources: Vec<(Target, SourceConfig)>,
    to: Target,
) -> Result<Vec<String>, MirrorError> {
    let status = Arc::new(Status::default());
    let (stop, stopped) = watch::channel(false);
    if let Some(address) = options.http_listen {
        let listener = http::bind(address).await?;
        let shown = Arc::clone(&status);
        http::serve_status(listener, move || shown.to_json(), stopped.clone())?;
    }

    let codec = |name| Compression::from_name(name).ok_or(MirrorError::Compression);
    let codec = options.compression.as_deref().map(codec).transpose()?;
    let pattern =
        |option, pattern: &Option<String>| pattern.as_deref().map(|text| whole(option, text)).transpose();

    let mut running = JoinSet::new();
    for (from, one) in sources {
        let spec = Spec {
            from,
            to: to.clone(),
            selection: Selection::new(&one.topics, one.exclude.as_deref(), &one.prefix)?,
            groups: pattern("groups", &one.groups)?,
            once: options.once,
            reverse: options.reverse,
        };
        let source = Source {
            spec,
            named_groups: one.groups.as_deref().map_or_else(BTreeSet::new, spelled_out),
            share: options.share,
            member_group: options.group.as_ref().map(|group| group_of(group, &one.name)),
            on_recreated: one.on_recreated.unwrap_or(options.on_recreated),
            codec,
            excluded_configs: pattern("exclude-configs", &options.exclude_configs)?,
            warns_of_schemas: true,
            name: one.name,
        };
        running.spawn(show(source, Arc::clone(&status), stopped.clone()));
    }

    tokio::spawn(async move {
        signals::wait().await;
        stop.send_replace(true);
    });
    let drawing = tokio::spawn(status.draw_progress());

    // One failed source doesn't stop the others.
    let mut first_error = None;
    let mut problems = Vec::new();
    while let Some(ended) = running.join_next().await {
        let outcome = ended.map_err(MirrorError::Task).and_then(|outcome| outcome);
        match outcome {
            Ok(report) if options.once => problems.extend(report.problems().cloned()),
            Ok(_) => {}
            Err(error) => {
                tracing::error!(%error, "mirroring of a source has failed for good; the others continue");
                first_error = first_error.or(Some(error));
            }
        }
    }

    drawing.abort();
    let _ = drawing.await;
    first_error.map_or(Ok(problems), Err)
}

/// Mirrors a source, and shows its progress in `status`.
async fn show(
    source: Source,
    status: Arc<Status>,
    stop: watch::Receiver<bool>,
) -> Result<Report, MirrorError> {
    let (progress, mut latest) = watch::channel(Report::default());
    let name = source.name.clone();
    let spec = source.spec.clone();
    let showing = async {
        while latest.changed().await.is_ok() {
            status.show(&name, &latest.borrow_and_update());
        }
    };
    let (report, (), ()) =
        tokio::join!(session::run(source, stop, progress), showing, left_behind::warn(&name, &spec));
    if report.is_err() {
        Status::show_failure(&name);
    }
    report
}

/// Each source of a file has a group of its own.
fn group_of(group: &str, source: &str) -> String {
    if source == DEFAULT_SOURCE { group.to_owned() } else { format!("{group}.{source}") }
}
