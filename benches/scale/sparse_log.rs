//! Writes a valid log of any size that takes next to no disk, in the formats of docs/internals/formats.md.
//!
//! It alternates a small *marker* record, whose time rises, with a *filler* record of zeros, which are a hole
//! in the file.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use serde_json::{Value, json};

use crate::Outcome;

const FILLER_BYTES: usize = 32 << 20;
/// A filler's payload is all zeros from here on.
const FILLER_PREFIX: usize = 32;
/// Markers in a segment of 1 GiB.
pub const MARKERS: i64 = 32;
const INDEX_SEAL_MAGIC: u32 = 0x4c47_4958;

/// A log of `segments` GiB whose first record has the time `since`.
pub struct SparseLog {
    pub segments: i64,
    pub since: Timestamp,
}

impl SparseLog {
    /// The offset and the time of a marker.
    pub fn marker(&self, number: i64) -> (Offset, Timestamp) {
        (Offset::new(2 * number), Timestamp::new(self.since.raw() + number))
    }

    /// Fills the only log of a stopped broker, which must be empty and lie in `dir`.
    pub fn write(&self, dir: &Path) -> Outcome {
        let filler = batch_of(&vec![0; FILLER_BYTES], self.since);
        let (mut times, mut active) = (Vec::new(), (0, 0));
        for first in (0..self.segments).map(|segment| segment * MARKERS) {
            let (base, time) = self.marker(first);
            active = (base.raw(), self.write_segment(dir, first, &filler)?);
            times.push([base.raw(), time.raw(), self.marker(first + MARKERS - 1).1.raw()]);
        }
        let path = dir.with_file_name("checkpoint");
        let mut checkpoint: Value =
            serde_json::from_str(fs::read_to_string(&path)?.lines().next().unwrap_or(""))?;
        let log = &mut checkpoint["logs"][0];
        log["end"] = json!(self.marker(self.segments * MARKERS).0.raw());
        (log["active"], log["active_len"], log["times"]) = (json!(active.0), json!(active.1), json!(times));
        let text = format!("{checkpoint}\n");
        Ok(fs::write(path, format!("{text}{:08x}\n", crc32fast::hash(text.as_bytes())))?)
    }

    /// Writes the segment that begins with marker `first`, and its index. Returns its length.
    fn write_segment(&self, dir: &Path, first: i64, filler: &Batch) -> Outcome<u32> {
        let base = self.marker(first).0.raw();
        let file = File::create(dir.join(format!("{base:020}.log")))?;
        let (mut index, mut len) = (Vec::new(), 0_u32);
        for (offset, time) in (first..first + MARKERS).map(|number| self.marker(number)) {
            index.extend(u32::try_from(offset.raw() - base)?.to_be_bytes());
            index.extend(len.to_be_bytes());
            index.extend(if len == 0 { i64::MIN } else { time.raw() - 1 }.to_be_bytes());
            for (batch, offset) in [(&batch_of(b"marker", time), offset), (filler, offset.next())] {
                let mut header = batch.header;
                (header.base_offset, header.leader_epoch) = (offset, LeaderEpoch::new(0));
                let payload = &batch.payload[..batch.payload.len().min(FILLER_PREFIX)];
                file.write_all_at(&[&header.encode()[..], payload].concat(), len.into())?;
                len += u32::try_from(batch.len())?;
            }
        }
        file.set_len(len.into())?;
        if first + MARKERS < self.segments * MARKERS {
            let seal = [INDEX_SEAL_MAGIC, MARKERS as u32, crc32fast::hash(&index), len];
            index.extend(seal.into_iter().flat_map(u32::to_be_bytes));
        }
        fs::write(dir.join(format!("{base:020}.index")), index)?;
        Ok(len)
    }
}

fn batch_of(value: &[u8], timestamp: Timestamp) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&RecordView { key: None, value: Some(value), headers: &[], timestamp });
    builder.build()
}
