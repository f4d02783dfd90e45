//! How long a cluster that has lost all disks takes to serve again: from the start of three empty servers
//! until `loggos restore` has ended, which waits for every partition. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench tier_restore`

#![expect(clippy::print_stdout, reason = "the table is the result")]

use std::fs;
use std::time::Instant;

use clap::Parser;
use loggos_benches::table::{Figures, side_by_side};
use loggos_harness::{Minio, STEADY, Server, combined, eventually, loggos, loggos_ok};
use tempfile::TempDir;

#[derive(Parser)]
struct Options {
    /// Partitions, with three replicas each
    #[arg(long, default_value_t = 1000)]
    partitions: usize,
    /// Records of 100 bytes, which only the snapshot's packs have
    #[arg(long, default_value_t = 100_000)]
    records: usize,
    /// Use MinIO in place of a directory
    #[arg(long)]
    minio: bool,
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Cargo passes this
    #[arg(long, hide = true)]
    bench: bool,
}

fn directory() -> TempDir {
    TempDir::with_prefix("loggos-restore-").expect("a directory")
}

fn run(line: &str, server: &Server) -> String {
    loggos_ok(&format!("{line} {}", server.as_server()).split_whitespace().collect::<Vec<_>>())
}

/// Three live servers, and the directory of their data.
fn start(url: &str) -> (Vec<Server>, TempDir) {
    let dir = directory();
    let servers = combined::cluster(&dir, &[&["--tier", url], &STEADY[..]].concat());
    eventually("all brokers are live", || run("broker list", &servers[0]).lines().count() > servers.len());
    (servers, dir)
}

fn main() {
    let Options { partitions, records, minio, runs, .. } = Options::parse();
    let (scratch, mut figures) = (directory(), Figures::default());
    let minio = minio.then(|| Minio::start().expect("MinIO is installed"));
    let input = scratch.path().join("input");
    fs::write(&input, (0..records).map(|key| format!("{key}:{key:0100}\n")).collect::<String>())
        .expect("a file");
    for number in 0..runs {
        let prefix = format!("store{number}");
        let directory = || scratch.path().join(&prefix).display().to_string();
        let url = minio.as_ref().map_or_else(directory, |minio| minio.url(&prefix));
        let old = start(&url);
        run(&format!("topic create history --partitions {partitions}"), &old.0[0]);
        run(&format!("produce history -K : {}", input.display()), &old.0[0]);
        eventually("an exact snapshot", || {
            loggos(&["tier", "snapshot", "-b", &old.0[0].bootstrap()]).status.success()
        });
        drop(old);
        let began = Instant::now();
        let new = start(&url);
        let started = began.elapsed();
        run(&format!("restore {url} --force"), &new.0[0]);
        figures.note("Servers are started, s", started.as_secs_f64());
        figures.note("All partitions are served, s", began.elapsed().as_secs_f64());
        assert_eq!(run("consume history --stop-at-end", &new.0[0]).lines().count(), records);
        figures.note("All records are read, s", began.elapsed().as_secs_f64());
    }
    println!("{}", side_by_side(&[&format!("{partitions} partitions")], &[figures]));
}
