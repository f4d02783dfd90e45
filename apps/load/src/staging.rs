//! The files of one range of offsets before they are visible: one for each period that its records belong to.
//!
//! The first few periods are written as their records come. Records of further ones wait in memory, so that
//! timestamps in any order cost neither a descriptor per period nor a file per record.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use loggos_protocol::batch::Record;
use loggos_protocol::ids::TopicPartition;

use crate::file_limits::weight;
use crate::format::{Encoder, Format};
use crate::layout::Layout;
use crate::store::Store;
use crate::store_types::TempFile;

/// Files that are open at a time.
const OPEN_FILES: usize = 4;
/// The range ends when this many bytes wait in memory.
const BUFFER_BYTES: u64 = 16 * 1024 * 1024;

/// The unfinished files, by the start of their period.
pub struct Staging {
    format: Format,
    layout: Layout,
    partition: TopicPartition,
    open: BTreeMap<i64, (Option<PathBuf>, Encoder)>,
    buffered: BTreeMap<i64, Vec<Record>>,
    buffered_bytes: u64,
}

impl Staging {
    pub const fn new(format: Format, layout: Layout, partition: TopicPartition) -> Self {
        Self {
            format,
            layout,
            partition,
            open: BTreeMap::new(),
            buffered: BTreeMap::new(),
            buffered_bytes: 0,
        }
    }

    /// Appends a record to its period's file.
    pub fn write(&mut self, store: &Store, record: Record) -> io::Result<()> {
        let period = self.layout.partition_by.start(record.timestamp);
        if self.open.len() < OPEN_FILES && !self.open.contains_key(&period) {
            let TempFile { path, file } = store.begin().map_err(io::Error::other)?;
            self.open.insert(
                period,
                (path, Encoder::begin(self.format, self.layout.text, file, &self.partition)?),
            );
        }
        if let Some((_, encoder)) = self.open.get_mut(&period) {
            return encoder.write(record);
        }
        self.buffered_bytes += weight(&record) + size_of::<Record>() as u64;
        self.buffered.entry(period).or_default().push(record);
        Ok(())
    }

    /// Whether the range must end to free memory.
    pub const fn is_full(&self) -> bool {
        self.buffered_bytes >= BUFFER_BYTES
    }

    /// Finishes one file and returns it with its directory; `None` when all are finished.
    pub fn finish_next(&mut self, store: &Store) -> io::Result<Option<(String, TempFile)>> {
        if self.open.is_empty()
            && let Some((_, records)) = self.buffered.pop_first()
        {
            records.into_iter().try_for_each(|record| self.write(store, record))?;
        }
        let Some((period, (path, encoder))) = self.open.pop_first() else { return Ok(None) };
        Ok(Some((self.layout.partition_by.dir(period), TempFile { path, file: encoder.finish()? })))
    }
}
