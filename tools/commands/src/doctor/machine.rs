//! Checks of the machine that `loggos doctor` runs on: limits, free space and the disk's latency.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use loggos_platform::file::{Volatile, volatile_kind};
use loggos_platform::process::{self, Limits};
use loggos_storage::space::disk_space;

use super::check::Check;

const DESCRIPTORS_MIN: u64 = 16_384;
const MEMORY_MIN: u64 = 256 << 20;
/// The default size of the journal.
const FREE_BYTES_MIN: u64 = 256 << 20;
const FREE_PERCENT_MIN: u64 = 10;
/// The timed writes: how many, how large, and for how long at most.
const WRITES: usize = 100;
const WRITE_BYTES: usize = 4096;
const WRITES_DEADLINE: Duration = Duration::from_secs(5);
/// A median above this shows in every acknowledgement.
const WRITE_TIME_MAX: Duration = Duration::from_millis(10);

/// What was measured.
#[derive(Debug)]
pub struct Machine {
    directory: PathBuf,
    descriptors: Option<u64>,
    memory_limit: Option<u64>,
    volatile: Option<Volatile>,
    total_bytes: u64,
    free_bytes: u64,
    /// The median time of a flushed write.
    write_time: io::Result<Duration>,
}

impl Machine {
    /// Measures the file system of `directory`, and the limits of the server that runs on it, or else our
    /// own.
    pub fn measure(directory: &Path) -> io::Result<Self> {
        let disk = disk_space(directory)?;
        let limits = server_limits(directory).unwrap_or_else(process::limits);
        Ok(Self {
            directory: directory.to_owned(),
            descriptors: limits.descriptors,
            memory_limit: limits.memory_bytes,
            volatile: volatile_kind(directory)?,
            total_bytes: disk.total,
            free_bytes: disk.available,
            write_time: time_writes(directory),
        })
    }

    pub fn checks(&self) -> Vec<Check> {
        let directory = self.directory.display();
        let free = self.free_bytes;
        let space = Check::ok(
            "disk_space",
            format!("{directory} has {} of {} free", HumanBytes(free), HumanBytes(self.total_bytes)),
        );
        let more_space = "add space, or lower retention.ms or retention.bytes with `loggos topic alter`";
        let is_tight = free < self.total_bytes / 100 * FREE_PERCENT_MIN;
        let mut checks = vec![space.warn_if(is_tight, more_space).fail_if(free < FREE_BYTES_MIN, more_space)];

        checks.push(match &self.write_time {
            Ok(median) => Check::ok(
                "disk_latency",
                format!("a flushed write takes {:.2} ms", median.as_secs_f64() * 1e3),
            )
            .warn_if(
                *median > WRITE_TIME_MAX,
                "every acknowledgement waits that long; put --data-dir on a faster disk",
            ),
            Err(error) => Check::warning(
                "disk_latency",
                format!("can't write in {directory}: {error}"),
                "run this as the server's user, or name another --data-dir",
            ),
        });

        checks.extend(self.volatile.map(|kind| {
            let name = match kind {
                Volatile::Tmpfs => "tmpfs, which a reboot empties",
                Volatile::Ramfs => "ramfs, which a reboot empties",
                Volatile::Overlay => "a container's own file system, which is deleted with the container",
            };
            Check::warning(
                "file_system",
                format!("{directory} is on {name}"),
                "put --data-dir on a disk or a volume",
            )
        }));

        checks.extend(self.descriptors.map(|limit| {
            Check::ok("descriptors", format!("{limit} files and connections may be open")).warn_if(
                limit < DESCRIPTORS_MIN,
                "raise the hard limit with LimitNOFILE=1048576 or --ulimit nofile=1048576",
            )
        }));

        checks.extend(self.memory_limit.map(|limit| {
            Check::ok("memory", format!("memory is limited to {}", HumanBytes(limit)))
                .warn_if(limit < MEMORY_MIN, "the limit includes the page cache; raise it to 256 MiB or more")
        }));
        checks
    }
}

/// The limits of the server that last started on `directory`, if it still runs and the platform shows them.
fn server_limits(directory: &Path) -> Option<Limits> {
    let addresses: serde_json::Value =
        serde_json::from_slice(&fs::read(directory.join("addresses.json")).ok()?).ok()?;
    process::limits_of(addresses["pid"].as_u64()?.try_into().ok()?, "loggos")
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

    fn healthy() -> Machine {
        Machine {
            directory: "data".into(),
            descriptors: Some(1 << 20),
            memory_limit: Some(1 << 30),
            volatile: None,
            total_bytes: 100 << 30,
            free_bytes: 50 << 30,
            write_time: Ok(Duration::from_micros(200)),
        }
    }

    #[test]
    fn each_shortage_fails_only_its_own_check() {
        for (machine, name, status) in [
            (Machine { descriptors: Some(1024), ..healthy() }, "descriptors", Status::Warning),
            (Machine { memory_limit: Some(64 << 20), ..healthy() }, "memory", Status::Warning),
            (Machine { volatile: Some(Volatile::Tmpfs), ..healthy() }, "file_system", Status::Warning),
            (Machine { free_bytes: 5 << 30, ..healthy() }, "disk_space", Status::Warning),
            (Machine { free_bytes: 0, ..healthy() }, "disk_space", Status::Error),
            (
                Machine { write_time: Ok(Duration::from_millis(30)), ..healthy() },
                "disk_latency",
                Status::Warning,
            ),
        ] {
            let failed = machine.checks().into_iter().filter(|check| check.status != Status::Ok);
            assert_eq!(failed.map(|check| (check.name, check.status)).collect::<Vec<_>>(), [(name, status)]);
        }
    }
}
