//! A file system on a loop device, for power cuts, full disks and throttled volumes. Needs root.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::skip;
use crate::skip::is_root;

/// The file system of an image. Both have a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// Needs `mkfs.ext4`.
    Ext4,
    /// Needs `mkfs.xfs`.
    Xfs,
}

impl FileSystem {
    fn format(self, file: &Path, mib: u64) {
        let (program, options, mib) = match self {
            // Lazy initialisation would write in the background of a measurement.
            Self::Ext4 => ("mkfs.ext4", "-q -F -O has_journal -E lazy_itable_init=0", mib),
            // XFS has a least size, and takes 64 MiB of it for its own log.
            Self::Xfs => ("mkfs.xfs", "-q", (mib + 64).max(300)),
        };
        fs::File::create(file).and_then(|image| image.set_len(mib << 20)).expect("a sparse file");
        run(Command::new(program).args(options.split(' ')).arg(file));
    }

    /// Returns whether `file` could be mounted.
    fn mount(self, file: &Path, mount: &Path) -> bool {
        let options = match self {
            Self::Ext4 => "loop",
            // A snapshot has the UUID of its source.
            Self::Xfs => "loop,nouuid",
        };
        let status = Command::new("mount").args(["-o", options]).arg(file).arg(mount).status();
        status.is_ok_and(|status| status.success())
    }
}

/// A file with a file system in it, mounted by loop device.
pub struct Image {
    file: PathBuf,
    mount: PathBuf,
    file_system: FileSystem,
    _dir: TempDir,
}

impl Image {
    /// Makes and mounts an empty one of `mib` MiB: ext4, or XFS with `LOGGOS_FILE_SYSTEM=xfs`.
    pub fn new(mib: u64) -> Option<Self> {
        let file_system = match std::env::var("LOGGOS_FILE_SYSTEM").as_deref() {
            Ok("xfs") => FileSystem::Xfs,
            _ => FileSystem::Ext4,
        };
        Self::new_in(&std::env::temp_dir(), file_system, mib)
    }

    /// Makes and mounts an empty one whose file is below `parent`.
    pub fn new_in(parent: &Path, file_system: FileSystem, mib: u64) -> Option<Self> {
        if !is_root() {
            return None;
        }
        let dir = TempDir::with_prefix_in("loggos-image-", parent).expect("a temporary directory");
        let file = dir.path().join("disk.img");
        file_system.format(&file, mib);
        Self::mount(dir, file, file_system)
    }

    fn mount(dir: TempDir, file: PathBuf, file_system: FileSystem) -> Option<Self> {
        let mount = dir.path().join("mnt");
        fs::create_dir(&mount).expect("a mount point");
        if !file_system.mount(&file, &mount) {
            skip!("this machine mounts no loop devices");
            return None;
        }
        Some(Self { file, mount, file_system, _dir: dir })
    }

    /// Cuts the power of a machine's disks, and mounts what survives at the same paths.
    ///
    /// Kill their users first. No write then depends on another disk, so the cut is consistent although the
    /// disks stop in turn.
    pub fn cut_power(images: &[Self]) {
        images.iter().for_each(Self::fail);

        for image in images {
            // Another test's mount namespace may keep the failed file system alive, so a copy is mounted.
            let copy = image.file.with_extension("copy");
            image.copy_to(&copy);
            run(Command::new("umount").arg("-l").arg(&image.mount));
            fs::rename(&copy, &image.file).expect("the copy replaces the image");
            assert!(image.file_system.mount(&image.file, &image.mount), "no mount after the power cut");
        }
    }

    fn copy_to(&self, file: &Path) {
        run(Command::new("cp").arg("--sparse=always").arg(&self.file).arg(file));
    }

    /// A copy of the disk at this instant, mounted elsewhere: the state after a power cut.
    pub fn snapshot(&self) -> Option<Self> {
        let dir = TempDir::with_prefix("loggos-image-").expect("a temporary directory");
        let file = dir.path().join("disk.img");
        self.copy_to(&file);
        Self::mount(dir, file, self.file_system)
    }

    /// Fills all free space.
    pub fn fill(&self) {
        let ballast = fs::File::options().create(true).append(true).open(self.ballast()).expect("a file");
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

    /// The space that no file uses.
    pub fn free_bytes(&self) -> u64 {
        let space = rustix::fs::statvfs(&self.mount).expect("it is mounted");
        space.f_bfree * space.f_frsize
    }

    /// Frees the space that [`Image::fill`] took.
    pub fn free(&self) {
        fs::remove_file(self.ballast()).expect("the ballast goes");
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

/// An overlayfs on an image, like a container's own file system.
pub struct Overlay {
    mount: PathBuf,
    _image: Image,
}

impl Overlay {
    /// Mounts an empty one whose layers are on `image`.
    pub fn on(image: Image) -> Self {
        let [lower, upper, work, mount] = ["lower", "upper", "work", "merged"].map(|name| {
            let dir = image.path().join(name);
            fs::create_dir(&dir).expect("a directory");
            dir
        });

        let layers =
            format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
        run(Command::new("mount").args(["-t", "overlay", "overlay", "-o", &layers]).arg(&mount));
        Self { mount, _image: image }
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.mount).status();
    }
}

fn run(command: &mut Command) {
    let status = command.status().expect("the program starts");
    assert!(status.success(), "{command:?} failed");
}
