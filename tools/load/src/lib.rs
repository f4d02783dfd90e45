//! `loggos load`: partitions into files, each record once.
//!
//! | file | what it does |
//! |---|---|
//! | `manifest` (pure) | what is loaded, what is uncertain after a kill, what a rewind replaces |
//! | `set_aside` (pure) | the old files of a rewind, and when each may be deleted |
//! | `file_limits` (pure) | where a file ends |
//! | `memory`, `packed` (pure) | a partition's budget; the records of a row group, in little memory |
//! | `layout` (pure), `dataset` | directories by time and column types; which of them a dataset has |
//! | `staging` | the files of one range of offsets, before they are visible |
//! | `environment` (pure) | the variables that configure an object store |
//! | `tombstones` (pure) | whether deletions may have been missed |
//! | `job` | a run's settings; where a partition begins, and how much of it is left |
//! | `drain`, `loaded` (pure) | one partition, from its manifest's offset on; what came of it |
//! | `batches`, `row_counts` (pure) | fetched batches, and unreadable ones; what has become of their rows |
//! | `retries` | how a follower waits for the brokers or the store |
//! | `source_ends`, `status` | a follower's lag; its metrics and `/status` |
//! | `group` | several runs as members of a group |
//! | `store`, `store_types`, `local`, `object` | a partition's files, in a directory or in a bucket |
//! | `format`, `columns`, `typed` | JSON lines, raw; Parquet; its columns of decoded keys and values |
//! | `decoding`, `row` | the schemas of records; a record with them |
//! | `column_tree` (pure), `column_store` | which column a field goes into; how runs agree on that |
//!
//! It is an ordinary Kafka client.

mod batches;
mod column_store;
mod column_tree;
mod columns;
mod dataset;
mod decoding;
mod drain;
#[cfg(any(test, feature = "cloud"))]
mod environment;
mod error;
mod file_limits;
mod format;
mod group;
mod job;
mod layout;
mod loaded;
mod local;
mod manifest;
mod memory;
#[cfg(feature = "cloud")]
mod object;
mod packed;
mod retries;
mod row;
mod row_counts;
mod set_aside;
mod source_ends;
mod staging;
mod status;
mod store;
mod store_types;
mod tombstones;
mod typed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use loggos_client::admin::ConfigOwner;
use loggos_client::{Admin, ConsumerConfig, ErrorCode, Isolation, OffsetSpec, SharedFetcher, SimpleConsumer};
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_runtime::client_config::{self, Target};
use loggos_runtime::described_configs::DescribedConfigs;
use loggos_runtime::share::Share;
use loggos_runtime::typed_time::TypedPosition;
use loggos_runtime::{exit, http, signals, size, telemetry};
use loggos_schema_registry::DecodeOptions;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use self::batches::BatchId;
use self::drain::drain;
use self::error::LoadError;
use self::file_limits::Limits;
use self::format::Format;
use self::job::Job;
use self::layout::{ColumnType, Period};
use self::loaded::Loaded;
use self::memory::{FETCH_BYTES, PREFETCH_BYTES, RESPONSE_BYTES, TOTAL_PREFETCH_BYTES};
use self::retries::Retries;
use self::row_counts::RowCounts;
use self::source_ends::watch_ends;
use self::status::Status;
use self::store::Root;

/// How often a follower looks for new partitions.
const DISCOVERY: Duration = Duration::from_secs(2);
/// How many partitions store their first offsets at a time.
const STORE_CONCURRENCY: usize = 16;
const INTERRUPTED: &str = "stopped before the end; the next run loads the rest";
const NOTHING_DECODED: &str = "no value could be decoded, so the new files have only their bytes and the reason \
    in value_error; if the schemas are elsewhere, name that registry in --schema-registry, and replace the files \
    with --rewind";
/// Kafka's default `delete.retention.ms`.
const DEFAULT_TOMBSTONE_MS: i64 = 86_400_000;

