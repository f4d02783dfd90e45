//! Transactions beside Apache Kafka: three servers each, three replicas, the same client. A transaction is
//! one record of 100 bytes and a commit. At most `--workers` are in flight at once; each worker takes its ids
//! in turn.
//!
//! `cargo bench -p loggos-benches --bench transactions -- loggos kafka`

mod producer;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use futures::future::try_join_all;
use loggos_benches::broker::Kind;
use loggos_benches::cluster::{Cluster, SERVERS};
use loggos_benches::load::{self, Shape};
use loggos_benches::table::{Figures, in_turn};

use producer::{Connections, Failure, Producer, TOPIC};

const PARTITIONS: i32 = 12;

#[derive(Parser)]
struct Options {
    /// Which clusters
    #[arg(value_enum, default_value = "loggos")]
    kinds: Vec<Kind>,
    /// Runs of each
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Numbers of transactional ids under load
    #[arg(long, value_delimiter = ',', default_value = "1,100,10000")]
    ids: Vec<usize>,
    /// The most transactions in flight at once
    #[arg(long, default_value_t = 200)]
    workers: usize,
    /// Seconds of each load
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Seconds of load before the first measurement, for the JVM's compiler
    #[arg(long, default_value_t = 15)]
    warm_up: u64,
    /// Transactional ids that exist when memory is measured and the coordinator is killed
    #[arg(long, default_value_t = 200_000)]
    total_ids: usize,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

struct Worker {
    connections: Connections,
    producers: Vec<Producer>,
}

impl Worker {
    /// Runs transactions until `end`; the latency of each EndTxn.
    async fn run(&mut self, end: Instant) -> Result<Vec<Duration>, Failure> {
        let mut latencies = Vec::new();
        for turn in (0..self.producers.len()).cycle().take_while(|_| Instant::now() < end) {
            self.producers[turn].send(&mut self.connections, rand::random_range(0..PARTITIONS)).await?;
            let began = Instant::now();
            self.producers[turn].commit(&mut self.connections).await?;
            latencies.push(began.elapsed());
        }
        Ok(latencies)
    }
}

/// Initialises the first `ids` transactional ids, spread over the workers.
async fn workers(cluster: &Cluster, ids: usize, options: &Options) -> Result<Vec<Worker>, Failure> {
    let worker = async |first| {
        let mut worker =
            Worker { connections: Connections::new(&cluster.bootstrap()).await?, producers: Vec::new() };
        for id in (first..ids).step_by(options.workers) {
            worker.producers.push(Producer::init(&mut worker.connections, format!("bench-{id}")).await?);
        }
        Ok(worker)
    };
    try_join_all((0..ids.min(options.workers)).map(worker)).await
}

async fn run_all(workers: &mut [Worker], seconds: u64) -> Result<Vec<Duration>, Failure> {
    let end = Instant::now() + Duration::from_secs(seconds);
    Ok(try_join_all(workers.iter_mut().map(|worker| worker.run(end))).await?.concat())
}

async fn throughput(
    cluster: &Cluster,
    ids: usize,
    options: &Options,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let mut workers = workers(cluster, ids, options).await?;
    let (began, cpu) = (Instant::now(), cluster.cpu_time());
    let mut latencies = run_all(&mut workers, options.seconds).await?;
    let (count, cpu) = (latencies.len() as f64, cluster.cpu_time() - cpu);
    figures.note(format!("{ids} ids: transactions/s"), count / began.elapsed().as_secs_f64());
    latencies.sort_unstable();
    for percent in [50, 99] {
        let latency = latencies.get(latencies.len() * percent / 100).ok_or("no transaction ended")?;
        figures.note(format!("{ids} ids: EndTxn p{percent} ms"), latency.as_secs_f64() * 1e3);
    }
    figures.note(format!("{ids} ids: CPU µs per transaction, all three"), cpu.as_secs_f64() * 1e6 / count);
    figures.note(format!("{ids} ids: resident MiB, all three"), cluster.memory_mib());
    Ok(())
}

/// Kills the coordinator of an open transaction.
async fn failover(cluster: &mut Cluster, worker: &mut Worker, figures: &mut Figures) -> Result<(), Failure> {
    let (connections, producer) = (&mut worker.connections, &mut worker.producers[0]);
    producer.send(connections, 0).await?;
    let began = Instant::now();
    cluster.kill(producer.coordinator.ok_or("no coordinator")?.raw() as usize - 1);
    producer.commit(connections).await?;
    figures.note("coordinator killed: ms until the commit", began.elapsed().as_secs_f64() * 1e3);
    producer.send(connections, 0).await?;
    producer.commit(connections).await?;
    figures.note("coordinator killed: ms until the next commit", began.elapsed().as_secs_f64() * 1e3);
    Ok(())
}

fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), Failure> {
    let mut cluster = Cluster::start(kind, &options.peers, &[])?;
    let shape = Shape { topic: TOPIC.to_owned(), partitions: PARTITIONS, record_bytes: 0, linger_ms: 0 };
    load::create_replicated(&cluster.bootstrap(), &shape, SERVERS as i32)?;
    cluster.wait(0, TOPIC, "all in sync", |topic| topic.in_sync == SERVERS && !topic.led.contains_key(&0))?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        run_all(&mut workers(&cluster, options.workers, options).await?, options.warm_up).await?;
        for ids in &options.ids {
            throughput(&cluster, *ids, options, figures).await?;
        }
        let mut idle = workers(&cluster, options.total_ids, options).await?;
        figures
            .note(format!("{} idle ids: resident MiB, all three", options.total_ids), cluster.memory_mib());
        failover(&mut cluster, idle.first_mut().ok_or("no ids")?, figures).await
    })
}

fn main() {
    let options = Options::parse();
    in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| {
        measure(kind, &options, figures).map_err(|error| error.to_string())
    });
}
