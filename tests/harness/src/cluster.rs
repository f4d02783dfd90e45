//! Three brokers that share one coordinator.

use std::collections::BTreeSet;

use loggos_protocol::kafka::messages::{BrokerId, MetadataRequest, metadata_request};

use crate::binary::loggos_ok;
use crate::server::Server;
use crate::wait::eventually;
use crate::wire::{Client, name};

/// Three brokers.
pub struct Cluster {
    /// The combined server that has the coordinator, unless that runs elsewhere.
    pub first: Option<Server>,
    /// The servers that are only brokers.
    pub brokers: Vec<Server>,
}

impl Cluster {
    /// A combined server with two brokers beside it.
    pub fn combined(settings: &[&str]) -> Self {
        let first = Server::start(settings);
        let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
        let brokers = brokers(&coordinator, 2, settings);
        Self { first: Some(first), brokers }
    }

    /// `host:port,…` of all brokers.
    pub fn bootstrap(&self) -> String {
        let all: Vec<String> = self.first.iter().chain(&self.brokers).map(Server::bootstrap).collect();
        all.join(",")
    }

    /// Creates a topic with three replicas, and waits until all are in sync.
    pub fn create(&self, topic: &str, partitions: i32) {
        create_replicated(&self.bootstrap(), topic, partitions);
        eventually("all replicas are in sync", || self.in_sync(topic) == Some(3));
    }

    /// The first broker's view of a topic's partitions: partition, leader, epoch, replicas, isr. Only that
    /// broker is contacted, since others may be paused.
    pub fn rows(&self, topic: &str) -> Vec<Vec<String>> {
        let broker = self.first.as_ref().unwrap_or_else(|| &self.brokers[0]);
        let requested = metadata_request::MetadataRequestTopic::default().with_name(Some(name(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![requested]));
        let response = Client::connect(broker).call(12, &request);
        let list = |brokers: &[BrokerId]| {
            brokers.iter().map(|broker| broker.0.to_string()).collect::<Vec<_>>().join(",")
        };
        let mut rows: Vec<_> = response.topics[0].partitions.iter().collect();
        rows.sort_by_key(|partition| partition.partition_index);
        rows.into_iter()
            .map(|partition| {
                let leader = partition.leader_id.0;
                vec![
                    partition.partition_index.to_string(),
                    if leader < 0 { "none".to_owned() } else { leader.to_string() },
                    partition.leader_epoch.to_string(),
                    list(&partition.replica_nodes),
                    list(&partition.isr_nodes),
                ]
            })
            .collect()
    }

    /// The size of the topic's smallest ISR.
    pub fn in_sync(&self, topic: &str) -> Option<usize> {
        self.rows(topic).iter().map(|row| row[4].split(',').count()).min()
    }

    /// The ids of the topic's leaders.
    pub fn leaders(&self, topic: &str) -> BTreeSet<String> {
        self.rows(topic).into_iter().map(|row| row[1].clone()).collect()
    }
}

/// Creates a topic with three replicas, of which two must be in sync.
pub fn create_replicated(bootstrap: &str, topic: &str, partitions: i32) {
    let common =
        ["topic", "create", topic, "--partitions", &partitions.to_string(), "--bootstrap", bootstrap];
    loggos_ok(&[&common[..], &["--replication-factor", "3", "--config", "min.insync.replicas=2"]].concat());
}

/// Starts brokers with ids from 11 on.
pub fn brokers(coordinator: &str, count: usize, settings: &[&str]) -> Vec<Server> {
    let start = |number: usize| {
        let id = (number + 11).to_string();
        Server::start(&[&["--coordinator", coordinator, "--broker-id", &id], settings].concat())
    };
    (0..count).map(start).collect()
}

/// The segment files of a topic's partitions under a data directory, with their bytes.
pub fn segments(server: &Server, topic: &str) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    let mut dirs = vec![server.data_dir().to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).expect("a directory").flatten() {
            let path = entry.path();
            let of_topic = dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(topic));
            if path.is_dir() {
                dirs.push(path);
            } else if of_topic && path.extension().is_some_and(|extension| extension == "log") {
                let bytes = std::fs::read(&path).expect("a file");
                found.push((path, bytes));
            }
        }
    }
    found.sort();
    found
}
