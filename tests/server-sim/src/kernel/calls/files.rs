//! The calls on an open file.

use std::rc::Rc;
use std::time::Duration;

use rand::prelude::*;
use rustix::io::Errno;

use super::{Caller, Outcome, Unfinished};
use crate::kernel::disk::InodeId;
use crate::kernel::inode::PAGE;
use crate::kernel::process::{Description, OpenFile, Wait};

/// How often a call looks whether its disk still hangs.
const HANG_POLL: Duration = Duration::from_millis(50);
/// A device of 250 MB/s.
const NANOSECONDS_PER_BYTE: u64 = 4;

fn check_alignment(file: &OpenFile, position: usize, len: usize) -> Outcome<()> {
    if file.flags & libc::O_DIRECT != 0 && !(position.is_multiple_of(PAGE) && len.is_multiple_of(PAGE)) {
        return Err(Errno::INVAL.into());
    }
    Ok(())
}

impl Caller<'_> {
    pub(super) fn inode_of(&self, descriptor: u64) -> Outcome<InodeId> {
        match &*self.process.description(descriptor)? {
            Description::File(file) => Ok(file.inode),
            _ => Err(Errno::INVAL.into()),
        }
    }

    /// Makes the call wait for the device at its first attempt, and for as long as the device hangs.
    fn wait_for_device(&mut self, inode: InodeId, bytes: usize) -> Outcome<()> {
        let faults = self.disk_of(inode).faults;
        let time = if faults.is_hung {
            HANG_POLL
        } else if self.call.has_waited {
            return Ok(());
        } else {
            let transfer = Duration::from_nanos(bytes as u64 * NANOSECONDS_PER_BYTE);
            (self.hardware.sync_time + faults.delay).mul_f64(self.rng.random_range(0.2..1.8)) + transfer
        };
        Err(Unfinished::Waits(Wait::Nothing, Some(self.agenda.now() + time)))
    }

    pub(super) fn read_file(
        &mut self,
        file: &OpenFile,
        len: usize,
        position: Option<u64>,
    ) -> Outcome<Vec<u8>> {
        let start = position.map_or(file.position.get(), |position| position as usize);
        check_alignment(file, start, len)?;

        let bytes = self.disk_of(file.inode).read(file.inode, start, len)?;
        if position.is_none() {
            file.position.set(start + bytes.len());
        }
        Ok(bytes)
    }

    pub(super) fn write_file(&mut self, file: &OpenFile, bytes: &[u8], position: Option<u64>) -> Outcome<()> {
        if file.flags & libc::O_ACCMODE == libc::O_RDONLY {
            return Err(Errno::BADF.into());
        }

        let now = self.wall_clock();
        let disk = self.disk_of(file.inode);
        let start = match position {
            Some(position) => position as usize,
            None if file.flags & libc::O_APPEND != 0 => disk.inode(file.inode).len(),
            None => file.position.get(),
        };
        let end = start + bytes.len();
        check_alignment(file, start, bytes.len())?;
        let growth = end.saturating_sub(disk.inode(file.inode).allocated());
        disk.admit(growth)?;

        let inode = disk.inode(file.inode);
        inode.write(start, bytes);
        inode.modified = now;
        if position.is_none() {
            file.position.set(end);
        }

        let is_direct = file.flags & libc::O_DIRECT != 0;
        if is_direct && disk.path_of(file.inode).is_ok_and(|path| path.ends_with(".log")) {
            self.hardware.direct_writes += 1;
        }

        if file.flags & libc::O_DSYNC != 0 {
            // Until the call returns, a power cut may tear the write.
            self.process.durable_writes.insert((file.inode, start, end));
            self.wait_for_device(file.inode, bytes.len())?;
        }
        Ok(())
    }

    pub(super) fn finish_durable_write(
        &mut self,
        file: &OpenFile,
        len: usize,
        position: Option<u64>,
    ) -> Outcome {
        self.wait_for_device(file.inode, len)?;
        let start = position.map_or_else(|| file.position.get() - len, |position| position as usize);
        self.process.durable_writes.remove(&(file.inode, start, start + len));
        self.disk_of(file.inode).sync(file.inode, start..start + len)?;
        Ok(len)
    }

    pub(super) fn seek(&mut self, descriptor: u64, distance: isize, from: i32) -> Outcome {
        let Description::File(file) = &*self.process.description(descriptor)? else { return Ok(0) };
        let origin = match from {
            libc::SEEK_SET => 0,
            libc::SEEK_CUR => file.position.get(),
            libc::SEEK_END => self.disk_of(file.inode).inode(file.inode).len(),
            _ => self.unsupported(),
        };
        file.position.set(origin.checked_add_signed(distance).ok_or(Errno::INVAL)?);
        Ok(file.position.get())
    }

    pub(super) fn truncate(&mut self, descriptor: u64, len: usize) -> Outcome {
        let inode = self.inode_of(descriptor)?;
        self.disk_of(inode).admit(0)?;
        self.disk_of(inode).inode(inode).set_len(len);
        Ok(0)
    }

    pub(super) fn allocate(&mut self, descriptor: u64, mode: i32, end: usize) -> Outcome {
        if mode != libc::FALLOC_FL_KEEP_SIZE {
            self.unsupported();
        }

        let inode = self.inode_of(descriptor)?;
        let disk = self.disk_of(inode);
        let allocated = disk.inode(inode).allocated();
        disk.admit(end.saturating_sub(allocated))?;
        disk.inode(inode).reserved = allocated.max(end);
        Ok(0)
    }

    pub(super) fn sync(&mut self, descriptor: u64) -> Outcome {
        let inode = self.inode_of(descriptor)?;
        self.wait_for_device(inode, 0)?;
        self.disk_of(inode).sync(inode, 0..usize::MAX)?;
        Ok(0)
    }

    /// Takes time and reports errors, but makes nothing durable.
    pub(super) fn write_back(&mut self, descriptor: u64, flags: u32) -> Outcome {
        if flags & libc::SYNC_FILE_RANGE_WAIT_AFTER == 0 {
            return Ok(0);
        }

        let inode = self.inode_of(descriptor)?;
        self.wait_for_device(inode, 0)?;
        if self.disk_of(inode).faults.is_failed { self.sync(descriptor) } else { Ok(0) }
    }

    pub(super) fn sync_file_system(&mut self, descriptor: u64) -> Outcome {
        let inode = self.inode_of(descriptor)?;
        self.wait_for_device(inode, 0)?;
        self.disk_of(inode).sync_everything()?;
        Ok(0)
    }

    pub(super) fn lock(&mut self, descriptor: u64, operation: i32) -> Outcome {
        let inode = self.inode_of(descriptor)?;
        let own = Rc::downgrade(&self.process.description(descriptor)?);
        let holder = self.process.locks.entry(inode).or_default();
        if holder.strong_count() > 0 && !holder.ptr_eq(&own) {
            return Err(Errno::WOULDBLOCK.into());
        }

        *holder = if operation & libc::LOCK_UN == 0 { own } else { Default::default() };
        Ok(0)
    }
}
