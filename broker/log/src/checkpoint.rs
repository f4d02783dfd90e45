//! The checkpoint file of a log directory: the position from which recovery replays the journal (the
//! write-ahead log that the directory's partitions share), and each log's state at that position. One file
//! covers all logs, and is replaced atomically. The file has a line of JSON and a line with the checksum.

use std::io;
use std::ops::Range;
use std::path::Path;

use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, ProducerId, Timestamp, TopicId, TopicName};
use loggos_storage::disk::{Disk, OpenMode, ReplaceOptions};
use loggos_storage::journal::Lsn;
use serde::{Deserialize, Serialize};

use crate::LogId;
use crate::compaction_plan::CompactionProgress;
use crate::integrity::KnownCorruption;
use crate::producers::{InlineProducer, ProducerFileId};

pub(super) const FILE: &str = "checkpoint";
pub(super) const TEMPORARY_FILE: &str = "checkpoint.new";
const VERSION: u32 = 1;
/// The checkpoint's version number in a log directory that is one of a broker's several, which
/// [`SHARED_FILE`] marks. The format is that of `VERSION`. The higher number makes older releases refuse the
/// directory, which they would mistake for all of the broker's data.
const SHARED_VERSION: u32 = 2;
/// An empty file that marks a log directory which is, or was, one of a broker's several log directories.
const SHARED_FILE: &str = "shared";
/// The length of the checkpoint file's last line, which is the CRC as eight hexadecimal digits and a line
/// feed.
const CRC_LINE_BYTES: usize = 9;
/// Every checkpoint file has its `version` and `lsn` fields within this many bytes from its start, so that
/// they can be read without parsing the whole file.
const HEAD_BYTES: usize = 56;
/// The checkpoint file is written in pieces of about this size, so that its whole text is never in memory.
const PIECE_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    version: u32,
    /// The journal position at which replay begins.
    #[serde(with = "hex_lsn")]
    pub lsn: Lsn,
    /// The state of each log. This must stay the last field: `write` serializes a checkpoint with an empty
    /// list, and inserts the logs' states before the closing `]}`.
    pub logs: Vec<LogCheckpoint>,
}

/// The field that the checkpoints of all versions have, for recognising a newer format.
#[derive(Deserialize)]
struct CheckpointVersion {
    version: u32,
}

#[derive(Debug, thiserror::Error)]
#[error("the checkpoint has a newer version")]
pub(super) struct NewerVersion;

/// One log's state in a checkpoint. All records below `end` are durable in the log's segments.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LogCheckpoint {
    pub topic: String,
    pub topic_id: String,
    pub partition: PartitionId,
    pub incarnation: u64,
    pub start: Offset,
    pub end: Offset,
    /// The journal position at which this log's state was captured, which may lie after the checkpoint's
    /// `lsn`. The state already includes the log's journal entries before this position. So replay must not
    /// repeat a truncation among those entries, nor look for the batches that the truncation removed.
    #[serde(with = "hex_lsn", default, skip_serializing_if = "is_unset")]
    pub since: Lsn,
    /// The active segment's base offset. `active_len` is that segment's length up to offset `end`.
    pub active: Offset,
    pub active_len: u64,
    #[serde(default, skip_serializing_if = "CompactionProgress::is_initial")]
    pub compaction: CompactionProgress,
    /// For each segment: the base offset, the first timestamp and the maximum timestamp.
    pub times: Vec<(Offset, Option<Timestamp>, Timestamp)>,
    /// The base offsets of the segments whose timestamps an older version of Loggos took from the batch
    /// headers alone, and whose records were not scanned yet. That version doesn't write this field, so its
    /// absence means all segments.
    #[serde(default)]
    pub untimed: Option<Vec<Offset>>,
    /// The length of each segment in `times`. Absent in a checkpoint of an earlier version.
    #[serde(default)]
    pub lengths: Vec<u64>,
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// The offset from which each batch has exactly the leader epoch that `epochs` gives. If absent, that
    /// offset is `end`.
    #[serde(default)]
    pub exact_epochs_from: Option<Offset>,
    #[serde(default, skip_serializing_if = "KnownCorruption::is_sound")]
    pub integrity: KnownCorruption,
    /// The state of each producer, stored inline. Empty if the state is in the file `producer_snapshot`
    /// instead.
    pub producers: Vec<(ProducerId, InlineProducer)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producer_snapshot: Option<ProducerFileId>,
    /// Set if the producer state is incomplete: the state was built only from the batches from this offset
    /// on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producers_from: Option<Offset>,
    /// The last leader epoch in which this replica was given a batch with `acks=1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acks_one_epoch: Option<LeaderEpoch>,
    /// This replica has acknowledged no record with `acks=1` from this offset on. Only a clean stop records
    /// the offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acks_one_end: Option<Offset>,
}

impl LogCheckpoint {
    /// The first and the maximum timestamp of the segment that covers `offsets`, and whether those timestamps
    /// were read from the records rather than from the batch headers alone. Compaction may have merged
    /// several segments into that segment since this checkpoint, so their entries in `times` are combined.
    pub(super) fn times_of(&self, offsets: Range<Offset>) -> (Option<Timestamp>, Timestamp, bool) {
        let index = |offset| self.times.partition_point(|(base, ..)| *base < offset);
        let parts = &self.times[index(offsets.start)..index(offsets.end)];
        let is_timed =
            |untimed: &Vec<Offset>| parts.iter().all(|(base, ..)| untimed.binary_search(base).is_err());
        (
            parts.iter().find_map(|(_, first, _)| *first),
            parts.iter().map(|(.., max)| *max).max().unwrap_or(Timestamp::NONE),
            self.untimed.as_ref().is_some_and(is_timed),
        )
    }

