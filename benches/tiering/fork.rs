//! How long a fork takes on three servers, from the start of the command until all of its partitions serve.
//! Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench tier_fork`

use std::error::Error;
use std::path::Path;
use std::time::Instant;

use clap::Parser;
use loggos_benches::broker::Kind;
use loggos_benches::cluster::{Cluster, SERVERS};
use loggos_benches::load::{self, Shape, TIMEOUT};
use loggos_benches::table::{Figures, in_turn};
use loggos_harness::loggos_ok;
use serde_json::Value;
use tempfile::TempDir;

const RECORD_BYTES: usize = 1024;
const SOURCE: &str = "source";

#[derive(Parser)]
struct Options {
    #[arg(long, default_value_t = 100)]
    partitions: i32,
    /// MiB in the source
    #[arg(long, default_value_t = 256)]
    mib: u64,
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Cargo passes it
    #[arg(long, hide = true)]
    bench: bool,
}

fn bytes_below(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sized = entries.filter_map(|entry| Some((entry.metadata().ok()?, entry.path())));
    sized.map(|(metadata, path)| if metadata.is_dir() { bytes_below(&path) } else { metadata.len() }).sum()
}

fn measure(options: &Options, figures: &mut Figures) -> Result<(), Box<dyn Error>> {
    let store = TempDir::with_prefix("loggos-bench-")?;
    let flags = vec!["--tier".to_owned(), store.path().display().to_string()];
    let cluster = Cluster::with_flags(SERVERS, &Kind::Loggos, Path::new(""), &[], |_| Ok(flags.clone()))?;
    let (bootstrap, partitions) = (cluster.bootstrap(), options.partitions);
    let shape = Shape { topic: SOURCE.to_owned(), partitions, record_bytes: RECORD_BYTES, linger_ms: 5 };
    let records = (options.mib << 20) / RECORD_BYTES as u64;
    load::create_replicated(&bootstrap, &shape, SERVERS as i32)?;
    load::produce(&bootstrap, &shape, records)?;
    for (fork, case) in [("first", "Tails to upload"), ("second", "Tails are up")] {
        let (before, began) = (bytes_below(&store.path().join("parts")), Instant::now());
        loggos_ok(&["topic", "fork", SOURCE, fork, "--bootstrap", &bootstrap]);
        figures.note(format!("{case}: the command, s"), began.elapsed().as_secs_f64());
        loop {
            let status: Value =
                serde_json::from_str(&loggos_ok(&["tier", "status", "--json", "--bootstrap", &bootstrap]))?;
            let reported =
                status["topics"][fork]["partitions"].as_object().into_iter().flat_map(|all| all.values());
            let ends = Vec::from_iter(
                reported
                    .filter(|one| one["is_serving"] == true)
                    .filter_map(|one| one["high_watermark"].as_u64()),
            );
            if ends.len() == partitions as usize && ends.iter().sum::<u64>() == records {
                break;
            } else if began.elapsed() > TIMEOUT {
                return Err(format!("fork {fork} doesn't serve all records: {ends:?}").into());
            }
        }
        figures.note(format!("{case}: until all partitions serve, s"), began.elapsed().as_secs_f64());
        let added = bytes_below(&store.path().join("parts")) - before;
        figures.note(format!("{case}: uploaded, MiB"), added as f64 / f64::from(1 << 20));
    }
    Ok(())
}

fn main() {
    let options = Options::parse();
    in_turn(
        options.runs,
        &[()],
        |()| "Directory",
        |(), figures| measure(&options, figures).map_err(|error| error.to_string()),
    );
}
