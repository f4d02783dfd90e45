//! The end of the journal: gives each group its number and position, one at a time. Their writes then run
//! side by side.
//!
//! A position counts bytes through all files, so `position / file_bytes` is the number of its file. A reused
//! file still holds old sectors. Replay tells them from new ones because group numbers only ascend.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::block::{self, GroupHeader};
use super::content::write_durably;
use super::files::{Allowance, Files, JournalFile};
use super::queue::{Claim, Group};
use super::replay::End;
use super::{Append, JournalError, JournalOptions, Lsn, number};
use crate::buffer::Buffer;
use crate::disk::{DIRECT_ALIGNMENT, is_full};
use crate::reserve::Reserve;

/// Once a file holds this much, the next one is prepared.
const PREPARE_AFTER: u64 = 1 << 20;
/// The reserve at the end of a ring's file is one part in this many, up to a bound.
const RESERVE_PARTS: u64 = 8;
const RESERVE_BYTES_MAX: u64 = 1 << 20;
/// A group is large if at most so many fill a file. Their syncs then take fewer operations than its zeros.
const LARGE_GROUPS_PER_FILE: u64 = 64;

pub(super) struct Writer {
    files: Files,
    current: Option<Arc<JournalFile>>,
    /// The end of the last group that has a position.
    last: Lsn,
    /// The highest group number that a sector may carry.
    highest: u64,
    /// Whether group numbers may have been skipped since the last group: after a start, or `abandon`.
    has_gap: bool,
    /// The bytes of the groups since the last erasure, or since the start.
    bytes_since_erasure: u64,
    /// Whether the bytes between the last two erasures were worth a prepared file. A plain file is then left
    /// as soon as possible. A journal that is nearly idle writes no zeros for its erasures.
    is_busy: bool,
    /// The moving average of the groups' bytes, weighted by them.
    average_group_bytes: u64,
    group_bytes_max: usize,
    /// The bytes at the end of each file that only a change may claim. They are allocated with the file, so
    /// they are there when neither the ring nor the disk has room for another.
    file_reserve: u64,
    disk_reserve: Option<Arc<Reserve>>,
}

/// A group's position in the journal.
pub(super) struct Placed {
    header: GroupHeader,
    file: Arc<JournalFile>,
    /// Where it begins in that file.
    at: u64,
    entries_len: usize,
    /// Whether no later group may begin before this one is acknowledged.
    pub is_alone: bool,
    /// A group with a position holds back every later change, so its write may spend the reserve.
    disk_reserve: Option<Arc<Reserve>>,
}

impl Placed {
    pub(super) fn encode(&self, appends: &[Append]) -> Result<Buffer, JournalError> {
        let mut bytes = Buffer::new(block::disk_len(self.entries_len))
            .map_err(|source| JournalError::io("write", &self.file.path, source))?;
        let entries = appends.iter().map(|append| &append.entries);
        block::encode(self.header, entries, &mut bytes);
        Ok(bytes)
    }

    /// Returns the group's end once it is durable; `None` if the disk is full.
    pub(super) fn write(&self, bytes: &[u8]) -> Result<Option<Lsn>, JournalError> {
        assert_eq!(bytes.len(), block::disk_len(self.entries_len), "a group is written as a whole");

        let JournalFile { file, durable_writes, path, .. } = self.file.as_ref();
        match write_durably(file.as_ref(), bytes, self.at, !durable_writes, self.disk_reserve.as_deref()) {
            Ok(()) => Ok(Some(self.end())),
            // A copy-on-write file system needs space for an overwrite. Nothing was acknowledged, so a retry
            // with the same bytes under the same number is safe, whatever this write has left.
            Err(error) if is_full(&error) => Ok(None),
            Err(error) => Err(JournalError::io("write", path, error)),
        }
    }

    const fn end(&self) -> Lsn {
        let position = self.header.position + block::disk_len(self.entries_len) as u64;
        Lsn { group: self.header.number, position }
    }
}

impl Writer {
    pub(super) fn new(
        mut files: Files,
        options: JournalOptions,
        end: End,
        disk_reserve: Option<Reserve>,
    ) -> Result<Self, JournalError> {
        // From here on, the replayed groups count as durable. The last one may be in the page cache alone, if
        // its process was killed or its sync failed. No earlier one can be, because buffered groups are
        // written one at a time.
        if let Some(start) = end.last_start {
            files.flush_again(start..end.last.position(), disk_reserve.as_ref())?;
        }

        let current = files.resume_at(end.last.position())?.map(Arc::new);
        let file_reserve = if files.is_chain() {
            0
        } else {
            let bytes = (options.file_bytes / RESERVE_PARTS).min(RESERVE_BYTES_MAX);
            bytes - bytes % DIRECT_ALIGNMENT as u64
        };
        let group_bytes_max = options.group_bytes_max.min((options.file_bytes - file_reserve) as usize);

        Ok(Self {
            files,
            current,
            last: end.last,
            highest: end.highest,
            has_gap: true,
            bytes_since_erasure: 0,
            is_busy: false,
            average_group_bytes: 0,
            group_bytes_max,
            file_reserve,
            disk_reserve: disk_reserve.map(Arc::new),
        })
    }

    /// The most bytes of entries in one write, unless a single append has more.
    pub(super) const fn group_capacity(&self) -> usize {
        block::entries_capacity(self.group_bytes_max)
    }

