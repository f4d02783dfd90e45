//! `loggos produce`: one record for each line of files or of stdin. All are acknowledged before the command
//! exits.

use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use loggos_client::{ClientError, Delivery, Message, Producer};
use loggos_protocol::batch::RecordHeader;
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_runtime::options::{Bootstrap, ProducerOptions, pair, topic_name};
use tokio::sync::mpsc;

use crate::Failure;
use crate::input_lines::{Line, Splitter};

/// Chunks of input that wait to be sent.
const CHUNKS_AHEAD: usize = 4;
/// The size of one read.
const CHUNK_BYTES: usize = 256 * 1024;
/// Lines that were not written are listed up to this number; the rest are counted.
const LISTED_FAILURES: usize = 10;

/// Options of `loggos produce`.
#[derive(Args)]
pub struct Options {
    /// The topic
    #[arg(value_parser = topic_name)]
    topic: TopicName,

    /// Files to read; stdin when there's none. CR LF and byte-order marks are removed, and UTF-16 after one
    /// becomes UTF-8
    files: Vec<PathBuf>,

    /// Send everything to this partition; by default the key decides, or round robin
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,

    /// Use the text before this separator as the key
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,

    /// A header for each record; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    header: Vec<(String, String)>,

    /// Split at LF only and keep every other byte: CR, byte-order marks, UTF-16
    #[arg(long)]
    raw: bool,

    /// The largest record, 1 MiB by default; longer lines are skipped and listed at the end
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1024..=100 * 1024 * 1024))]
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
    read: u64,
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

pub async fn run(options: Options) -> Result<(), Failure> {
    let started = Instant::now();
    let bar = progress(&options.files)?;
    let cluster = options.bootstrap.cluster().await?;
    let mut config = options.producer.config(&cluster);
    if let Some(limit) = options.max_record_bytes {
        config.max_request_bytes = limit as usize;
        config.batch_bytes = config.batch_bytes.min(limit as usize);
    }
    let line_limit = config.max_request_bytes;
    let producer = Producer::with_security(config, cluster.security().clone());
    // Checks the topic first, so that a wrong name does not consume the input.
    producer.cluster().topic(&options.topic).await?;
    let (chunks, mut ahead) = mpsc::channel(CHUNKS_AHEAD);
    let (files, raw) = (options.files.clone(), options.raw);
    let reading = tokio::task::spawn_blocking(move || read_all(&files, line_limit, raw, &chunks));
    let mut tally = Tally::default();
    while let Some(input_chunk) = ahead.recv().await {
        bar.inc(input_chunk.read);
        send_lines(&producer, &options, line_limit, input_chunk, &mut tally).await?;
        tally.collect();
    }
    let input =
        reading.await.map_err(|error| Failure::Failed(format!("reading the input failed: {error}")))?;
    producer.close().await?;
    for (position, delivery) in std::mem::take(&mut tally.waiting) {
        tally.note(position, delivery.await);
    }
    bar.finish_and_clear();
    // Lines read before a file failed are written; the failure is still reported.
    let (summary, lines) = tally.failures(&options.files).unzip();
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

async fn send_lines(
    producer: &Producer,
    options: &Options,
    line_limit: usize,
    input_chunk: Chunk,
    tally: &mut Tally,
) -> Result<(), Failure> {
    let partition = options.partition.map(PartitionId::new);
    let header = |(key, value): &(String, String)| RecordHeader {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
    };
    let headers: Vec<RecordHeader> = options.header.iter().map(header).collect();
    for (number, line) in (input_chunk.first.1..).zip(input_chunk.lines) {
        let position = (input_chunk.first.0, number);
        tally.sent += 1;
        let Line::Text(line) = line else {
            tally.note::<()>(
                position,
                Err(format!("it is longer than {line_limit} bytes (--max-record-bytes)")),
            );
            continue;
        };
        let (key, value) = split_key(&line, options.key_separator.as_deref());
        let message = Message { key, value: Some(value), headers: headers.clone(), timestamp: None };
        tally.bytes += line.len() as u64;
        match producer.queue(&options.topic, partition, message).await {
            Ok(delivery) => tally.waiting.push_back((position, delivery)),
            // The next record may fit.
            Err(error @ ClientError::RecordTooLarge { .. }) => tally.note::<()>(position, Err(error)),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn split_key(line: &Bytes, separator: Option<&str>) -> (Option<Bytes>, Bytes) {
    let found = separator.and_then(|separator| {
        let separator = separator.as_bytes();
        let at = line.windows(separator.len()).position(|window| window == separator)?;
        Some((line.slice(..at), line.slice(at + separator.len()..)))
    });
    match found {
        Some((key, value)) => (Some(key), value),
        None => (None, line.clone()),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{input}: {error}")]
struct ReadError {
    input: String,
    #[source]
    error: io::Error,
}

/// Reads the files or stdin on a blocking thread, and stops early if the receiver is dropped.
fn read_all(
    files: &[PathBuf],
    line_limit: usize,
    raw: bool,
    chunks: &mpsc::Sender<Chunk>,
) -> Result<(), ReadError> {
    for index in 0..files.len().max(1) {
        let mut splitter = Splitter::new(line_limit, raw);
        let outcome = match files.get(index) {
            Some(file) => File::open(file).and_then(|file| read_pieces(file, index, &mut splitter, chunks)),
            None => read_pieces(io::stdin().lock(), index, &mut splitter, chunks),
        };
        outcome.map_err(|error| ReadError { input: name(files, index), error })?;
        if splitter.lossy {
            loggos_runtime::telemetry::complain(&format!(
                "{}: invalid UTF-16 was replaced by U+FFFD",
                name(files, index)
            ));
        }
    }
    Ok(())
}

fn read_pieces(
    mut input: impl Read,
    index: usize,
    splitter: &mut Splitter,
    chunks: &mpsc::Sender<Chunk>,
) -> io::Result<()> {
    let (mut chunk, mut number) = (vec![0; CHUNK_BYTES], 1);
    loop {
        let read = match input.read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            outcome => outcome?,
        };
        let lines = splitter.push(&chunk[..read]).map_err(io::Error::other)?;
        let input_chunk = Chunk { lines, first: (index, number), read: read as u64 };
        number += input_chunk.lines.len() as u64;
        if chunks.blocking_send(input_chunk).is_err() || read == 0 {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_precedes_the_first_separator() {
        let line = Bytes::from_static(b"k::v::w");
        assert_eq!(split_key(&line, Some("::")), (Some("k".into()), "v::w".into()));
        assert_eq!(split_key(&line, Some("#")), (None, line.clone()));
        assert_eq!(split_key(&line, None), (None, line));
    }
}
