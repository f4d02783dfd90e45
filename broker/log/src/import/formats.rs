//! Parses the small files in Kafka's log directories. Numbers in the binary files are big-endian. Pure.
//!
//! | File | Content |
//! |---|---|
//! | `*-checkpoint` | Lines: version 0, a count, then `topic partition offset` or `epoch offset` |
//! | `partition.metadata` | `version: 0`, `topic_id: …` |
//! | `<offset>.snapshot` | Version 1, the CRC-32C of the rest, a count, and each producer's state before that offset |
//! | `<base>.txnindex` | For each abort marker: version 0, producer id, first offset, the marker's offset, last stable offset |

use std::collections::BTreeMap;
use std::str::FromStr;

use bytes::Buf;
use loggos_protocol::ids::{
    LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId, TopicName,
};

use crate::producers::{
    AbortedTransaction, BatchMetadata, LastMarker, NO_SEQUENCE, OpenTransaction, ProducerState,
};

/// The highest offset that an import accepts. It is far from the end of `i64`, so that sums of offsets don't
/// overflow.
pub(super) const OFFSET_MAX: Offset = Offset::new(i64::MAX / 2);
const PRODUCER_LEN: usize = 46;
const ABORTED_LEN: usize = 34;

/// Why one of Kafka's small files can't be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KafkaFileError {
    Version(i64),
    Corrupt,
}

/// The entries of one of Kafka's offset checkpoint files.
pub(super) type CheckpointOffsets = BTreeMap<(TopicName, PartitionId), Offset>;
/// The producer states in one of Kafka's producer snapshots.
pub(super) type KafkaProducerStates = BTreeMap<ProducerId, ProducerState>;

/// The kind of a subdirectory in Kafka's log directory, as its name shows.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DirName {
    Replica(TopicName, PartitionId),
    /// A deleted or stray replica, or the unfinished copy of a replica that moves between log directories.
    Leftover,
    Other,
}

pub(super) fn dir_name(name: &str) -> DirName {
    let is_legal = |topic: &str| {
        !topic.is_empty() && topic.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    match name.rsplit_once('-').filter(|(topic, _)| is_legal(topic)) {
        Some((_, "delete" | "future" | "stray")) => DirName::Leftover,
        Some((topic, number)) => match number.parse::<i32>() {
            Ok(partition) if partition.to_string() == number => {
                DirName::Replica(TopicName::new(topic), PartitionId::new(partition))
            }
            _ => DirName::Other,
        },
        None => DirName::Other,
    }
}

fn number<T: FromStr>(text: &str) -> Result<T, KafkaFileError> {
    text.trim().parse().map_err(|_| KafkaFileError::Corrupt)
}

fn offset(text: &str) -> Result<Offset, KafkaFileError> {
    let found = Offset::new(number::<i64>(text)?.max(0));
    if found <= OFFSET_MAX { Ok(found) } else { Err(KafkaFileError::Corrupt) }
}

const fn check_version(version: i64, known: i64) -> Result<(), KafkaFileError> {
    if version == known { Ok(()) } else { Err(KafkaFileError::Version(version)) }
}

/// Splits the entries of a checkpoint file into their fields. An empty file is valid, because Kafka creates
/// these files empty.
fn entries<const FIELDS: usize>(bytes: &[u8]) -> Result<Vec<[&str; FIELDS]>, KafkaFileError> {
    let mut lines = str::from_utf8(bytes).map_err(|_| KafkaFileError::Corrupt)?.lines();
    let Some(version) = lines.next() else { return Ok(Vec::new()) };
    check_version(number(version)?, 0)?;

    let count: usize = lines.next().map_or(Ok(0), number)?;
    let entries = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().try_into().ok());
    entries
        .collect::<Option<Vec<_>>>()
        .filter(|entries| entries.len() == count)
        .ok_or(KafkaFileError::Corrupt)
}

pub(super) fn offsets(bytes: &[u8]) -> Result<CheckpointOffsets, KafkaFileError> {
    let entries = entries::<3>(bytes)?.into_iter().map(|[topic, partition, found]| {
        Ok(((TopicName::new(topic), PartitionId::new(number(partition)?)), offset(found)?))
    });
    entries.collect()
}

pub(super) fn epochs(bytes: &[u8]) -> Result<Vec<(LeaderEpoch, Offset)>, KafkaFileError> {
    let entries = entries::<2>(bytes)?.into_iter();
    let epochs: Vec<(LeaderEpoch, Offset)> = entries
        .map(|[epoch, start]| Ok((LeaderEpoch::new(number(epoch)?), offset(start)?)))
        .collect::<Result<_, KafkaFileError>>()?;
    let rises = epochs.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1);
    if rises { Ok(epochs) } else { Err(KafkaFileError::Corrupt) }
}

/// The topic id in `partition.metadata`. The file is empty if Kafka crashed while it created the partition.
pub(super) fn topic_id(bytes: &[u8]) -> Result<Option<TopicId>, KafkaFileError> {
    if bytes.is_empty() {
        return Ok(None);
    }

    let mut lines = str::from_utf8(bytes).map_err(|_| KafkaFileError::Corrupt)?.lines();
    let mut value =
        |key: &str| lines.next().and_then(|line| line.strip_prefix(key)).ok_or(KafkaFileError::Corrupt);
    check_version(number(value("version:")?)?, 0)?;
    TopicId::parse(value("topic_id:")?.trim()).map(Some).ok_or(KafkaFileError::Corrupt)
}

