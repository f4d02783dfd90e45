//! Servers on one store that evict within seconds, and partition 0 of a tiered topic as tests fill and
//! inspect it.

use std::ops::Range;
use std::path::PathBuf;

use loggos_harness::wire::{Client, name};
use loggos_harness::{Server, combined, eventually, http_get, loggos_ok};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::kafka::messages::{MetadataRequest, metadata_request};
use loggos_registry::clock;
use tempfile::TempDir;

use crate::support::requests::list_offset;
use crate::support::scratch::records;

/// Options of a broker that checks retention often, and whose session survives a busy machine.
pub const EAGER: [&str; 6] = [
    "--session-timeout-ms",
    "4000",
    "--set",
    "log.retention.check.interval.ms=200",
    "--set",
    "log.cleaner.backoff.ms=100",
];
/// Without these options, a test would depend on how full the machine's disk is.
pub const ANY_DISK: [&str; 4] = [
    "--set",
    "loggos.tier.eviction.disk.percent=100",
    "--set",
    "loggos.share.retention.hold.disk.percent=100",
];
/// The configs of a topic that keeps locally only what isn't uploaded yet.
pub const EVICTING: &str = "--config remote.storage.enable=true --config local.retention.ms=1";
/// The bytes of each value that [`Tiered::produce`] writes.
pub const VALUE_BYTES: usize = 1000;

/// The timestamps of ListOffsets that stand for a bound.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
pub const EARLIEST_LOCAL: i64 = -4;
pub const LATEST_TIERED: i64 = -5;

pub struct Tiered {
    pub servers: Vec<Server>,
    /// The value of `--tier`.
    pub url: String,
    /// Holds the data directories and the directory store.
    pub dir: TempDir,
}

impl Tiered {
    /// A lone server on a directory store.
    pub fn lone(extra: &[&str]) -> Self {
        Self::start(1, None, extra)
    }

    /// Three combined servers on a directory store; topics have three replicas.
    pub fn three(extra: &[&str]) -> Self {
        Self::start(3, None, extra)
    }

    /// One server or three, on the store at `url` or else a new directory.
    pub fn start(count: usize, url: Option<&str>, extra: &[&str]) -> Self {
        let dir = TempDir::with_prefix("loggos-tiering-").expect("a temporary directory");
        let url = url.map_or_else(|| dir.path().join("store").display().to_string(), str::to_owned);
        let options = [&["--tier", &url], &EAGER[..], &ANY_DISK, extra].concat();
        let servers = match count {
            1 => vec![Server::start_in(&dir.path().join("server0"), &options)],
            _ => combined::cluster(&dir, &options),
        };
        Self { servers, url, dir }
    }

