//! Finds the `loggos` binary and builds its command lines.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use crate::{Program, skip};

/// A loopback address whose port the kernel picks.
pub const ANY_PORT: &str = "127.0.0.1:0";

/// The binary under test: `LOGGOS_BINARY`, or else Cargo's. Panics with the path if there is no such file.
pub fn binary() -> PathBuf {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(find_binary).clone()
}

fn find_binary() -> PathBuf {
    // Cargo sets the second variable only for the integration tests of the binary's own package.
    for variable in ["LOGGOS_BINARY", "CARGO_BIN_EXE_loggos"] {
        if let Some(path) = program_named_by(variable) {
            return path;
        }
    }
    Program::Loggos.build()
}

/// The program whose path is in this environment variable, if that is set.
fn program_named_by(variable: &str) -> Option<PathBuf> {
    let path = PathBuf::from(std::env::var_os(variable)?);
    assert!(path.is_file(), "{variable} names {}, which is no file", path.display());
    Some(path)
}

/// The binary of the last release, which `tests/released/build` builds. Without it, the test is skipped.
pub fn released_binary() -> Option<PathBuf> {
    let released = program_named_by("LOGGOS_RELEASED_BINARY");
    if released.is_none() {
        skip!("LOGGOS_RELEASED_BINARY names no released binary");
    }
    released
}

/// The binary, run through `wrapper` (such as `ip netns exec NAME`) unless that is empty.
pub fn wrapped(wrapper: &[String]) -> Command {
    wrap(wrapper, &binary())
}

pub(crate) fn wrap(wrapper: &[String], binary: &Path) -> Command {
    match wrapper.split_first() {
        Some((first, rest)) => {
            let mut command = Command::new(first);
            command.args(rest).arg(binary);
            command
        }
        None => Command::new(binary),
    }
}

/// `loggos coordinator` with its client, peer and HTTP addresses, detached from stdin and stdout.
pub fn coordinator_command(wrapper: &[String], dir: &Path, client: &str, peer: &str, http: &str) -> Command {
    let mut command = wrapped(wrapper);
    command.args(["coordinator", "--data-dir"]).arg(dir);
    command.args(["--coordinator-listen", client, "--peer-listen", peer, "--http-listen", http]);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

/// Runs `loggos` to completion.
pub fn loggos(arguments: &[&str]) -> Output {
    Command::new(binary()).args(arguments).stdin(Stdio::null()).output().expect("the binary starts")
}

/// Runs `loggos`, which must succeed, and returns its stdout.
pub fn loggos_ok(arguments: &[&str]) -> String {
    let output = loggos(arguments);
    assert!(
        output.status.success(),
        "loggos {arguments:?} failed: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("text")
}
