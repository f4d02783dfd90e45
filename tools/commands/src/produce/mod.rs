//! `loggos produce`: one record for each line of files or of stdin. All are acknowledged before the command
//! exits.
//!
//! | file | job |
//! |---|---|
//! | `formats` | decompresses gzip and zstd, and refuses other input that isn't lines |
//! | `lines` | splits the input into lines (pure) |
//! | `decode` | turns a line into a record (pure) |
//! | `encode` | encodes JSON by a schema |
//! | `placement` | keeps the partitions of records that return (pure) |
//! | `source` | checks that lines come from a topic of this cluster |

mod decode;
mod encode;
mod formats;
mod lines;
mod placement;
mod source;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use loggos_client::admin::{Admin, ConfigOwner};
use loggos_client::{ClientError, Delivery, Producer};
use loggos_inspect::model::humanize;
use loggos_inspect::remark_on_tombstones;
use loggos_protocol::ids::{Timestamp, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::described_configs::DescribedConfigs;
use loggos_runtime::options::{Bootstrap, ProducerOptions, now, topic_name};
use loggos_runtime::size;
use loggos_runtime::telemetry::complain;
use rustix::fs::FileType;
use tokio::sync::mpsc;

use self::decode::{Addressed, Decoder};
use self::encode::Encoder;
use self::formats::NotLines;
use self::lines::{Line, Splitter};
use self::placement::Placement;
use crate::Failure;

/// Chunks of input that wait to be sent.
const CHUNKS_AHEAD: usize = 4;
/// The records that wait for their acknowledgement. Only they can time out, so under a quota or on a slow
/// link the rest of the input waits instead.
const BUFFER_BYTES: usize = 4 << 20;
/// The size of one read.
const CHUNK_BYTES: usize = 256 * 1024;
/// Lines that were not written are listed up to this number; the rest are counted.
const LISTED_FAILURES: usize = 10;

/// How often the producer is checked for retries.
const RETRY_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// JSON writes a byte as six at most.
const JSON_EXPANSION: usize = 6;

pub const EXAMPLES: &str = r"Examples:
  printf 'tea\t3\n' | loggos produce prices -K '\t'
  echo | loggos produce prices --key tea --tombstone --partitioner crc32
  loggos produce orders --encode orders.jsonl       by the latest schema of orders-value
  loggos produce images --whole-file --key logo logo.png
  loggos consume dead-letters -e --json | loggos produce orders --json";

/// Options of `loggos produce`.
#[derive(Args)]
pub struct Options {
    /// The topic; with JSON by default the one that each line names
    #[arg(value_name = "TOPIC", required_unless_present_any = ["topic", "json", "format"])]
    first: Option<PathBuf>,

    /// Files to read; stdin when there's none. gzip and zstd are decompressed, CR LF and byte-order marks
    /// are removed, and UTF-16 after one becomes UTF-8. Archives and Parquet files are refused
    files: Vec<PathBuf>,

    /// The topic, in which case all other arguments are files
    #[arg(long, short = 't', value_name = "TOPIC", value_parser = topic_name)]
    topic: Option<TopicName>,

    #[command(flatten)]
    input: decode::Options,

    #[command(flatten)]
    schemas: encode::Options,

    /// Split at LF only and keep every other byte: CR, byte-order marks, UTF-16, compression
    #[arg(long)]
    raw: bool,

    /// The largest record, 1 MiB by default; longer lines are skipped and listed at the end
    #[arg(long, value_name = "BYTES", value_parser = size::between::<u32, 1024, { 100 << 20 }>)]
    max_record_bytes: Option<u32>,

    /// Print at the end how much was sent
    #[arg(long)]
    verbose: bool,

    #[command(flatten)]
    producer: ProducerOptions,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// The lines that one read has completed.
struct Chunk {
    lines: Vec<Line>,
    first: LinePosition,
}

/// The index of a line's file, and the line's number from 1.
type LinePosition = (usize, u64);

/// The outcomes of the records.
#[derive(Default)]
struct Tally {
    waiting: VecDeque<(LinePosition, Delivery)>,
    sent: u64,
    bytes: u64,
    failed: u64,
    listed: Vec<(LinePosition, String)>,
    /// The topics so far.
    topics: BTreeMap<TopicName, Target>,
}

/// A topic that is written.
struct Target {
    partitions: usize,
    /// The oldest timestamp that the input has given it.
    oldest: Option<Timestamp>,
    /// The records with a key and without a value.
    tombstones: u64,
}

impl Tally {
    fn note<T>(&mut self, position: LinePosition, outcome: Result<T, impl Display>) {
        if let Err(error) = outcome {
            self.failed += 1;
            if self.listed.len() < LISTED_FAILURES {
                self.listed.push((position, error.to_string()));
            }
        }
    }

    /// Collects the completed deliveries, without waiting.
    fn collect(&mut self) {
        while let Some(&mut (position, ref mut delivery)) = self.waiting.front_mut()
            && let Some(outcome) = delivery.try_outcome()
        {
            self.waiting.pop_front();
            self.note(position, outcome);
        }
    }

    /// Which lines were not written and why, if any.
    fn failures(&mut self, files: &[PathBuf]) -> Option<(String, Vec<String>)> {
        self.listed.sort();
        let each = self
            .listed
            .iter()
            .map(|((file, line), why)| format!("{}, line {line}: {why}", name(files, *file)));
        let summary = format!("{} of {} records were not written:", self.failed, self.sent);
        (self.failed > 0).then(|| (summary, each.collect()))
    }
}

fn name(files: &[PathBuf], index: usize) -> String {
    files.get(index).map_or_else(|| "stdin".to_owned(), |file| file.display().to_string())
}

impl Options {
    /// The topic and the files.
    fn take_arguments(&mut self) -> Result<(Option<TopicName>, Vec<PathBuf>), Failure> {
        let files = std::mem::take(&mut self.files);
        let first = match &self.first {
            Some(first) if self.topic.is_none() => first,
            // With --topic, the first argument is a file too.
            _ => return Ok((self.topic.take(), self.first.take().into_iter().chain(files).collect())),
        };

        let name = first.to_string_lossy();
        if self.input.is_json() && files.is_empty() && first.is_file() && !has_redirected_stdin() {
            let advice = "name a topic before it, or send it to stdin for the topics that its lines name";
            return Err(Failure::Usage(format!("'{name}' is a file, but stands for the topic; {advice}")));
        }

        let topic = topic_name(&name).map_err(|why| Failure::Usage(format!("'{name}': {why}")))?;
        Ok((Some(topic), files))
    }
}

pub async fn run(mut options: Options) -> Result<(), Failure> {
    let started = Instant::now();
    let (topic, files) = options.take_arguments()?;
    let is_json = options.input.is_json();
    let whole = options.input.whole_file;
    let partitioner = options.input.partitioner;
    // An empty line is no JSON.
    if options.schemas.encodes_values() && !options.input.tombstone {
        options.input.skip_blank_lines = true;
    }
    let decoder = Decoder::new(options.input, topic.is_some()).map_err(Failure::usage)?;
    let bar = progress(&files)?;
    if !options.raw && !whole {
        check_formats(&files).map_err(Failure::failed)?;
    }

    let cluster = options.bootstrap.cluster().await?;
    let encoder = options.schemas.encoder(&cluster, topic.as_ref()).await?;
    let mut config = options.producer.config(&cluster);
    if let Some(limit) = options.max_record_bytes {
        config.max_request_bytes = limit as usize;
        config.batch_bytes = config.batch_bytes.min(limit as usize);
    }
    config.buffer_bytes = BUFFER_BYTES.max(4 * config.batch_bytes);
    // Each buffered record has its outcome by then, so a full buffer alone fails no record.
    config.max_block = config.delivery_timeout;
    let record_limit = config.max_request_bytes;
    let expansion = if is_json || encoder.is_some() { JSON_EXPANSION } else { 1 };
    let framing = Framing { limit: record_limit * expansion, raw: options.raw, whole };

    let mut producer = Producer::with_security(config, cluster.security().clone());
    if let Some(partitioner) = partitioner {
        producer = producer.with_partitioner(move |_, message, count| {
            Some(partitioner.partition(message.key.as_ref()?, usize::try_from(count).ok()?))
        });
    }
    let mut sender = Sender {
        producer: &producer,
        topic,
        decoder,
        encoder,
        placement: Placement::new(partitioner),
        is_json,
        record_limit,
        tally: Tally::default(),
    };

    // Checks the topic first, so that a wrong name does not consume the input.
    if let Some(topic) = sender.topic.clone() {
        sender.open(&topic).await?;
    }

    let (chunks, mut ahead) = mpsc::channel(CHUNKS_AHEAD);
    let names = files.clone();
    let read_bar = bar.clone();
    let reading = tokio::task::spawn_blocking(move || read_all(&names, framing, &chunks, &read_bar));
    let send_all = async {
        while let Some(chunk) = ahead.recv().await {
            sender.send(chunk).await?;
        }
        // This waits for the outcome of every record. Those that have failed are counted below.
        producer.close().await
    };
    tokio::select! {
        sent = send_all => sent?,
        never = explain_retries(&producer, &bar) => match never {},
    }

    let input =
        reading.await.map_err(|error| Failure::Failed(format!("reading the input failed: {error}")))?;
    let Sender { mut tally, decoder, placement, .. } = sender;
    for (position, delivery) in std::mem::take(&mut tally.waiting) {
        tally.note(position, delivery.await);
    }

    bar.finish_and_clear();
    decoder.remarks().iter().for_each(|remark| complain(remark));
    placement.remarks().iter().for_each(|remark| complain(remark));
    let admin = Admin::new(cluster);
    warn_of_retention(&admin, &tally.topics).await;
    for (topic, target) in &tally.topics {
        if let Some(remark) = remark_on_tombstones(&admin, topic, target.tombstones).await {
            complain(&remark);
        }
    }

    // Lines read before a file failed are written; the failure is still reported.
    let (summary, lines) = tally.failures(&files).unzip();
    let failures: Vec<String> =
        input.err().map(|error| error.to_string()).into_iter().chain(summary).collect();
    if !failures.is_empty() {
        return Err(Failure::Listed(failures.join("; "), lines.unwrap_or_default()));
    }

    if options.verbose {
        let seconds = started.elapsed().as_secs_f64();
        writeln!(io::stderr(), "{} records of {} bytes written in {seconds:.1} s", tally.sent, tally.bytes)?;
    }
    Ok(())
}

/// Whether stdin is neither a terminal nor /dev/null.
fn has_redirected_stdin() -> bool {
    let kind = rustix::fs::fstat(io::stdin()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    kind != Ok(FileType::CharacterDevice)
}

/// A progress bar over the files' sizes; hidden for stdin.
fn progress(files: &[PathBuf]) -> Result<ProgressBar, Failure> {
    if files.is_empty() {
        return Ok(ProgressBar::hidden());
    }

    let mut total = 0;
    for file in files {
        let metadata = std::fs::metadata(file);
        total += metadata.map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))?.len();
    }
    Ok(loggos_runtime::progress::bytes(total))
}

struct Sender<'a> {
    producer: &'a Producer,
    topic: Option<TopicName>,
    decoder: Decoder,
    encoder: Option<Encoder>,
    placement: Placement,
    is_json: bool,
    record_limit: usize,
    tally: Tally,
}

