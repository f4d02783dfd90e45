//! The journal's thread. One write is in flight, and everything that is appended meanwhile goes into the
//! next.

use std::io::IoSlice;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use memmap2::MmapMut;

use super::block::{self, GroupHeader};
use super::files::{Files, JournalFile};
use super::replay::End;
use super::{Append, JournalError, JournalOptions, Lsn, Queue, Shared};
use crate::disk::is_full;

/// Once a file holds this much, the next one is prepared.
const PREPARE_AFTER: u64 = 1 << 20;
/// How often a writer without space logs that.
const WARN_INTERVAL: Duration = Duration::from_secs(5);
/// How often it checks for space.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Owns the end of the journal.
pub(super) struct Writer {
    files: Files,
    current: Option<JournalFile>,
    last: Lsn,
    next_group: u64,
    group_bytes_max: usize,
    /// Anonymous memory, which is page-aligned as direct writes require.
    buffer: Option<MmapMut>,
    warned_at: Option<Instant>,
}

impl Writer {
    pub(super) fn new(mut files: Files, options: JournalOptions, end: End) -> Result<Self, JournalError> {
        let number = end.last.position() / files.file_bytes() as u64;
        let current = files.resume_at(number)?;
        Ok(Self {
            files,
            current,
            last: end.last,
            next_group: end.highest + 1,
            group_bytes_max: options.group_bytes_max.min(options.file_bytes as usize),
            buffer: None,
            warned_at: None,
        })
    }

    pub(super) fn run(mut self, shared: &Shared) {
        loop {
            let mut queue = shared.queue.lock();
            while queue.appends.is_empty() && !queue.closed {
                shared.wake.wait(&mut queue);
            }
            if queue.appends.is_empty() {
                return;
            }
            let group = self.take_group(&mut queue);
            let released = queue.released;
            drop(queue);
            let began = Instant::now();
            let mut result = self.write(&group, released);
            while let Ok(None) = result {
                result = self.wait_for_space(shared).and_then(|released| self.write(&group, released));
            }
            let result = result.map(|end| end.unwrap_or_default());
            let (entries, took) = (group.iter().map(|append| append.entries.len()).sum(), began.elapsed());
            self.finish(shared, group, result);
            if let Some(observer) = shared.observer.get() {
                observer(entries, took);
            }
        }
    }

    /// As [`Writer::run`], in the caller's thread, until nothing is queued or there is no space.
    pub(super) fn write_queued(&mut self, shared: &Shared, can_wait: bool) {
        loop {
            let mut queue = shared.queue.lock();
            let (group, released) = (self.take_group(&mut queue), queue.released);
            drop(queue);
            if group.is_empty() {
                return;
            }
            let result = self.write(&group, released).transpose();
            let mut queue = shared.queue.lock();
            queue.waits_for_space = result.is_none() && can_wait;
            if queue.waits_for_space {
                self.give_up();
                return group.into_iter().rev().for_each(|append| queue.appends.push_front(append));
            }
            drop(queue);
            self.finish(shared, group, result.unwrap_or(Err(JournalError::Closed)));
        }
    }

    /// Takes the appends that fit into one write, and at least one.
    fn take_group(&self, queue: &mut Queue) -> Vec<Append> {
        let capacity = block::entries_capacity(self.group_bytes_max);
        let (mut group, mut bytes) = (Vec::new(), 0);
        while let Some(append) =
            queue.appends.pop_front_if(|append| bytes == 0 || bytes + append.bytes <= capacity)
        {
            bytes += append.bytes;
            group.push(append);
        }
        group
    }

