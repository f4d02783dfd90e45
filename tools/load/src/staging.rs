//! The files of one range of offsets before they are visible: one for each period that its records belong to.
//!
//! The first few periods are written as their records come. Records of further ones wait in memory, so that
//! timestamps in any order cost neither a descriptor per period nor a file per record.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use loggos_protocol::ids::TopicPartition;

use crate::column_tree::Tree;
use crate::format::{Encoder, Format};
use crate::layout::Layout;
use crate::memory::WAITING_BYTES;
use crate::row::Row;
use crate::row_counts::RowCounts;
use crate::store::Store;
use crate::store_types::TempFile;

/// Files that are open at a time.
const OPEN_FILES: usize = 4;
/// What the allocator adds to a short key, value or header.
const ALLOCATION_BYTES: usize = 32;

/// The unfinished files, by the start of their period.
pub struct Staging {
    format: Format,
    layout: Layout,
    partition: TopicPartition,
    /// The typed columns of all its files.
    pub tree: Option<Arc<Tree>>,
    pub counts: RowCounts,
    open: BTreeMap<i64, (Option<PathBuf>, Encoder)>,
    buffered: BTreeMap<i64, Vec<Row>>,
    buffered_bytes: usize,
}

impl Staging {
    pub fn new(format: Format, layout: Layout, partition: TopicPartition, tree: Option<Arc<Tree>>) -> Self {
        Self {
            format,
            layout,
            partition,
            tree,
            counts: RowCounts::default(),
            open: BTreeMap::new(),
            buffered: BTreeMap::new(),
            buffered_bytes: 0,
        }
    }

    /// Appends a record to its period's file.
    pub fn write(&mut self, store: &Store, row: Row) -> io::Result<()> {
        let period = self.layout.partition_by.start(row.record.timestamp);
        if self.open.len() < OPEN_FILES && !self.open.contains_key(&period) {
            let TempFile { path, file } = store.begin().map_err(io::Error::other)?;
            let encoder =
                Encoder::begin(self.format, self.layout.text, self.tree.as_deref(), file, &self.partition)?;
            self.open.insert(period, (path, encoder));
        }

        if let Some((_, encoder)) = self.open.get_mut(&period) {
            return encoder.write(row, &mut self.counts);
        }

        // One late record would otherwise keep its whole batch in memory.
        let row = Row { record: row.record.detached(), ..row };
        let allocations = 3 + 2 * row.record.headers.len();
        self.buffered_bytes += row.record.memory_bytes() + size_of::<Row>() + allocations * ALLOCATION_BYTES;
        self.buffered.entry(period).or_default().push(row);
        Ok(())
    }

    /// Whether the range must end to free memory.
    pub const fn is_full(&self) -> bool {
        self.buffered_bytes >= WAITING_BYTES
    }

    /// Finishes one file and returns it with its directory; `None` when all are finished.
    pub fn finish_next(&mut self, store: &Store) -> io::Result<Option<(String, TempFile)>> {
        if self.open.is_empty()
            && let Some((_, rows)) = self.buffered.pop_first()
        {
            rows.into_iter().try_for_each(|row| self.write(store, row))?;
        }

        let Some((period, (path, encoder))) = self.open.pop_first() else { return Ok(None) };
        Ok(Some((self.layout.partition_by.dir(period), TempFile { path, file: encoder.finish()? })))
    }
}
