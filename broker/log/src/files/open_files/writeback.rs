//! Writes back the dirty pages of a segment's file ahead of its sync, so that the sync is short. A writeback
//! makes nothing durable.

use std::io::{self, IoSlice};
use std::sync::atomic::Ordering;

use loggos_storage::contention::{Bulk, STEP_BYTES};
use loggos_storage::disk::DiskFile;
use loggos_storage::write_behind::WriteBehind;

use super::SegmentFile;
use crate::files::throughput::ByteCount;

/// One call of `write_back` makes at most this many writes to the disk, each of at most
/// `WRITEBACK_STEP_BYTES_MAX`, because flushes that `flush.ms` makes due may have to wait for that call.
const WRITEBACK_STEPS: u64 = 4;
const WRITEBACK_STEP_BYTES_MAX: u64 = 1 << 20;
/// The most passes that `write_out_within_budget` makes over a file before its sync. Each pass writes the
/// appends that arrived during the previous pass.
const WRITE_OUT_PASSES_MAX: usize = 4;

impl SegmentFile {
    /// Starts the writeback of the unsynced bytes, without waiting. The following sync reports any error.
    pub(crate) fn start_writeback(&self) {
        let from = self.synced_len();
        let len = self.len();
        if from < len
            && self.write_buffer_before(len).is_ok()
            && let Some(file) = self.if_open()
        {
            file.start_writeback(from, len - from);
        }
    }

    /// Writes back the unsynced bytes and waits, so that the following sync is short. Returns the number of
    /// bytes written.
    pub(crate) fn write_out(&self) -> io::Result<u64> {
        let Some(file) = self.if_open() else { return Ok(0) };
        if !self.is_unsynced() {
            return Ok(0);
        }

        let _syncing = self.syncing.lock();
        self.check()?;
        self.write_out_before(&file, self.len())
    }

    /// Writes back most of a large dirty range in several small writes, and calls `on_step` with the size of
    /// each. A volume serves its queue in order, so one large write would stall the journal's writes for
    /// seconds.
    pub(crate) fn write_out_in_steps(&self, on_step: &dyn Fn(u64)) -> io::Result<()> {
        let Some(file) = self.if_open() else { return Ok(()) };
        let backlog = self.written_back.load(Ordering::Acquire)..self.len();

        for end in backlog.step_by(WRITEBACK_STEP_BYTES_MAX as usize).skip(1) {
            let _syncing = self.syncing.lock();
            self.check()?;
            on_step(self.write_out_before(&file, end)?);
        }
        Ok(())
    }

    /// Writes a batch to the page cache. While the device throttles bulk writes, the batch is split into
    /// writes of `STEP_BYTES`. The kernel keeps a large write in large folios (groups of pages), and writes
    /// each folio to the disk as a whole, which would defeat the throttle.
    pub(crate) fn write_batch(
        &self,
        file: &WriteBehind,
        header: &[u8],
        payload: &[u8],
        position: u64,
    ) -> io::Result<()> {
        let is_split = payload.len() > STEP_BYTES && self.device().limits(Bulk::Write);
        let (first, rest) = payload.split_at(if is_split { STEP_BYTES } else { payload.len() });

        self.after_direct_write(file, || {
            file.write_all_at(&[IoSlice::new(header), IoSlice::new(first)], position)?;

            let mut position = position + (header.len() + first.len()) as u64;
            for piece in rest.chunks(STEP_BYTES) {
                file.write_all_at(&[IoSlice::new(piece)], position)?;
                position += piece.len() as u64;
            }
            Ok(())
        })
    }

    /// Writes the unsynced bytes to the disk in small steps, each of which waits for the device's throttle on
    /// bulk I/O. Otherwise the following sync would hand the disk all the bytes at once, and delay small
    /// appends.
    pub(crate) fn write_out_within_budget(&self) -> io::Result<()> {
        let Some(file) = self.if_open() else { return Ok(()) };
        let _syncing = self.syncing.lock();
        self.check()?;

        for pass in 0..WRITE_OUT_PASSES_MAX {
            let len = self.len();
            let mut position = self.written_back.load(Ordering::Acquire);
            let has_caught_up = pass > 0 && len < position + STEP_BYTES as u64;
            // Stop when less than one step is left. Appends that are queued for direct I/O are left to the
            // sync, which obeys the device's throttle too.
            if has_caught_up || file.awaits_direct_write() {
                break;
            }

            while position < len {
                // Align the write to `STEP_BYTES`, so that it ends on a boundary between folios: groups of
                // pages that the kernel only writes as a whole.
                let start = position - position % STEP_BYTES as u64;
                let step = self.device().begin_step(Bulk::Write, (len - start) as usize);
                position = start + step.bytes() as u64;
                self.write_out_before(&file, position)?;
            }
        }
        Ok(())
    }

    fn write_out_before(&self, file: &WriteBehind, end: u64) -> io::Result<u64> {
        file.write_out(end).inspect_err(|error| self.invalidate(error))?;

        let end = end.min(self.len());
        let before = self.written_back.fetch_max(end, Ordering::AcqRel);
        Ok(end.saturating_sub(before))
    }

    /// Writes dirty pages to the disk in a few steps of limited size, one step at a time, so that a journal
    /// write queues behind at most one step. The steps grow with the amount of dirty data, and a last partial
    /// step is left unwritten. Adds the bytes to `written`, and returns whether whole steps remain.
    pub(crate) fn write_back(&self, written: &ByteCount) -> io::Result<bool> {
        let Some(file) = self.if_open() else { return Ok(false) };
        let len = self.len();
        let begun = self.written_back.load(Ordering::Acquire);
        let step = (len.saturating_sub(begun) / WRITEBACK_STEPS)
            .next_power_of_two()
            .clamp(STEP_BYTES as u64, WRITEBACK_STEP_BYTES_MAX);
        let mut ends = (begun / step + 1..=len / step).map(|count| count * step);

        for end in ends.by_ref().take(WRITEBACK_STEPS as usize) {
            // A sync that is in progress writes these bytes anyway.
            let Some(_syncing) = self.syncing.try_lock() else { return Ok(false) };
            if self.check().is_err() {
                return Ok(false);
            }

            written.add(self.write_out_before(&file, end)?);
        }
        Ok(ends.next().is_some())
    }
}
