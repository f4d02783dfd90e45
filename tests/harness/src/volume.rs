//! Cloud volumes: disk images without a write cache, whose bandwidth and operations are limited. Needs root.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use std::{fs, io};

use crate::cgroup::{self, Cgroup, set};
use crate::disk_image::{FileSystem, Image};

/// The image is sparse.
const IMAGE_MIB: u64 = 64 << 10;
const OPERATION_KIB: &str = "256";
const SECTOR_BYTES: u64 = 512;
/// The kernel grants up to 0.2 s of a limit in advance, which a check of 1.5 s sees as a higher rate.
const CHECK_TOLERANCE: f64 = 1.2;

/// What one volume takes in a second. The kernel applies it to reads and writes separately.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bandwidth.
    pub bytes: u64,
    /// Operations of up to 256 KiB.
    pub operations: u64,
}

/// What a device has completed.
#[derive(Clone, Copy, Debug)]
pub struct Counters {
    /// Bytes read.
    pub read_bytes: u64,
    /// Writes, after adjacent ones were merged.
    pub writes: u64,
    /// Writes that were merged into others. The limit counts them too.
    pub merged_writes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

/// The volumes of one machine.
pub struct Volumes {
    /// Each has limits of its own.
    pub all: Vec<Volume>,
    /// With version 2 of cgroups, the limits bind only the processes of this group.
    pub cgroup: Option<Cgroup>,
    limits: Limits,
}

impl Volumes {
    /// Makes `count` empty volumes, whose images are below `parent`.
    pub fn new(parent: &Path, file_system: FileSystem, count: usize, limits: Limits) -> io::Result<Self> {
        let mut all = (0..count).map(|_| Volume::new(parent, file_system)).collect::<io::Result<Vec<_>>>()?;
        let cgroup = Cgroup::unified()?;
        for volume in &mut all {
            volume.throttle(limits, cgroup.as_ref())?;
        }
        Ok(Self { all, cgroup, limits })
    }

    /// Fails unless the counters show that the limits bind the kernel's write-back, and small direct writes.
    pub fn check_limits(&self) -> io::Result<()> {
        let Limits { bytes, operations } = self.limits;
        for volume in &self.all {
            let (done, seconds) = self.write(volume, &format!("bs=1M count={}", (bytes * 3 / 2) >> 20))?;
            check_rate("bytes of write-back", done.written_bytes, seconds, bytes)?;

            let (done, seconds) =
                self.write(volume, &format!("bs=4k oflag=direct count={}", operations * 3 / 2))?;
            check_rate("direct writes", done.writes, seconds, operations)?;
        }
        Ok(())
    }

    /// Runs `dd` and syncs. Returns the device's work, and the seconds of the step that did most of it.
    fn write(&self, volume: &Volume, operands: &str) -> io::Result<(Counters, f64)> {
        let file = volume.path().join("check");
        let mut dd = Command::new("dd");
        dd.args(["status=none", "if=/dev/zero", &format!("of={}", file.display())]).args(operands.split(' '));
        if let Some(cgroup) = &self.cgroup {
            dd = cgroup.wrap(&dd);
        }

        let writing = volume.measure(|| {
            if dd.status()?.success() { Ok(()) } else { Err(io::Error::other(format!("{dd:?} failed"))) }
        })?;
        let syncing = volume.measure(|| volume.sync())?;
        fs::remove_file(file)?;
        Ok(std::cmp::max_by_key(writing, syncing, |(done, _)| done.written_bytes))
    }

    /// Writes back all dirty pages, on all volumes at once.
    pub fn sync(&self) -> io::Result<()> {
        std::thread::scope(|scope| {
            let threads: Vec<_> = self.all.iter().map(|volume| scope.spawn(|| volume.sync())).collect();
            threads.into_iter().try_for_each(|thread| thread.join().expect("a sync doesn't panic"))
        })
    }
}

fn check_rate(what: &str, count: u64, seconds: f64, limit: u64) -> io::Result<()> {
    let rate = count as f64 / seconds;
    eprintln!("the volume took {rate:.0} {what} a second; its limit is {limit}");
    if count < limit / 2 {
        return Err(io::Error::other(format!("the device counted only {count} {what}")));
    }
    if rate > limit as f64 * CHECK_TOLERANCE {
        return Err(io::Error::other(format!("the volume's limit doesn't bind {what}")));
    }
    Ok(())
}

/// One mounted volume.
pub struct Volume {
    image: Image,
    /// `MAJOR:MINOR` of its loop device.
    device: String,
    /// Settings of the kernel and the values that restore them, since a loop device outlives its image.
    undo: Vec<(PathBuf, String)>,
}

impl Volume {
    fn new(parent: &Path, file_system: FileSystem) -> io::Result<Self> {
        let image = Image::new_in(parent, file_system, IMAGE_MIB)
            .ok_or_else(|| io::Error::other("a volume needs root and loop devices"))?;
        let device = image.path().metadata()?.dev();
        let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));

