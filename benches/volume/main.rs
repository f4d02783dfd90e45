//! Loggos and Apache Kafka on throttled volumes, with the devices' counters beside each rate. Needs root.
//! Prints a Markdown table per scenario; `docs/internals/testing.md` has the method.
//!
//! `cargo bench -p loggos-benches --bench volume -- --fs xfs --only twelve,hundred loggos kafka`
//!
//! `LOGGOS_BINARY` and `LOGGOS_BASELINE_BINARY` name the servers. This program need not be optimised.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a bench reports on stdout, and its progress on stderr"
)]

mod measure;
mod scenario;

use std::io;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use loggos_benches::broker::Kind;
use loggos_benches::table::{Figures, side_by_side};
use loggos_harness::disk_image::FileSystem;
use loggos_harness::volume::{Limits, Volumes};

use crate::scenario::Scenario;

#[derive(Parser)]
struct Options {
    /// Which brokers
    #[arg(value_enum, default_values = ["loggos", "kafka", "kafka-flushed"])]
    kinds: Vec<Kind>,
    /// Only these scenarios
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Scenario::value_variants().to_vec())]
    only: Vec<Scenario>,
    /// Rounds, each of which runs all scenarios and brokers in turn
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Seconds of each load
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Seconds of load before the measurement [default: 5, and 10 for Kafka]
    #[arg(long)]
    warm: Option<u64>,
    /// The volumes' file system
    #[arg(long, default_value = "ext4", value_parser = ["ext4", "xfs"])]
    fs: String,
    /// Producers, each with one connection
    #[arg(long, default_value = "4")]
    connections: NonZeroUsize,
    /// Requests in flight on each connection
    #[arg(long, default_value = "5")]
    in_flight: NonZeroUsize,
    /// Partitions, instead of the scenario's
    #[arg(long)]
    partitions: Option<i32>,
    /// MB a second of each volume
    #[arg(long, default_value = "125")]
    megabytes: NonZeroU64,
    /// Operations a second of each volume
    #[arg(long, default_value = "3000")]
    operations: NonZeroU64,
    /// The directory for the images, which must be faster than all volumes together
    #[arg(long, default_value = "/dev/shm")]
    images: PathBuf,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    fn volumes(&self, count: usize) -> io::Result<Volumes> {
        let file_system = if self.fs == "xfs" { FileSystem::Xfs } else { FileSystem::Ext4 };
        let limits = Limits { bytes: self.megabytes.get() * 1_000_000, operations: self.operations.get() };
        Volumes::new(&self.images, file_system, count, limits)
    }
}

fn main() -> io::Result<ExitCode> {
    let options = Options::parse();
    options.volumes(1)?.check_limits()?;

    let mut tables = vec![vec![Figures::default(); options.kinds.len()]; options.only.len()];
    let mut exit_code = ExitCode::SUCCESS;
    for round in 1..=options.rounds {
        for (&scenario, table) in options.only.iter().zip(&mut tables) {
            for (kind, figures) in
                options.kinds.iter().zip(table).filter(|(kind, _)| scenario.applies_to(kind))
            {
                eprintln!("round {round} of {}: {scenario:?}, {}", options.rounds, kind.name());
                if let Err(error) = measure::run(scenario, kind, &options, figures) {
                    eprintln!("failed: {error}");
                    exit_code = ExitCode::FAILURE;
                }
            }
        }
    }

    let columns: Vec<&str> = options.kinds.iter().map(Kind::name).collect();
    for (scenario, table) in options.only.iter().zip(&tables) {
        println!("{scenario:?} on {}\n\n{}", options.fs, side_by_side(&columns, table));
    }
    Ok(exit_code)
}
