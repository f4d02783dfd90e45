//! The blocking jobs of reads from remote storage: downloading parts (objects with a range of the log) and
//! pages of the manifest (the index of the parts), and removing cached files.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use loggos_registry::clock;
use loggos_tier::{Head, TierError, loss, part};

use super::cache::{DownloadFailure, DownloadStart};
use super::{ColdReads, Item, Key, Part, Value};
use crate::log::CachedPart;
use crate::partition::Partition;
use crate::partition::remote_log::{TieringObstacle, UNREADABLE};

loggos_metrics::declare! {
    TIER_DOWNLOADED_BYTES_TOTAL: Counter(Bytes) = "loggos_tier_downloaded_bytes_total",
        "Bytes of parts that this broker has downloaded into its cache";
    TIER_CORRUPT_READS_TOTAL: Counter(Count) = "loggos_tier_corrupt_reads_total",
        "Reads for consumers that found an object of the tier missing or corrupt";
}

/// A download into the cache for reads from remote storage, or a removal of files from that cache. The job
/// may run on any thread, at any later time.
pub struct CacheJob(pub(super) CacheJobKind);

/// What a [`CacheJob`] does: remove evicted values, or download a value.
pub(super) enum CacheJobKind {
    Remove(Vec<Value>),
    Download(Arc<ColdReads>, DownloadStart<Key, Weak<Partition>>),
}

enum DownloadError {
    Tier(TierError),
    Disk(std::io::Error),
    Outdated,
}

impl CacheJob {
    /// Runs the job, which waits for the store and the disk, and wakes the partition's fetches. Returns the
    /// cached file of a downloaded log object, if any.
    pub fn run(self) -> Option<Weak<CachedPart>> {
        match self.0 {
            CacheJobKind::Remove(values) => {
                values.iter().filter_map(Value::part).for_each(|part| part.remove());
                None
            }
            CacheJobKind::Download(cold, DownloadStart { key, reader, attempt, in_memory }) => {
                let partition = reader.upgrade();
                let result = match partition.as_deref() {
                    Some(partition) => cold.download(partition, key, in_memory),
                    None => Err(DownloadFailure::Outdated),
                };

                let downloaded = result.as_ref().ok().and_then(Value::part).map(Arc::downgrade);
                let has_news = !matches!(result, Err(DownloadFailure::Store | DownloadFailure::Disk));
                cold.with_cache(|cache| cache.finish(&key, attempt, result, clock::moment()));
                if has_news && let Some(partition) = partition {
                    partition.replica.progress.fetches.moved();
                }
                downloaded
            }
        }
    }
}

