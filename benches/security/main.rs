//! What TLS and logins cost a broker, Loggos beside Apache Kafka: the same client, keys, listeners and ACLs.
//!
//! `cargo bench -p loggos-benches --bench security -- --runs 5`

mod connections;
mod records;
mod secured;

use std::path::PathBuf;

use clap::Parser;
use loggos_benches::broker::Kind;
use loggos_benches::table::{Figures, in_turn};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::secured::{Outcome, Secured};

#[derive(Parser)]
struct Options {
    /// Runs of each broker
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The brokers; these two flush alike
    #[arg(long, value_enum, value_delimiter = ',', default_value = "loggos-unflushed,kafka")]
    brokers: Vec<Kind>,
    /// Handshakes and logins of each kind
    #[arg(long, default_value_t = 1_000)]
    handshakes: usize,
    /// Clients that connect at once, and then stay idle
    #[arg(long, default_value_t = 5_000)]
    load: usize,
    /// Records of 1 KiB, with and without TLS
    #[arg(long, default_value_t = 500_000)]
    records: usize,
    /// Where Kafka's jars are
    #[arg(long, default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Outcome<()> {
    let options = Options::parse();
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let runtime = tokio::runtime::Runtime::new()?;
    in_turn(options.runs, &options.brokers, Kind::name, |kind, figures| {
        runtime.block_on(measure(kind, &options, figures)).map_err(|error| error.to_string())
    });
    Ok(())
}

async fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Outcome<()> {
    let broker = Secured::start(kind, &options.peers, options.handshakes.div_ceil(10)).await?;
    connections::handshakes(&broker, options.handshakes, figures).await?;
    connections::logins(&broker, options.handshakes, figures).await?;
    connections::load(&broker, options.load, figures).await?;
    records::throughput(&broker, options.records, figures).await
}
