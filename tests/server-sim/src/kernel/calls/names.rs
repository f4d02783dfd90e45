//! The calls on paths and directories.

use rand::prelude::*;
use rustix::io::Errno;

use super::system::HOSTS_FILE;
use super::{Caller, Outcome, Unfinished};
use crate::kernel::disk::{Disk, InodeId};
use crate::kernel::inode::Inode;
use crate::kernel::process::{Description, OpenFile, Wait};

/// In a virtual machine with this device, the cryptographic library takes its entropy from the kernel, and
/// not from the processor's timing.
const GENERATION_DEVICE: &str = "/dev/sysgenid";

impl Caller<'_> {
    /// Reads a path that may be relative to an open directory, and normalizes it.
    pub(super) fn path(&self, directory: u64, address: u64) -> Outcome<String> {
        let given = self.process.memory.text(address);
        let mut path = String::new();
        if !given.starts_with('/') && directory as i32 != libc::AT_FDCWD {
            let inode = self.inode_of(directory)?;
            path +=
                self.hardware.mounts.path_of(inode).map_or_else(|| self.shared_disk.path_of(inode), Ok)?;
        }

        for name in given.split('/') {
            match name {
                "" | "." => {}
                ".." => path.truncate(path.rfind('/').unwrap_or(0)),
                _ => path.extend(["/", name]),
            }
        }
        Ok(path)
    }

    pub(super) fn open(&mut self, path: &str, flags: i32) -> Outcome {
        if path.contains(".so.") && flags == libc::O_RDONLY | libc::O_CLOEXEC {
            return Err(Unfinished::Real);
        }
        if path == GENERATION_DEVICE {
            // The program maps it, and its real standard input is `/dev/zero`.
            return Ok(0);
        }
        if path == "/dev/null" {
            return Ok(self.process.add_descriptor(Description::Null));
        }

        let lookup_delay = self.hardware.lookups.delay;
        if path == HOSTS_FILE && !lookup_delay.is_zero() && !self.call.has_waited {
            return Err(Unfinished::Waits(Wait::Nothing, Some(self.call.began + lookup_delay)));
        }
        if let Some(text) = self.system_file(path) {
            return Ok(self.process.add_descriptor(Description::Text(text.into_bytes().into())));
        }

        let id = match (path.strip_prefix("/proc/self/fd/"), self.disk_at(path).find(path)) {
            (Some(descriptor), _) => self.inode_of(descriptor.parse().unwrap())?,
            (_, Ok(_)) if flags & libc::O_EXCL != 0 => return Err(Errno::EXIST.into()),
            (_, Err(_)) if flags & libc::O_CREAT != 0 => self.create(path, false)?,
            (_, found) => found?,
        };

        let inode = self.disk_of(id).inode(id);
        if flags & libc::O_DIRECTORY != 0 && !inode.is_directory {
            return Err(Errno::NOTDIR.into());
        }
        if flags & libc::O_ACCMODE != libc::O_RDONLY && inode.is_directory {
            return Err(Errno::ISDIR.into());
        }
        if flags & libc::O_TRUNC != 0 {
            inode.set_len(0);
        }

        inode.opens += 1;
        let file = OpenFile { inode: id, flags, position: 0.into(), last_listed: Default::default() };
        Ok(self.process.add_descriptor(Description::File(file)))
    }

    /// `how` points to an `open_how`: the flags, the mode, and how to resolve the path.
    pub(super) fn open_if_cached(&mut self, path: &str, how: u64) -> Outcome {
        if self.process.memory.u64(how + 16) != libc::RESOLVE_CACHED {
            self.unsupported();
        }
        if self.rng.random_bool(self.hardware.cache_miss_chance) {
            return Err(Errno::AGAIN.into());
        }
        self.open(path, self.process.memory.u64(how) as i32)
    }

    fn create(&mut self, path: &str, is_directory: bool) -> Outcome<InodeId> {
        let id = self.agenda.new_id();
        let inode = Inode::new(is_directory, self.wall_clock());
        self.disk_at(path).create(path, id, inode)?;
        Ok(id)
    }

    pub(super) fn make_directory(&mut self, path: &str) -> Outcome {
        self.create(path, true)?;
        Ok(0)
    }

    pub(super) fn remove(&mut self, path: &str, is_directory: bool) -> Outcome {
        let disk = self.disk_at(path);
        if disk.inode(disk.find(path)?).is_directory != is_directory {
            return Err(if is_directory { Errno::NOTDIR } else { Errno::ISDIR }.into());
        }
        disk.remove(path)?;
        Ok(0)
    }

    fn common_disk(&mut self, from: &str, to: &str) -> Outcome<&mut Disk> {
        if self.disk_at(from).device() != self.disk_at(to).device() {
            return Err(Errno::XDEV.into());
        }
        Ok(self.disk_at(from))
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> Outcome {
        self.common_disk(from, to)?.rename(from, to)?;
        Ok(0)
    }

    pub(super) fn link(&mut self, from: &str, to: &str) -> Outcome {
        self.common_disk(from, to)?.link(from, to)?;
        Ok(0)
    }

    pub(super) fn exists(&mut self, path: &str) -> Outcome {
        self.disk_at(path).find(path)?;
        Ok(0)
    }

    /// Writes the directory's next entries, each a `linux_dirent64`.
    pub(super) fn list(&mut self, descriptor: u64, out: u64, room: usize) -> Outcome {
        const HEADER_BYTES: usize = 19;
        let Description::File(file) = &*self.process.description(descriptor)? else { self.unsupported() };
        let disk = self.disk_of(file.inode);
        let directory = disk.path_of(file.inode)?.to_owned();

        let mut entries = Vec::new();
        for (path, inode) in disk.below(&directory) {
            let name = &path[directory.len() + 1..];
            if name.contains('/') || path <= *file.last_listed.borrow() {
                continue;
            }
            let len = (HEADER_BYTES + name.len() + 1).next_multiple_of(8);
            let end = entries.len() + len;
            if end > room {
                break;
            }

            entries.extend(inode.to_ne_bytes());
            entries.extend(0_u64.to_ne_bytes());
            entries.extend((len as u16).to_ne_bytes());
            entries.push(if disk.inode(inode).is_directory { libc::DT_DIR } else { libc::DT_REG });
            entries.extend(name.as_bytes());
            entries.resize(end, 0);
            file.last_listed.replace(path);
        }

        self.process.memory.write(out, &entries);
        Ok(entries.len())
    }

    /// The inode at a path, or that of `directory` if the path is empty. `None` is a file that is on no disk.
    pub(super) fn inode_at(&mut self, directory: u64, path: u64) -> Outcome<Option<InodeId>> {
        if self.process.memory.text(path).is_empty() {
            return Ok(self.inode_of(directory).ok());
        }

        let path = self.path(directory, path)?;
        if path == GENERATION_DEVICE || self.system_file(&path).is_some() {
            return Ok(None);
        }
        Ok(Some(self.disk_at(&path).find(&path)?))
    }
}
