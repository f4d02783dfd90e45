//! `loggos perf` without a subcommand: the capacity of the disk and the processors, and how much of it a
//! broker reaches.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use loggos_runtime::{signals, terminal};
use loggos_storage::space::disk_space;

use super::hardware;
use super::report::Report;
use super::scratch_broker::ScratchBroker;
use super::workload::Budget;
use crate::{Failure, json};

/// Free space for the broker's journal and ledger.
const JOURNALS_MIB: u64 = 400;

/// How to measure the machine.
#[derive(Args)]
pub struct Machine {
    /// A directory on the disk to measure; what is written there is removed
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,

    /// The longest time of each throughput measurement
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,

    /// The most that each measurement writes; never more than a quarter of the free space
    #[arg(long, value_name = "MIB", default_value_t = 4_096, value_parser = clap::value_parser!(u64).range(16..))]
    mib: u64,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// A directory that is removed on drop. It holds only the measurement's files: `run` creates it under a
/// random name, and fails if that exists.
struct ScratchDir(PathBuf);

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "can't remove the measurement's files; remove them by hand");
        }
    }
}

pub async fn run(options: Machine) -> Result<(), Failure> {
    let invalid =
        |why: &dyn std::fmt::Display| Failure::Usage(format!("--dir {}: {why}", options.dir.display()));
    let space = disk_space(&options.dir).map_err(|error| invalid(&error))?;
    let free_mib = space.available >> 20;
    if free_mib < 2 * JOURNALS_MIB {
        return Err(invalid(&format!(
            "{free_mib} MiB are free, and the measurement needs {}",
            2 * JOURNALS_MIB
        )));
    }
    let budget =
        Budget { time: Duration::from_secs(options.seconds), bytes: options.mib.min(free_mib / 4) << 20 };

    let path = options.dir.join(format!("loggos-perf-{:08x}", rand::random::<u32>()));
    std::fs::create_dir(&path).map_err(|error| invalid(&error))?;
    let dir = ScratchDir(path);

    let report = tokio::select! {
        biased;
        () = signals::wait() => return Err(Failure::Failed("interrupted".to_owned())),
        report = measure(&dir.0, budget) => report?,
    };
    if options.json {
        json::print(&report.to_json())
    } else {
        Ok(write!(terminal::unescaped_stdout(), "{report}")?)
    }
}

async fn measure(dir: &Path, budget: Budget) -> Result<Report, Failure> {
    let path = dir.to_owned();
    let disk = step("the disk", move || hardware::disk(&path, budget)).await?;

    let server = ScratchBroker::start(dir).await?;
    let client = server.client();
    let broker = step("a broker", move || client.measure(budget)).await?;
    Ok(Report { processors: hardware::processors(), is_memory: hardware::is_memory(dir), disk, broker })
}

async fn step<T: Send + 'static>(
    what: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let _ = writeln!(io::stderr(), "measuring {what}");

    // Not on the runtime's threads: an interrupted command would wait for those.
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(done.send(work())));
    let result = result.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    result.map_err(|error| Failure::Failed(format!("measuring {what} failed: {error}")))
}
