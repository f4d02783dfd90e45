//! `loggos produce`: lines of files or of stdin, one record each, written when the command ends.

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
use tokio::sync::mpsc;

use crate::Failure;
use crate::input_lines::{Line, Splitter};
use crate::options::{Bootstrap, Sending, pair, topic_name};

/// Pieces of input that wait to be sent.
const PIECES_AHEAD: usize = 4;
/// Bytes asked of the input at a time.
const PIECE: usize = 256 * 1024;
/// Lines that were not written are listed up to this number; the rest are counted.
const LISTED_FAILURES: usize = 10;

/// Options of `loggos produce`.
#[derive(Args)]
pub struct Options {
    /// The topic
    #[arg(value_parser = topic_name)]
    topic: TopicName,

    /// Files to read; stdin when there's none. CR LF and byte-order marks are removed, and UTF-16 after one becomes UTF-8
    files: Vec<PathBuf>,

    /// Send everything to this partition; by default the key decides, or round robin
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,

    /// Take what stands in a line before this text as the key
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key_separator: Option<String>,

    /// A header for each record; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    header: Vec<(String, String)>,

    /// Split at LF only and keep every other byte: CR, byte-order marks, UTF-16
    #[arg(long)]
    raw: bool,

    /// The largest record, 1 MiB by default; longer lines are left out and listed at the end
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1024..=100 * 1024 * 1024))]
    max_record_bytes: Option<u32>,

    /// Say at the end how much was sent
    #[arg(long)]
    verbose: bool,

    #[command(flatten)]
    sending: Sending,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// The lines that one read has completed.
struct Piece {
    lines: Vec<Line>,
    first: Place,
    read: u64,
}

/// Where a line is: the index of its file, and its number from 1.
type Place = (usize, u64);

/// The outcomes of the records.
#[derive(Default)]
struct Tally {
    waiting: VecDeque<(Place, Delivery)>,
    sent: u64,
    bytes: u64,
    failed: u64,
    listed: Vec<(Place, String)>,
}

impl Tally {
    fn note<T>(&mut self, place: Place, outcome: Result<T, impl Display>) {
        if let Err(error) = outcome {
            self.failed += 1;
            if self.listed.len() < LISTED_FAILURES {
                self.listed.push((place, error.to_string()));
            }
        }
    }

    /// Takes the outcomes that are there, without waiting.
    fn collect(&mut self) {
        while let Some(&mut (place, ref mut delivery)) = self.waiting.front_mut()
            && let Some(outcome) = delivery.try_outcome()
        {
            self.waiting.pop_front();
            self.note(place, outcome);
        }
    }

    /// Which lines were not written and why, if any.
    fn failures(&mut self, files: &[PathBuf]) -> Option<(String, Vec<String>)> {
        self.listed.sort();
        let each = self
            .listed
            .iter()
            .map(|((file, line), why)| format!("{}, line {line}: {why}", name(files, *file)));
        let sentence = format!("{} of {} records were not written:", self.failed, self.sent);
        (self.failed > 0).then(|| (sentence, each.collect()))
    }
}

fn name(files: &[PathBuf], index: usize) -> String {
    files.get(index).map_or_else(|| "stdin".to_owned(), |file| file.display().to_string())
}

