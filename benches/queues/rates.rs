//! Records a second: in batches, one at a time, and beside records that don't finish.

use std::time::{Duration, Instant};

use loggos_benches::table::Figures;
use loggos_harness::brokers::batch_of;
use loggos_harness::share::{ACCEPT, Ack, Acks, Consumer, Limits, Member, RELEASE};

use crate::queue::{BATCHES, Bench, ONE_RECORD, SMALL_BATCH, Work, accept, millis, p99_millis};

const CONSUMERS: usize = 8;
/// The records in a batch just below the limit of 1 MiB.
const LARGE_BATCH: usize = 1000;
const BACKING_OFF: usize = 5000;

fn note(figures: &mut Figures, case: &str, work: &Work) {
    figures.note(format!("{case}: records/s"), work.rate());
    figures.note(format!("{case}: broker CPU µs per record"), work.cpu_micros());
}

pub fn deliver(bench: &Bench, figures: &mut Figures) {
    let backlogs = [1, 12].map(|partitions| (partitions, bench.backlog(partitions, SMALL_BATCH)));
    for (_, backlog) in &backlogs {
        bench.repeat(backlog, CONSUMERS, BATCHES, bench.warm_up / 2);
    }
    for (partitions, backlog) in &backlogs {
        let work = bench.repeat(backlog, CONSUMERS, BATCHES, bench.length);
        note(figures, &format!("{partitions} partitions"), &work);
    }
    let mut consumer = Consumer::new(&bench.brokers, &bench.group(&[]), &backlogs[1].1.topic, BATCHES);
    let began = Instant::now();
    while consumer.poll(Acks::new()).iter().all(|fetched| fetched.acquired.is_empty()) {
        assert!(began.elapsed() < loggos_harness::DEADLINE, "a new member gets no record");
    }
    figures.note("join to first record, ms", millis(began.elapsed()));
}

pub fn single(bench: &Bench, figures: &mut Figures) {
    let [small, large] = [SMALL_BATCH, LARGE_BATCH].map(|batch| bench.backlog(1, batch));
    bench.repeat(&small, 64, ONE_RECORD, bench.warm_up);
    let cases = [
        ("64 consumers", &small, 64),
        ("64 consumers, 1 MiB batches", &large, 64),
        ("1 consumer", &small, 1),
    ];
    for (case, backlog, consumers) in cases {
        let work = bench.repeat(backlog, consumers, ONE_RECORD, bench.length);
        note(figures, case, &work);
        figures.note(format!("{case}: acknowledgement p99 ms"), p99_millis(work.latencies));
    }
}

/// Kafka has no back-off.
pub fn retry(bench: &Bench, has_backoff: bool, figures: &mut Figures) {
    let backlog = bench.backlog(1, SMALL_BATCH);
    bench.repeat(&backlog, CONSUMERS, BATCHES, bench.warm_up);
    let calm = bench.repeat(&backlog, CONSUMERS, BATCHES, bench.length);
    note(figures, "calm", &calm);
    let mut beside = |case: &str, configs: &[(&str, &str)], taken: usize, take: &dyn Fn(&mut Member)| {
        let mut work = Work::default();
        while work.elapsed < bench.length {
            let group = bench.group(configs);
            let mut holder = Member::join(&bench.brokers, &group, &backlog.topic);
            take(&mut holder);
            let members = bench.members(&group, &backlog.topic, CONSUMERS, BATCHES);
            bench.drain(members, backlog.records - taken, bench.length - work.elapsed, &mut work);
        }
        note(figures, case, &work);
        figures.note(format!("{case}: share of the calm rate"), work.rate() / calm.rate());
    };
    beside("one record held", &[], 1, &|holder| drop(holder.acquire(1)));
    if has_backoff {
        // Every second record, so that no two of them form a range.
        beside(
            "5,000 backing off",
            &[("loggos.share.retry.backoff.ms", "600000")],
            2 * BACKING_OFF,
            &|holder| {
                for first in (0..2 * BACKING_OFF as i64).step_by(500) {
                    holder.acquire(500);
                    holder.acknowledge(&[Ack {
                        first,
                        last: first + 499,
                        types: [RELEASE, ACCEPT].repeat(250),
                    }]);
                }
            },
        );
    }
}

pub fn idle(bench: &Bench, figures: &mut Figures) {
    bench.create("idle", 200);
    let groups = (0..100).flat_map(|_| bench.members(&bench.group(&[]), "idle", 1, BATCHES));
    let mut members = Vec::from_iter(groups);
    members.iter_mut().for_each(|member| drop(member.poll(Acks::new())));
    // The first sample of the lag measures all groups. Then each has its turn once a minute.
    std::thread::sleep(Duration::from_secs(20));
    let (length, before) = (Duration::from_secs(60), bench.cluster.cpu_time());
    std::thread::sleep(length);
    figures.note("idle, % of a core", 100.0 * (bench.cluster.cpu_time() - before).div_duration_f64(length));
}

/// Kafka can't force the strict mode.
pub fn spread(bench: &Bench, is_forced: bool, figures: &mut Figures) {
    const JOBS: usize = 2000;
    bench.create("spread", 1);
    bench.brokers.produce("spread", 0, &batch_of((0..JOBS).map(|job| job.to_string())));
    let group = bench.group(if is_forced { &[("loggos.share.acquire.mode", "record_limit")] } else { &[] });
    let members = bench.members(&group, "spread", 4, Limits { max_records: 1, ..BATCHES });
    let began = Instant::now();
    let work = move |mut member: Consumer| {
        let (mut acks, mut done) = (Acks::new(), 0);
        while began.elapsed() < bench.length {
            let fetched = member.poll(acks);
            let jobs: usize = fetched.iter().map(|one| one.offsets().len()).sum();
            std::thread::sleep(Duration::from_millis(jobs as u64));
            (acks, done) = (accept(&fetched), done + jobs);
        }
        done
    };
    let least = std::thread::scope(|scope| {
        let workers = Vec::from_iter(members.into_iter().map(|member| scope.spawn(move || work(member))));
        workers.into_iter().map(|worker| worker.join().expect("no panic")).min()
    });
    figures.note("the least busy worker's jobs, %", 100.0 * least.unwrap_or(0) as f64 / JOBS as f64);
}
