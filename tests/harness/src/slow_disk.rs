//! Gives a server the latency of a network volume, by preloading `slow_disk.c`.

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

const LIBRARY: &str = "slow_disk.so";

/// Which calls take longer, and by how much.
#[derive(Clone, Copy, Debug)]
pub enum Delay {
    /// Every call that waits for the device.
    EveryWait(Duration),
    /// Only `sync_file_range` with a flag that waits.
    WriteBack(Duration),
}

impl Delay {
    /// A network volume's latency.
    pub const NETWORK: Self = Self::EveryWait(Duration::from_millis(1));
}

/// The variables that make a process run on the slow disk.
pub fn environment(delay: Delay) -> io::Result<[(&'static str, String); 2]> {
    let (variable, time) = match delay {
        Delay::EveryWait(time) => ("SLOW_DISK_US", time),
        Delay::WriteBack(time) => ("SLOW_WRITE_BACK_US", time),
    };
    Ok([(variable, time.as_micros().to_string()), ("LD_PRELOAD", compile()?.display().to_string())])
}

/// Fails if the process has ignored the library, as a static binary does.
pub fn check_loaded(pid: u32) -> io::Result<()> {
    if fs::read_to_string(format!("/proc/{pid}/maps"))?.contains(LIBRARY) {
        return Ok(());
    }
    Err(io::Error::other("the slow disk needs a dynamically linked binary"))
}

/// Compiles the library into this program's directory.
fn compile() -> io::Result<PathBuf> {
    let library = std::env::current_exe()?.with_file_name(LIBRARY);
    // Running servers have the old file mapped, so it is replaced and not overwritten.
    let partial = library.with_extension(std::process::id().to_string());
    let mut cc = Command::new("cc");
    cc.args(["-std=c23", "-O2", "-shared", "-fPIC", "-x", "c", "-", "-o"])
        .arg(&partial)
        .stdin(Stdio::piped());
    let mut cc = cc.spawn()?;
    let written = cc.stdin.take().expect("a pipe").write_all(include_bytes!("slow_disk.c"));
    if !cc.wait()?.success() {
        return Err(io::Error::other("cc can't compile the slow disk"));
    }
    written.and_then(|()| fs::rename(partial, &library))?;
    Ok(library)
}
