//! A share group that consumes a topic through faults, and the verdict on what it was given.
//!
//! An offset alone decides what happens to its record, so that all members agree: it is rejected, or accepted
//! at once, or accepted after a release.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use loggos_harness::brokers::Brokers;
use loggos_harness::share::{ACCEPT, Ack, Acks, Consumer, Fetched, GAP, Limits, REJECT, RELEASE, progress};
use rand::RngExt;
use rand::rngs::SmallRng;
use rdkafka::error::KafkaError;
use rdkafka::{Message, Offset};

use super::random_faults::{PARTITIONS, TIMEOUT};
use crate::queues::fixture::letter_header;
use crate::support::librdkafka;
use crate::support::random::seeded;

/// The config of a topic for dead letters.
pub const TARGET_CONFIG: &str = "errors.deadletterqueue.group.enable=true";
const MEMBERS: usize = 3;
const COUNT_LIMIT: &str = "10";
const PACE: Duration = Duration::from_millis(20);

/// What the members know of a record that was delivered.
struct Delivered {
    value: u64,
    /// Whether a member has sent an accept, which may have been lost.
    was_accepted: bool,
    /// When the first accept or reject was confirmed.
    confirmed: Option<Instant>,
}

struct Group {
    bootstrap: String,
    brokers: Brokers,
    topic: &'static str,
    target: &'static str,
    /// One offset in so many is rejected.
    rejects: i64,
    is_over: AtomicBool,
    delivered: Mutex<HashMap<(i32, i64), Delivered>>,
}

fn hash(value: Option<&[u8]>) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Group {
    fn name(&self) -> String {
        format!("{}-queue", self.topic)
    }

    fn consumer(&self, random: &mut SmallRng) -> Consumer {
        let limits =
            Limits { max_records: random.random_range(1..300), strict: random.random(), ..Limits::default() };
        Consumer::new(&self.brokers, &self.name(), self.topic, limits)
    }

    /// Notes the records of a fetch that was `sent` at that time, and decides their fates.
    fn process(&self, fetched: &Fetched, sent: Instant) -> Vec<Ack> {
        let records = fetched.records();
        let mut delivered = self.delivered.lock().expect("no panic");
        let decide = |(offset, count): (i64, i16)| {
            let Ok(at) = records.binary_search_by_key(&offset, |record| record.offset.raw()) else {
                return GAP;
            };
            let (value, key) = (hash(records[at].value.as_deref()), (fetched.partition, offset));
            let known =
                delivered.entry(key).or_insert(Delivered { value, was_accepted: false, confirmed: None });
            assert_eq!(known.value, value, "{} {key:?} has changed", self.topic);
            let is_finished = known.confirmed.is_some_and(|confirmed| confirmed < sent);
            assert!(!is_finished, "{} {key:?} is delivered after its confirmed end", self.topic);
            if offset % self.rejects == 0 {
                REJECT
            } else if offset % 17 == 0 && count < 3 {
                RELEASE
            } else {
                known.was_accepted = true;
                ACCEPT
            }
        };
        let kinds: Vec<i8> = fetched.deliveries().into_iter().map(decide).collect();
        let mut kinds = kinds.into_iter();
        let ack = |&(first, last, _): &(i64, i64, i16)| Ack {
            first,
            last,
            types: kinds.by_ref().take((last - first + 1) as usize).collect(),
        };
        fetched.acquired.iter().map(ack).collect()
    }

    fn confirm(&self, partition: i32, acks: &Acks) {
        let (mut delivered, now) = (self.delivered.lock().expect("no panic"), Instant::now());
        for ack in acks.get(&partition).into_iter().flatten() {
            for (offset, _) in
                (ack.first..).zip(&ack.types).filter(|(_, kind)| [ACCEPT, REJECT].contains(kind))
            {
                delivered.get_mut(&(partition, offset)).expect("delivered").confirmed.get_or_insert(now);
            }
        }
    }

    /// One member, which acknowledges in both ways, and now and then crashes or outstays its locks.
    fn consume(&self, member: usize) {
        let mut random = seeded((self.topic, member));
        let (mut consumer, mut pending) = (self.consumer(&mut random), Acks::new());
        while !self.is_over.load(SeqCst) {
            let (sent, acks) = (Instant::now(), std::mem::take(&mut pending));
            for fetched in consumer.poll(acks.clone()) {
                if fetched.acknowledge_error.is_none() && fetched.error.is_none() {
                    self.confirm(fetched.partition, &acks);
                }
                if !fetched.acquired.is_empty() {
                    pending.insert(fetched.partition, self.process(&fetched, sent));
                }
            }
            match random.random_range(0..400) {
                0 => {
                    consumer.membership.epoch = -1;
                    consumer.membership.heartbeat();
                    (consumer, pending) = (self.consumer(&mut random), Acks::new());
                }
                1 => thread::sleep(Duration::from_secs(3)),
                2..200 => {
                    let acks = std::mem::take(&mut pending);
                    consumer.acknowledge(acks.clone()).into_iter().for_each(|done| self.confirm(done, &acks));
                }
                _ => {}
            }
            thread::sleep(PACE);
        }
    }

    /// The hash of the value at each offset that `read_committed` shows.
    fn committed(&self) -> HashMap<(i32, i64), u64> {
        let consumer = librdkafka::consumer(
            &self.bootstrap,
            "verdict",
            "enable.auto.commit=false enable.partition.eof=true isolation.level=read_committed",
        );
        librdkafka::assign(&consumer, self.topic, 0..PARTITIONS, Offset::Beginning);
        let (mut found, mut ended) = (HashMap::new(), BTreeSet::new());
        while ended.len() < PARTITIONS as usize {
            match consumer.poll(TIMEOUT).expect("the topic is readable") {
                Ok(message) => {
                    _ = found.insert((message.partition(), message.offset()), hash(message.payload()))
                }
                Err(KafkaError::PartitionEOF(partition)) => _ = ended.insert(partition),
                Err(_) => {}
            }
        }
        found
    }

    /// The offsets with a letter. Only rejected and exhausted records may have one.
    fn letters(&self) -> HashSet<(i32, i64)> {
        let all = (0..PARTITIONS).flat_map(|partition| self.brokers.read(self.target, partition));
        let sources = all.map(|letter| {
            let [partition, offset] = ["partition", "offset"]
                .map(|name| letter_header(&letter, name).parse::<i64>().expect("a number"));
            let is_exhausted =
                letter_header(&letter, "delivery.count").parse::<u16>().ok() >= COUNT_LIMIT.parse().ok();
            assert!(offset % self.rejects == 0 || is_exhausted, "a letter without a cause: {letter:?}");
            (partition as i32, offset)
        });
        let mut unique = HashSet::new();
        sources.for_each(|source| assert!(unique.insert(source), "{source:?} has a second letter"));
        unique
    }
}

