//! A small value that is replaced atomically, by keeping two copies in one file. Used for the promise and the
//! identity.
//!
//! Each copy has a sequence number and a checksum. A write goes to copy A, is synced, goes to copy B, is
//! synced, and only then returns. So one copy is always intact, and the intact copy with the highest number
//! is the value.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut};
use loggos_storage::disk::{Disk, DiskFile, OpenMode, is_full, is_unreadable};
use loggos_storage::reserve::Reserve;

use crate::error::LedgerError;

const MAGIC: &[u8; 8] = b"lgblock1";
/// The bytes of a copy's header: magic, sequence number and length. The checksum follows the payload.
const HEAD_LEN: usize = 8 + 8 + 4;

/// The interval between retries of a write on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A file that holds a small value in two checksummed copies, so that a torn write leaves one copy intact.
#[derive(Debug)]
pub(super) struct TwoCopyFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    reserve: Reserve,
    number: u64,
    copy_len: usize,
    /// If present, a write that finds the disk full is retried until it succeeds, or until this flag is set
    /// because the ledger is closed. If `None`, such a write fails at once.
    closed: Option<Arc<AtomicBool>>,
}

impl TwoCopyFile {
    /// Opens the file and reads its value; `None` if it is new. Each copy takes `copy_len` bytes.
    ///
    /// # Errors
    /// `Corrupt` if the file exists and has no intact copy.
    pub fn open(
        disk: &Arc<dyn Disk>,
        path: &Path,
        copy_len: usize,
    ) -> Result<(Self, Option<Vec<u8>>), LedgerError> {
        let io = |e: std::io::Error| LedgerError::io("open", path, &e);
        let existed = disk.exists(path).map_err(io)?;
        let file = disk.open(path, OpenMode { create: true, ..OpenMode::default() }).map_err(io)?;
        let reserve = Reserve::new(Arc::clone(disk), path.parent().unwrap_or(path));
        let mut block = Self { path: path.to_owned(), file, reserve, number: 0, copy_len, closed: None };
        let length = block.file.len().map_err(io)?;

        let mut newest: Option<(u64, Vec<u8>)> = None;
        for copy in 0..2 {
            if let Some(found) = block.read(copy)?
                && newest.as_ref().is_none_or(|(number, _)| found.0 > *number)
            {
                newest = Some(found);
            }
        }

        match newest {
            Some((number, payload)) => {
                block.number = number;
                // A write was interrupted between the copies, so the first copy may be only in the page
                // cache. Its value is used from now on, so it must be made durable. Overwriting the first
                // copy with the same bytes can't tear it. A torn second copy is repaired too, or the next
                // write would risk the only intact copy.
                if block.read(1)?.is_none_or(|(second, _)| second < number) {
                    block.write_copies(&payload)?;
                }
                Ok((block, Some(payload)))
            }
            // The first write was interrupted, so no value was ever acknowledged. A truncated file looks the
            // same: the caller detects that case by checking whether files exist that are only created after
            // this file's first write.
            None if !existed || length < copy_len as u64 => Ok((block, None)),
            None if block.is_blank(length)? => Ok((block, None)),
            None => Err(LedgerError::Corrupt {
                path: path.to_owned(),
                why: "neither of its two copies is whole".to_owned(),
            }),
        }
    }

    /// Makes later writes wait for space on a full disk, until `closed` is set.
    pub fn wait_for_space(&mut self, closed: Arc<AtomicBool>) {
        self.closed = Some(closed);
    }

    /// Replaces the value durably.
    pub fn write(&mut self, payload: &[u8]) -> Result<(), LedgerError> {
        self.number += 1;
        self.write_copies(payload)
    }

    fn write_copies(&self, payload: &[u8]) -> Result<(), LedgerError> {
        let mut bytes = Vec::with_capacity(self.copy_len);
        bytes.put_slice(MAGIC);
        bytes.put_u64(self.number);
        bytes.put_u32(u32::try_from(payload.len()).expect("a payload fits into a copy"));
        bytes.put_slice(payload);
        bytes.put_u32(crc32fast::hash(&bytes));
        assert!(bytes.len() <= self.copy_len, "a payload fits into a copy");
        bytes.resize(self.copy_len, 0);

        for copy in 0..2u64 {
            self.put(&bytes, copy)?;
        }
        Ok(())
    }

