//! How long delivery pauses after a kill, and what a flood of acknowledgements does to offset commits.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use loggos_benches::table::Figures;
use loggos_harness::brokers::batch_of;
use loggos_harness::share::{ACCEPT, Acks, Consumer, Limits, ack};
use loggos_harness::{eventually, until};

use crate::queue::{BATCHES, Bench, SMALL_BATCH, accept, millis, p99_millis};

const PARTITIONS: i32 = 12;
/// Slow enough for the backlog to outlast a pause of a minute.
const PACED: Limits = Limits { max_records: 1, strict: true, ..BATCHES };
const PACE: Duration = Duration::from_millis(2);
/// Longer than a response that was on its way at the kill.
const SETTLED: Duration = Duration::from_millis(300);
const LONGEST_PAUSE: Duration = Duration::from_secs(120);

/// Runs paced members. After `calm` it calls `kill`, and the first `dying` members crash. Returns the longest
/// time for which a partition then had no delivery.
fn longest_pause(members: Vec<Consumer>, dying: usize, calm: Duration, kill: impl FnOnce()) -> Duration {
    let deliveries = Mutex::new(BTreeMap::<i32, Vec<Instant>>::new());
    let (is_killed, is_over) = (AtomicBool::new(false), AtomicBool::new(false));
    let consume = |number: usize, mut member: Consumer| {
        let mut acks = Acks::new();
        while !(is_over.load(Relaxed) || number < dying && is_killed.load(Relaxed)) {
            acks = accept(&member.poll(acks));
            for partition in acks.keys() {
                deliveries.lock().expect("no panic").entry(*partition).or_default().push(Instant::now());
            }
            thread::sleep(PACE);
        }
    };
    let killed = thread::scope(|scope| {
        for (number, member) in members.into_iter().enumerate() {
            scope.spawn(move || consume(number, member));
        }
        thread::sleep(calm);
        let killed = Instant::now();
        is_killed.store(true, Relaxed);
        kill();
        let resumed = || {
            let deliveries = deliveries.lock().expect("no panic");
            deliveries.values().filter(|times| times.last() > Some(&(killed + SETTLED))).count()
        };
        while resumed() < PARTITIONS as usize && killed.elapsed() < LONGEST_PAUSE {
            thread::sleep(SETTLED);
        }
        is_over.store(true, Relaxed);
        assert_eq!(resumed(), PARTITIONS as usize, "the partitions that deliver again");
        killed
    });
    let deliveries = deliveries.into_inner().expect("no panic");
    let pauses = deliveries.values().flat_map(|times| times.windows(2)).filter(|pair| pair[1] > killed);
    pauses.map(|pair| pair[1] - pair[0].max(killed)).max().unwrap_or_default()
}

/// The pause is a timeout's, so Kafka needs no warm-up.
pub fn member_killed(bench: &Bench, figures: &mut Figures) {
    let backlog = bench.backlog(PARTITIONS, SMALL_BATCH);
    let members = bench.members(&bench.group(&[]), &backlog.topic, 4, PACED);
    let pause = longest_pause(members, 1, bench.length, || ());
    figures.note("member killed: longest pause of a partition, ms", millis(pause));
}

pub fn leader_killed(bench: &mut Bench, figures: &mut Figures) {
    let backlog = bench.backlog(PARTITIONS, SMALL_BATCH);
    let members = bench.members(&bench.group(&[]), &backlog.topic, 4, PACED);
    let pause = longest_pause(members, 0, bench.length, || bench.cluster.kill(rand::random_range(0..3)));
    figures.note("server killed: longest pause of a partition, ms", millis(pause));
}

/// The latencies of lone offset commits.
fn commit_for(bench: &Bench, length: Duration) -> Vec<Duration> {
    let mut coordinator = until("offsets can be committed", || {
        let mut coordinator = bench.brokers.try_coordinator("probe")?;
        (coordinator.commit("probe", &[0]) == [0]).then_some(coordinator)
    });
    let (mut latencies, end) = (Vec::new(), Instant::now() + length);
    while Instant::now() < end {
        let sent = Instant::now();
        assert_eq!(coordinator.commit("probe", &[0]), [0], "the error code of a commit");
        latencies.push(sent.elapsed());
        thread::sleep(PACE);
    }
    latencies
}

/// Each of 16 groups holds all records of 256 partitions, and accepts one of each partition per request.
pub fn write_budget(bench: &Bench, figures: &mut Figures) {
    const WIDE: i32 = 256;
    const DEPTH: i64 = 500;
    // `Client::commit` names this topic.
    let topic = "shared";
    bench.create(topic, WIDE);
    for partition in 0..WIDE {
        bench.brokers.produce(topic, partition, &batch_of((0..DEPTH).map(|_| "")));
    }
    let flood = |length: Duration| {
        let limits = Limits { max_records: WIDE * DEPTH as i32, ..BATCHES };
        let groups = (0..16).map(|_| bench.group(&[("share.record.lock.duration.ms", "60000")]));
        let mut members: Vec<Consumer> =
            groups.flat_map(|group| bench.members(&group, topic, 1, limits)).collect();
        for member in &mut members {
            let mut held = 0;
            eventually("all records are acquired", || {
                held += member.poll(Acks::new()).iter().map(|fetched| fetched.offsets().len()).sum::<usize>();
                held == limits.max_records as usize
            });
        }
        let (confirmed, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
        let (began, cpu) = (Instant::now(), bench.cluster.cpu_time());
        let acknowledge = |member: &mut Consumer| {
            for offset in (0..DEPTH).take_while(|_| !is_over.load(Relaxed) && began.elapsed() < 2 * length) {
                let acks = (0..WIDE).map(|partition| (partition, vec![ack(offset..=offset, ACCEPT)]));
                confirmed.fetch_add(member.acknowledge(acks.collect()).len(), Relaxed);
            }
        };
        thread::scope(|scope| {
            members.iter_mut().for_each(|member| drop(scope.spawn(|| acknowledge(member))));
            let latencies = commit_for(bench, length);
            is_over.store(true, Relaxed);
            (latencies, confirmed.load(Relaxed) as f64, began.elapsed(), bench.cluster.cpu_time() - cpu)
        })
    };
    commit_for(bench, bench.warm_up / 2);
    let calm = p99_millis(commit_for(bench, bench.length));
    flood(bench.warm_up / 2);
    let (latencies, confirmed, elapsed, cpu) = flood(bench.length);
    figures.note("calm: offset commit p99 ms", calm);
    figures.note("flooded: offset commit p99 ms", p99_millis(latencies));
    figures.note("flooded: partitions acknowledged/s", confirmed / elapsed.as_secs_f64());
    figures.note("flooded: broker CPU µs per partition acknowledged", cpu.as_secs_f64() * 1e6 / confirmed);
}
