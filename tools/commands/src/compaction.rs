//! The compaction part of `loggos topic describe`: one row per replica.

use std::io::{self, Write};

use loggos_inspect::model::topic::Compaction;
use loggos_registry::clock;

use crate::table;

pub fn print(out: &mut impl Write, replicas: &[Compaction]) -> io::Result<()> {
    if replicas.is_empty() {
        return Ok(());
    }

    let mut rows = vec![
        ["compaction", "broker", "clean-before", "bytes", "dirty-bytes", "last-pass", "state"]
            .map(str::to_owned),
    ];
    for Compaction { partition, broker, status } in replicas {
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
