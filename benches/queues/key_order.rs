//! Slow jobs for many keys in one partition: what the order by key costs, and what it gains over a consumer
//! group.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_benches::table::Figures;
use loggos_client::{GroupConfig, GroupConsumer, OffsetReset, Subscription};
use loggos_harness::brokers::keyed_batch_of;
use loggos_harness::share::{Acks, Consumer, Limits};
use loggos_protocol::batch::{Compression, Record};

use crate::queue::{BATCHES, Bench, ONE_RECORD, RECORD_BYTES, SMALL_BATCH, Work, accept};

const TOPIC: &str = "keyed";
const KEYS: u32 = 1000;
const WORKERS: usize = 32;
const JOB: Duration = Duration::from_millis(50);
const ORDER: (&str, &str) = ("loggos.share.delivery.order", "key");
const FETCH_MAX: &str = "loggos.share.order.max.fetch.records";
const QUICK_JOBS: usize = 90_000;
const QUICK_WORKERS: usize = 8;

/// What some workers have done.
#[derive(Default)]
struct Done {
    jobs: usize,
    /// Of the batches in their responses.
    received_bytes: usize,
    /// Of the keys and values of their jobs.
    record_bytes: usize,
    /// Each key's last finished offset.
    finished: HashMap<Option<Bytes>, i64>,
    /// The jobs that ended after a later one of their key.
    out_of_order: usize,
}

impl Done {
    fn finish(&mut self, record: &Record) {
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        self.jobs += 1;
        self.record_bytes += len(&record.key) + len(&record.value);

        let offset = record.offset.raw();
        let before = self.finished.insert(record.key.clone(), offset);
        self.out_of_order += usize::from(before.is_some_and(|before| before > offset));
    }
}

/// Kafka has no order by key.
pub fn jobs(bench: &Bench, has_order: bool, figures: &mut Figures) {
    // Twice the jobs that the workers could finish, and enough to keep the reading ahead busy.
    fill(bench, 20_000 + 2 * WORKERS * bench.length.div_duration_f64(JOB) as usize);

    let one_consumer = consumer_group_rate(bench);
    figures.note("consumer group: jobs/s", one_consumer);

    let mut cases = vec![("no order, one record a fetch", Vec::new(), ONE_RECORD)];
    if has_order {
        cases.push(("order, one record a fetch", vec![ORDER], BATCHES));
        cases.push(("order, ten records a fetch", vec![ORDER, (FETCH_MAX, "10")], BATCHES));
    }

    for (case, configs, limits) in cases {
        let (done, elapsed) = share_group(bench, &configs, limits);
        assert!(configs.is_empty() || done.out_of_order == 0, "{} jobs ran out of order", done.out_of_order);

        let rate = done.jobs as f64 / elapsed.as_secs_f64();
        figures.note(format!("{case}: jobs/s"), rate);
        figures.note(format!("{case}: times the consumer group"), rate / one_consumer);
        let overhead = done.received_bytes as f64 / done.record_bytes as f64;
        figures.note(format!("{case}: bytes received per byte of records"), overhead);
    }
}

/// What the limit of an ordered fetch costs when the broker is all that workers wait for. Only Loggos has it.
pub fn quick_jobs(bench: &Bench, figures: &mut Figures) {
    fill(bench, QUICK_JOBS);

    for limit in ["1", "10", "100"] {
        let mut work = Work::default();
        while work.elapsed < bench.length {
            let group = bench.group(&[ORDER, (FETCH_MAX, limit)]);
            let members = bench.members(&group, TOPIC, QUICK_WORKERS, BATCHES);
            bench.drain(members, QUICK_JOBS, bench.length - work.elapsed, &mut work);
        }

        figures.note(format!("{limit} records a fetch: jobs/s"), work.rate());
        figures.note(format!("{limit} records a fetch: broker CPU µs per job"), work.cpu_micros());
    }
}

fn fill(bench: &Bench, records: usize) {
    bench.create(TOPIC, 1);
    let record = |_| {
        let value = Vec::from_iter((0..RECORD_BYTES).map(|_| rand::random::<u8>()));
        (Some((rand::random::<u32>() % KEYS).to_string()), value)
    };
    for _ in 0..records.div_ceil(SMALL_BATCH) {
        bench.brokers.produce(TOPIC, 0, &keyed_batch_of(Compression::None, (0..SMALL_BATCH).map(record)));
    }
}

/// The time ends with the last worker's last job.
fn share_group(bench: &Bench, configs: &[(&str, &str)], limits: Limits) -> (Done, Duration) {
    let members = bench.members(&bench.group(configs), TOPIC, WORKERS, limits);
    let done = Mutex::new(Done::default());
    let began = Instant::now();

    let work = |mut member: Consumer| {
        let mut acks = Acks::new();
        while began.elapsed() < bench.length {
            let fetched = member.poll(acks);
            for partition in &fetched {
                done.lock().expect("no panic").received_bytes += partition.batches.len();
                for record in partition.records() {
                    std::thread::sleep(JOB);
                    done.lock().expect("no panic").finish(&record);
                }
            }
            acks = accept(&fetched);
        }
        member.acknowledge(acks);
    };
    std::thread::scope(|scope| {
        for member in members {
            scope.spawn(|| work(member));
        }
    });
    (done.into_inner().expect("no panic"), began.elapsed())
}

/// A partition has one consumer, so further members would only idle. The time begins with its first record.
fn consumer_group_rate(bench: &Bench) -> f64 {
    let consume = async {
        let mut config = GroupConfig::new(&bench.cluster.bootstrap(), "one-consumer");
        config.reset = OffsetReset::Earliest;
        let mut consumer = GroupConsumer::new(config);
        consumer.subscribe(Subscription::topics([TOPIC])).await.expect("a subscription");
        consumer.recv().await.expect("a record");

        let began = Instant::now();
        let mut jobs = 0;
        while began.elapsed() < bench.length {
            std::thread::sleep(JOB);
            jobs += 1;
            consumer.recv().await.expect("a record");
        }

        let rate = f64::from(jobs) / began.elapsed().as_secs_f64();
        consumer.close().await.expect("the consumer leaves");
        rate
    };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(consume)
}