/// Runs the command.
pub async fn run(options: Options) -> Result<(), Failure> {
    let started = Instant::now();
    let bar = progress(&options.files)?;
    let cluster = options.bootstrap.cluster().await?;
    let mut config = options.sending.config(&cluster);
    if let Some(limit) = options.max_record_bytes {
        config.max_request_bytes = limit as usize;
        config.batch_bytes = config.batch_bytes.min(limit as usize);
    }
    let line_limit = config.max_request_bytes;
    let producer = Producer::with_security(config, cluster.security().clone());
    // The topic is looked at before anything is read: a wrong name shall not swallow the input.
    producer.cluster().topic(&options.topic).await?;
    let (pieces, mut ahead) = mpsc::channel(PIECES_AHEAD);
    let (files, raw) = (options.files.clone(), options.raw);
    let reading = tokio::task::spawn_blocking(move || read_all(&files, line_limit, raw, &pieces));
    let mut tally = Tally::default();
    while let Some(piece) = ahead.recv().await {
        bar.inc(piece.read);
        send_lines(&producer, &options, line_limit, piece, &mut tally).await?;
        tally.collect();
    }
    let input =
        reading.await.map_err(|error| Failure::Failed(format!("reading the input failed: {error}")))?;
    producer.close().await?;
    for (place, delivery) in std::mem::take(&mut tally.waiting) {
        tally.note(place, delivery.await);
    }
    bar.finish_and_clear();
    // Lines read before a file failed are written; the failure is still reported.
    let (sentence, lines) = tally.failures(&options.files).unzip();
    let failures: Vec<String> = input.err().into_iter().chain(sentence).collect();
    if !failures.is_empty() {
        return Err(Failure::Listed(failures.join("; "), lines.unwrap_or_default()));
    }
    if options.verbose {
        let seconds = started.elapsed().as_secs_f64();
        writeln!(io::stderr(), "{} records of {} bytes written in {seconds:.1} s", tally.sent, tally.bytes)?;
    }
    Ok(())
}

/// A bar over the files' sizes; hidden where it has no place.
fn progress(files: &[PathBuf]) -> Result<ProgressBar, Failure> {
    if files.is_empty() {
        return Ok(ProgressBar::hidden());
    }
    let mut total = 0;
    for file in files {
        let metadata = std::fs::metadata(file);
        total += metadata.map_err(|error| Failure::Refused(format!("{}: {error}", file.display())))?.len();
    }
    Ok(loggos_runtime::progress::bytes(total))
}

async fn send_lines(
    producer: &Producer,
    options: &Options,
    line_limit: usize,
    piece: Piece,
    tally: &mut Tally,
) -> Result<(), Failure> {
    let partition = options.partition.map(PartitionId::new);
    let header = |(key, value): &(String, String)| RecordHeader {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
    };
    let headers: Vec<RecordHeader> = options.header.iter().map(header).collect();
    for (number, line) in (piece.first.1..).zip(piece.lines) {
        let place = (piece.first.0, number);
        tally.sent += 1;
        let Line::Text(line) = line else {
            tally
                .note::<()>(place, Err(format!("it is longer than {line_limit} bytes (--max-record-bytes)")));
            continue;
        };
        let (key, value) = split_key(&line, options.key_separator.as_deref());
        let message = Message { key, value: Some(value), headers: headers.clone(), timestamp: None };
        tally.bytes += line.len() as u64;
        match producer.queue(&options.topic, partition, message).await {
            Ok(delivery) => tally.waiting.push_back((place, delivery)),
            // The next record may fit.
            Err(error @ ClientError::RecordTooLarge { .. }) => tally.note::<()>(place, Err(error)),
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

/// Reads the files, or stdin, on a thread of its own; ends early when nobody takes the pieces any more.
fn read_all(
    files: &[PathBuf],
    line_limit: usize,
    raw: bool,
    pieces: &mpsc::Sender<Piece>,
) -> Result<(), String> {
    for index in 0..files.len().max(1) {
        let mut splitter = Splitter::new(line_limit, raw);
        let outcome = match files.get(index) {
            Some(file) => File::open(file).and_then(|file| read_pieces(file, index, &mut splitter, pieces)),
            None => read_pieces(io::stdin().lock(), index, &mut splitter, pieces),
        };
        outcome.map_err(|error| format!("{}: {error}", name(files, index)))?;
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
    pieces: &mpsc::Sender<Piece>,
) -> io::Result<()> {
    let (mut chunk, mut number) = (vec![0; PIECE], 1);
    loop {
        let read = match input.read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            outcome => outcome?,
        };
        let lines = splitter.push(&chunk[..read]).map_err(io::Error::other)?;
        let piece = Piece { lines, first: (index, number), read: read as u64 };
        number += piece.lines.len() as u64;
        if pieces.blocking_send(piece).is_err() || read == 0 {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_stands_before_the_first_separator() {
        let line = Bytes::from_static(b"k::v::w");
        assert_eq!(split_key(&line, Some("::")), (Some("k".into()), "v::w".into()));
        assert_eq!(split_key(&line, Some("#")), (None, line.clone()));
        assert_eq!(split_key(&line, None), (None, line));
    }
}
