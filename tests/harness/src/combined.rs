//! A cluster of combined servers, each a broker and a coordinator.

use std::path::PathBuf;

use tempfile::TempDir;

use crate::binary::{ANY_PORT, loggos_ok};
use crate::ports::free_address;
use crate::server::Server;

/// The partitions of the topic `storm`.
pub const PARTITIONS: i32 = 6;

/// Starts three servers under one directory.
pub fn cluster(dir: &TempDir, settings: &[&str]) -> Vec<Server> {
    let dirs: Vec<PathBuf> = (0..3).map(|at| dir.path().join(format!("server{at}"))).collect();
    form(&dirs, settings)
}

/// A server in each directory, all with the same `--servers`, that replicate topics three times.
pub fn form(dirs: &[PathBuf], settings: &[&str]) -> Vec<Server> {
    let replicated = ["--set", "default.replication.factor=3", "--set", "min.insync.replicas=2"];
    form_with(dirs, &[&replicated, settings].concat())
}

/// The same, with no settings but these.
pub fn form_with(dirs: &[PathBuf], settings: &[&str]) -> Vec<Server> {
    let peers: Vec<String> = dirs.iter().map(|_| free_address().to_string()).collect();
    let servers = peers.join(",");
    std::thread::scope(|scope| {
        let starting: Vec<_> = peers
            .iter()
            .zip(dirs)
            .map(|(peer, dir)| {
                let own = ["--servers", &servers, "--peer-listen", peer, "--bulk-listen", ANY_PORT];
                let arguments = [&own[..], settings].concat();
                scope.spawn(move || Server::start_in(dir, &arguments))
            })
            .collect();
        starting.into_iter().map(|server| server.join().expect("it starts")).collect()
    })
}

/// Whether all partitions of the topic `storm` have `count` replicas in sync.
pub fn in_sync(bootstrap: &str, count: usize) -> bool {
    let described = loggos_ok(&["topic", "describe", "storm", "--bootstrap", bootstrap]);
    let rows = described.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_digit()));
    let isr = |row: &str| row.split_whitespace().nth(4).map_or(0, |isr| isr.split(',').count());
    rows.map(isr).filter(|members| *members == count).count() == PARTITIONS as usize
}
