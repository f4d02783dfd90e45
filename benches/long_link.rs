//! One partition with three replicas whose brokers are far apart: a proxy delays all that they send each
//! other. Clients and the coordinator stay near, and TCP's windows play no part. Prints a Markdown table of
//! medians with their ranges.
//!
//! `cargo bench -p loggos-benches --bench long_link -- --runs 3 loggos`

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use loggos_benches::broker::Kind;
use loggos_benches::cluster::{Cluster, SERVERS, TopicState};
use loggos_benches::load::{self, Shape};
use loggos_benches::table::{Figures, in_turn};
use loggos_harness::ANY_PORT;

const RECORD_BYTES: usize = 1024;
/// The most that the proxy reads at once, and the most such pieces on their way in one direction.
const PIECE_BYTES: usize = 256 << 10;
const PIECES_MAX: usize = 4096;

#[derive(Parser)]
struct Options {
    /// Which builds of Loggos
    #[arg(value_enum, default_value = "loggos")]
    kinds: Vec<Kind>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The round trip between brokers
    #[arg(long, default_value_t = 150)]
    round_trip_ms: u64,
    /// Records of 1 KiB
    #[arg(long, default_value_t = 300_000)]
    records: u64,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// Starts a proxy to `target` that delays each direction, and returns its address. It ends with the process.
fn proxy(target: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(ANY_PORT)?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // The broker may not listen yet, and its peer tries again.
            let _ = TcpStream::connect(target).and_then(|far| {
                forward(near.try_clone()?, far.try_clone()?, delay)?;
                forward(far, near, delay)
            });
        }
    });
    Ok(address)
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, pieces) = mpsc::sync_channel(PIECES_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; PIECE_BYTES];
        while let Ok(len @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        let _ = pieces.iter().try_for_each(|(due, piece): (Instant, Vec<u8>)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&piece)
        });
        to.shutdown(Shutdown::Both)
    });
    Ok(())
}

fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), String> {
    if kind.is_kafka() {
        return Err("only Loggos can be started behind the proxy".to_owned());
    }
    let behind_proxy = |address| -> io::Result<Vec<String>> {
        let proxy = proxy(address, Duration::from_millis(options.round_trip_ms) / 2)?;
        Ok(vec!["--replication-advertise".to_owned(), proxy.to_string()])
    };
    let cluster = Cluster::with_flags(SERVERS, kind, Path::new(""), &[], behind_proxy)
        .map_err(|error| error.to_string())?;
    let shape = Shape { topic: "far".to_owned(), partitions: 1, record_bytes: RECORD_BYTES, linger_ms: 5 };
    let bootstrap = cluster.bootstrap();
    load::create_replicated(&bootstrap, &shape, SERVERS as i32)?;
    cluster
        .wait(0, &shape.topic, "all in sync", TopicState::is_healthy)
        .map_err(|error| error.to_string())?;
    load::produce(&bootstrap, &shape, 1_000)?;
    let took = load::produce(&bootstrap, &shape, options.records)?;
    if !cluster.topic_state(0, &shape.topic).is_ok_and(|state| state.is_healthy()) {
        return Err("a follower has left the ISR".to_owned());
    }
    figures.note("acks=all: MB/s", options.records as f64 * RECORD_BYTES as f64 / 1e6 / took.as_secs_f64());
    figures.note("peak resident MiB of a server", cluster.peak_memory_mib());
    let paced = load::pace(&bootstrap, &shape, 1_000, Duration::from_secs(3))?;
    for (label, quantile) in [("p50", 0.5), ("p99", 0.99)] {
        figures.note(
            format!("1000/s: ack {label} ms"),
            paced.acknowledged.value_at_quantile(quantile) as f64 / 1e3,
        );
    }
    Ok(())
}

fn main() {
    let options = Options::parse();
    in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| measure(kind, &options, figures));
}