    pub(super) fn id(&self) -> Option<LogId> {
        Some(LogId {
            topic_id: TopicId::parse(&self.topic_id)?,
            topic: TopicName::new(self.topic.as_str()),
            partition: self.partition,
            incarnation: self.incarnation,
        })
    }
}

fn is_unset(lsn: &Lsn) -> bool {
    *lsn == Lsn::default()
}

/// A position in the journal, as 32 hexadecimal digits.
mod hex_lsn {
    use loggos_storage::journal::Lsn;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(lsn: &Lsn, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{:032x}", u128::from_be_bytes(lsn.to_bytes())))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Lsn, D::Error> {
        let text = String::deserialize(deserializer)?;
        let number = u128::from_str_radix(&text, 16).map_err(D::Error::custom)?;
        Ok(Lsn::from_bytes(number.to_be_bytes()))
    }
}

impl Checkpoint {
    /// Writes a checkpoint atomically: a crash leaves either the new checkpoint or the previous checkpoint.
    pub(super) fn write<'a>(
        disk: &dyn Disk,
        dir: &Path,
        lsn: Lsn,
        logs: impl IntoIterator<Item = &'a LogCheckpoint>,
    ) -> io::Result<()> {
        let version = if disk.exists(&dir.join(SHARED_FILE))? { SHARED_VERSION } else { VERSION };
        let temporary = dir.join(TEMPORARY_FILE);
        let options = ReplaceOptions { temporary: Some(&temporary), ..ReplaceOptions::default() };
        let mut logs = logs.into_iter();

        // The caller next lets the journal discard its entries before `lsn`, so both the checkpoint's content
        // and its rename must be durable on return.
        disk.replace_with(&dir.join(FILE), options, &mut |file| {
            let mut crc = crc32fast::Hasher::new();

            // Serialize a checkpoint without logs, and cut off its closing `]}`. The logs' states are then
            // appended one at a time, so that the whole text is never in memory.
            let mut text = serde_json::to_vec(&Self { version, lsn, logs: Vec::new() })?;
            let closing_brackets = text.split_off(text.len() - "]}".len());
            for (at, log) in logs.by_ref().enumerate() {
                if at > 0 {
                    text.push(b',');
                }
                // Replay skips a log's journal entries before `since`. Replay only begins at `lsn`, so a
                // `since` up to `lsn` has no effect, and is left out of the file.
                if log.since <= lsn && !is_unset(&log.since) {
                    serde_json::to_writer(
                        &mut text,
                        &LogCheckpoint { since: Lsn::default(), ..log.clone() },
                    )?;
                } else {
                    serde_json::to_writer(&mut text, log)?;
                }

                if text.len() >= PIECE_BYTES {
                    crc.update(&text);
                    file.write_all(&text)?;
                    text.clear();
                }
            }

            text.extend(closing_brackets);
            text.push(b'\n');
            crc.update(&text);
            text.extend(format!("{:08x}\n", crc.finalize()).bytes());
            file.write_all(&text)
        })
    }

    /// Marks the log directory as one of a broker's several log directories. Later checkpoints then get
    /// `SHARED_VERSION`, so that older releases refuse the directory.
    pub(super) fn mark_shared(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        disk.open(&dir.join(SHARED_FILE), OpenMode { create: true, ..OpenMode::default() })?;
        disk.sync_dir(dir)
    }

    /// Writes the last checkpoint again, with the current version.
    pub(super) fn rewrite(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        // If there is no checkpoint, write an empty checkpoint. That changes nothing for recovery, which
        // replays the whole journal in both cases.
        let last = Self::read(disk, dir)?.unwrap_or_default();
        Self::write(disk, dir, last.lsn, &last.logs)
    }

    /// Whether the checkpoint is intact and older than the journal position `position`. The whole file is
    /// read only if its first bytes say that it is older.
    pub(super) fn is_before(disk: &dyn Disk, dir: &Path, position: Lsn) -> bool {
        let claimed = || {
            let file =
                disk.open(&dir.join(FILE), OpenMode { read_only: true, ..OpenMode::default() }).ok()?;
            let mut head = [0; HEAD_BYTES];
            file.read_exact_at(&mut head, 0).ok()?;

            let digits = str::from_utf8(&head).ok()?.split_once(r#""lsn":""#)?.1.split_once('"')?.0;
            Some(Lsn::from_bytes(u128::from_str_radix(digits, 16).ok()?.to_be_bytes()))
        };
        claimed().is_some_and(|lsn| lsn < position)
            && Self::read(disk, dir)
                .is_ok_and(|read| read.is_some_and(|checkpoint| checkpoint.lsn < position))
    }

    /// Reads the checkpoint, or returns `None` if there is no file. A corrupt file is `InvalidData`. An
    /// intact file of a later format gives an error that wraps [`NewerVersion`].
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(FILE);
        if !disk.exists(&path)? {
            return Ok(None);
        }

        let file = disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() })?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_exact_with_retries(&mut bytes, 0)?;

        let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "the checkpoint is corrupt");
        let (text, crc) =
            bytes.split_at_checked(bytes.len().saturating_sub(CRC_LINE_BYTES)).ok_or_else(corrupt)?;
        if format!("{:08x}\n", crc32fast::hash(text)).as_bytes() != crc {
            return Err(corrupt());
        }

        match serde_json::from_slice::<Self>(text) {
            Ok(checkpoint) if (VERSION..=SHARED_VERSION).contains(&checkpoint.version) => {
                Ok(Some(checkpoint))
            }
            _ if serde_json::from_slice::<CheckpointVersion>(text)?.version > SHARED_VERSION => {
                Err(io::Error::other(NewerVersion))
            }
            _ => Err(corrupt()),
        }
    }
}
