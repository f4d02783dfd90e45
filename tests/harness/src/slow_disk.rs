//! Gives a server the latency of a network volume, by preloading `slow_disk.c`.

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Added to each sync, and to each synchronous or direct write.
const DELAY_US: &str = "1000";
const LIBRARY: &str = "slow_disk.so";

/// The variables that make a process run on the slow disk.
pub fn environment() -> io::Result<[(&'static str, String); 2]> {
    Ok([("SLOW_DISK_US", DELAY_US.to_owned()), ("LD_PRELOAD", compile()?.display().to_string())])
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
    cc.args(["-O2", "-shared", "-fPIC", "-x", "c", "-", "-o"]).arg(&partial).stdin(Stdio::piped());
    let mut cc = cc.spawn()?;
    let written = cc.stdin.take().expect("a pipe").write_all(include_bytes!("slow_disk.c"));
    if !cc.wait()?.success() {
        return Err(io::Error::other("cc can't compile the slow disk"));
    }
    written.and_then(|()| fs::rename(partial, &library))?;
    Ok(library)
}
