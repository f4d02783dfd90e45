//! The latency of small requests beside other work. Requests are encoded beforehand, so that the client
//! leaves the processors to the servers. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench tails -- --runs 3 --only bulk,connection loggos kafka`

mod background;
mod bulk;
mod connection;
mod queued_volume;

use std::error::Error;
use std::path::PathBuf;

use clap::Parser;
use loggos_benches::broker::Kind;
use loggos_benches::load::Latencies;
use loggos_benches::table::{Figures, in_turn};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Parser)]
struct Options {
    /// Which brokers; Kafka has only the loads `bulk` and `connection`
    #[arg(value_enum, default_value = "loggos")]
    kinds: Vec<Kind>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The steady load beside background work, in MB/s
    #[arg(long, default_value_t = 50.0)]
    rate: f64,
    /// Seconds of each phase that doesn't end with its work
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// The size of the log that the background work handles, and of the backlog
    #[arg(long, default_value_t = 600)]
    megabytes: u32,
    /// MB/s of the volume for `bulk`, which needs root; with 0, `bulk` uses the temporary directory's disk
    #[arg(long, default_value_t = 125)]
    volume: u32,
    /// Only these loads
    #[arg(long, value_delimiter = ',', value_parser = load_names())]
    only: Vec<String>,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    fn selects(&self, load: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == load)
    }
}

fn load_names() -> Vec<&'static str> {
    background::WORK.iter().map(|(name, ..)| *name).chain(["bulk", "connection"]).collect()
}

fn main() {
    let options = Options::parse();
    in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| {
        measure(kind, &options, figures).map_err(|error| error.to_string())
    });
}

fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Outcome {
    if !kind.is_kafka() {
        for servers in [1, 3] {
            background::measure(kind, servers, options, figures)?;
        }
    }
    if options.selects("bulk") {
        bulk::measure(kind, options, figures)?;
    }
    if options.selects("connection") {
        connection::measure(kind, options, figures)?;
    }
    Ok(())
}

fn ms(latencies: &Latencies, quantile: f64) -> f64 {
    latencies.value_at_quantile(quantile) as f64 / 1e3
}

fn note_latencies(figures: &mut Figures, name: &str, latencies: &Latencies) {
    figures.note(format!("{name}: p50 ms"), ms(latencies, 0.5));
    figures.note(format!("{name}: p99 ms"), ms(latencies, 0.99));
}