/// The members, until they are ended.
pub struct ShareConsumers {
    group: Arc<Group>,
    members: Vec<JoinHandle<()>>,
}

impl ShareConsumers {
    /// Both topics exist, with [`PARTITIONS`]. The group rejects one offset in `rejects`.
    pub fn start(bootstrap: &str, topic: &'static str, target: &'static str, rejects: i64) -> Self {
        let mut brokers = Brokers::new(bootstrap);
        brokers.timeout = Duration::from_secs(3);
        let (bootstrap, (is_over, delivered)) = (bootstrap.to_owned(), Default::default());
        let group = Arc::new(Group { bootstrap, brokers, topic, target, rejects, is_over, delivered });
        let configs = [
            ("share.auto.offset.reset", "earliest"),
            ("share.isolation.level", "read_committed"),
            ("share.delivery.count.limit", COUNT_LIMIT),
            ("share.record.lock.duration.ms", "2000"),
            ("loggos.share.retry.backoff.ms", "20"),
            ("errors.deadletterqueue.topic.name", target),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ];
        group.brokers.configure_group(&group.name(), &configs);
        let start = |member| {
            let group = Arc::clone(&group);
            thread::spawn(move || group.consume(member))
        };
        Self { members: (0..MEMBERS).map(start).collect(), group }
    }

    /// Panics if a member has got a record that it must not get.
    pub fn assert_unharmed(&self) {
        assert!(
            !self.members.iter().any(JoinHandle::is_finished),
            "{}: a member found a fault",
            self.group.topic
        );
    }

    /// The number of records that were delivered.
    pub fn delivered(&self) -> usize {
        self.group.delivered.lock().expect("no panic").len()
    }

    /// Once the producers have ended: all records finish, none is lost, and none was aborted.
    pub fn end(mut self) {
        let (group, topic) = (Arc::clone(&self.group), self.group.topic);
        let deadline = Instant::now() + TIMEOUT;
        for partition in 0..PARTITIONS {
            loop {
                self.assert_unharmed();
                let progress = progress(&group.brokers, &group.name(), topic, partition);
                if progress.start == group.brokers.list_offset(topic, partition, -1) {
                    break;
                }
                assert!(Instant::now() < deadline, "{topic}-{partition} is stuck at {progress:?}");
                thread::sleep(PACE);
            }
        }
        group.is_over.store(true, SeqCst);
        self.members.drain(..).for_each(|member| member.join().expect("every delivery was right"));
        let (committed, letters) = (group.committed(), group.letters());
        let delivered = group.delivered.lock().expect("no panic");
        for (key, value) in &committed {
            let known = delivered.get(key);
            assert!(known.is_none_or(|known| known.value == *value), "{topic} {key:?} had another value");
            let was_accepted = known.is_some_and(|known| known.was_accepted);
            assert!(
                was_accepted || letters.contains(key),
                "{topic} {key:?} is neither accepted nor a letter"
            );
        }
        // Compaction keeps a record with the value of each committed transaction.
        let values: HashSet<u64> = committed.values().copied().collect();
        let aborted = delivered.iter().find(|(_, known)| !values.contains(&known.value)).map(|(key, _)| key);
        assert_eq!(aborted, None, "{topic}: a delivered record is not committed");
        assert!(!letters.is_empty(), "{topic}: nothing was rejected");
        eprintln!("share group: {} records of {topic} delivered, {} letters", delivered.len(), letters.len());
    }
}

impl Drop for ShareConsumers {
    fn drop(&mut self) {
        self.group.is_over.store(true, SeqCst);
    }
}
