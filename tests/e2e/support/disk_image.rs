//! An ext4 image on a loop device, for power cuts and full disks. Needs root. With
//! `LOGGOS_FILE_SYSTEM=xfs` it is XFS.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use loggos_harness::{is_root, skip};
use tempfile::TempDir;

use crate::support::produce_load::read_numbers;

/// A file with a file system in it, mounted by loop device.
pub struct Image {
    file: PathBuf,
    mount: PathBuf,
    options: &'static str,
    _dir: TempDir,
}

impl Image {
    /// Makes and mounts an empty one of `mib` MiB.
    pub fn new(mib: u64) -> Option<Self> {
        if !is_root() {
            return None;
        }
        let dir = TempDir::with_prefix("loggos-image-").expect("a temporary directory");
        let file = dir.path().join("disk.img");
        let is_xfs = std::env::var("LOGGOS_FILE_SYSTEM").is_ok_and(|name| name == "xfs");
        // XFS has a least size, and takes 64 MiB of it for its own log.
        let mib = if is_xfs { (mib + 64).max(300) } else { mib };
        let made = std::fs::File::create(&file).and_then(|image| image.set_len(mib << 20));
        made.expect("a sparse file");
        if is_xfs {
            run(Command::new("mkfs.xfs").arg("-q").arg(&file));
            // A snapshot has the UUID of its source.
            return Self::mount(dir, file, "loop,nouuid");
        }
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&file));
        Self::mount(dir, file, "loop")
    }

    fn mount(dir: TempDir, file: PathBuf, options: &'static str) -> Option<Self> {
        let mount = dir.path().join("mnt");
        std::fs::create_dir(&mount).expect("a mount point");
        let mounted = Command::new("mount").args(["-o", options]).arg(&file).arg(&mount).status();
        if !mounted.is_ok_and(|status| status.success()) {
            skip!("this machine mounts no loop devices");
            return None;
        }
        Some(Self { file, mount, options, _dir: dir })
    }

    /// A copy of the disk at this instant, mounted elsewhere: the state after a power cut.
    pub fn snapshot(&self) -> Option<Self> {
        let dir = TempDir::with_prefix("loggos-image-").expect("a temporary directory");
        let file = dir.path().join("disk.img");
        run(Command::new("cp").arg("--sparse=always").arg(&self.file).arg(&file));
        Self::mount(dir, file, self.options)
    }

    /// Fills all free space.
    pub fn fill(&self) {
        let ballast =
            std::fs::File::options().create(true).append(true).open(self.ballast()).expect("a file");
        let mut at = ballast.metadata().expect("its length").len();
        let mut piece = 64 << 20;
        while piece >= 1024 {
            let flags = rustix::fs::FallocateFlags::empty();
            match rustix::fs::fallocate(&ballast, flags, at, piece) {
                Ok(()) => at += piece,
                Err(_) => piece /= 2,
            }
        }
        let _ = ballast.sync_all();
    }

    pub fn free_bytes(&self) -> u64 {
        let space = loggos_storage::space::disk_space(&self.mount).expect("it is mounted");
        space.total - space.used
    }

    /// Frees that space.
    pub fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("the ballast goes");
    }

    /// Makes every write and sync hang until [`Image::thaw`].
    pub fn freeze(&self) {
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.mount));
    }

    /// Lets them go on, if they hang.
    pub fn thaw(&self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.mount).output();
    }

    /// Makes every read and write fail with EIO, and drops what was not flushed. Only a [`Image::snapshot`]
    /// works again.
    pub fn fail(&self) {
        // EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH, which Rust can call only as unsafe code.
        let script = "import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";
        run(Command::new("python3").args(["-c", script]).arg(&self.mount));
    }

    fn ballast(&self) -> PathBuf {
        self.mount.join("ballast")
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        self.thaw();
        let _ = Command::new("umount").arg("-l").arg(&self.mount).status();
    }
}

fn run(command: &mut Command) {
    let status = command.status().expect("the program starts");
    assert!(status.success(), "{command:?} failed");
}

/// How many of these records of the topic `snapshot` aren't there.
pub fn missing(bootstrap: &str, acknowledged: &BTreeMap<i32, Vec<u64>>) -> usize {
    let mut missing = 0;
    for (&partition, numbers) in acknowledged {
        let read: std::collections::BTreeSet<u64> =
            read_numbers(bootstrap, "cut", partition).into_iter().collect();
        missing += numbers.iter().filter(|number| !read.contains(number)).count();
    }
    missing
}
