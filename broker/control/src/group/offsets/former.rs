//! Logs the former values of offsets that are reset, deleted or expired, so that an operator can restore them
//! with `loggos group reset-offsets --from-file`.

use loggos_protocol::ids::{GroupId, Offset};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::sentences::{FORMER_OFFSETS, FORMER_OFFSETS_TARGET};
use loggos_registry::clock;

use crate::group::TopicNamePartition;

/// Limits the offsets per log line, so that journald and most log collectors accept the line.
const ENTRIES_PER_LINE: usize = 200;

/// Why a group's offsets were replaced or removed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OffsetChangeCause {
    Reset,
    /// An OffsetCommit that names no group member, and lacks the tagged field with which Loggos's tools mark
    /// a reset. Kafka's tools and standalone consumers send such commits.
    OutsideCommit,
    Deletion,
    Expiry,
}

/// Logs the committed offsets in `records`, which are about to be replaced or deleted, so that an operator
/// can restore them. Skips records without a committed offset.
pub(crate) fn log_records(
    group: &GroupId,
    cause: OffsetChangeCause,
    records: impl IntoIterator<Item = (TopicNamePartition, OffsetRecord)>,
) {
    let committed = records.into_iter().filter(|(_, record)| record.offset.raw() >= 0);
    log_offsets(group, cause, committed.map(|(partition, record)| (partition, record.offset)));
}

/// Logs a group's offsets that are about to be replaced or deleted. All log lines of one call have the same
/// timestamp in their `at` field, which shows that they belong together.
pub(crate) fn log_offsets(
    group: &GroupId,
    cause: OffsetChangeCause,
    offsets: impl Iterator<Item = (TopicNamePartition, Offset)>,
) {
    let cause = match cause {
        OffsetChangeCause::Reset => "reset",
        OffsetChangeCause::OutsideCommit => "commit from outside",
        OffsetChangeCause::Deletion => "deletion",
        OffsetChangeCause::Expiry => "expiry",
    };
    let at = clock::now().raw();
    let entries = offsets.map(|((topic, partition), offset)| format!("{topic},{partition},{offset}"));

    for line in Vec::from_iter(entries).chunks(ENTRIES_PER_LINE) {
        let offsets = line.join(" ");
        tracing::info!(
            target: FORMER_OFFSETS_TARGET,
            reserved = tracing::field::Empty,
            cause,
            at,
            offsets = offsets.as_str(),
            group = group.as_str(),
            "{FORMER_OFFSETS}"
        );
    }
}
