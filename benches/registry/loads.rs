//! Closed-loop loads: requests per second, and their latencies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt, TryStreamExt};
use loggos_benches::ensemble::Ensemble;
use loggos_benches::load::{Latencies, latencies};
use loggos_benches::table::Figures;
use tokio::task::JoinHandle;
use zookeeper_client::Client;

use crate::bare_server::BareServer;
use crate::{Failure, LASTING, Measure, Options, SMALL, connect, connector};

/// Bytes of a transactional id's record.
const TRANSACTION_BYTES: usize = 300;

/// How long a load runs.
#[derive(Clone, Copy)]
pub struct Span {
    /// The warm-up.
    pub warm: Duration,
    /// The measured part.
    pub counts: Duration,
}

/// A workload for the ensemble.
#[derive(Clone, Copy)]
struct Load {
    work: Work,
    /// Bytes of a value.
    bytes: usize,
    connections: usize,
    /// Requests in flight on each connection.
    depth: usize,
}

#[derive(Clone, Copy)]
enum Work {
    Set,
    Get,
    Create,
    /// One set, then nine gets.
    Mixed,
    /// A sync and a pipelined get: one round trip for both.
    SyncedGet,
    /// This many sets in one request; each counts as an operation.
    Multi(usize),
}

impl Work {
    /// The nodes that one request touches.
    const fn parts(self) -> usize {
        if let Self::Multi(parts) = self { parts } else { 1 }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Get => "get",
            Self::Create => "create",
            Self::Mixed => "90 % get, 10 % set",
            Self::SyncedGet => "sync + get",
            Self::Multi(_) => "multi",
        }
    }
}

/// Runs the selected loads in turn.
pub async fn all(
    ensemble: &Ensemble,
    options: &Options,
    time: Span,
    figures: &mut Figures,
) -> Result<(), Failure> {
    // Warm up the JVM's compiler under load: these figures are discarded.
    let long = Span { warm: time.warm, counts: time.warm * 2 };
    for (work, measures) in [
        (Work::Set, &[Measure::Set, Measure::SetLarge, Measure::Mixed, Measure::Multi][..]),
        (Work::Get, &[Measure::Get, Measure::GetLarge, Measure::Mixed, Measure::SyncedGet]),
    ] {
        if measures.iter().any(|measure| options.wants(*measure)) {
            let load = Load { work, bytes: SMALL, connections: 8, depth: 32 };
            run(ensemble, load, 0, long, "warm-up", &mut Figures::default()).await?;
        }
    }
    for (measure, work, bytes, depths) in [
        (Measure::Set, Work::Set, SMALL, &[(1, 1), (8, 8), (8, 32)][..]),
        (Measure::SetLarge, Work::Set, options.large, &[(8, 32)]),
        (Measure::Get, Work::Get, SMALL, &[(1, 1), (8, 32)]),
        (Measure::GetLarge, Work::Get, options.large, &[(8, 32)]),
        (Measure::Mixed, Work::Mixed, SMALL, &[(8, 32)]),
        (Measure::SyncedGet, Work::SyncedGet, SMALL, &[(1, 1), (8, 32)]),
        (Measure::Create, Work::Create, SMALL, &[(8, 8)]),
    ] {
        for (connections, depth) in depths.iter().copied().filter(|_| options.wants(measure)) {
            let name = format!("{} {bytes} B, {connections} × {depth} in flight", work.name());
            // A single client's latency depends on whether its server leads.
            let positions: &[_] =
                if connections > 1 { &[(0, "")] } else { &[(0, ", at the leader"), (1, ", elsewhere")] };
            for (offset, where_it_is) in positions {
                let name = format!("{name}{where_it_is}");
                let load = Load { work, bytes, connections, depth };
                run(ensemble, load, *offset, time, &name, figures).await?;
            }
        }
    }
    for parts in [64, 256, 512].into_iter().filter(|_| options.wants(Measure::Multi)) {
        let load = Load { work: Work::Multi(parts), bytes: TRANSACTION_BYTES, connections: 3, depth: 1 };
        let name = format!("multi of {parts} sets of {TRANSACTION_BYTES} B, 3 × 1 in flight");
        run(ensemble, load, 0, time, &name, figures).await?;
    }
    if options.only.is_empty() {
        let memory = ensemble.memory_mib().into_iter().fold(0.0, f64::max);
        figures.note("resident MiB of the largest server, after that", memory);
    }
    Ok(())
}