impl ColdReads {
    fn download(&self, partition: &Partition, key: Key, in_memory: bool) -> Result<Value, DownloadFailure> {
        let current =
            || partition.remote.head().filter(|head| head.root.is_some() && head.written == key.manifest);
        let head = current().ok_or(DownloadFailure::Outdated)?;

        let result = match key.item {
            Item::Part(part) if part.end <= head.start => Err(DownloadError::Outdated),
            Item::Part(part) => match self.download_part(&key, part, in_memory) {
                Err(DownloadError::Tier(error))
                    // The object is lost. Let readers skip its offsets only if that loss was accepted. A loss
                    // that `losses` still lists has not been accepted, and stays an error.
                    if self.history.is_skipped(&head, &part.location, part.end, &error)
                        && partition.remote.losses().iter().all(|loss| loss.offsets.end != part.end) =>
                {
                    self.empty_part(part, &head).map(Value::Part)
                }
                downloaded => downloaded.map(Value::Part),
            },
            Item::Query(query) => {
                let found = query.run(&head, |entry| self.history.page_of(&head, entry));
                found.map(|found| Value::Found(Arc::new(found))).map_err(DownloadError::Tier)
            }
        };

        let topic = partition.topic();
        let id = partition.id();
        match result {
            Ok(value) => {
                if let (Item::Part(part), Some(error)) = (key.item, partition.remote.lost_object())
                    && error.lost_object() == Some(&part.location.part.to_string())
                {
                    partition.remote.set_obstacle(None);
                }
                Ok(value)
            }
            Err(DownloadError::Tier(error)) if !error.is_data_loss() => {
                if self.may_warn() {
                    tracing::warn!(%topic, partition = %id, %error, "{UNREADABLE}; retrying");
                }
                Err(DownloadFailure::Store)
            }
            // The object is missing or corrupt. Report that as data loss only if the remote log's start
            // offset is unchanged. Otherwise the object may have expired or been replaced, and then been
            // garbage-collected.
            Err(DownloadError::Tier(error)) if current().is_some_and(|now| now.start == head.start) => {
                TIER_CORRUPT_READS_TOTAL.increment(1);
                let is_news = partition.remote.set_obstacle(Some(TieringObstacle::LostObject(error.clone())));
                let may_warn = self.may_warn();
                if is_news || may_warn {
                    tracing::error!(%topic, partition = %id, %error, "{UNREADABLE}; consumers wait until the object is restored or its records are deleted");
                }
                Err(DownloadFailure::Lost)
            }
            Err(DownloadError::Disk(error)) => {
                if self.may_warn() {
                    tracing::warn!(%error, "can't write to the cache of the tier; reading through memory");
                }
                Err(DownloadFailure::Disk)
            }
            Err(DownloadError::Tier(_) | DownloadError::Outdated) => Err(DownloadFailure::Outdated),
        }
    }

    /// Builds a stand-in for the lost remote object `part`. The stand-in has batches without records for the
    /// same offsets, so that consumers skip those offsets.
    fn empty_part(&self, part: Part, head: &Head) -> Result<Arc<CachedPart>, DownloadError> {
        let batches = loss::placeholders(part.start..part.end, head.last_epoch);
        let bytes = Vec::from_iter(batches.iter().flat_map(|batch| batch.to_bytes()));
        let mut writer = self.files.create(bytes.len() as u64, true).map_err(DownloadError::Disk)?;
        writer.write(&bytes).map_err(DownloadError::Disk)?;
        writer.finish(crc32fast::hash(&bytes), part.end, Vec::new()).ok_or(DownloadError::Outdated)
    }

    /// Streams the batches of the remote log object `part` into the cache, and verifies the object's checksum
    /// on the way.
    fn download_part(
        &self,
        key: &Key,
        part: Part,
        in_memory: bool,
    ) -> Result<Arc<CachedPart>, DownloadError> {
        let name = part.location.part.to_string();
        let mut writer = self.files.create(part.bytes, in_memory).map_err(DownloadError::Disk)?;
        let mut crc = crc32fast::Hasher::new();
        let mut left = part.bytes;
        let mut trailer = Vec::new();
        let mut written = Ok(());

        let read = self.history.store().read(&name, Some(part.location.range()), &mut |chunk| {
            TIER_DOWNLOADED_BYTES_TOTAL.increment(chunk.len() as u64);
            self.cache.lock().note_progress(key, clock::moment());
            let (batches, rest) = chunk.split_at(left.min(chunk.len() as u64) as usize);
            left -= batches.len() as u64;
            crc.update(batches);
            trailer.extend_from_slice(rest);
            written = writer.write(batches);
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        written.map_err(DownloadError::Disk)?;
        read.map_err(|error| DownloadError::Tier(error.into()))?;

        let of_batches = crc.clone().finalize();
        crc.update(&trailer);
        let is_intact = left == 0 && crc.finalize() == part.location.crc;
        let cached = match part::decode_aborted(&trailer) {
            Some(aborted) if is_intact => writer.finish(of_batches, part.end, aborted),
            _ => None,
        };
        cached.ok_or(DownloadError::Tier(TierError::Corrupt(name)))
    }
}
