//! Polls Metadata, DescribeCluster and DescribeLogDirs of each broker while brokers come and go, and checks
//! the responses against invariants.
//!
//! An isolated broker may be stale, but what it reports was true once: every leader is in the ISR and among
//! the brokers, the ISR has only replicas, no epoch has two leaders, and epochs never go back. A live
//! broker's replica is offline only after a fault of its disk (KIP-112), and then doesn't lead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_harness::wire::{Client, name};
use loggos_harness::{Server, eventually};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{
    DescribeClusterRequest, DescribeLogDirsRequest, MetadataRequest, MetadataResponse, metadata_request,
};

/// Between two requests to one broker.
const PAUSE: Duration = Duration::from_millis(100);
/// The request timeout.
const TIMEOUT: Duration = Duration::from_millis(1_000);

/// What any broker has reported.
#[derive(Default)]
struct Said {
    /// The leader of each partition and epoch.
    leaders: BTreeMap<(i32, i32), i32>,
    /// The brokers that had an offline replica while they were alive.
    partly_offline: BTreeSet<i32>,
}

/// Polls each broker until it is ended.
pub struct MetadataCheck {
    over: Arc<AtomicBool>,
    responses: Arc<AtomicUsize>,
    said: Arc<Mutex<Said>>,
    threads: Vec<JoinHandle<()>>,
}

impl MetadataCheck {
    /// Starts to poll these brokers for this topic.
    pub fn watch(brokers: &[SocketAddr], topic: &str) -> Self {
        let (over, responses) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let said = Arc::new(Mutex::new(Said::default()));
        let threads = brokers.iter().map(|&address| {
            let (over, responses, said) = (Arc::clone(&over), Arc::clone(&responses), Arc::clone(&said));
            let topic = topic.to_owned();
            std::thread::spawn(move || {
                let (mut client, mut epochs) = (None, BTreeMap::new());
                while !over.load(Ordering::Acquire) {
                    std::thread::sleep(PAUSE);
                    let mut connected = match client.take() {
                        Some(client) => client,
                        None => match Client::try_connect(address, TIMEOUT) {
                            Ok(client) => client,
                            Err(_) => continue,
                        },
                    };
                    let Ok(response) = metadata(&mut connected, &topic) else { continue };
                    let Ok(cluster) =
                        connected.try_call(1, &DescribeClusterRequest::default().with_endpoint_type(1))
                    else {
                        continue;
                    };
                    // Brokers may all have lost their sessions at once, with the coordinator's majority.
                    assert!(cluster.error_code == 0 && cluster.cluster_id.as_str() != "", "{cluster:?}");
                    check(&response, &mut epochs, &mut said.lock().expect("nobody has found a lie"));
                    responses.fetch_add(1, Ordering::Relaxed);
                    client = Some(connected);
                }
            })
        });
        Self { threads: threads.collect(), over, responses, said }
    }

    /// Stops, and panics if an invariant was broken. Returns the number of responses.
    pub fn end(self) -> usize {
        self.end_after_disk_faults(&BTreeSet::new())
    }

    /// As [`MetadataCheck::end`], after faults in the disks of the `harmed` brokers.
    pub fn end_after_disk_faults(self, harmed: &BTreeSet<i32>) -> usize {
        self.over.store(true, Ordering::Release);
        for thread in self.threads {
            thread.join().expect("nobody said what can't be");
        }

        let offline = &self.said.lock().expect("nobody has found a lie").partly_offline;
        assert!(offline.is_subset(harmed), "{offline:?} had offline replicas, and only {harmed:?} a cause");
        self.responses.load(Ordering::Relaxed)
    }
}

/// A broker's metadata of a topic.
pub fn metadata(client: &mut Client, topic: &str) -> std::io::Result<MetadataResponse> {
    let requested = metadata_request::MetadataRequestTopic::default().with_name(Some(name(topic)));
    client.try_call(12, &MetadataRequest::default().with_topics(Some(vec![requested])))
}

/// Checks a response's invariants; `epochs` are those that this broker has reported before.
fn check(response: &MetadataResponse, epochs: &mut BTreeMap<i32, i32>, said: &mut Said) {
    let alive: BTreeSet<i32> = response.brokers.iter().map(|broker| broker.node_id.0).collect();
    for topic in response.topics.iter().filter(|topic| topic.error_code == 0) {
        for partition in &topic.partitions {
            let ids = |list: &[loggos_protocol::kafka::messages::BrokerId]| {
                list.iter().map(|broker| broker.0).collect::<BTreeSet<i32>>()
            };
            let (replicas, isr) = (ids(&partition.replica_nodes), ids(&partition.isr_nodes));
            let (id, leader) = (partition.partition_index, partition.leader_id.0);
            // The ISR is empty, with no leader, while its last member runs on another directory (decision
            // 0015).
            assert!(isr.is_subset(&replicas), "an impossible ISR: {partition:?}");
            let offline = ids(&partition.offline_replicas);
            assert!(offline.is_subset(&replicas) && !offline.contains(&leader), "{partition:?}");
            said.partly_offline.extend(offline.intersection(&alive));
            let code = ErrorCode::new(partition.error_code);
            assert_eq!(code == ErrorCode::LEADER_NOT_AVAILABLE, leader < 0, "{partition:?}");
            let epoch = partition.leader_epoch;
            let known = epochs.insert(id, epoch);
            assert!(
                known.is_none_or(|known| known <= epoch),
                "back to an older epoch: {partition:?}, {known:?}"
            );
            if leader >= 0 {
                assert!(alive.contains(&leader), "a leader that isn't there: {partition:?} of {alive:?}");
                assert!(isr.contains(&leader), "a leader that isn't in sync: {partition:?}");
                let first = *said.leaders.entry((id, epoch)).or_insert(leader);
                assert_eq!(first, leader, "two leaders in one epoch: {partition:?}");
            }
        }
    }
}

/// The size of the smallest ISR, from a server that may be down; `None` while a partition has no leader.
pub fn in_sync_at(server: &Server, topic: &str) -> Option<usize> {
    let mut client = Client::try_connect(server.addresses().kafka, TIMEOUT).ok()?;
    let response = metadata(&mut client, topic).ok()?;
    let partitions = &response.topics.first()?.partitions;
    let led = partitions.iter().all(|partition| partition.leader_id.0 >= 0);
    partitions.iter().map(|partition| partition.isr_nodes.len()).min().filter(|_| led)
}

/// In DescribeLogDirs three servers list each of a topic's partitions, and give it the same size.
pub fn log_dirs_agree(servers: &[Server], topic: &str, partitions: usize) {
    eventually("who keeps a partition keeps the same bytes", || {
        let mut sizes: BTreeMap<i32, Vec<i64>> = BTreeMap::new();
        for server in servers {
            let request = DescribeLogDirsRequest::default().with_topics(None);
            let response = Client::connect(server).call(4, &request);
            assert!(response.results.iter().all(|result| result.error_code == 0), "{response:?}");
            let topics = response.results.iter().flat_map(|result| &result.topics);
            for topic in topics.filter(|known| known.name.as_str() == topic) {
                for partition in &topic.partitions {
                    sizes.entry(partition.partition_index).or_default().push(partition.partition_size);
                }
            }
        }
        let same = |sizes: &Vec<i64>| sizes.len() == 3 && sizes.iter().all(|size| *size == sizes[0]);
        sizes.len() == partitions && sizes.values().all(same)
    });
}