        let mut volume = Self { image, device, undo: Vec::new() };
        volume.set_attribute("queue/write_cache", "write through")?;
        volume.set_attribute("queue/max_sectors_kb", OPERATION_KIB)?;
        Ok(volume)
    }

    fn throttle(&mut self, limits: Limits, cgroup: Option<&Cgroup>) -> io::Result<()> {
        let Limits { bytes, operations } = limits;
        let device = &self.device;
        if let Some(cgroup) = cgroup {
            let rule = format!("{device} rbps={bytes} wbps={bytes} riops={operations} wiops={operations}");
            return set(&cgroup.dir.join("io.max"), &rule);
        }

        // Version 1 charges write-back to the root group, and a group's rules don't bind its children.
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = groups.lines().find_map(|line| line.split_once(":blkio:"));
        if own.is_none_or(|(_, group)| group != "/") {
            return Err(io::Error::other("with version 1 of cgroups, run this in the root group of blkio"));
        }

        for (name, limit) in
            [("read_bps", bytes), ("write_bps", bytes), ("read_iops", operations), ("write_iops", operations)]
        {
            let file = Path::new(cgroup::ROOT).join(format!("blkio/blkio.throttle.{name}_device"));
            set(&file, &format!("{device} {limit}"))?;
            self.undo.push((file, format!("{device} 0")));
        }
        Ok(())
    }

    /// Bounds its dirty pages, so that write-back starts early and holds writers back.
    pub fn limit_dirty_bytes(&mut self, bytes: u64) -> io::Result<()> {
        self.set_attribute("bdi/strict_limit", "1")?;
        // The kernel stores the bound as a ratio, so only the ratio restores it exactly.
        self.set_attribute("bdi/max_ratio", "100")?;
        set(&self.attribute("bdi/max_bytes"), &bytes.to_string())
    }

    fn attribute(&self, name: &str) -> PathBuf {
        Path::new("/sys/dev/block").join(&self.device).join(name)
    }

    fn set_attribute(&mut self, name: &str, value: &str) -> io::Result<()> {
        let file = self.attribute(name);
        let before = fs::read_to_string(&file)?;
        set(&file, value)?;
        self.undo.push((file, before));
        Ok(())
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        self.image.path()
    }

    /// The device's counters.
    pub fn counters(&self) -> io::Result<Counters> {
        let text = fs::read_to_string(self.attribute("stat"))?;
        let fields: Vec<u64> = text.split_whitespace().map_while(|field| field.parse().ok()).collect();
        let [_, _, read, _, writes, merged_writes, written, ..] = fields[..] else {
            return Err(io::Error::other(format!("a device's counters are unreadable: {text}")));
        };
        Ok(Counters {
            read_bytes: read * SECTOR_BYTES,
            writes,
            merged_writes,
            written_bytes: written * SECTOR_BYTES,
        })
    }

    /// The growth of the device's counters.
    pub fn counters_since(&self, before: Counters) -> io::Result<Counters> {
        let now = self.counters()?;
        Ok(Counters {
            read_bytes: now.read_bytes - before.read_bytes,
            writes: now.writes - before.writes,
            merged_writes: now.merged_writes - before.merged_writes,
            written_bytes: now.written_bytes - before.written_bytes,
        })
    }

    /// What the device did during `work`, and in how many seconds.
    fn measure(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<(Counters, f64)> {
        let before = self.counters()?;
        let began = Instant::now();
        work()?;
        Ok((self.counters_since(before)?, began.elapsed().as_secs_f64()))
    }

    /// Unlike `fsync`, this leaves the writing to the kernel's write-back threads.
    fn sync(&self) -> io::Result<()> {
        if Command::new("sync").arg("--file-system").arg(self.path()).status()?.success() {
            return Ok(());
        }
        Err(io::Error::other(format!("can't sync {}", self.path().display())))
    }
}

impl Drop for Volume {
    /// The image is still mounted here, so the loop device is still ours.
    fn drop(&mut self) {
        for (file, value) in self.undo.iter().rev() {
            if let Err(error) = set(file, value) {
                eprintln!("{error}");
            }
        }
    }
}
