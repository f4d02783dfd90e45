//! Linearizability of the cache while its readers and writers are paused, cut off and cancelled. The seed
//! fixes the operations and the faults, but not the threads' timing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_harness::register::{Call, Entry, FOREVER, Observed, Verdict, search};
use loggos_protocol::zookeeper::ErrorCode;
use loggos_seeds::Seeds;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::proxy::{Link, Proxy};
use super::{BRIEFLY, DEADLINE, SHORT_SESSION, Server, cached, connect, eventually, pausable};
use loggos_client::RegistryError;
use loggos_client::lock::{Cache, LockError, LockOptions, LockService};

/// All clients read, and the first `WRITERS` also write.
const CLIENTS: usize = 4;
const WRITERS: usize = 2;

#[derive(Default)]
struct Progress {
    /// Orders the starts and ends of all calls.
    clock: AtomicU64,
    writes: AtomicU64,
    /// The cached reads of each client.
    hits: [AtomicU64; CLIENTS],
    holds_writers: AtomicBool,
    is_over: AtomicBool,
}

impl Progress {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, SeqCst)
    }

    async fn wait_for_hit(&self, client: usize) {
        let hit = || wait_for_more("a cached read", &self.hits[client]);
        // On a slow machine, some write is always pending.
        if timeout(BRIEFLY, hit()).await.is_err() {
            self.holds_writers.store(true, SeqCst);
            hit().await;
            self.holds_writers.store(false, SeqCst);
        }
    }
}

async fn wait_for_more(what: &str, counter: &AtomicU64) {
    let before = counter.load(SeqCst);
    eventually(what, async || counter.load(SeqCst) > before).await;
}

async fn read_all_along(cache: &Cache, progress: &Progress, client: usize) -> Vec<Entry> {
    let mut history: Vec<Entry> = Vec::new();
    while !progress.is_over.load(SeqCst) {
        let from = progress.tick();
        let hit = cached(cache);
        progress.hits[client].fetch_add(u64::from(hit.is_some()), SeqCst);
        let node = match hit {
            Some(node) => node,
            None => cache.get(DEADLINE).await.expect("read"),
        };
        let node = node.expect("it exists");
        let observed = Observed::Value(node.data.clone().into(), node.version);
        // Versions never repeat, so the first and the last of equal reads imply those in between.
        if matches!(&history[..], [.., a, b] if a.observed == observed && b.observed == observed) {
            history.pop();
        }
        history.push(Entry { call: Call::Get, observed, from, to: progress.tick() });
        sleep(Duration::from_millis(30)).await;
    }
    history
}

async fn write_all_along(cache: &Cache, progress: &Progress, mut rng: StdRng) -> Vec<Entry> {
    let mut history = Vec::new();
    while !progress.is_over.load(SeqCst) {
        sleep(Duration::from_millis(rng.random_range(0..300))).await;
        if progress.holds_writers.load(SeqCst) {
            continue;
        }
        let began = Instant::now();
        let version = cache.get(DEADLINE).await.expect("read").expect("it exists").version;
        let mut limit =
            || if rng.random_bool(0.1) { Duration::from_millis(rng.random_range(0..20)) } else { DEADLINE };
        let from = progress.tick();
        let value = Bytes::from(from.to_string());
        let observed = match timeout(limit(), cache.set(&value, Some(version), limit())).await {
            Ok(Ok(version)) => Observed::Version(version),
            Ok(Err(LockError::Timeout | LockError::SessionLost)) if began.elapsed() < DEADLINE => continue,
            Ok(Err(LockError::Registry(RegistryError::Conflict))) => Observed::Failed(ErrorCode::BAD_VERSION),
            Ok(Err(LockError::Registry(error))) if error.retriable() => Observed::Unknown,
            Ok(Err(error)) => panic!("{error}"),
            Err(_) => Observed::Unknown,
        };
        progress.writes.fetch_add(u64::from(matches!(observed, Observed::Version(_))), SeqCst);
        let to = if observed == Observed::Unknown { FOREVER } else { progress.tick() };
        history.push(Entry { call: Call::Set { value, version }, observed, from, to });
    }
    history
}