impl Sender<'_> {
    /// Looks a topic up before its first record, and says so if that creates it: its name may be mistyped.
    async fn open(&mut self, topic: &TopicName) -> Result<(), ClientError> {
        let cluster = self.producer.cluster();
        let before = cluster.refresh_now(std::slice::from_ref(topic)).await;
        let is_new = before.is_ok_and(|metadata| {
            metadata
                .topics
                .get(topic)
                .is_none_or(|known| known.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
        });

        let partitions = cluster.topic(topic).await?.partitions.len();
        if is_new {
            let size = humanize::count(partitions, "partition");
            complain(&format!("topic '{topic}' didn't exist, and was created with {size}"));
        }
        self.tally.topics.insert(topic.clone(), Target { partitions, oldest: None, tombstones: 0 });
        Ok(())
    }

    /// `None` if the line is left out.
    fn record(&mut self, line: Bytes) -> Result<Option<Addressed>, Box<dyn std::error::Error>> {
        let Some(encoder) = &self.encoder else { return Ok(self.decoder.decode(line)?) };
        if self.is_json {
            return Ok(self.decoder.decode(encoder.line(line)?)?);
        }

        let mut record = self.decoder.decode(line)?.filter(|record| !encoder.is_blank(&record.message));
        if let Some(record) = &mut record {
            encoder.message(&mut record.message)?;
        }
        Ok(record)
    }

    async fn send(&mut self, chunk: Chunk) -> Result<(), ClientError> {
        let (file_index, first_number) = chunk.first;
        for (number, line) in (first_number..).zip(chunk.lines) {
            let position = (file_index, number);
            let decoded = match line {
                Line::Text(text) => self.record(text).map_err(|error| error.to_string()),
                Line::TooLong => {
                    Err(format!("it is longer than {} bytes (--max-record-bytes)", self.record_limit))
                }
            };
            match decoded {
                Ok(None) => continue,
                Ok(Some(record)) => self.queue(position, record).await?,
                Err(why) => self.tally.note::<()>(position, Err(why)),
            }
            self.tally.sent += 1;
        }

        self.tally.collect();
        Ok(())
    }

    async fn queue(&mut self, position: LinePosition, record: Addressed) -> Result<(), ClientError> {
        let Addressed { topic, partition, origin, message } = record;
        if let Some(new) = &topic
            && !self.tally.topics.contains_key(new)
            && let Err(error) = self.open(new).await
        {
            // What is queued for other topics is still written.
            self.producer.flush().await?;
            return Err(error);
        }

        let topic = topic.as_ref().or(self.topic.as_ref()).expect("the decoder requires one of the two");
        if partition.is_none()
            && let Some(origin) = &origin
            && let Some(name) = origin.topic.as_deref()
            && self.placement.lacks_source(name)
        {
            let partitions = source::partitions(self.producer.cluster(), origin, &message, topic).await;
            self.placement.add_source(name, partitions);
        }

        let target = self.tally.topics.get_mut(topic).expect("a topic is opened before its first record");
        let partition = self.placement.place(&message, origin, partition, target.partitions);
        if let Some(time) = message.timestamp {
            target.oldest = Some(target.oldest.map_or(time, |oldest| oldest.min(time)));
        }
        target.tombstones += u64::from(message.key.is_some() && message.value.is_none());
        self.tally.bytes +=
            [&message.key, &message.value].into_iter().flatten().map(|part| part.len() as u64).sum::<u64>();

        match self.producer.queue(topic, partition, message).await {
            Ok(delivery) => self.tally.waiting.push_back((position, delivery)),
            // The next record may fit.
            Err(error @ ClientError::RecordTooLarge { .. }) => self.tally.note::<()>(position, Err(error)),
            Err(error @ ClientError::UnknownPartition { .. }) => {
                self.producer.flush().await?;
                return Err(error);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Says once for each kind of error why records wait, unless a single retry gets past it.
async fn explain_retries(producer: &Producer, bar: &ProgressBar) -> Infallible {
    let mut seen = BTreeSet::new();
    let mut said = BTreeSet::new();
    loop {
        tokio::time::sleep(RETRY_CHECK_INTERVAL).await;
        let Some(error) = producer.take_retry_reason() else { continue };

        let kind = error.code().map(ErrorCode::raw);
        let is_first_retry = seen.insert(kind);
        if is_first_retry {
            continue;
        }
        if said.insert(kind) {
            bar.suspend(|| complain(&format!("{error}; retrying")));
        }
    }
}

/// Retention goes by the records' own timestamps, so a copy of old ones may vanish at once.
async fn warn_of_retention(admin: &Admin, topics: &BTreeMap<TopicName, Target>) {
    for (topic, target) in topics {
        let Some(age) = target.oldest.map(|oldest| humanize::elapsed_ms(oldest, now())) else { continue };
        let configs = admin.describe_configs(&ConfigOwner::Topic(topic.clone())).await.unwrap_or_default();
        if let Some(retention) = configs.retention_ms()
            && retention < age
            && !configs.has_append_times()
        {
            let age = humanize::duration(age);
            let retention = humanize::duration(retention);
            complain(&format!(
                "records are up to {age} old, and topic '{topic}' deletes them after {retention}; see --new-timestamps"
            ));
        }
    }
}

/// How the input divides into records.
#[derive(Clone, Copy)]
struct Framing {
    limit: usize,
    raw: bool,
    whole: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("{input}: {error}")]
struct ReadError {
    input: String,
    #[source]
    error: io::Error,
}

/// Refuses a file that isn't lines before any record is sent, so that the corrected command repeats none.
///
/// A pipe can be read only once, so it is checked at its turn. So are files that can't be read.
fn check_formats(files: &[PathBuf]) -> Result<(), ReadError> {
    for (index, path) in files.iter().enumerate().filter(|(_, path)| path.is_file()) {
        let failed = |error| ReadError { input: name(files, index), error };
        let Ok(mut file) = File::open(path) else { continue };
        let Ok(start) = file.stream_position() else { continue };

        if let Err(error) = formats::text(&file, Some(path))
            && error.get_ref().is_some_and(|cause| cause.is::<NotLines>())
        {
            return Err(failed(error));
        }

        // On macOS, all who open `/dev/stdin` share its position.
        file.seek(SeekFrom::Start(start)).map_err(failed)?;
    }
    Ok(())
}

/// Reads the files or stdin on a blocking thread, and stops early if the receiver is dropped.
fn read_all(
    files: &[PathBuf],
    framing: Framing,
    chunks: &mpsc::Sender<Chunk>,
    bar: &ProgressBar,
) -> Result<(), ReadError> {
    for index in 0..files.len().max(1) {
        let mut splitter = Splitter::new(framing.limit, framing.raw);
        let mut read = |input: &mut dyn Read| {
            let input = bar.wrap_read(input);
            if framing.whole {
                read_whole(input, index, framing.limit, chunks)
            } else if framing.raw {
                read_pieces(input, index, &mut splitter, chunks)
            } else {
                let file = files.get(index).map(PathBuf::as_path);
                read_pieces(formats::text(input, file)?, index, &mut splitter, chunks)
            }
        };
        let outcome = match files.get(index) {
            Some(file) => File::open(file).and_then(|mut file| read(&mut file)),
            None => read(&mut io::stdin().lock()),
        };

        outcome.map_err(|error| ReadError { input: name(files, index), error })?;
        if splitter.lossy {
            complain(&format!("{}: invalid UTF-16 was replaced by U+FFFD", name(files, index)));
        }
    }
    Ok(())
}

fn read_whole(input: impl Read, index: usize, limit: usize, chunks: &mpsc::Sender<Chunk>) -> io::Result<()> {
    let mut bytes = Vec::new();
    let read = input.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    let line = if read > limit { Line::TooLong } else { Line::Text(bytes.into()) };
    // The receiver is gone only if the command has failed.
    let _ = chunks.blocking_send(Chunk { lines: vec![line], first: (index, 1) });
    Ok(())
}

fn read_pieces(
    mut input: impl Read,
    index: usize,
    splitter: &mut Splitter,
    chunks: &mpsc::Sender<Chunk>,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut number = 1;
    loop {
        let read = match input.read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            outcome => outcome?,
        };

        let lines = splitter.push(&chunk[..read]).map_err(io::Error::other)?;
        let input_chunk = Chunk { lines, first: (index, number) };
        number += input_chunk.lines.len() as u64;
        let is_receiver_gone = chunks.blocking_send(input_chunk).is_err();
        if is_receiver_gone || read == 0 {
            return Ok(());
        }
    }
}