    /// Writes `group`, and returns its end once it is durable. `None` means that the ring or the disk is
    /// full: retry the same group when there is space, or call [`Writer::give_up`].
    pub(super) fn write(&mut self, group: &[Append], released: Lsn) -> Result<Option<Lsn>, JournalError> {
        let entries_len = group.iter().map(|append| append.bytes).sum();
        let len = block::disk_len(entries_len);
        self.files.remove_erased(released.position / self.files.file_bytes() as u64);
        for has_moved in group.iter().filter_map(|append| append.has_moved.as_ref()) {
            if !has_moved.load(Ordering::Relaxed) {
                has_moved.store(self.move_to_new_file()?, Ordering::Relaxed);
            }
        }
        if !self.ensure_space(len as u64, released)? {
            return Ok(None);
        }
        let header = GroupHeader {
            journal_id: self.files.id(),
            number: self.next_group,
            previous: self.last.group,
            position: self.last.position,
        };
        let file = self.current.as_ref().expect("ensure_space opened a file");
        let failed = |source| JournalError::io("write", &file.path, source);
        let buffer = match self.buffer.take().filter(|buffer| buffer.len() >= len) {
            Some(buffer) => buffer,
            None => MmapMut::map_anon(len).map_err(failed)?,
        };
        let bytes = &mut self.buffer.insert(buffer)[..len];
        let entries = group.iter().flat_map(|append| &append.entries);
        block::encode(header, entries, entries_len, bytes);
        let (at, next) = (self.last.position % self.files.file_bytes() as u64, file.number + 1);
        let written = file.file.write_all_at(&[IoSlice::new(bytes)], at);
        match written.and_then(|()| if file.durable_writes { Ok(()) } else { file.file.sync_data() }) {
            Ok(()) => {}
            // A copy-on-write file system needs space for an overwrite. Nothing was acknowledged, so a retry
            // with the same bytes under the same number is safe, whatever this write has left.
            Err(error) if is_full(&error) => return Ok(None),
            Err(error) => return Err(failed(error)),
        }
        self.last = Lsn { group: header.number, position: header.position + len as u64 };
        self.next_group += 1;
        if at + len as u64 > PREPARE_AFTER.min(self.files.file_bytes() as u64 / 4) {
            self.files.prepare_next(released.position() / self.files.file_bytes() as u64);
            self.files.name_ready(next);
        }
        Ok(Some(self.last))
    }

    /// Abandons a group that found no space. Its number is skipped, so that its sectors can't pass for a part
    /// of the next group.
    pub(super) const fn give_up(&mut self) {
        self.next_group += 1;
    }

    /// Leaves the current file for one without old contents; false if there is no space for that.
    fn move_to_new_file(&mut self) -> Result<bool, JournalError> {
        let (file_bytes, number) = (self.files.file_bytes() as u64, self.next_number());
        match self.files.erase_before(number) {
            Ok(file) => (self.last.position, self.current) = (number * file_bytes, Some(file)),
            Err(error) if error.is_full() || error.is_out_of_descriptors() => return Ok(false),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    fn next_number(&self) -> u64 {
        let first = self.last.position.div_ceil(self.files.file_bytes() as u64);
        self.current.as_ref().map_or(first, |file| file.number + 1)
    }

    /// Ensures that the current file has space for `len` bytes; false when the ring is full.
    fn ensure_space(&mut self, len: u64, released: Lsn) -> Result<bool, JournalError> {
        let file_bytes = self.files.file_bytes() as u64;
        if let Some(file) = &self.current {
            let used = self.last.position.saturating_sub(file.number * file_bytes);
            let can_use_prepared = !file.prepared && self.files.has_ready();
            if used + len <= file_bytes && !can_use_prepared {
                return Ok(true);
            }
        }
        let file = match self.files.next(self.next_number(), released.position / file_bytes) {
            Ok(Some(file)) => file,
            Ok(None) => return Ok(false),
            // Names take space, too.
            Err(error) if error.is_full() || error.is_out_of_descriptors() => return Ok(false),
            Err(error) => return Err(error),
        };
        self.last.position = file.number * file_bytes;
        self.current = Some(file);
        Ok(true)
    }

    /// Waits until something is released, or for a while, as the disk may have space again.
    fn wait_for_space(&mut self, shared: &Shared) -> Result<Lsn, JournalError> {
        let mut queue = shared.queue.lock();
        if queue.closed {
            return Err(JournalError::Closed);
        }
        let before = queue.released;
        queue.waits_for_space = true;
        if self.warned_at.is_none_or(|last| last.elapsed() > WARN_INTERVAL) {
            tracing::warn!(
                "no space or no file descriptor left for the journal; appends wait until there is"
            );
            self.warned_at = Some(Instant::now());
        }
        if queue.released == before {
            shared.wake.wait_for(&mut queue, RETRY_INTERVAL);
        }
        queue.waits_for_space = false;
        Ok(queue.released)
    }

    fn finish(&mut self, shared: &Shared, group: Vec<Append>, result: Result<Lsn, JournalError>) {
        let mut queue = shared.queue.lock();
        queue.bytes -= group.iter().map(|append| append.bytes).sum::<usize>();
        let mut group = group;
        match &result {
            Ok(end) => queue.durable_end = *end,
            Err(error) => {
                // The file's state after a failed write is unknown, so the journal never writes again.
                queue.failed = Some(error.clone());
                queue.bytes = 0;
                group.extend(queue.appends.drain(..));
            }
        }
        let over_capacity = queue.bytes > shared.pending_bytes_max;
        shared.over_capacity.store(over_capacity, Ordering::Relaxed);
        let waiters = if over_capacity { Vec::new() } else { std::mem::take(&mut queue.capacity_waiters) };
        drop(queue);
        for append in group {
            (append.done)(result.clone());
        }
        for wake in waiters {
            wake();
        }
    }
}