    /// Gives `group` the next position. `None` means that the ring or the disk is full.
    pub(super) fn place(&mut self, group: &Group, released: Lsn) -> Result<Option<Placed>, JournalError> {
        let file_bytes = self.files.file_bytes() as u64;
        let entries_len = group.appends.iter().map(Append::bytes).sum();
        let len = block::disk_len(entries_len) as u64;
        assert!(len <= file_bytes, "a group fits into a file");

        self.files.remove_erased(released.position / file_bytes);
        self.files.drop_surplus(released.position / file_bytes);

        // An append with `has_moved` comes from `Journal::erase`, and asks for a new file. The flag tells its
        // caller the result, and keeps a group that is placed a second time from moving again.
        for has_moved in group.appends.iter().filter_map(|append| append.has_moved.as_ref()) {
            if !has_moved.load(Ordering::Relaxed) {
                has_moved.store(self.move_to_new_file()?, Ordering::Relaxed);
            }
        }

        if !self.ensure_space(group, len, released)? {
            return Ok(None);
        }

        self.highest = number::after(self.highest, group.in_flight);
        let header = GroupHeader {
            journal_id: self.files.id(),
            number: self.highest,
            previous: self.last.group,
            position: self.last.position,
        };
        let file = Arc::clone(self.current.as_ref().expect("ensure_space opened a file"));
        let at = self.last.position % file_bytes;
        assert!(at + len <= file_bytes, "a group never spans two files");
        debug_assert_eq!(self.last.position / file_bytes, file.number, "a position names its file");
        debug_assert!(header.number > header.previous, "replay tells new sectors from stale ones by number");

        self.bytes_since_erasure += len;
        self.note_group_size(len);
        if at + len > self.prepare_after() || (self.is_busy && !file.prepared) {
            let has_large_groups = self.average_group_bytes >= file_bytes / LARGE_GROUPS_PER_FILE;
            self.files.prepare_next(released.position / file_bytes, has_large_groups);
            self.files.name_ready(file.number + 1);
        }

        // No later write may overlap this one in two cases. After a gap: replay works out from consecutive
        // numbers which groups were in flight together (see `number`). And in a file that needs syncs: of two
        // concurrent syncs only one is told of an error, so the other could acknowledge a lost write.
        let is_alone = self.has_gap || !file.durable_writes;
        self.has_gap = false;
        let placed =
            Placed { header, file, at, entries_len, is_alone, disk_reserve: self.disk_reserve.clone() };
        self.last = placed.end();
        Ok(Some(placed))
    }

    /// A throttled volume takes bursts of small groups between large ones, so a group weighs as much as its
    /// share of a file. The least weight lets a light load lower the average within a few hundred writes.
    fn note_group_size(&mut self, len: u64) {
        let file_bytes = self.files.file_bytes() as u64;
        let weight = len.max(file_bytes / LARGE_GROUPS_PER_FILE);
        self.average_group_bytes =
            (self.average_group_bytes * (file_bytes - weight) + len * weight) / file_bytes;
    }

    fn prepare_after(&self) -> u64 {
        PREPARE_AFTER.min(self.files.file_bytes() as u64 / 4)
    }

    /// Takes back the last position. Its number is skipped, so that its sectors can't pass for a part of the
    /// next group.
    pub(super) const fn abandon(&mut self, placed: &Placed) {
        assert!(self.last.group == placed.header.number, "only the last position is taken back");
        self.last = Lsn { group: placed.header.previous, position: placed.header.position };
        self.has_gap = true;
    }

    /// Leaves the current file for one without old contents; false if there is no space for that.
    fn move_to_new_file(&mut self) -> Result<bool, JournalError> {
        let file_bytes = self.files.file_bytes() as u64;
        let number = self.next_file_number();
        match self.files.erase_before(number) {
            Ok(file) => {
                self.last.position = number * file_bytes;
                self.current = Some(Arc::new(file));
                self.is_busy = self.bytes_since_erasure > self.prepare_after();
                self.bytes_since_erasure = 0;
            }
            Err(error) if error.is_full() || error.is_out_of_descriptors() => return Ok(false),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    fn next_file_number(&self) -> u64 {
        let first = self.last.position.div_ceil(self.files.file_bytes() as u64);
        self.current.as_ref().map_or(first, |file| file.number + 1)
    }

    /// Ensures that the current file has space for the `len` bytes of `group`; false when the ring or the
    /// disk is full.
    fn ensure_space(&mut self, group: &Group, len: u64, released: Lsn) -> Result<bool, JournalError> {
        let file_bytes = self.files.file_bytes() as u64;
        let claims_reserve = matches!(group.claim, Some(Claim::Reserve | Claim::Unbounded));
        if let Some(file) = &self.current {
            let used = self.last.position.saturating_sub(file.number * file_bytes);
            if claims_reserve && used + len <= file_bytes {
                return Ok(true);
            }

            // An unprepared file is slower to write, so it is left as soon as a prepared one is ready.
            let has_faster_file = !file.prepared && self.files.has_ready();
            if used + len + self.file_reserve <= file_bytes && !has_faster_file {
                return Ok(true);
            }
        }

        // A chain is the coordinator's ledger, through which every deletion of a topic passes. It may spend
        // the disk's reserve, or no topic could be deleted to free a full disk.
        let may_spend = claims_reserve || self.files.is_chain();
        let reserve = if may_spend { self.disk_reserve.as_deref() } else { None };
        let allowance = Allowance { reserve, exceeds_ring: group.exceeds_ring };
        let Some(file) =
            self.files.next(self.next_file_number(), released.position / file_bytes, allowance)?
        else {
            return Ok(false);
        };

        if let Some(left) = self.current.as_ref().filter(|left| !left.prepared) {
            let written_bytes = self.last.position.saturating_sub(left.number * file_bytes);
            self.files.leave_plain(left.number, written_bytes);
        }

        debug_assert!(file.number * file_bytes >= self.last.position, "no position is reused");
        self.last.position = file.number * file_bytes;
        self.current = Some(Arc::new(file));
        Ok(true)
    }
}