    fn put(&self, bytes: &[u8], copy: u64) -> Result<(), LedgerError> {
        let mut warned = false;
        loop {
            let written = self.reserve.spend_on(|| {
                self.file.write_all_at(&[IoSlice::new(bytes)], copy * self.copy_len as u64)?;
                self.file.sync_data()
            });
            let Err(error) = written else { return Ok(()) };

            // On a full disk, wait and retry: some file systems need free space even to overwrite. The file's
            // other copy of the value is intact meanwhile.
            let waits = self.closed.as_ref().is_some_and(|closed| !closed.load(Ordering::Acquire));
            if !is_full(&error) || !waits {
                return Err(LedgerError::io("write", &self.path, &error));
            }

            if !warned {
                tracing::warn!(
                    path = %self.path.display(),
                    "no space left on device for a promise; retrying until space is freed"
                );
                warned = true;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Rewrites both copies with the current `payload` if either copy is unreadable. Returns whether it did.
    pub fn repair(&mut self, payload: &[u8]) -> Result<bool, LedgerError> {
        for copy in 0..2 {
            if self.read(copy)?.is_none() {
                // Keep the sequence number, so that the intact copy is overwritten with identical bytes, and
                // a torn write can't damage it.
                self.write_copies(payload)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The sequence number and the payload of one copy; `None` unless it is intact.
    fn read(&self, copy: usize) -> Result<Option<(u64, Vec<u8>)>, LedgerError> {
        let mut bytes = vec![0; self.copy_len];
        match self.file.read_exact_with_retries(&mut bytes, (copy * self.copy_len) as u64) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
            // Treat an unreadable copy as missing, so that the caller uses the file's other copy of the
            // value.
            Err(error) if is_unreadable(&error) => {
                tracing::error!(
                    %error, path = %self.path.display(), copy,
                    "failed to read one of a block's two copies; trying the other"
                );
                return Ok(None);
            }
            Err(error) => return Err(LedgerError::io("read", &self.path, &error)),
        }

        let mut fields = &bytes[8..];
        let number = fields.get_u64();
        let len = fields.get_u32() as usize;
        if !bytes.starts_with(MAGIC) {
            return Ok(None);
        }
        let Some(covered) = bytes.get(..HEAD_LEN + len) else { return Ok(None) };

        let check = bytes.get(HEAD_LEN + len..).and_then(|rest| rest.first_chunk::<4>());
        let is_intact = check.is_some_and(|crc| crc32fast::hash(covered) == u32::from_be_bytes(*crc));
        Ok(is_intact.then(|| (number, covered[HEAD_LEN..].to_vec())))
    }

    /// Whether the second copy was never written, because the very first write was interrupted.
    fn is_blank(&self, length: u64) -> Result<bool, LedgerError> {
        let second = self.copy_len as u64;
        if length <= second {
            return Ok(true);
        }

        let mut bytes = vec![0; (length - second).min(second) as usize];
        match self.file.read_exact_with_retries(&mut bytes, second) {
            Err(error) if is_unreadable(&error) => return Ok(false),
            read => read.map_err(|e| LedgerError::io("read", &self.path, &e))?,
        }
        Ok(bytes.iter().all(|byte| *byte == 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_disk_sim::{Faults, SimDisk};

    const LEN: usize = 4096;

    fn open(disk: &SimDisk) -> Result<(TwoCopyFile, Option<Vec<u8>>), LedgerError> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        TwoCopyFile::open(&disk, Path::new("/block"), LEN)
    }

    #[test]
    fn a_crash_at_any_step_leaves_the_last_acknowledged_value_or_the_next() {
        for seed in 0..40 {
            for crash_at in 1..40 {
                let disk = SimDisk::new(seed, Faults { crash_at: Some(crash_at), ..Faults::default() });
                let mut counted = 0u8;
                let mut tried = 0u8;
                if let Ok((mut block, None)) = open(&disk)
                    && disk.sync_dir(Path::new("/")).is_ok()
                {
                    while tried < 5 {
                        tried += 1;
                        if block.write(&[tried; 100]).is_err() {
                            break;
                        }
                        counted = tried;
                    }
                }
                let after = disk.after_crash(seed * 31 + crash_at, Faults::default());
                let found = open(&after).expect("a whole copy").1.map_or(0, |payload| payload[0]);
                assert!(found == counted || found == tried, "seed {seed} step {crash_at}: {found} {counted}");
            }
        }
    }

    #[test]
    fn a_corrupt_copy_is_repaired_while_the_other_is_intact() {
        let disk = SimDisk::new(2, Faults::default());
        let (mut block, _) = open(&disk).expect("new");
        block.write(b"payload").expect("a healthy disk");
        assert!(!block.repair(b"payload").expect("a healthy disk"));
        disk.rot(Path::new("/block"), 25);
        assert!(block.repair(b"payload").expect("a healthy disk"));
        disk.rot(Path::new("/block"), LEN + 25);
        assert_eq!(open(&disk).expect("the first copy").1.as_deref(), Some(&b"payload"[..]));
    }

    #[test]
    fn an_unreadable_copy_is_repaired_from_the_other() {
        for broken in [0, LEN] {
            let disk = SimDisk::new(3, Faults::default());
            open(&disk).expect("new").0.write(b"payload").expect("a healthy disk");
            disk.break_sector(Path::new("/block"), broken);
            let (mut block, found) = open(&disk).expect("one copy");
            assert_eq!(found.as_deref(), Some(&b"payload"[..]));
            let is_repaired_now = block.repair(b"payload").expect("writing makes it readable");
            assert_eq!(is_repaired_now, broken == 0, "`open` repairs the second copy");
            assert!(!block.repair(b"payload").expect("a healthy disk"));
        }
    }

    #[test]
    fn a_crash_beside_a_torn_second_copy_leaves_a_value() {
        for seed in 0..100 {
            let disk = SimDisk::new(seed, Faults::default());
            open(&disk).expect("new").0.write(&[1; 2000]).expect("a healthy disk");
            disk.sync_dir(Path::new("/")).expect("a healthy disk");
            disk.rot(Path::new("/block"), LEN + 25);

            disk.set_faults(Faults { crash_at: Some(disk.steps() + 1 + seed % 8), ..Faults::default() });
            let _ = open(&disk).and_then(|(mut block, _)| block.write(&[2; 2000]));

            let (_, found) = open(&disk.after_crash(seed, Faults::default())).expect("a whole copy");
            assert!(found.is_some(), "seed {seed}");
        }
    }

    #[test]
    fn one_corrupt_copy_costs_nothing_and_two_are_noticed() {
        let disk = SimDisk::new(1, Faults::default());
        open(&disk).expect("new").0.write(b"payload").expect("a healthy disk");
        disk.rot(Path::new("/block"), 25);
        assert_eq!(open(&disk).expect("one copy").1.as_deref(), Some(&b"payload"[..]));
        disk.rot(Path::new("/block"), LEN + 25);
        assert!(matches!(open(&disk), Err(LedgerError::Corrupt { .. })));
    }

    #[test]
    fn a_value_that_is_read_after_a_kill_survives_a_power_cut() {
        for seed in 0..40 {
            let disk = SimDisk::new(seed, Faults::default());
            let (mut block, _) = open(&disk).expect("new");
            disk.sync_dir(Path::new("/")).expect("a healthy disk");
            block.write(b"old").expect("a healthy disk");
            disk.set_faults(Faults { crash_at: Some(disk.steps() + 1 + seed % 4), ..Faults::default() });
            block.write(b"new").expect_err("it is interrupted");

            let restarted = disk.after_kill();
            let (_, read) = open(&restarted).expect("a whole copy");
            let (_, found) = open(&restarted.after_crash(seed, Faults::default())).expect("a whole copy");
            assert_eq!(found, read, "seed {seed}");
        }
    }
}
