//! Topics that come and go under one name beside the checked ones, with every `acks` and flush policy. Any
//! request may fail during the faults. Afterwards, no server may keep a replica of them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_harness::{eventually, loggos};
use loggos_seeds::reached;
use rand::prelude::*;
use rand::rngs::SmallRng;
use rdkafka::producer::{BaseRecord, Producer};

use super::corrupt_files::SPARED_TOPIC as TOPIC;
use super::random_faults::World;
use crate::support::librdkafka;

const CONFIGS: [&[&str]; 4] = [
    &["loggos.expose=flushed", "loggos.expose=appended"],
    &["flush.messages=1", "flush.messages=10000", "flush.messages=9223372036854775807"],
    &["flush.ms=50", "flush.ms=9223372036854775807"],
    &["segment.bytes=20000", "segment.bytes=1048576"],
];
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct TransientTopics {
    bootstrap: String,
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl TransientTopics {
    pub(super) fn start(bootstrap: &str, seed: u64) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let thread = std::thread::spawn({
            let bootstrap = bootstrap.to_owned();
            let is_over = Arc::clone(&is_over);
            let mut rng = SmallRng::seed_from_u64(seed);
            move || {
                while !is_over.load(Ordering::Acquire) {
                    create(&bootstrap, &mut rng);
                    produce(&bootstrap, &mut rng);
                    std::thread::sleep(Duration::from_millis(rng.random_range(0..4_000)));
                    delete(&bootstrap);
                }
            }
        });
        Self { bootstrap: bootstrap.to_owned(), is_over, thread }
    }

    pub(super) fn end(self, world: &World) {
        self.is_over.store(true, Ordering::Release);
        self.thread.join().expect("no panic");

        let has_replica = |log_dir: PathBuf| {
            let entries = std::fs::read_dir(log_dir).expect("a log directory");
            entries.flatten().any(|entry| entry.file_name().to_string_lossy().starts_with(TOPIC))
        };
        eventually("the deleted topics' replicas are gone", || {
            delete(&self.bootstrap);
            !(0..world.servers.len()).flat_map(|at| world.log_dirs(at)).any(has_replica)
        });
    }
}

fn create(bootstrap: &str, rng: &mut SmallRng) {
    let mut line = vec!["topic", "create", TOPIC, "--partitions", "3", "--bootstrap", bootstrap];
    for values in CONFIGS {
        line.extend(["--config", values.choose(rng).expect("a value")]);
    }
    reached("topic created", loggos(&line).status.success().into());
}

fn produce(bootstrap: &str, rng: &mut SmallRng) {
    let acks = *["0", "1", "all"].choose(rng).expect("a value");
    let producer = librdkafka::producer(bootstrap, &format!("acks={acks} allow.auto.create.topics=false"));
    let value = vec![1_u8; rng.random_range(1..10_000)];

    for _ in 0..rng.random_range(1..300) {
        let _ = producer.send(BaseRecord::<(), _>::to(TOPIC).payload(&value));
    }
    reached(format_args!("produced with acks={acks}"), producer.flush(DELIVERY_TIMEOUT).is_ok().into());
}

fn delete(bootstrap: &str) {
    let deleted = loggos(&["topic", "delete", TOPIC, "--bootstrap", bootstrap]);
    reached("topic deleted", deleted.status.success().into());
}
