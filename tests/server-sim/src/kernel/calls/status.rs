//! The calls that describe a file or its file system. What is on no disk has no inode, and looks like a small
//! file.

use std::time::Duration;

use rustix::fs::{StatxFlags, major, minor};

use super::{Caller, Outcome};
use crate::kernel::disk::InodeId;
use crate::kernel::hardware::EPOCH;
use crate::kernel::inode::PAGE;

const OWNER: u32 = 1000;
const FILE_MODE: u32 = libc::S_IFREG | 0o600;
const DIRECTORY_MODE: u32 = libc::S_IFDIR | 0o700;
/// A time of birth follows from the inode number. So a copy has a later one, and a snapshot the same.
const FIRST_BIRTH: Duration = EPOCH.saturating_sub(Duration::from_secs(365 * 86_400));

#[derive(Default)]
struct Status {
    device: u64,
    inode: InodeId,
    links: u32,
    mode: u32,
    len: u64,
    sectors: u64,
    modified: Duration,
}

/// Two neighbouring fields of a struct, as one word.
fn pair(first: u32, second: u32) -> u64 {
    u64::from(first) | u64::from(second) << 32
}

impl Caller<'_> {
    fn status_of(&mut self, id: Option<InodeId>) -> Status {
        let Some(id) = id else { return Status { inode: 1, mode: FILE_MODE, len: 1, ..Status::default() } };
        let device = self.disk_of(id).device();
        let inode = self.disk_of(id).inode(id);

        Status {
            device,
            inode: id,
            links: inode.links as u32,
            mode: if inode.is_directory { DIRECTORY_MODE } else { FILE_MODE },
            len: inode.len() as u64,
            sectors: inode.allocated() as u64 / 512,
            modified: inode.modified,
        }
    }

    /// Writes a `stat`.
    pub(super) fn status(&mut self, id: Option<InodeId>, out: u64) -> Outcome {
        let Status { device, inode, links, mode, len, sectors, modified } = self.status_of(id);
        let identity = [device, inode, links.into(), pair(mode, OWNER), OWNER.into(), 0];
        let sizes = [len, PAGE as u64, sectors];
        let times = [modified.as_secs(), modified.subsec_nanos().into()].repeat(3);

        self.process.memory.write_words(out, &[&identity[..], &sizes, &times].concat());
        Ok(0)
    }

    /// Writes a `statx`. A mount's id is its device number.
    pub(super) fn extended_status(&mut self, id: Option<InodeId>, out: u64) -> Outcome {
        let Status { device, inode, links, mode, len, sectors, modified } = self.status_of(id);
        let born = FIRST_BIRTH + Duration::from_micros(inode);
        let mut known = StatxFlags::BASIC_STATS | StatxFlags::MNT_ID;
        known.set(StatxFlags::BTIME, self.hardware.has_birth_times);

        let mut words = vec![pair(known.bits(), PAGE as u32), 0, pair(links, OWNER), pair(OWNER, mode)];
        words.extend([inode, len, sectors, 0]);
        for time in [modified, born, modified, modified] {
            words.extend([time.as_secs(), time.subsec_nanos().into()]);
        }
        words.extend([0, pair(major(device), minor(device)), device]);
        words.resize(size_of::<libc::statx>() / size_of::<u64>(), 0);

        self.process.memory.write_words(out, &words);
        Ok(0)
    }

    /// Writes a `statfs`.
    pub(super) fn file_system_status(&mut self, id: Option<InodeId>, out: u64) -> Outcome {
        let disk = match id {
            Some(id) => self.disk_of(id),
            None => self.disk_at(""),
        };
        let block = PAGE as u64;
        let total = disk.size.total as u64 / block;
        let free = disk.free() as u64 / block;
        let magic = libc::EXT4_SUPER_MAGIC as u64;

        let words = [magic, block, total, free, free, total, total, disk.device(), 255, block, 0];
        self.process.memory.write_words(out, &words);
        Ok(0)
    }
}
