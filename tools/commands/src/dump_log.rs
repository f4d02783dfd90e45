//! `loggos dump-log`: the batches of segment files, including corrupt ones, without a broker.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use loggos_protocol::batch::{Batch, BatchView, Marker, Record, records, scan};
use loggos_runtime::terminal;

use crate::Failure;

/// Options of `loggos dump-log`.
#[derive(Args)]
pub struct Options {
    /// Segment files, for instance loggos-data/broker/orders-0/00000000000000000000.log
    #[arg(required = true)]
    files: Vec<PathBuf>,

    /// Print the records too
    #[arg(long)]
    records: bool,
}

/// Prints the files, and then fails if any is corrupt.
pub fn run(options: &Options) -> Result<(), Failure> {
    let mut out = terminal::Escaping(BufWriter::new(terminal::unescaped_stdout()));
    let mut corruptions = 0;
    for file in &options.files {
        corruptions += dump(file, options.records, &mut out)?;
    }
    out.flush()?;

    match corruptions {
        0 => Ok(()),
        1 => Err(Failure::Failed("found corruption at one position".to_owned())),
        several => Err(Failure::Failed(format!("found corruption at {several} positions"))),
    }
}

/// Prints one file, and returns the number of corruptions.
fn dump(file: &Path, with_records: bool, out: &mut impl Write) -> Result<usize, Failure> {
    let read = std::fs::read(file);
    let bytes = Bytes::from(read.map_err(|error| Failure::Failed(format!("{}: {error}", file.display())))?);
    writeln!(out, "{}", file.display())?;

    let mut corruptions = 0;
    let mut batches = 0u64;
    let mut count = 0i64;
    let mut scan = scan(&bytes);
    let broken = loop {
        match scan.next() {
            None => break None,
            Some(Err(error)) => break Some(error),
            Some(Ok(view)) => {
                batches += 1;
                count += i64::from(view.header.record_count);
                corruptions += dump_batch(&bytes, &view, with_records, out)?;
            }
        }
    };

    let rest = &bytes[scan.position()..];
    let position = scan.position();
    match broken {
        _ if rest.is_empty() => {}
        // Preallocated space.
        _ if rest.iter().all(|byte| *byte == 0) => {
            writeln!(out, "position {position}: {} zero bytes", rest.len())?
        }
        Some(error) => {
            corruptions += 1;
            writeln!(out, "position {position}: {error}; {} bytes from there on are not read", rest.len())?;
        }
        None => {
            corruptions += 1;
            writeln!(out, "position {position}: a batch that is cut to {} bytes", rest.len())?;
        }
    }

    writeln!(out, "{batches} batches, {count} records, {} bytes", bytes.len())?;
    Ok(corruptions)
}

fn dump_batch(
    file: &Bytes,
    view: &BatchView<'_>,
    with_records: bool,
    out: &mut impl Write,
) -> Result<usize, Failure> {
    let header = &view.header;
    let codec = header.compression().map_or_else(|error| error.to_string(), |codec| codec.to_string());
    let crc = view.check_crc();
    write!(
        out,
        "position {} offsets {}..{} count {} epoch {} codec {codec} bytes {} times {}..{}",
        view.position,
        header.base_offset,
        header.last_offset(),
        header.record_count,
        header.leader_epoch,
        view.bytes.len(),
        header.base_timestamp,
        header.max_timestamp,
    )?;

    if header.has_producer() {
        let id = header.producer_id;
        let epoch = header.producer_epoch;
        write!(out, " producer {id} epoch {epoch} sequence {}", header.base_sequence)?;
    }
    if header.is_transactional() {
        write!(out, " transactional")?;
    }
    if header.is_control() {
        write!(out, " control")?;
    }

    let batch = Batch::from_bytes(&file.slice_ref(view.bytes));
    if let Some(marker) = batch.as_ref().ok().and_then(Marker::of) {
        let outcome = if marker.committed { "COMMIT" } else { "ABORT" };
        write!(out, " {outcome} coordinator epoch {}", marker.coordinator_epoch)?;
    }
    match &crc {
        Ok(()) => writeln!(out, " crc ok")?,
        Err(error) => writeln!(out, " crc WRONG: {error}")?,
    }

    let mut corruptions = usize::from(crc.is_err());
    if with_records {
        let read = batch.and_then(|batch| records(&batch));
        let unreadable = read.as_ref().err().copied();
        for record in read.into_iter().flatten().chain(unreadable.map(Err)) {
            corruptions += usize::from(record.is_err());
            match record {
                Ok(record) => dump_record(&record, out)?,
                Err(error) => writeln!(out, "  {error}")?,
            }
        }
    }
    Ok(corruptions)
}

fn dump_record(record: &Record, out: &mut impl Write) -> io::Result<()> {
    let text = |bytes: &Option<Bytes>| {
        bytes.as_ref().map_or_else(|| "null".to_owned(), |bytes| format!("\"{}\"", bytes.escape_ascii()))
    };
    let key = text(&record.key);
    let value = text(&record.value);
    write!(out, "  offset {} time {} key {key} value {value}", record.offset, record.timestamp)?;
    for header in &record.headers {
        write!(out, " header {}={}", header.key_text(), text(&header.value))?;
    }
    writeln!(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};

    #[test]
    fn whole_batches_are_shown_and_corruption_is_reported() {
        let dir = tempfile::TempDir::new().expect("a directory");
        let file = dir.path().join("0.log");
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView { value: Some(b"hello\n"), ..RecordView::default() });
        let batch = builder.build().to_bytes();
        let show = |content: &[u8]| {
            std::fs::write(&file, content).expect("a file");
            let mut out = Vec::new();
            let corruptions = dump(&file, true, &mut out).expect("readable");
            (corruptions, String::from_utf8(out).expect("text"))
        };
        let (corruptions, text) = show(&[&batch[..], &batch, &[0; 100]].concat());
        assert_eq!(corruptions, 0, "{text}");
        assert!(
            text.contains("crc ok") && text.contains("value \"hello\\n\"") && text.contains("100 zero bytes")
        );
        assert!(text.contains("2 batches, 2 records"), "{text}");
        let mut flipped = batch.to_vec();
        *flipped.last_mut().expect("bytes") ^= 1;
        let (corruptions, text) = show(&flipped);
        assert!(corruptions > 0 && text.contains("crc WRONG"), "{text}");
        let (corruptions, text) = show(&batch[..batch.len() - 1]);
        assert!(corruptions == 1 && text.contains("cut to"), "{text}");
    }
}
