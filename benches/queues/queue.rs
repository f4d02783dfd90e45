//! Backlogs, new groups on them, and consumers that drain them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use loggos_benches::cluster::Cluster;
use loggos_harness::brokers::{Brokers, batch_of, produce_request};
use loggos_harness::share::{ACCEPT, Acks, Consumer, Fetched, Limits};
use loggos_harness::until;

pub const RECORD_BYTES: usize = 1024;
/// The records in a batch of the Java producer's default size, 16 KiB.
pub const SMALL_BATCH: usize = 15;
/// The limits of Java's consumer. The wait is short, because a consumer waits for all of its brokers.
pub const BATCHES: Limits = Limits { max_records: 500, strict: false, max_wait_ms: 20, max_bytes: 50 << 20 };
pub const ONE_RECORD: Limits = Limits { max_records: 1, strict: true, ..BATCHES };

/// A cluster, and the sizes of a run on it.
pub struct Bench {
    pub cluster: Cluster,
    pub brokers: Brokers,
    records: usize,
    pub warm_up: Duration,
    pub length: Duration,
    groups: AtomicUsize,
}

/// A topic and the number of its records.
pub struct Backlog {
    pub topic: String,
    pub records: usize,
}

/// The work of some consumers.
#[derive(Default)]
pub struct Work {
    pub records: usize,
    pub elapsed: Duration,
    pub cpu: Duration,
    /// Of each ShareAcknowledge.
    pub latencies: Vec<Duration>,
}

impl Work {
    pub fn rate(&self) -> f64 {
        self.records as f64 / self.elapsed.as_secs_f64()
    }

    pub fn cpu_micros(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.records as f64
    }
}

pub fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

pub fn p99_millis(mut latencies: Vec<Duration>) -> f64 {
    latencies.sort_unstable();
    latencies.get(latencies.len() * 99 / 100).copied().map_or(f64::NAN, millis)
}

/// Accepts all that was acquired.
pub fn accept(fetched: &[Fetched]) -> Acks {
    let acquired = fetched.iter().filter(|one| !one.acquired.is_empty());
    acquired.map(|one| (one.partition, one.all(ACCEPT))).collect()
}

impl Bench {
    pub fn new(cluster: Cluster, records: usize, warm_up: Duration, length: Duration) -> Self {
        let brokers = Brokers::new(&cluster.bootstrap());
        Self { cluster, brokers, records, warm_up, length, groups: AtomicUsize::new(0) }
    }

    pub fn create(&self, topic: &str, partitions: i32) {
        self.brokers.create(topic, partitions, self.cluster.pids().len() as i16, &[]);
    }

    /// A new topic with about `--records` records, in batches of `batch_records`.
    pub fn backlog(&self, partitions: i32, batch_records: usize) -> Backlog {
        let topic = format!("backlog-{partitions}-{batch_records}");
        self.create(&topic, partitions);
        let value = || (0..RECORD_BYTES).map(|_| rand::random()).collect::<Vec<u8>>();
        let batch = batch_of((0..batch_records).map(|_| value()));
        let batches = self.records.div_ceil(batch_records * partitions as usize);
        for partition in 0..partitions {
            let request = produce_request(&topic, partition, batch.clone());
            let unacknowledged = request.clone().with_acks(0);
            // What a change of the leader loses is written again.
            until("the backlog is written", || {
                let written = self.brokers.list_offset(&topic, partition, -1) as usize / batch_records;
                if written < batches {
                    let mut leader = self.brokers.try_leader(&topic, partition)?;
                    (written + 1..batches).try_for_each(|_| leader.send(9, &unacknowledged)).ok()?;
                    leader.try_call(9, &request).ok()?;
                }
                (written >= batches).then_some(())
            });
        }
        Backlog { topic, records: batches * batch_records * partitions as usize }
    }

    /// A new group that starts at the earliest offset.
    pub fn group(&self, configs: &[(&str, &str)]) -> String {
        let group = format!("group-{}", self.groups.fetch_add(1, Relaxed));
        self.brokers.configure_group(&group, &[&[("share.auto.offset.reset", "earliest")], configs].concat());
        group
    }

    /// Members that all have their final assignments.
    pub fn members(&self, group: &str, topic: &str, count: usize, limits: Limits) -> Vec<Consumer> {
        let mut members: Vec<Consumer> =
            (0..count).map(|_| Consumer::new(&self.brokers, group, topic, limits)).collect();
        for _ in 0..2 {
            members.iter_mut().for_each(|member| member.membership.join());
        }
        members
    }

    /// Consumes until `records` are delivered or `length` is over, and adds that to `work`. Single records
    /// are acknowledged by a request of their own, and others with the next fetch.
    pub fn drain(&self, members: Vec<Consumer>, records: usize, length: Duration, work: &mut Work) {
        let (delivered, ended, latencies) =
            (AtomicUsize::new(0), std::sync::OnceLock::new(), Mutex::new(Vec::new()));
        let (began, cpu) = (Instant::now(), self.cluster.cpu_time());
        let consume = |mut member: Consumer| {
            let (mut acks, mut own) = (Acks::new(), Vec::new());
            while ended.get().is_none() {
                let fetched = member.poll(std::mem::take(&mut acks));
                let count: usize = fetched.iter().map(|one| one.records().len()).sum();
                acks = accept(&fetched);
                if member.limits.strict && count > 0 {
                    let sent = Instant::now();
                    assert!(
                        !member.acknowledge(std::mem::take(&mut acks)).is_empty(),
                        "an accept has failed"
                    );
                    own.push(sent.elapsed());
                }
                let total = delivered.fetch_add(count, Relaxed) + count;
                if total >= records || began.elapsed() >= length {
                    ended.get_or_init(|| (total, began.elapsed(), self.cluster.cpu_time() - cpu));
                }
            }
            member.acknowledge(acks);
            member.membership.leave();
            latencies.lock().expect("no panic").append(&mut own);
        };
        std::thread::scope(|scope| {
            members.into_iter().for_each(|member| drop(scope.spawn(|| consume(member))))
        });
        let (total, elapsed, cpu) = ended.into_inner().expect("the consumers have ended");
        (work.records, work.elapsed, work.cpu) =
            (work.records + total, work.elapsed + elapsed, work.cpu + cpu);
        work.latencies.append(&mut latencies.into_inner().expect("no panic"));
    }

    /// Drains the backlog with one new group after another, for `length` in all.
    pub fn repeat(&self, backlog: &Backlog, consumers: usize, limits: Limits, length: Duration) -> Work {
        let mut work = Work::default();
        while work.elapsed < length {
            let members = self.members(&self.group(&[]), &backlog.topic, consumers, limits);
            self.drain(members, backlog.records, length - work.elapsed, &mut work);
        }
        work
    }
}
