//! A server that the tests share, and a topic with a share group of the same name.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::share::{Member, Progress, progress};
use loggos_harness::{STEADY, Server, eventually, http_get, loggos_ok};
use loggos_protocol::batch::Record;

use crate::support::doctor::Kind;

/// Options of a broker that allows locks of a second, and whose cleaner and retention start at once.
pub const EAGER: [&str; 6] = [
    "--set",
    "group.share.min.record.lock.duration.ms=1000",
    "--set",
    "log.cleaner.backoff.ms=100",
    "--set",
    "log.retention.check.interval.ms=200",
];

thread_local! {
    /// A cluster that takes the place of the shared server, to show that a test expects what Kafka does.
    pub static PEER: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// The server of all tests that run at the moment. They must not stop it.
pub fn shared_server() -> Arc<Server> {
    static SHARED: Mutex<Weak<Server>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
    shared.upgrade().unwrap_or_else(|| {
        let server = Arc::new(Server::start(&[&STEADY[..], &EAGER].concat()));
        *shared = Arc::downgrade(&server);
        server
    })
}

/// A topic, and a share group of the same name that starts at the earliest offset and has locks of a minute.
pub struct Queue {
    pub name: String,
    pub bootstrap: String,
    pub brokers: Brokers,
    /// The shared server, if the queue is on it.
    pub server: Option<Arc<Server>>,
}

impl Queue {
    /// One partition on the shared server. `name` must be unique among the tests.
    pub fn new(name: &str, group_configs: &[(&str, &str)]) -> Self {
        Self::with_topic(name, 1, &[], group_configs)
    }

    pub fn with_topic(
        name: &str,
        partitions: i32,
        topic_configs: &[(&str, &str)],
        group_configs: &[(&str, &str)],
    ) -> Self {
        if let Some(bootstrap) = PEER.with_borrow(Clone::clone) {
            return Self::on(&bootstrap, name, partitions, topic_configs, group_configs);
        }
        let server = shared_server();
        let queue = Self::on(&server.bootstrap(), name, partitions, topic_configs, group_configs);
        Self { server: Some(server), ..queue }
    }

    /// On any cluster, with its default replication factor.
    pub fn on(
        bootstrap: &str,
        name: &str,
        partitions: i32,
        topic_configs: &[(&str, &str)],
        group_configs: &[(&str, &str)],
    ) -> Self {
        let brokers = Brokers::new(bootstrap);
        brokers.create(name, partitions, -1, topic_configs);
        let mut configs =
            vec![("share.auto.offset.reset", "earliest"), ("share.record.lock.duration.ms", "60000")];
        configs.retain(|(key, _)| group_configs.iter().all(|(own, _)| own != key));
        brokers.configure_group(name, &[&configs, group_configs].concat());
        Self { name: name.to_owned(), bootstrap: bootstrap.to_owned(), brokers, server: None }
    }

    /// One partition on a server of its own, which has these settings too.
    pub fn alone(name: &str, settings: &[&str], group_configs: &[(&str, &str)]) -> Self {
        let own = Vec::from_iter(settings.iter().flat_map(|setting| ["--set", setting]));
        let server = Arc::new(Server::start(&[&STEADY[..], &EAGER, &own].concat()));
        let queue = Self::on(&server.bootstrap(), name, 1, &[], group_configs);
        Self { server: Some(server), ..queue }
    }

    pub fn recreate_topic(&self) {
        self.cli(&format!("topic delete {}", self.name));
        eventually("the topic is gone", || self.brokers.topic(&self.name).is_none());
        self.brokers.create(&self.name, 1, -1, &[]);
    }

    /// Waits until `loggos group describe` prints `text`.
    pub fn wait_for_finding(&self, text: &str) {
        eventually(text, || self.cli(&format!("group describe {}", self.name)).contains(text));
    }

    /// Waits until `loggos group describe` has a finding of this kind, or has none.
    pub fn wait_until_found(&self, kind: Kind, is_found: bool) {
        let describe = format!("group describe {}", self.name);
        eventually(kind.name(), || self.cli(&describe).contains(&format!("{kind}: ")) == is_found);
    }

    /// Produces one batch to partition 0, with the numbers as its values.
    pub fn produce(&self, numbers: Range<i64>) {
        self.brokers.produce(&self.name, 0, &batch_of(numbers.map(|number| number.to_string())));
    }

    /// A new member, which reads partition 0 in strict mode.
    pub fn join(&self) -> Member {
        Member::join(&self.brokers, &self.name, &self.name)
    }

    /// The start offset and the lag of partition 0.
    pub fn progress(&self) -> (i64, i64) {
        let Progress { start, lag } = progress(&self.brokers, &self.name, &self.name, 0);
        (start, lag)
    }

    /// Whether those are the start offset and the lag. The start that Kafka reports trails by a write.
    pub fn is_at(&self, start: i64, lag: i64) -> bool {
        let (found, is_kafka) = (self.progress(), PEER.with_borrow(Option::is_some));
        found == (start, lag) || is_kafka && found.0 < start && found.1 == lag
    }

    /// Waits until nothing in partition 0 is unfinished below its end, `end`.
    pub fn wait_until_finished(&self, end: i64) {
        eventually("all records are finished", || self.is_at(end, 0));
    }

    /// Creates the topic `dlq.NAME`, and makes it the group's dead-letter topic.
    pub fn add_dead_letter_topic(&self, partitions: i32, copies: bool) -> String {
        let target = format!("dlq.{}", self.name);
        self.brokers.create(&target, partitions, -1, &[("errors.deadletterqueue.group.enable", "true")]);
        let configs = [
            ("errors.deadletterqueue.topic.name", target.as_str()),
            ("errors.deadletterqueue.copy.record.enable", if copies { "true" } else { "false" }),
        ];
        self.brokers.configure_group(&self.name, &configs);
        target
    }

    /// The sum of a metric of the shared server over the series of this group.
    pub fn metric(&self, metric: &str) -> f64 {
        let server = self.server.as_ref().expect("a queue on the shared server");
        let (page, label) = (http_get(server.addresses().http, "/metrics").1, format!("\"{}\"", self.name));
        let series = page.lines().filter(|line| line.starts_with(metric) && line.contains(&label));
        series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }

    /// Runs `loggos` with the words of `line` against the cluster; it must succeed.
    pub fn cli(&self, line: &str) -> String {
        loggos_ok(&line.split_whitespace().chain(["--bootstrap", &self.bootstrap]).collect::<Vec<_>>())
    }
}

/// Each of `offsets` with the same delivery count.
pub fn attempt(offsets: impl IntoIterator<Item = i64>, count: i16) -> Vec<(i64, i16)> {
    offsets.into_iter().map(|offset| (offset, count)).collect()
}

/// The header `__dlq.errors.NAME` of a dead letter.
pub fn letter_header(letter: &Record, name: &str) -> String {
    let header = letter.headers.iter().rfind(|header| header.key_text() == format!("__dlq.errors.{name}"));
    let value = header.and_then(|header| header.value.as_ref());
    String::from_utf8_lossy(value.unwrap_or_else(|| panic!("no header {name} in {letter:?}"))).into_owned()
}

/// The values of records as text.
pub fn values(records: &[Record]) -> Vec<String> {
    let text =
        |record: &Record| String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned();
    records.iter().map(text).collect()
}
