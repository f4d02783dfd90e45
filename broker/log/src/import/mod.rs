//! Turns Kafka's partition directories into a log directory (decision 0036). Kafka's files are only
//! read. [`list`] finds the partitions, [`import`] writes the directory, and [`KafkaBatches`] reads internal
//! logs.
//!
//! | file | job |
//! |---|---|
//! | `mod` | the new directory, which appears as a whole |
//! | `formats` | Kafka's small files (pure) |
//! | `source` | which partitions and segments Kafka's directories hold |
//! | `batches` | reading segments; what is a torn tail, and what is corruption |
//! | `indexes` | what Kafka's indexes say of a segment, so that it needn't be read |
//! | `log_scan` | a partition's segments, epochs and producers |
//! | `partition` | linking and copying them |

mod batches;
mod error;
mod formats;
mod indexes;
mod log_scan;
mod partition;
mod source;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use loggos_protocol::ids::{BrokerId, Timestamp, TopicId};
use loggos_storage::disk::{Disk, OpenMode};
use loggos_storage::journal::Lsn;
use loggos_sync::thread;

use crate::checkpoint::Checkpoint;
use crate::files::removal::remove_unfinished_import;
use crate::segment::INDEX_SUFFIX;
use crate::{LogId, replica_dir};
pub use batches::KafkaBatches;
pub use error::LogImportError;
pub use partition::{ImportedLog, ImportedTransaction, estimate};
pub use source::{KafkaLogDir, KafkaPartition, list};

/// The file with the broker's identity. An import writes the broker id and the cluster id, but no incarnation
/// id, since the broker hasn't run on this directory yet.
const IDENTITY_FILE: &str = "broker.json";
/// How many partitions are imported at once. Concurrent fsyncs are cheaper, because the file system commits
/// them together.
const THREADS: usize = 8;

/// The input of an import: the broker whose directory is written, and its replicas.
#[derive(Clone, Debug)]
pub struct LogDirImport {
    pub broker_id: BrokerId,
    pub cluster_id: String,
    /// The log directory's id. Set only if the target is one of several log directories, so that no broker
    /// that starts on it mistakes it for all of its data.
    pub directory_id: Option<String>,
    /// The broker's replicas, each with its topic id from the cluster's metadata.
    pub partitions: Vec<(TopicId, KafkaPartition)>,
    /// Whether closed segments are copied even where they could be hard-linked.
    pub copies: bool,
    pub now: Timestamp,
}

/// Writes the broker directory `target`, with the broker's identity, and returns the partitions in the order
/// given. `target` must be absent or empty. The directory appears complete and synced, or not at all, and may
/// be renamed afterwards. `progress` gets the number of partitions that are done.
///
/// The cluster's metadata (the registry) must not record an earlier run of this broker, but may list the
/// broker in ISRs.
///
/// # Errors
/// Disk errors, and input that is corrupt, tiered, or of an unknown or old format.
pub fn import(
    disk: &dyn Disk,
    target: &Path,
    import: &LogDirImport,
    progress: &(dyn Fn(usize) + Sync),
) -> Result<Vec<ImportedLog>, LogImportError> {
    let failed = LogImportError::io("create", target);
    if disk.exists(target).map_err(&failed)? && !disk.list(target).map_err(&failed)?.is_empty() {
        return Err(LogImportError::Occupied { path: target.to_owned() });
    }

    let mut name = target.file_name().unwrap_or_default().to_owned();
    name.push(".importing");
    let staging = target.with_file_name(name);
    if disk.exists(&staging).map_err(&failed)? {
        // An interrupted import has left this staging directory.
        remove_unfinished_import(disk, &staging).map_err(&failed)?;
    }

    let staged = disk.create_dir_all(&staging).map_err(&failed).and_then(|()| {
        let imported = write(disk, &staging, import, progress)?;
        disk.rename(&staging, target).map_err(&failed)?;
        Ok(imported)
    });
    if staged.is_err() {
        let _ = remove_unfinished_import(disk, &staging);
    }
    let imported = staged?;

    let parent = target.parent().filter(|parent| !parent.is_empty()).unwrap_or(Path::new("."));
    if let Err(error) = disk.sync_dir(parent) {
        let _ = disk.rename(target, &staging).and_then(|()| remove_unfinished_import(disk, &staging));
        return Err(failed(error));
    }
    Ok(imported)
}