/// Options of `loggos load`.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// The topic
    topic: String,

    /// Where to write: a directory, or a URL such as s3://BUCKET/PREFIX, gs://… or az://…. The files go into
    /// TOPIC/partition=N/
    #[arg(long, value_name = "DIR|URL")]
    to: String,

    /// The file format
    #[arg(long, value_enum, default_value = "parquet")]
    format: Format,

    /// Whether Parquet's keys, values and headers are text or bytes; can't be changed after the first run
    #[arg(long, value_enum, value_name = "TYPE", default_value = "auto")]
    column_type: ColumnType,

    #[command(flatten)]
    schemas: DecodeOptions,

    /// Put the files into directories by the records' date in UTC, for Hive, Spark and DuckDB; can't be
    /// changed after the first run
    #[arg(long, value_enum, value_name = "PERIOD")]
    partition_by: Option<Period>,

    /// Start a new file when keys, values and headers reach this size, such as 128MiB
    #[arg(long, value_name = "BYTES", default_value_t = 128 * 1024 * 1024, value_parser = size::between::<u64, 1, { size::MAX }>)]
    max_bytes: u64,

    /// Start a new file after this many records
    #[arg(long, value_name = "N", default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    max_records: u64,

    /// With --follow, start a new file when the first record has waited this long
    #[arg(long, value_name = "S", default_value_t = 60)]
    max_seconds: u64,

    /// Keep loading new records; by default a run loads only the records that existed at its start
    #[arg(long)]
    follow: bool,

    /// Where to start in a partition that has not been loaded before: beginning, end, an offset, or a time:
    /// 2d, '2026-01-31 12:00' (UTC), RFC 3339, @MILLISECONDS
    #[arg(long, value_name = "POSITION", default_value = "beginning")]
    since: TypedPosition,

    /// Load the records from this position on again, and replace the files that hold them
    #[arg(long, value_name = "POSITION")]
    rewind: Option<TypedPosition>,

    /// Leave out the batch at this offset if it can't be read, and record the gap in the partition's
    /// manifest; can be repeated
    #[arg(long, value_name = "PARTITION:OFFSET")]
    skip_batch: Vec<BatchId>,

    /// Share the partitions with the other runs that join this consumer group. Progress is stored beside the
    /// files, so the group commits no offsets
    #[arg(long, value_name = "NAME", conflicts_with_all = ["share", "rewind"])]
    group: Option<String>,

    /// Load a fixed share of the partitions, without a group: 2/3 is the second of three runs
    #[arg(long, value_name = "I/N", value_parser = Share::parse)]
    share: Option<Share>,

    /// How many partitions to load at a time; --follow loads all at once
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    parallel: u32,

    /// With --follow, where /status and /metrics are served over HTTP
    #[arg(long, value_name = "ADDR:PORT", requires = "follow")]
    http_listen: Option<SocketAddr>,

    /// Bootstrap brokers [default: those of the client config, or 127.0.0.1:9092]
    #[arg(
        long,
        short = 'b',
        visible_alias = "bootstrap-server",
        env = "LOGGOS_BOOTSTRAP",
        value_name = "HOST:PORT,..."
    )]
    bootstrap: Option<String>,

    #[command(flatten)]
    client_config: client_config::Source,
}

/// The values of `--since` and `--rewind`.
#[derive(Clone, Copy)]
struct Positions {
    since: OffsetSpec,
    rewind: Option<OffsetSpec>,
}

impl Positions {
    fn accept(options: &Options) -> Result<Self, exit::Failure> {
        let since = options.since.accept("--since")?;
        let rewind = options.rewind.map(|rewind| rewind.accept("--rewind")).transpose()?;
        Ok(Self { since, rewind })
    }
}

pub fn run(options: &Options) -> ExitCode {
    Positions::accept(options)
        .and_then(|positions| start(options, positions).map_err(exit::Failure::of_settings))
        .unwrap_or_else(exit::Failure::report)
}

