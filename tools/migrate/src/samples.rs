//! Compares a partition with its copy by the checksums of a few records. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_mirror::GAP_HEADER;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_runtime::described_configs::DescribedConfigs;

use crate::model::{Offsets, Topic};

/// The offsets in one sample.
const LENGTH: i64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// Of the key, the value and the headers.
    checksum: u32,
    timestamp: Timestamp,
    is_tombstone: bool,
}

/// The committed records in a range of offsets.
pub type Sample = BTreeMap<Offset, Digest>;

/// `None` for the mirror's placeholder of an offset without a record.
pub fn digest(record: &Record) -> Option<Digest> {
    if record.headers.iter().any(|header| header.key == GAP_HEADER) {
        return None;
    }

    let headers = record.headers.iter().flat_map(|header| [Some(&header.key), header.value.as_ref()]);
    let mut hasher = crc32fast::Hasher::new();
    for field in [record.key.as_ref(), record.value.as_ref()].into_iter().chain(headers) {
        hasher.update(&field.map_or(u64::MAX, |bytes| bytes.len() as u64).to_be_bytes());
        hasher.update(field.map_or(&[][..], |bytes| &bytes[..]));
    }
    let is_tombstone = record.value.is_none();
    Some(Digest { checksum: hasher.finalize(), timestamp: record.timestamp, is_tombstone })
}

/// The beginning, middle and end of what both have, and the last offsets before a copy that starts later.
pub fn ranges(original: Offsets, copy: Offsets) -> Vec<Range<Offset>> {
    let end = original.stable.min(copy.stable);
    let start = original.start.max(copy.start).min(end);
    let middle = start.plus((end.raw() - start.raw()) / 2);

    let mut ranges = vec![start.plus(-LENGTH).max(original.start)..start];
    let mut covered = start;
    for first in [start, middle, end.plus(-LENGTH)] {
        let range = first.max(covered)..first.plus(LENGTH).min(end);
        covered = covered.max(range.end);
        ranges.push(range);
    }
    ranges.retain(|range| !range.is_empty());
    ranges
}

/// How a correct copy may differ from its original.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tolerance {
    is_compacted: bool,
    /// Whether the copy's broker sets timestamps.
    has_own_times: bool,
    /// Retention may have deleted the records up to this time.
    expired: Option<i64>,
}

impl Tolerance {
    pub fn of(copy: &Topic, now_ms: i64) -> Self {
        let by_time = copy.configs.limit("retention.ms").map(|ms| now_ms.saturating_sub(ms));
        Self {
            is_compacted: copy.is_compacted(),
            has_own_times: copy.configs.has_append_times(),
            expired: copy.configs.limit("retention.bytes").map(|_| i64::MAX).or(by_time),
        }
    }
}

/// The first offset at which a copy that starts at `copy_start` isn't the original. `is_last` says that the
/// sample reaches the original's end.
pub fn first_difference(
    original: &Sample,
    copy: &Sample,
    copy_start: Offset,
    is_last: bool,
    tolerance: Tolerance,
) -> Option<Offset> {
    let newest = if is_last { original.keys().next_back() } else { None };
    let differs = |offset: &&Offset| match (original.get(*offset), copy.get(*offset)) {
        (Some(here), Some(there)) => {
            here.checksum != there.checksum || (here.timestamp != there.timestamp && !tolerance.has_own_times)
        }
        (Some(here), None) => {
            let is_expired =
                **offset < copy_start && tolerance.expired.is_some_and(|time| here.timestamp.raw() <= time);
            // Each side compacts at its own time, but nothing supersedes the newest record.
            let is_superseded = tolerance.is_compacted && (here.is_tombstone || newest != Some(*offset));
            !is_expired && !is_superseded
        }
        (None, _) => !tolerance.is_compacted,
    };
    original.keys().chain(copy.keys()).filter(differs).min().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(records: &[(i64, &'static str)]) -> Sample {
        let entry = |&(offset, value): &(i64, &'static str)| {
            let offset = Offset::new(offset);
            let timestamp = Timestamp::new(100);
            let record =
                Record { offset, timestamp, key: None, value: Some(value.into()), headers: Vec::new() };
            (offset, digest(&record).expect("no placeholder"))
        };
        records.iter().map(entry).collect()
    }

    #[test]
    fn only_compaction_and_retention_excuse_a_missing_record() {
        let original = sample(&[(1, "a"), (2, "b")]);
        let compare = |copy: &[_], start, tolerance| {
            first_difference(&original, &sample(copy), Offset::new(start), true, tolerance).map(Offset::raw)
        };
        let strict = Tolerance::default();
        let compacted = Tolerance { is_compacted: true, ..Tolerance::default() };
        assert_eq!(compare(&[(1, "a"), (2, "b")], 0, strict), None);
        assert_eq!(compare(&[(1, "a"), (2, "x")], 0, compacted), Some(2));
        assert_eq!(compare(&[(0, "x"), (1, "a"), (2, "b")], 0, strict), Some(0));
        assert_eq!(compare(&[(2, "b")], 0, strict), Some(1));
        assert_eq!(compare(&[(2, "b")], 0, compacted), None);
        assert_eq!(compare(&[(1, "a")], 0, compacted), Some(2));
        assert_eq!(compare(&[(2, "b")], 2, Tolerance { expired: Some(100), ..strict }), None);
        assert_eq!(compare(&[(2, "b")], 2, Tolerance { expired: Some(99), ..strict }), Some(1));
    }

    #[test]
    fn samples_are_disjoint_lie_in_the_original_and_include_its_end() {
        let offsets = |start, end| Offsets {
            start: Offset::new(start),
            stable: Offset::new(end),
            end: Offset::new(end),
        };
        for end in 0..70 {
            for (start, copy_start) in (0..=end).flat_map(|start| [(start, 0), (0, start)]) {
                let ranges = ranges(offsets(start, end), offsets(copy_start, end));
                assert!(ranges.windows(2).all(|pair| pair[0].end <= pair[1].start));
                assert!(ranges.iter().all(|range| range.start.raw() >= start));
                assert_eq!(ranges.last().map(|range| range.end.raw()), (start < end).then_some(end));
            }
        }
    }
}