/// Parses the producer snapshot for offset `end`. All producers count as last seen `now`.
pub(super) fn producers(
    mut bytes: &[u8],
    end: Offset,
    now: Timestamp,
) -> Result<KafkaProducerStates, KafkaFileError> {
    // A crash can leave a snapshot file filled with zeros.
    if bytes.len() < 10 || bytes.starts_with(&[0, 0]) {
        return Err(KafkaFileError::Corrupt);
    }
    check_version(bytes.get_i16().into(), 1)?;

    let crc = bytes.get_u32();
    let is_intact = u64::from(crc) == crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes);
    let count = bytes.get_u32() as usize;
    if !is_intact || count.checked_mul(PRODUCER_LEN) != Some(bytes.len()) {
        return Err(KafkaFileError::Corrupt);
    }

    let states = bytes.as_chunks::<PRODUCER_LEN>().0.iter().map(|entry| producer(entry, end, now));
    states.collect::<Option<_>>().ok_or(KafkaFileError::Corrupt)
}

/// Decodes one producer's entry in Kafka's snapshot for offset `end`. The entry must have exactly
/// `PRODUCER_LEN` bytes, so that no read runs out. Kafka stores -1 for a missing batch, marker or
/// transaction. `None` if the entry is invalid, such as with an offset at or after `end`.
fn producer(mut entry: &[u8], end: Offset, now: Timestamp) -> Option<(ProducerId, ProducerState)> {
    let id = ProducerId::new(entry.get_i64());
    let epoch = ProducerEpoch::new(entry.get_i16());
    let last = Sequence::new(entry.get_i32());
    let last_offset = entry.get_i64();
    let delta = entry.get_i32();
    let timestamp = entry.get_i64();
    let coordinator_epoch = entry.get_i32();
    let first_offset = entry.get_i64();
    if last_offset >= end.raw() || first_offset >= end.raw() || delta < 0 {
        return None;
    }

    let batch = (last_offset >= 0 && last.raw() >= 0).then(|| BatchMetadata {
        // Sequences wrap around to 0.
        first: Sequence::new((last.raw() - delta) & i32::MAX),
        last,
        base_offset: Offset::new(last_offset - i64::from(delta)),
        last_offset: Offset::new(last_offset),
        timestamp: Timestamp::new(timestamp),
    });
    let transaction = (first_offset >= 0)
        .then_some(OpenTransaction { first_offset: Offset::new(first_offset), since: now });

    // Kafka's snapshot doesn't store the offset of the producer's last transaction marker, so estimate it:
    // just before the producer's open transaction, or else just after its last batch.
    let offset = Offset::new(if first_offset >= 0 { first_offset - 1 } else { last_offset.max(-1) + 1 });
    let last_marker = (coordinator_epoch >= 0).then_some(LastMarker {
        offset,
        coordinator_epoch,
        ended_earlier_epoch: false,
    });

    let next_sequence = batch.map_or(NO_SEQUENCE, |batch| batch.last.plus(1));
    let batches = batch.into_iter().collect();
    Some((id, ProducerState { epoch, next_sequence, batches, seen: now, transaction, last_marker }))
}

/// Parses the `.txnindex` of a segment with these offsets.
pub(super) fn aborted(
    bytes: &[u8],
    offsets: std::ops::Range<Offset>,
) -> Result<Vec<AbortedTransaction>, KafkaFileError> {
    let mut from = offsets.start;
    let entries = bytes.chunks(ABORTED_LEN).map(|mut entry| {
        check_version(entry.try_get_i16().map_err(|_| KafkaFileError::Corrupt)?.into(), 0)?;
        if entry.len() < ABORTED_LEN - 2 {
            return Err(KafkaFileError::Corrupt);
        }

        let producer_id = ProducerId::new(entry.get_i64());
        let first_offset = Offset::new(entry.get_i64());
        let last_offset = Offset::new(entry.get_i64());
        if !(from..offsets.end).contains(&last_offset) || !(Offset::ZERO..last_offset).contains(&first_offset)
        {
            return Err(KafkaFileError::Corrupt);
        }

        from = last_offset.next();
        Ok(AbortedTransaction { producer_id, first_offset, last_offset })
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_told_apart_by_their_names() {
        let replica =
            |topic: &str, partition| DirName::Replica(TopicName::new(topic), PartitionId::new(partition));
        assert_eq!(dir_name("a-b.c-12"), replica("a-b.c", 12));
        assert_eq!(dir_name("to-delete-0"), replica("to-delete", 0));
        for suffix in ["delete", "future", "stray"] {
            assert_eq!(dir_name(&format!("a-0.0123abcd-{suffix}")), DirName::Leftover);
        }
        for other in ["lost+found", "remote-log-index-cache", "a-01", "a-+1", "-1"] {
            assert_eq!(dir_name(other), DirName::Other, "{other}");
        }
    }

    #[test]
    fn unknown_versions_are_named() {
        assert_eq!(offsets(b"1\n0\n"), Err(KafkaFileError::Version(1)));
        assert_eq!(epochs(b"2\n0\n"), Err(KafkaFileError::Version(2)));
        assert_eq!(topic_id(b"version: 3\ntopic_id: x"), Err(KafkaFileError::Version(3)));
        assert_eq!(
            producers(&[0, 4, 0, 0, 0, 0, 0, 0, 0, 0], Offset::ZERO, Timestamp::NONE),
            Err(KafkaFileError::Version(4))
        );
        assert_eq!(aborted(&[0, 5, 0], Offset::ZERO..Offset::ZERO), Err(KafkaFileError::Version(5)));
    }

    #[test]
    fn a_checkpoint_must_have_all_its_entries() {
        assert_eq!(
            offsets(b"0\n1\nt 3 7\n").map(|found| found.into_values().collect()),
            Ok(vec![Offset::new(7)])
        );
        assert_eq!(offsets(b"0\n2\nt 3 7\n"), Err(KafkaFileError::Corrupt));
        assert_eq!(offsets(b""), Ok(CheckpointOffsets::new()));
    }
}
