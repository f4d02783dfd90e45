//! Adapts the journal's size to the number of replicas, their producer states and the free disk space
//! (write-path.md).
//!
//! A checkpoint is due when the journal is half full. A checkpoint takes several I/O operations for each log
//! that has changed, and rewrites that log's producer states. So a journal that grows with both logs and
//! states keeps the cost of checkpoints per byte constant.

use std::path::Path;

use loggos_storage::disk::Disk;
use loggos_sync::Instant;

use super::journal_location::JOURNAL;
use super::{LogDir, LogDirState};
use crate::JournalGrowth;

/// All journals together take at most the free space divided by this number.
const FREE_SPACE_PARTS: u64 = 10;
/// For sizing the journal, this many producer states count as one more replica. With that ratio, the producer
/// snapshots that checkpoints write add a twentieth to the bytes written.
const STATES_PER_REPLICA: usize = 128;
/// For sizing the journal, a log and its producer states together count as at most this many replicas. So a
/// broker with few partitions never grows its journal, however many producers it has.
const REPLICAS_PER_LOG_MAX: usize = 16;

/// The journal's sizes at one moment, in bytes. The journal is a ring of files of `file_bytes` each.
/// `least_bytes` is its configured size, `capacity_bytes` its current size, and `unreleased_bytes` what no
/// checkpoint covers yet.
#[derive(Clone, Copy, Debug)]
struct JournalRingSizes {
    file_bytes: u64,
    least_bytes: u64,
    capacity_bytes: u64,
    unreleased_bytes: u64,
}

impl JournalGrowth {
    /// The default rule for how a journal grows with its replicas, on a broker that has this many `journals`
    /// (one per log directory) to share the free space.
    pub const fn among(journals: usize) -> Self {
        Self { bytes_per_replica: 1 << 20, bytes_max: 1 << 30, journals }
    }

    /// The bytes that a log with this many producer `states` adds to the journal's size.
    fn bytes_for_log(self, states: usize) -> u64 {
        let as_states = (STATES_PER_REPLICA + states).min(REPLICAS_PER_LOG_MAX * STATES_PER_REPLICA);
        self.bytes_per_replica * as_states as u64 / STATES_PER_REPLICA as u64
    }

    /// The size that the journal should have, given its current sizes (`ring`), the size that its replicas
    /// and producer states call for (`wanted_bytes`), and the disk's free space.
    fn target(self, ring: JournalRingSizes, wanted_bytes: u64, available_bytes: u64) -> u64 {
        let share = available_bytes / FREE_SPACE_PARTS / self.journals.max(1) as u64;
        // Grow only to one file less than this journal's `share` of the free space. Removing a journal file
        // raises the free space, and so the share. Without the margin, that file would be created and removed
        // over and over.
        let with_margin = share.saturating_sub(ring.file_bytes);
        let allowed = ring.capacity_bytes.clamp(with_margin, share);

        ring.whole_files(wanted_bytes.min(self.bytes_max).min(allowed))
    }
}

impl JournalRingSizes {
    fn whole_files(self, bytes: u64) -> u64 {
        (bytes - bytes % self.file_bytes).max(self.least_bytes)
    }

    /// The smallest size to which the journal's ring of files can shrink before the next checkpoint.
    ///
    /// Normally the ring stays at most half full, because a fuller ring slows producers. On a full disk
    /// producers are about to be refused anyway, so only the files with entries that no checkpoint covers
    /// stay. The first and last of those files are partly used.
    fn floor(self, lacks_space: bool) -> u64 {
        let needed =
            if lacks_space { self.unreleased_bytes + 2 * self.file_bytes } else { 2 * self.unreleased_bytes };
        self.whole_files(needed.min(self.capacity_bytes))
    }
}

/// The bytes of the journal inside the log directory at `path`; 0 if it is elsewhere.
pub(super) fn bytes_on_disk(disk: &dyn Disk, path: &Path) -> u64 {
    disk.list(&path.join(JOURNAL)).iter().flatten().map(|entry| entry.len).sum()
}

impl LogDirState {
    /// How the journal may grow, or `None` if its size is fixed. A journal under `--journal-dir` is fixed,
    /// because its volume was provisioned for the configured size.
    fn journal_growth(&self) -> Option<JournalGrowth> {
        if self.journal_location.is_separate() { None } else { self.options.journal_growth }
    }

    /// Sets the journal's size at startup: the journal keeps the files that the last process has left, and
    /// may grow. The journal is not shrunk here, because shrinking takes a write.
    pub(super) fn restore_journal_size(&self) {
        let Some(growth) = self.journal_growth() else { return };

        let found_bytes = bytes_on_disk(self.disk.as_ref(), &self.path).min(growth.bytes_max);
        self.commit.journal().resize(self.target_bytes(growth, self.ring()).max(found_bytes));
    }

