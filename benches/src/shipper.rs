//! A program that ships records to a broker.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::Process;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::BaseConsumer;

use crate::load::TIMEOUT;

/// The interval between checks of how much has arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running shipper, killed when dropped.
pub struct Shipper(Process);

impl Shipper {
    /// Starts `command`, with its output in the file `log` in `dir`.
    pub fn start(mut command: Command, dir: &Path) -> io::Result<Self> {
        let log = File::create(dir.join("log"))?;
        let process = Process::spawn(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))?;
        Ok(Self(process.watching(File::open(dir.join("log"))?)))
    }

    /// The process whose CPU time and memory count.
    pub fn pid(&self) -> u32 {
        self.0.id()
    }
}

/// Returns when `ends` reports `count` records, or an error if they stop arriving.
pub fn arrived(
    bootstrap: &str,
    count: u64,
    ends: impl Fn(&BaseConsumer) -> Result<i64, String>,
) -> Result<Instant, String> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .create()
        .map_err(|error| error.to_string())?;
    let (mut last, mut since) = (0, Instant::now());
    loop {
        let found = ends(&consumer)?;
        if found as u64 >= count {
            return Ok(Instant::now());
        }
        if found > last {
            (last, since) = (found, Instant::now());
        }
        if since.elapsed() > TIMEOUT {
            return Err(format!("{found} of {count} records have arrived, and no more come"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