fn start(options: &Options, positions: Positions) -> Result<ExitCode, LoadError> {
    telemetry::start_for_tool();
    telemetry::report_retried_failures();

    if !TopicName::is_valid(&options.topic) {
        return Err(LoadError::InvalidTopic(options.topic.clone()));
    }
    if options.schemas.decode && options.format == Format::Raw {
        return Err(LoadError::RawDecoded);
    }

    let root = Root::parse(&options.to)?;
    let given: Vec<String> =
        options.bootstrap.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect();
    let file = match options.client_config.read()? {
        None => client_config::default_profile(&given)?,
        named => named,
    };
    let source = Target::new(&file.unwrap_or_default(), options.bootstrap.as_deref());

    let work = async {
        let (stop, stopped) = watch::channel(false);
        let done = load(options, positions, source, root, stop).await.map_err(exit::Failure::failed)?;
        let taken = done.iter().filter(|one| one.taken).count();
        let records: u64 = done.iter().map(|one| one.records).sum();
        let files: u64 = done.iter().map(|one| one.files).sum();
        let others = match taken {
            0 => String::new(),
            taken => format!("; {taken} partitions are another run's"),
        };
        let mut counts = RowCounts::default();
        done.iter().for_each(|one| counts += one.counts);
        telemetry::complain(&format!("{records} records in {files} files{}{others}", counts.remarks()));

        let truncations = Vec::from_iter(done.iter().filter_map(|one| one.truncation.as_ref()));
        let losses = BTreeSet::from_iter(done.iter().filter_map(Loaded::loss));
        let mut problems = Vec::from_iter(losses.into_iter().map(str::to_owned));
        problems.extend(done.iter().filter_map(|one| one.unreadable.as_ref()).map(ToString::to_string));
        if !options.follow && counts.has_only_failed_values() {
            problems.push(NOTHING_DECODED.to_owned());
        }
        if let Some(offset) = truncations.iter().map(|truncation| truncation.from).min() {
            problems.extend(truncations.iter().map(ToString::to_string));
            let remedy = format!(
                "the files with truncated records may be their last copy, so save those that you need; then \
                 `--rewind {offset}` replaces them, or load with another --to"
            );
            return Err(exit::Failure::Listed(remedy, problems));
        }
        if !problems.is_empty() {
            return Err(exit::Failure::failed(problems.join("; ")));
        }
        if !options.follow && *stopped.borrow() {
            return Err(exit::Failure::failed(INTERRUPTED));
        }
        Ok(())
    };
    Ok(exit::run(&mut tokio::runtime::Builder::new_multi_thread(), work))
}