    /// Grows or shrinks the journal. Waits for the disk, but never for the journal.
    pub(super) fn resize_journal(&self) {
        let Some(growth) = self.journal_growth() else { return };
        let ring = self.ring();
        let lacks_space = self.has_growth_failed() || self.commit.is_full();

        let target = if lacks_space { ring.least_bytes } else { self.target_bytes(growth, ring) };
        let bytes = target.max(ring.floor(lacks_space));
        if bytes > target {
            // The journal holds too many entries to shrink to its target. Request a checkpoint, which frees
            // them, so that a later call can shrink the journal further.
            self.commit.want_checkpoint();
        }

        if bytes != ring.capacity_bytes {
            tracing::debug!(path = %self.path.display(), bytes, "resizing the journal");
            self.commit.journal().resize(bytes);
        }
    }

    /// Shrinks the journal to its configured size after the final checkpoint, so that the next start can move
    /// the journal to a volume of that size.
    pub(super) fn shrink_closed_journal(&self) {
        let journal = self.commit.journal();
        if journal.capacity_bytes() > journal.least_bytes()
            && let Err(error) = journal.remove_surplus()
        {
            tracing::warn!(%error, "can't remove the journal's released files; they stay until a start");
        }
    }

    fn ring(&self) -> JournalRingSizes {
        let journal = self.commit.journal();
        JournalRingSizes {
            file_bytes: journal.file_bytes(),
            least_bytes: journal.least_bytes(),
            capacity_bytes: journal.capacity_bytes(),
            unreleased_bytes: journal.unreleased_bytes(),
        }
    }

    /// Whether creating a journal file has failed for lack of space within the last checkpoint interval. A
    /// quota can refuse the file although the file system reports free space.
    fn has_growth_failed(&self) -> bool {
        let mut lacked_space_at = self.journal_lacked_space_at.lock();
        if self.commit.journal().take_lack_of_space() {
            *lacked_space_at = Some(Instant::now());
        }
        lacked_space_at.is_some_and(|at| at.elapsed() < self.options.checkpoint_interval)
    }

    fn target_bytes(&self, growth: JournalGrowth, ring: JournalRingSizes) -> u64 {
        let wanted_bytes = self.wanted_bytes(growth);
        if wanted_bytes <= ring.least_bytes {
            return ring.least_bytes;
        }

        let available_bytes = self.disk.available_bytes(&self.path).unwrap_or(0);
        growth.target(ring, wanted_bytes, available_bytes)
    }

    fn wanted_bytes(&self, growth: JournalGrowth) -> u64 {
        let deferred_logs = self.deferred.replicas.read().len();
        let mut bytes = deferred_logs as u64 * growth.bytes_for_log(0);

        for log in self.logs.read().values() {
            if bytes >= growth.bytes_max {
                break;
            }
            bytes += growth.bytes_for_log(log.producers.lock().count());
        }
        bytes
    }
}

impl LogDir {
    /// Adapts the journal's size, as the maintenance thread does every second. For simulations, whose log
    /// directories have no background threads (`LogDirOptions::inline`).
    pub fn resize_journal(&self) {
        self.inner.resize_journal();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;
    const NEW: JournalRingSizes = JournalRingSizes {
        file_bytes: 16 * MIB,
        least_bytes: 256 * MIB,
        capacity_bytes: 256 * MIB,
        unreleased_bytes: 0,
    };

    #[test]
    fn the_size_follows_replicas_and_producer_states_up_to_its_bound() {
        let growth = JournalGrowth::among(1);
        let mib = |logs: u64, states| growth.target(NEW, logs * growth.bytes_for_log(states), u64::MAX) / MIB;

        assert_eq!([mib(12, 0), mib(256, 0), mib(512, 0), mib(100_000, 0)], [256, 256, 512, 1024]);
        assert_eq!([mib(100, 1), mib(100, 384), mib(100, 1800)], [256, 400, 1024]);
        assert_eq!(mib(16, 200_000), 256, "few partitions");
    }

    proptest! {
        #[test]
        fn grown_journals_stay_within_a_tenth_of_the_free_space_and_no_removed_file_returns(
            journals in 1..5usize,
            files in 16..=64u64,
            available_bytes in 0..60_000 * MIB,
        ) {
            let growth = JournalGrowth::among(journals);
            let ring = JournalRingSizes { capacity_bytes: files * NEW.file_bytes, ..NEW };
            let bytes = growth.target(ring, u64::MAX, available_bytes);
            prop_assert!(bytes == NEW.least_bytes || bytes * journals as u64 <= available_bytes / 10);

            let resized = JournalRingSizes { capacity_bytes: bytes, ..NEW };
            if bytes < ring.capacity_bytes {
                prop_assert_eq!(growth.target(resized, u64::MAX, available_bytes + NEW.file_bytes), bytes);
            }
        }

        #[test]
        fn shrinking_never_grows_a_ring_or_makes_it_full(files in 16..=64u64, percent_used in 0..50u64) {
            let capacity_bytes = files * NEW.file_bytes;
            let ring = JournalRingSizes { capacity_bytes, unreleased_bytes: capacity_bytes * percent_used / 100, ..NEW };

            prop_assert!(ring.floor(false) <= capacity_bytes);
            prop_assert!(ring.unreleased_bytes < ring.floor(false) * 55 / 100);
            prop_assert!((ring.unreleased_bytes..=ring.floor(false)).contains(&ring.floor(true)));
        }
    }
}
