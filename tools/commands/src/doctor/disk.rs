//! Checks of one of a server's directories: its free space, its disk's latency and its file system.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use loggos_inspect::Kind;
use loggos_platform::file::{Volatile, volatile_kind};
use loggos_storage::space::disk_space;

use super::check::Check;

/// The remedy for a volume of records that is nearly full.
pub const MORE_SPACE: &str = "add space, or lower retention.ms or retention.bytes with `loggos topic alter`";
/// The default size of the journal.
const FREE_BYTES_MIN: u64 = 256 << 20;
const FREE_PERCENT_MIN: u64 = 10;
/// The timed writes: how many, how large, and for how long at most.
const WRITES: usize = 100;
const WRITE_BYTES: usize = 4096;
const WRITES_DEADLINE: Duration = Duration::from_secs(5);
/// A median above this shows in every acknowledgement.
const WRITE_TIME_MAX: Duration = Duration::from_millis(10);
/// A disk whose measurement takes longer counts as hung.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);

/// What a server keeps in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Data,
    Logs,
    Journal,
}

impl Purpose {
    const fn flag(self) -> &'static str {
        match self {
            Self::Data => "--data-dir",
            Self::Logs => "--log-dirs",
            Self::Journal => "--journal-dir",
        }
    }
}

/// Measures `directory` on a thread of its own, so that a hung disk hides no other finding.
pub fn checks(directory: &Path, purpose: Purpose) -> io::Result<Vec<Check>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    let own = directory.to_owned();
    std::thread::Builder::new().spawn(move || drop(sender.send(Disk::measure(&own, purpose))))?;

    let Ok(measured) = receiver.recv_timeout(MEASURE_TIMEOUT) else {
        let finding = format!("the disk of {} hangs", directory.display());
        return Ok(vec![Check::error(Kind::DiskLatency, finding, "check the disk and the kernel's log")]);
    };
    Ok(measured?.checks())
}

/// What was measured.
struct Disk {
    directory: PathBuf,
    purpose: Purpose,
    volatile: Option<Volatile>,
    total_bytes: u64,
    free_bytes: u64,
    /// The median time of a flushed write.
    write_time: io::Result<Duration>,
}

impl Disk {
    fn measure(directory: &Path, purpose: Purpose) -> io::Result<Self> {
        let disk = disk_space(directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            purpose,
            volatile: volatile_kind(directory)?,
            total_bytes: disk.total,
            free_bytes: disk.available,
            write_time: time_writes(directory),
        })
    }

    fn checks(&self) -> Vec<Check> {
        let directory = self.directory.display();
        let flag = self.purpose.flag();
        let free = self.free_bytes;
        let space = Check::ok(
            Kind::DiskSpace,
            format!("{directory} has {} of {} free", HumanBytes(free), HumanBytes(self.total_bytes)),
        );
        let is_tight = free < self.total_bytes / 100 * FREE_PERCENT_MIN;
        let mut checks = vec![match self.purpose {
            // A journal reuses its files, so it can work on a full volume.
            Purpose::Journal => space.warn_if(is_tight, "add space, or lower loggos.journal.bytes"),
            Purpose::Data | Purpose::Logs => {
                space.warn_if(is_tight, MORE_SPACE).fail_if(free < FREE_BYTES_MIN, MORE_SPACE)
            }
        }];

        checks.push(match &self.write_time {
            Ok(median) => Check::ok(
                Kind::DiskLatency,
                format!("a flushed write takes {:.2} ms in {directory}", median.as_secs_f64() * 1e3),
            )
            .warn_if(
                *median > WRITE_TIME_MAX,
                &format!("an acknowledgement can wait that long; put {flag} on a faster disk"),
            ),
            Err(error) => Check::unknown(
                Kind::DiskLatency,
                format!("can't write in {directory}: {error}"),
                &format!("run this as the server's user, or name another {flag}"),
            ),
        });

        checks.extend(self.volatile.map(|kind| {
            let name = match kind {
                Volatile::Tmpfs => "tmpfs, which a reboot empties",
                Volatile::Ramfs => "ramfs, which a reboot empties",
                Volatile::Overlay => "a container's own file system, which is deleted with the container",
            };
            Check::warning(
                Kind::FileSystem,
                format!("{directory} is on {name}"),
                &format!("put {flag} on a disk or a volume"),
            )
        }));

        checks
    }
}

/// Overwrites and flushes blocks one by one, as the journal does.
fn time_writes(directory: &Path) -> io::Result<Duration> {
    let path = directory.join(format!(".doctor-{}", std::process::id()));
    let file = File::create_new(&path)?;
    // The file is new and stays open, so removing its name now leaves nothing behind after an interruption.
    fs::remove_file(path)?;
    file.write_all_at(&vec![0; WRITES * WRITE_BYTES], 0)?;
    file.sync_all()?;

    let started = Instant::now();
    let mut times = Vec::new();
    while times.len() < WRITES && started.elapsed() < WRITES_DEADLINE {
        let before = Instant::now();
        file.write_all_at(&[1; WRITE_BYTES], (times.len() * WRITE_BYTES) as u64)?;
        file.sync_data()?;
        times.push(before.elapsed());
    }

    times.sort();
    Ok(times.get(times.len() / 2).copied().unwrap_or(WRITES_DEADLINE))
}

#[cfg(test)]
mod tests {
    use super::super::check::Status;
    use super::*;

    fn healthy() -> Disk {
        Disk {
            directory: "data".into(),
            purpose: Purpose::Data,
            volatile: None,
            total_bytes: 100 << 30,
            free_bytes: 50 << 30,
            write_time: Ok(Duration::from_micros(200)),
        }
    }

    #[test]
    fn each_shortage_fails_only_its_own_check() {
        for (disk, name, status) in [
            (Disk { purpose: Purpose::Journal, free_bytes: 0, ..healthy() }, "disk_space", Status::Warning),
            (Disk { volatile: Some(Volatile::Tmpfs), ..healthy() }, "file_system", Status::Warning),
            (Disk { free_bytes: 5 << 30, ..healthy() }, "disk_space", Status::Warning),
            (Disk { free_bytes: 0, ..healthy() }, "disk_space", Status::Error),
            (
                Disk { write_time: Ok(Duration::from_millis(30)), ..healthy() },
                "disk_latency",
                Status::Warning,
            ),
        ] {
            let failed = disk.checks().into_iter().filter(|check| check.status != Status::Ok);
            assert_eq!(
                failed.map(|check| (check.kind.name(), check.status)).collect::<Vec<_>>(),
                [(name, status)]
            );
        }
    }
}