/// The connections are spread over the servers. The first goes to the server at this offset from the leader.
async fn run(
    ensemble: &Ensemble,
    load: Load,
    offset: usize,
    time: Span,
    name: &str,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let addresses: Vec<String> = ensemble.addresses().split(',').map(str::to_owned).collect();
    let leader = ensemble.leader().ok_or("there is no leader")?;
    let first = leader + offset;
    let from = Instant::now() + time.warm;
    let to = from + time.counts;
    let running: Vec<_> = (0..load.connections)
        .map(|number| {
            let address = addresses[(first + number) % addresses.len()].clone();
            let driving =
                async move { drive(Driver::start(&address, load).await?, load.depth, from, to).await };
            if load.connections > 1 { tokio::spawn(driving) } else { on_one_thread(driving) }
        })
        .collect();
    tokio::time::sleep_until(from.into()).await;
    let (before, loop_before) = (ensemble.cpu_time(), ensemble.loop_cpu_time(leader));
    tokio::time::sleep_until(to.into()).await;
    let used = (ensemble.cpu_time() - before).as_secs_f64();
    let loop_used = (ensemble.loop_cpu_time(leader) - loop_before).as_secs_f64();
    let mut all = latencies();
    for one in running {
        all.add(&one.await??)?;
    }
    let count = all.len().max(1) as f64 * load.work.parts() as f64;
    figures.note(format!("{name}: operations/s"), count / time.counts.as_secs_f64());
    for (label, quantile) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
        figures.note(format!("{name}: {label} ms"), all.value_at_quantile(quantile) as f64 / 1e3);
    }
    figures.note(format!("{name}: CPU µs of all servers"), used * 1e6 / count);
    // A JVM's first thread is idle.
    if loop_used > 0.0 {
        figures.note(format!("{name}: operations per CPU second of the leader's loop"), count / loop_used);
    }
    Ok(())
}

/// A single client's threads would wake one another for each request, which would dominate the measurement.
fn on_one_thread(
    driving: impl Future<Output = Result<Latencies, Failure>> + Send + 'static,
) -> JoinHandle<Result<Latencies, Failure>> {
    tokio::task::spawn_blocking(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(driving)
    })
}

/// The most lone sets that this client, loopback and disk allow.
pub async fn set_bound(time: Span, figures: &mut Figures) -> Result<(), Failure> {
    let server = BareServer::start()?;
    let address = server.address.clone();
    let driving = on_one_thread(async move {
        let client = connector().with_detached().connect(&address).await?;
        let (dir, value) = ("/load".to_owned(), vec![b'x'; SMALL]);
        let driver = Driver { client, dir, work: Work::Set, value, begun: AtomicU64::new(0) };
        let from = Instant::now() + time.warm;
        drive(driver, 1, from, from + time.counts).await
    });
    let rate = driving.await??.len() as f64 / time.counts.as_secs_f64();
    figures.note(format!("set {SMALL} B, 1 × 1 in flight, bare quorum: operations/s"), rate);
    Ok(())
}

/// Drives one connection.
struct Driver {
    client: Client,
    dir: String,
    work: Work,
    value: Vec<u8>,
    begun: AtomicU64,
}

impl Driver {
    async fn start(address: &str, load: Load) -> Result<Self, Failure> {
        let (client, value) = (connect(address).await?, vec![b'x'; load.bytes]);
        let dir = format!("/load-{}", rand::random::<u64>());
        client.create(&dir, &[], &LASTING).await?;
        let paths: Vec<_> = (0..load.depth * load.work.parts()).map(|node| format!("{dir}/{node}")).collect();
        futures::future::try_join_all(paths.iter().map(|path| client.create(path, &value, &LASTING))).await?;
        Ok(Self { client, dir, work: load.work, value, begun: AtomicU64::new(0) })
    }

