//! Three brokers on a separate coordinator.

use crate::support::process::{Server, eventually, loggos_ok};
use crate::support::produce_load::Plan;
use crate::support::wire::{Client, name};
use loggos_protocol::kafka::messages::{BrokerId, MetadataRequest, metadata_request};
use std::collections::BTreeSet;

/// A cluster of three, and the storm's topic in it.
pub struct Cluster {
    /// The coordinator's own, which stays.
    pub first: Option<Server>,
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

    pub fn bootstrap(&self) -> String {
        let all: Vec<String> = self.first.iter().chain(&self.brokers).map(Server::bootstrap).collect();
        all.join(",")
    }

    pub fn create(&self, topic: &str, partitions: i32) {
        let (partitions, here) = (partitions.to_string(), self.bootstrap());
        let common = ["topic", "create", topic, "--partitions", &partitions, "--replication-factor", "3"];
        let min = ["--config", "min.insync.replicas=2", "--bootstrap", &here];
        loggos_ok(&[common.as_slice(), min.as_slice()].concat());
        eventually("all replicas are in sync", || self.in_sync(topic) == Some(3));
    }

    /// The first broker's view of a topic's partitions: partition, leader, epoch, replicas, isr. It is asked
    /// on the wire, alone, for others may be paused.
    pub fn rows(&self, topic: &str) -> Vec<Vec<String>> {
        let asked = self.first.as_ref().unwrap_or_else(|| &self.brokers[0]);
        let wanted = metadata_request::MetadataRequestTopic::default().with_name(Some(name(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![wanted]));
        let answer = Client::connect(asked).call(12, &request);
        let list = |brokers: &[BrokerId]| {
            brokers.iter().map(|broker| broker.0.to_string()).collect::<Vec<_>>().join(",")
        };
        let mut rows: Vec<_> = answer.topics[0].partitions.iter().collect();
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

    /// How many replicas the partition with the fewest has in sync.
    pub fn in_sync(&self, topic: &str) -> Option<usize> {
        self.rows(topic).iter().map(|row| row[4].split(',').count()).min()
    }

    pub fn leaders(&self, topic: &str) -> BTreeSet<String> {
        self.rows(topic).into_iter().map(|row| row[1].clone()).collect()
    }

    pub fn plan(&self, topic: &str, partitions: i32) -> Plan {
        Plan {
            bootstrap: self.bootstrap(),
            topic: topic.to_owned(),
            partitions,
            idempotent: true,
            record_bytes: 150,
        }
    }
}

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
    let mut folders = vec![server.data_dir().to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("a folder").flatten() {
            let path = entry.path();
            let of_topic = folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with(topic));
            if path.is_dir() {
                folders.push(path);
            } else if of_topic && path.extension().is_some_and(|extension| extension == "log") {
                let bytes = std::fs::read(&path).expect("a file");
                found.push((path, bytes));
            }
        }
    }
    found.sort();
    found
}
