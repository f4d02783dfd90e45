//! Has Cargo build the test binaries.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::catalog::{Binary, Entry, Kind, SERVERS};

#[derive(Clone)]
pub struct Executable {
    pub path: PathBuf,
    /// The package's directory, in which Cargo runs tests too.
    pub directory: PathBuf,
}

/// The executable of each entry.
pub fn all(entries: &[&Entry], profile: &str) -> io::Result<Vec<Executable>> {
    let mut built = BTreeMap::new();
    let mut executables = Vec::new();
    for entry in entries {
        let executable = match built.get(&entry.binary) {
            Some(executable) => Executable::clone(executable),
            None => build(entry.binary, profile)?,
        };
        check_test_exists(entry, &executable)?;

        built.insert(entry.binary, executable.clone());
        executables.push(executable);
    }
    Ok(executables)
}

fn cargo(command: &str, profile: &str) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` describes the runner's own package in these. Build scripts that watch them would run again.
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            cargo.env_remove(name);
        }
    }

    cargo.args([command, "--profile", profile]);
    // With the root package, every binary gets the same features, and so they share their libraries.
    cargo.args(["-p", "loggos", "--features", "librdkafka-tests"]);
    cargo
}

fn build(binary: Binary, profile: &str) -> io::Result<Executable> {
    let needs_server = binary == SERVERS && std::env::var_os("LOGGOS_BINARY").is_none();
    if needs_server && !cargo("build", profile).status()?.success() {
        return Err(io::Error::other("Cargo has not built the server"));
    }

    let mut cargo = cargo("test", profile);
    cargo.args(["--no-run", "--message-format=json-render-diagnostics"]);
    match binary {
        Binary::Lib(package) => cargo.args(["-p", package, "--lib"]),
        Binary::Test(package, name) => cargo.args(["-p", package, "--test", name]),
    };

    let output = cargo.stderr(Stdio::inherit()).output()?;
    match String::from_utf8_lossy(&output.stdout).lines().find_map(test_executable) {
        Some(executable) if output.status.success() => Ok(executable),
        _ => Err(io::Error::other(format!("Cargo has not built {binary:?}"))),
    }
}

/// The test binary that a message of Cargo announces, if any.
fn test_executable(message: &str) -> Option<Executable> {
    let message: Value = serde_json::from_str(message).ok()?;
    if message["profile"]["test"] != true {
        return None;
    }
    Some(Executable {
        path: message["executable"].as_str()?.into(),
        directory: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
    })
}

/// A filter that matches nothing would pass.
fn check_test_exists(entry: &Entry, executable: &Executable) -> io::Result<()> {
    let mut list = Command::new(&executable.path);
    list.args(["--list", "--format=terse", entry.test]);
    if entry.kind == Kind::Simulation {
        list.arg("--exact");
    }

    if list.output()?.stdout.is_empty() {
        return Err(io::Error::other(format!("{:?} has no test {}", entry.binary, entry.test)));
    }
    Ok(())
}