    async fn one(&self, slot: usize) -> Result<(usize, Duration), zookeeper_client::Error> {
        let began = Instant::now();
        let path = format!("{}/{slot}", self.dir);
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        match self.work {
            Work::Mixed if !number.is_multiple_of(10) => drop(self.client.get_data(&path).await?),
            Work::Get => drop(self.client.get_data(&path).await?),
            Work::Set | Work::Mixed => {
                self.client.set_data(&path, &self.value, None).await?;
            }
            Work::SyncedGet => {
                // Requests are sent when they are made, not when they are awaited.
                let (synced, read) = (self.client.sync(&path), self.client.get_data(&path));
                synced.await?;
                drop(read.await?);
            }
            Work::Multi(parts) => {
                let mut writer = self.client.new_multi_writer();
                for node in slot * parts..(slot + 1) * parts {
                    writer.add_set_data(&format!("{}/{node}", self.dir), &self.value, None)?;
                }
                writer.commit().await?;
            }
            Work::Create => {
                let path = format!("{}/n{number}", self.dir);
                self.client.create(&path, &self.value, &LASTING).await?;
            }
        }
        Ok((slot, began.elapsed()))
    }
}

async fn drive(driver: Driver, depth: usize, from: Instant, to: Instant) -> Result<Latencies, Failure> {
    let mut all = latencies();
    let mut under_way: FuturesUnordered<_> = (0..depth).map(|slot| driver.one(slot)).collect();
    while let Some(done) = under_way.next().await {
        let (slot, took) = done?;
        let now = Instant::now();
        if (from..to).contains(&now) {
            all.saturating_record(took.as_micros() as u64);
        }
        if now < to {
            under_way.push(driver.one(slot));
        }
    }
    Ok(all)
}

/// Creates `count` nodes, each with its own write.
pub async fn create(ensemble: &Ensemble, nodes: usize) -> Result<(), Failure> {
    const LOAD: Load = Load { work: Work::Create, bytes: SMALL, connections: 8, depth: 32 };
    let addresses: Vec<String> = ensemble.addresses().split(',').map(str::to_owned).collect();
    let creating = (0..LOAD.connections).map(|number| {
        let address = addresses[number % addresses.len()].clone();
        let share = nodes / LOAD.connections + usize::from(number < nodes % LOAD.connections);
        tokio::spawn(async move {
            let driver = Driver::start(&address, LOAD).await?;
            let made = futures::stream::iter(0..share).map(|_| driver.one(0)).buffer_unordered(LOAD.depth);
            made.try_for_each(|_| std::future::ready(Ok(()))).await?;
            Ok::<_, Failure>(())
        })
    });
    for one in creating.collect::<Vec<_>>() {
        one.await??;
    }
    Ok(())
}

/// A client that writes sequentially.
pub struct Writer {
    stop: Arc<AtomicBool>,
    writing: JoinHandle<Result<Vec<Write>, Failure>>,
}

/// One of its writes.
pub struct Write {
    pub began: Instant,
    pub took: Duration,
}

impl Write {
    /// Whether it was in flight at some time in this interval.
    pub fn is_within(&self, from: Instant, to: Instant) -> bool {
        self.began < to && self.began + self.took > from
    }
}

impl Writer {
    /// Begins to write, through one of these servers.
    pub async fn start(addresses: &str) -> Result<Self, Failure> {
        let client = connect(addresses).await?;
        let path = format!("/written-{}", rand::random::<u64>());
        client.create(&path, &[], &LASTING).await?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let writing = tokio::spawn(async move {
            let mut writes = Vec::new();
            while !stopped.load(Ordering::Relaxed) {
                let began = Instant::now();
                client.set_data(&path, &[b'x'; SMALL], None).await?;
                writes.push(Write { began, took: began.elapsed() });
            }
            Ok(writes)
        });
        Ok(Self { stop, writing })
    }

    /// Stops it, and returns its writes.
    pub async fn end(self) -> Result<Vec<Write>, Failure> {
        self.stop.store(true, Ordering::Relaxed);
        self.writing.await?
    }
}
