//! Has Cargo build the test binaries, and the server, in one call.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::catalog::{Binary, E2E, Entry, Kind, SERVERS};

/// `cargo test` builds the server only along with a test target of its package. This is the smallest.
const BRINGS_SERVER: Binary = Binary::Test("loggos", "released");

pub struct Executable {
    pub path: PathBuf,
    /// The package's directory, in which Cargo runs tests too.
    pub directory: PathBuf,
    /// The `loggos` of the same build, unless `LOGGOS_BINARY` names another or the tests need none.
    pub server: Option<PathBuf>,
}

/// The executable of each entry.
pub fn all(entries: &[&Entry], profile: &str) -> io::Result<Vec<Executable>> {
    let has_server = std::env::var_os("LOGGOS_BINARY").is_some();
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["test", "--no-run", "--message-format=json-render-diagnostics", "--profile", profile]);
    cargo.args(selection(entries, has_server));

    let output = cargo.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other("the build has failed"));
    }

    let printed = String::from_utf8_lossy(&output.stdout);
    let messages: Vec<Value> = printed.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let find = |entry: &&Entry| {
        let executable = messages.iter().find_map(|message| announced(message, entry.binary));
        let mut executable =
            executable.ok_or_else(|| io::Error::other(format!("Cargo has not built {:?}", entry.binary)))?;
        if !has_server {
            executable.server = messages.iter().find_map(announced_server);
        }

        check_test_exists(entry, &executable)?;
        Ok(executable)
    };
    entries.iter().map(find).collect()
}

/// The arguments that select the entries' binaries. Cargo builds each named target of each named package.
fn selection(entries: &[&Entry], has_server: bool) -> BTreeSet<String> {
    let mut binaries = BTreeSet::from_iter(entries.iter().map(|entry| entry.binary));
    if binaries.contains(&SERVERS) && !has_server {
        binaries.insert(BRINGS_SERVER);
    }

    // With the root package, every choice of entries gets the same features, and so the same libraries.
    let mut arguments = BTreeSet::from(["--package=loggos".to_owned()]);
    if binaries.contains(&E2E) {
        arguments.insert("--features=librdkafka-tests".to_owned());
    }
    for binary in binaries {
        arguments.extend(match binary {
            Binary::Lib(package) => [format!("--package={package}"), "--lib".to_owned()],
            Binary::Test(package, name) => [format!("--package={package}"), format!("--test={name}")],
        });
    }
    arguments
}

/// The executable of `binary`, if this message of Cargo announces it.
fn announced(message: &Value, binary: Binary) -> Option<Executable> {
    let target = &message["target"];
    let (package, is_target) = match binary {
        Binary::Lib(package) => (package, target["kind"][0] == "lib"),
        Binary::Test(package, name) => (package, target["kind"][0] == "test" && target["name"] == name),
    };
    if !is_target || package_name(message["package_id"].as_str()?)? != package {
        return None;
    }

    // A library has an executable only as a test.
    Some(Executable {
        path: message["executable"].as_str()?.into(),
        directory: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        server: None,
    })
}

/// The path of `loggos`, if this message of Cargo announces that binary and not its unit tests.
fn announced_server(message: &Value) -> Option<PathBuf> {
    if message["target"]["name"] != "loggos" || message["profile"]["test"] != false {
        return None;
    }
    message["executable"].as_str().map(PathBuf::from)
}

/// An id is `URL#NAME@VERSION`, or `URL#VERSION` if the package has its directory's name.
fn package_name(id: &str) -> Option<&str> {
    let (url, fragment) = id.rsplit_once('#')?;
    match fragment.split_once('@') {
        Some((name, _)) => Some(name),
        None => url.rsplit('/').next(),
    }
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

#[cfg(test)]
mod system_tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::{CHAOS, SOAK};

    fn line(entries: &[&Entry], has_server: bool) -> String {
        Vec::from_iter(selection(entries, has_server)).join(" ")
    }

    #[test]
    fn a_selection_has_no_more_than_its_entries_need() {
        let servers = Vec::from_iter(SOAK.iter().filter(|entry| entry.has_real_servers()));
        let simulation = "--lib --package=loggos --package=loggos-server-sim";
        assert_eq!(line(&servers, true), simulation);
        assert_eq!(line(&servers, false), format!("{simulation} --test=released"));

        let chaos = Vec::from_iter(CHAOS);
        assert_eq!(line(&chaos, false), "--features=librdkafka-tests --package=loggos --test=e2e");
    }

    #[test]
    fn targets_of_one_name_are_told_apart_by_their_packages() {
        for id in ["path+file:///a#one@0.5.0", "path+file:///one#0.5.0"] {
            let message = json!({
                "package_id": id,
                "target": { "kind": ["test"], "name": "integration" },
                "executable": "/target/integration",
                "manifest_path": "/a/Cargo.toml",
            });
            assert!(announced(&message, Binary::Test("one", "integration")).is_some());
            assert!(announced(&message, Binary::Test("other", "integration")).is_none());
            assert!(announced(&message, Binary::Lib("one")).is_none());
        }
    }
}