    pub fn running(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.is_started())
    }

    /// `host:port,…` of the running servers.
    pub fn bootstrap(&self) -> String {
        self.running().map(Server::bootstrap).collect::<Vec<_>>().join(",")
    }

    /// Runs `loggos` with the words of `line` against the servers; it must succeed.
    pub fn cli(&self, line: &str) -> String {
        loggos_ok(&line.split_whitespace().chain(["--bootstrap", &self.bootstrap()]).collect::<Vec<_>>())
    }

    /// Creates an [`EVICTING`] topic of one partition. `configs` are more words `key=value`.
    pub fn create(&self, topic: &str, configs: &str) {
        self.cli(&format!("topic create {topic} --partitions 1 {EVICTING} {}", flags(configs)));
    }

    pub fn alter(&self, topic: &str, configs: &str) {
        self.cli(&format!("topic alter {topic} {}", flags(configs)));
    }

    /// The index of the server that leads, once one serves.
    pub fn leader(&self, topic: &str) -> usize {
        let leads = |server: &Server| server.is_started() && list_offset(server, topic, LATEST).is_some();
        let mut leader = None;
        eventually("a leader serves", || {
            leader = self.servers.iter().position(leads);
            leader.is_some()
        });
        leader.expect("just found")
    }

    /// The leader's response to ListOffsets.
    pub fn offset(&self, topic: &str, timestamp: i64) -> i64 {
        let mut offset = None;
        eventually("a leader lists offsets", || {
            offset = self.running().find_map(|server| list_offset(server, topic, timestamp));
            offset.is_some()
        });
        offset.expect("just found")
    }

    /// Appends records in batches of up to 100, each with the [`value`] of its offset. Returns the new end.
    pub fn produce(&self, topic: &str, count: i64) -> i64 {
        let mut next = self.offset(topic, LATEST);
        let end = next + count;
        while next < end {
            let (mut builder, last) = (BatchBuilder::new(BatchOptions::default()), end.min(next + 100));
            for value in (next..last).map(value) {
                let value = Some(value.as_bytes());
                builder.push(&RecordView { timestamp: clock::now(), key: None, value, headers: &[] });
            }
            let batch = builder.build().to_bytes();
            eventually("a batch is written", || {
                self.offset(topic, LATEST) >= last
                    || Client::connect(&self.servers[self.leader(topic)])
                        .produce(topic, batch.clone())
                        .is_none()
            });
            next = last;
        }
        end
    }

    /// Waits until the leader has evicted all records.
    pub fn wait_until_evicted(&self, topic: &str) {
        let end = self.offset(topic, LATEST);
        eventually("all records are evicted", || self.offset(topic, EARLIEST_LOCAL) >= end);
    }

    /// Waits until all records are in the tier.
    pub fn wait_until_uploaded(&self, topic: &str) {
        let end = self.offset(topic, LATEST);
        eventually("all records are uploaded", || self.offset(topic, LATEST_TIERED) >= end - 1);
    }

    /// Waits until each running server sees so many replicas in sync.
    pub fn wait_until_in_sync(&self, topic: &str, count: usize) {
        let requested = metadata_request::MetadataRequestTopic::default().with_name(Some(name(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![requested]));
        let sees = |server: &Server| {
            let response = Client::connect(server).call(12, &request);
            response.topics[0].partitions.first().is_some_and(|partition| partition.isr_nodes.len() == count)
        };
        eventually("the replicas are in sync", || self.running().all(sees));
    }

    /// Asserts that a consumer from the beginning gets exactly these offsets, each with its [`value`].
    pub fn assert_history(&self, topic: &str, offsets: Range<i64>) {
        let records = records(&self.bootstrap(), topic, offsets.clone().count());
        let found: Vec<_> =
            records.iter().map(|record| record["offset"].as_i64().expect("an offset")).collect();
        assert!(found.iter().copied().eq(offsets.clone()), "{:?} to {:?}", found.first(), found.last());
        assert!(records.iter().zip(offsets).all(|(record, offset)| record["value"] == value(offset)));
    }

    /// The files below a directory of the directory store, such as `parts`.
    pub fn objects(&self, directory: &str) -> Vec<PathBuf> {
        files(PathBuf::from(&self.url).join(directory))
    }
}

/// The value of the record at `offset`: its number, padded with zeros.
pub fn value(offset: i64) -> String {
    format!("{offset:0VALUE_BYTES$}")
}

/// `--config` before each word.
pub fn flags(configs: &str) -> String {
    configs.split_whitespace().map(|config| format!(" --config {config}")).collect()
}

/// The bytes of a topic's segments on a server.
pub fn local_bytes(server: &Server, topic: &str) -> u64 {
    let is_segment = |path: &PathBuf| {
        let directory = path.parent().and_then(|parent| parent.file_name()).unwrap_or_default();
        path.extension().is_some_and(|extension| extension == "log")
            && directory.to_string_lossy().starts_with(&format!("{topic}-"))
    };
    let segments = files(server.data_dir().join("broker")).into_iter().filter(is_segment);
    segments.filter_map(|path| path.metadata().ok()).map(|metadata| metadata.len()).sum()
}

/// The files below a directory, which may be missing or changing.
pub fn files(directory: PathBuf) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files(path) } else { vec![path] }).collect();
    found.sort();
    found
}

/// The value of a metric without labels, or 0.
pub fn metric(server: &Server, name: &str) -> f64 {
    let text = http_get(server.addresses().http, "/metrics").1;
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap_or(0.0)
}