/// A signal sets `stop`, which ends the run.
async fn load(
    options: &Options,
    positions: Positions,
    source: Target,
    root: Root,
    stop: watch::Sender<bool>,
) -> Result<Vec<Loaded>, LoadError> {
    let status = Arc::new(Status::new(options.topic.clone(), Duration::from_secs(options.max_seconds)));
    let mut stopped = stop.subscribe();
    let mut background = JoinSet::new();
    if let Some(address) = options.http_listen {
        let shown = Arc::clone(&status);
        http::serve_status(http::bind(address).await?, move || shown.to_json(), stopped.clone())?;
        let status = Arc::clone(&status);
        background.spawn(async move { status.update_gauges().await });
    }
    tokio::spawn(async move {
        signals::wait().await;
        stop.send_replace(true);
    });

    let config = ConsumerConfig {
        cluster: source.cluster,
        isolation: Isolation::ReadCommitted,
        partition_max_bytes: FETCH_BYTES,
        max_bytes: RESPONSE_BYTES,
        ..ConsumerConfig::default()
    };
    let consumer = SimpleConsumer::with_security(config, source.security);

    let mut retries = Retries::default();
    let (job, goals) = loop {
        let prepared = tokio::select! {
            prepared = prepare(options, positions, &consumer, &root, &status) => prepared,
            _ = stopped.wait_for(|stop| *stop) => return Ok(Vec::new()),
        };
        let error = match prepared {
            Ok(prepared) => break prepared,
            Err(error) => error,
        };

        // The topic's name may be mistyped.
        let is_unknown_topic = matches!(&error, LoadError::Client(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        if !options.follow || !error.is_retriable() || is_unknown_topic {
            return Err(error);
        }
        status.set_run_problem(Some(error.to_string()));
        if !retries.wait(format!("{error}; retrying"), &mut stopped).await {
            return Ok(Vec::new());
        }
    };
    status.set_run_problem(None);

    let job = Arc::new(job);
    if job.follow {
        let job = Arc::clone(&job);
        let admin = Admin::new(consumer.cluster().clone());
        background.spawn(async move { watch_ends(&admin, &job.status, &job.source_ends).await });
    }

    match &options.group {
        Some(group) => group::load(&job, group, goals, options.parallel as usize, stopped).await,
        None => load_without_group(&job, goals, options, stopped).await,
    }
}

/// The run's settings, and the end offsets of its partitions.
async fn prepare(
    options: &Options,
    positions: Positions,
    consumer: &SimpleConsumer,
    root: &Root,
    status: &Arc<Status>,
) -> Result<(Job, BTreeMap<TopicPartition, Offset>), LoadError> {
    let metadata = consumer.cluster().topic(&TopicName::new(options.topic.as_str())).await?;
    let age = options.follow.then(|| Duration::from_secs(options.max_seconds));
    let mut job = Job {
        subject: dataset::describe(options, &metadata, positions.since, consumer, root).await?,
        topic_id: metadata.id,
        tombstone_ms: tombstone_ms(consumer, &options.topic).await,
        started: loggos_registry::clock::now(),
        resolver: options.schemas.resolver(consumer.cluster()),
        consumer: consumer.clone(),
        fetcher: SharedFetcher::start(consumer.clone(), PREFETCH_BYTES, TOTAL_PREFETCH_BYTES),
        status: Arc::clone(status),
        source_ends: watch::Sender::default(),
        root: root.clone(),
        format: options.format,
        limits: Limits { bytes: options.max_bytes, records: options.max_records, age },
        since: positions.since,
        rewind: positions.rewind,
        skipped_batches: options.skip_batch.clone(),
        follow: options.follow,
        run: format!("{:016x}", rand::random::<u64>()),
        progress: indicatif::ProgressBar::hidden(),
    };

    let topic = TopicName::new(options.topic.as_str());
    let goals = job.consumer.offsets(&topic, OffsetSpec::Latest).await?;
    let goals: BTreeMap<TopicPartition, Offset> = goals
        .into_iter()
        .filter(|(partition, _)| options.share.is_none_or(|share| share.has(&topic, *partition)))
        .map(|(partition, goal)| (TopicPartition { topic: topic.clone(), partition }, goal))
        .collect();
    // A follower has no end, and a member of a group does not know its share.
    if !options.follow && options.group.is_none() {
        job.show_progress(&goals).await?;
    }

    let must_take_turns = !options.follow && goals.len() > options.parallel as usize;
    if must_take_turns {
        let stores = stream::iter(goals.keys()).map(|tp| job.store_first_offset(tp));
        stores.buffer_unordered(STORE_CONCURRENCY).try_collect::<()>().await?;
    }
    Ok((job, goals))
}

/// How long the topic keeps tombstones, if it is compacted.
async fn tombstone_ms(consumer: &SimpleConsumer, topic: &str) -> Option<i64> {
    let owner = ConfigOwner::Topic(topic.into());
    // A user that may only consume can't read configs. A gap then tells that the topic is compacted.
    let Ok(configs) = Admin::new(consumer.cluster().clone()).describe_configs(&owner).await else {
        return Some(DEFAULT_TOMBSTONE_MS);
    };
    configs.tombstone_ms()
}

/// Loads partitions, `--parallel` at a time. With `--follow` it loads all at once, and those that are added
/// later.
async fn load_without_group(
    job: &Arc<Job>,
    goals: BTreeMap<TopicPartition, Offset>,
    options: &Options,
    mut stopped: watch::Receiver<bool>,
) -> Result<Vec<Loaded>, LoadError> {
    let concurrency = if job.follow { Semaphore::MAX_PERMITS } else { options.parallel as usize };
    let mut begun: BTreeSet<TopicPartition> = goals.keys().cloned().collect();
    let mut goals: Vec<_> = goals.into_iter().collect();
    // Runs that start together start with different partitions.
    let turn = std::process::id() as usize % goals.len().max(1);
    goals.rotate_left(turn);

    let slots = Arc::new(Semaphore::new(concurrency));
    let mut running = JoinSet::new();
    let stop = watch::Sender::new(false);
    let mut done = Vec::new();
    loop {
        for (tp, goal) in goals.drain(..) {
            let job = Arc::clone(job);
            let slots = Arc::clone(&slots);
            let stopped = stop.subscribe();
            running.spawn(async move {
                let _turn = slots.acquire().await.expect("the semaphore is never closed");
                if *stopped.borrow() { Ok(Loaded::default()) } else { drain(&job, &tp, goal, stopped).await }
            });
        }

        let is_running = !*stop.borrow();
        // A follower whose share is still empty waits for the topic to grow.
        let waits = job.follow && is_running && begun.is_empty();
        let discovery = async {
            tokio::time::sleep(DISCOVERY).await;
            job.partitions().await
        };
        tokio::select! {
            ended = running.join_next(), if !waits => {
                let Some(ended) = ended else { return done.into_iter().collect() };
                let outcome = ended.map_err(std::io::Error::other)?;
                // After a failure the other partitions commit what they have.
                stop.send_modify(|stop| *stop |= outcome.is_err());
                done.push(outcome);
            }
            mut found = discovery, if job.follow && is_running => {
                found.retain(|tp| options.share.is_none_or(|share| share.has(&tp.topic, tp.partition)));
                found.retain(|tp| begun.insert(tp.clone()));
                goals.extend(found.into_iter().map(|tp| (tp, Offset::ZERO)));
            }
            _ = stopped.wait_for(|stop| *stop), if is_running => stop.send_modify(|stop| *stop = true),
        }
    }
}
