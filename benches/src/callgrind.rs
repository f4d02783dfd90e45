//! Counts a broker's instructions in user space, which a busy machine hardly changes. Needs Valgrind.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

use loggos_harness::root;

use crate::broker::Broker;

/// A broker is about fifty times slower under callgrind, and must not take that for a fault.
const PATIENT_FLAGS: [&str; 4] = ["--session-timeout-ms", "50000", "--set", "loggos.disk.timeout.ms=60000"];

/// `serve` under callgrind, which keeps its files in `dir`.
pub(crate) fn wrap(serve: &Command, dir: &Path) -> Command {
    let mut command = Command::new(root().join("benches/callgrind.py"));
    command.arg(dir).arg(serve.get_program()).args(serve.get_args()).args(PATIENT_FLAGS);
    command
}

/// The instructions of all threads of `broker` during `work`. A broker can be counted once.
pub fn instructions(broker: &Broker, work: impl FnOnce() -> io::Result<()>) -> io::Result<u64> {
    tell(broker, &["instrumentation", "on"])?;
    work()?;
    tell(broker, &["dump"])?;

    let profile = fs::read_to_string(broker.dir().join("callgrind.1"))?;
    let total = profile.lines().find_map(|line| line.strip_prefix("totals: ")?.parse().ok());
    total.ok_or_else(|| io::Error::other("callgrind's profile has no total"))
}

fn tell(broker: &Broker, words: &[&str]) -> io::Result<()> {
    let output = Command::new("vgdb")
        .arg(format!("--vgdb-prefix={}/vgdb", broker.dir().display()))
        .arg(format!("--pid={}", broker.pid()))
        .args(words)
        .output()?;

    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("vgdb failed: {}", String::from_utf8_lossy(&output.stderr))))
    }
}