fn write(
    disk: &dyn Disk,
    dir: &Path,
    import: &LogDirImport,
    progress: &(dyn Fn(usize) + Sync),
) -> Result<Vec<ImportedLog>, LogImportError> {
    // A simulated disk gets one thread, so that the simulation stays deterministic.
    let threads = if disk.real_path(dir).is_some() { THREADS } else { 1 };
    let done = AtomicUsize::new(0);
    let written = in_parallel(threads, &import.partitions, |(topic_id, source)| {
        let incarnation = import.now.raw().unsigned_abs();
        let id = LogId {
            topic_id: *topic_id,
            topic: source.topic.clone(),
            partition: source.partition,
            incarnation,
        };
        let path = replica_dir::create(disk, dir, &id)
            .map_err(LogImportError::io("create a replica for", &source.dir))?;
        let written = partition::write(disk, source, &id, &path, import.copies, import.now)?;
        progress(done.fetch_add(1, Ordering::Relaxed) + 1);
        Ok((path, written))
    })?;

    // Sync only after all writes, so that the first sync commits the names and lengths of all files.
    in_parallel(threads, &written, |(path, _)| sync(disk, path).map_err(LogImportError::io("sync", path)))?;

    let (records, imported): (Vec<_>, _) = written.into_iter().map(|(_, written)| written).unzip();
    let mut identity = serde_json::json!({ "broker_id": import.broker_id, "cluster_id": import.cluster_id });
    if let Some(id) = &import.directory_id {
        identity["directory_id"] = id.as_str().into();
    }

    let finish = || {
        let file = disk.open(&dir.join(IDENTITY_FILE), OpenMode { create: true, ..OpenMode::default() })?;
        file.write_all_at(&[IoSlice::new(identity.to_string().as_bytes())], 0)?;
        file.sync_data()?;
        Checkpoint::write(disk, dir, Lsn::default(), &records)
    };
    finish().map_err(LogImportError::io("write a checkpoint in", dir))?;
    Ok(imported)
}

/// Syncs a replica's directory. The hard-linked segments are synced too, because Kafka may have left their
/// bytes in the page cache.
///
/// Indexes are left out: they are checked before use, and rebuilt from their segments.
fn sync(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for entry in disk.list(dir)?.iter().filter(|entry| !entry.name.ends_with(INDEX_SUFFIX) && entry.len > 0) {
        disk.open(&dir.join(&entry.name), source::read_only())?.sync_data()?;
    }
    disk.sync_dir(dir)
}

/// Calls `work` on `items` on several threads, and returns the results in order. Stops at the first error.
fn in_parallel<T: Sync, R: Send>(
    threads: usize,
    items: &[T],
    work: impl Fn(&T) -> Result<R, LogImportError> + Sync,
) -> Result<Vec<R>, LogImportError> {
    let next = AtomicUsize::new(0);
    let results = loggos_sync::Mutex::new(Vec::new());
    let run = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(at) else { return };
            let result = work(item);
            if result.is_err() {
                next.fetch_max(items.len(), Ordering::Relaxed);
            }
            results.lock().push((at, result));
        }
    };

    thread::scope(|scope| {
        for _ in 1..threads.min(items.len()) {
            // If a thread can't start, the other threads do its share.
            let _ = thread::Builder::new().name("import".to_owned()).spawn_scoped(scope, run);
        }
        run();
    });

    let mut results = results.into_inner();
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}
