//! The compaction part of `loggos topic describe`: one row per replica.

use std::collections::BTreeMap;
use std::io::{self, Write};

use loggos_protocol::ids::{BrokerId, PartitionId};
use loggos_protocol::kafka::compaction::CompactionStatus;
use loggos_registry::clock;

use crate::table;

/// The status of each replica.
pub type Statuses = BTreeMap<(PartitionId, BrokerId), CompactionStatus>;

pub fn print(out: &mut impl Write, statuses: &Statuses) -> io::Result<()> {
    if statuses.is_empty() {
        return Ok(());
    }
    let mut rows = vec![
        ["compaction", "broker", "clean-before", "bytes", "dirty-bytes", "last-pass", "state"]
            .map(str::to_owned),
    ];
    for ((partition, broker), status) in statuses {
        let seconds =
            status.last_cleaned.map(|time| clock::now().raw().saturating_sub(time.raw()).max(0) / 1000);
        rows.push([
            format!("partition {partition}"),
            broker.to_string(),
            status.first_dirty.to_string(),
            status.bytes.to_string(),
            status.dirty_bytes.to_string(),
            seconds.map_or_else(|| "never".to_owned(), |seconds| format!("{seconds} s ago")),
            status
                .failure
                .as_ref()
                .map_or_else(|| status.state.clone(), |reason| format!("failed: {reason}")),
        ]);
    }
    writeln!(out)?;
    table::print(out, &rows)
}