/// The fault is `link`, or else a pause. Each kind has new clients, because stalls lengthen later sessions.
async fn record_history(address: &str, seed: u64, link: Option<Link>) -> Vec<Entry> {
    let (mut rng, progress) = (StdRng::seed_from_u64(seed), Arc::new(Progress::default()));
    let path = format!("/histories/{}", uuid::Uuid::new_v4());
    connect(address, DEADLINE).await.cache(&path).create(b"", DEADLINE).await.expect("created");
    let (call, observed) = (Call::Create(Bytes::new()), Observed::Version(0));
    let mut history = vec![Entry { call, observed, from: progress.tick(), to: progress.tick() }];
    let mut clients = Vec::new();
    for client in 0..CLIENTS {
        let (proxy, runtime) = (Proxy::start(address).await, pausable());
        let (address, path, progress) = (proxy.address.clone(), path.clone(), Arc::clone(&progress));
        let (handle, rng) = (runtime.handle().clone(), StdRng::seed_from_u64(rng.random()));
        let thread = std::thread::spawn(move || {
            runtime.block_on(async {
                // A client that gets no responses keeps its session alive for the whole grace period.
                let options = LockOptions {
                    session_timeout: SHORT_SESSION,
                    grace: SHORT_SESSION,
                    linger: Duration::ZERO,
                };
                let cache = LockService::connect(&address, options).await.expect("a service").cache(&path);
                let writing = async {
                    if client < WRITERS { write_all_along(&cache, &progress, rng).await } else { Vec::new() }
                };
                tokio::join!(read_all_along(&cache, &progress, client), writing)
            })
        });
        clients.push((proxy, handle, thread));
    }
    for client in 0..CLIENTS {
        progress.wait_for_hit(client).await;
    }
    for lasts_until_a_write in [false, true] {
        let (writer, reader) = (rng.random_range(0..WRITERS), rng.random_range(WRITERS..CLIENTS));
        progress.wait_for_hit(reader).await;
        let victims = [&clients[writer], &clients[reader]].map(|(proxy, runtime, _)| {
            let (resume, resumed) = std::sync::mpsc::channel::<()>();
            match link {
                Some(link) => proxy.set(link),
                None => drop(runtime.spawn(async move { resumed.recv() })),
            }
            (proxy, resume)
        });
        if lasts_until_a_write {
            wait_for_more("a write during the fault", &progress.writes).await;
        }
        sleep(SHORT_SESSION.mul_f64(rng.random_range(0.05..0.7))).await;
        for (proxy, resume) in victims {
            proxy.set(Link::Open);
            drop(resume);
        }
        wait_for_more("a write after the fault", &progress.writes).await;
    }
    progress.is_over.store(true, SeqCst);
    for (_proxy, _, thread) in clients {
        let (reads, writes) = thread.join().expect("no panic");
        history.extend(reads.into_iter().chain(writes));
    }
    history
}

pub fn check_seeds(runtime: &Runtime, address: &str) {
    let seeds = Seeds::first(1);
    seeds.run(seeds.all(), |seed| {
        for link in [None, Some(Link::NoRequests), Some(Link::NoResponses), Some(Link::Closed)] {
            let history = without_ineffective_writes(&runtime.block_on(record_history(address, seed, link)));
            assert_eq!(search(&history), Verdict::Linearizable, "{link:?}: {history:?}");
        }
    });
}

/// Each unknown outcome doubles the search. Such a write had no effect if its version went to another.
fn without_ineffective_writes(history: &[Entry]) -> Vec<Entry> {
    let is_taken = |version| history.iter().any(|entry| entry.observed == Observed::Version(version));
    let is_ineffective = |entry: &Entry| {
        entry.to == FOREVER && matches!(entry.call, Call::Set { version, .. } if is_taken(version + 1))
    };
    history.iter().filter(|entry| !is_ineffective(entry)).cloned().collect()
}

#[test]
fn histories_are_linearizable() {
    let runtime = Runtime::new().expect("a runtime");
    match std::env::var("LOGGOS_ZOOKEEPER") {
        Ok(ensemble) => check_seeds(&runtime, &ensemble),
        Err(_) => check_seeds(&runtime, &runtime.block_on(Server::start()).address),
    }
}
