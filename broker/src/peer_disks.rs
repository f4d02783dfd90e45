//! Asks the other brokers about their disks' health. A broker whose disk stalls hands its partitions over
//! only to brokers whose disks are healthy (decision 0029).

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};

use crate::transaction::BrokerConnectionPool;

/// A broker that takes longer than this to respond counts as not having reported.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// The first version of DescribeLogDirs with tagged fields.
const VERSION: i16 = 2;

/// What the other brokers have reported of their disks.
pub struct PeerDisks {
    /// The brokers that have a healthy disk and no slow or hung disk.
    pub healthy: BTreeSet<BrokerId>,
    /// Whether at least one broker has reported, and none of the reporting brokers is healthy.
    pub are_slow: bool,
}

impl PeerDisks {
    /// Evaluates `reports`, which has the log directories' states of each broker that has responded.
    pub fn of(reports: &[(BrokerId, Vec<DiskState>)]) -> Self {
        let mut healthy = BTreeSet::new();
        for (broker, states) in reports {
            let has = |state: DiskState| states.contains(&state);
            // A broker with a failed or full log directory still counts as healthy if it has a healthy one.
            // The replicas in the faulty directory leave their ISRs anyway, so no leadership is handed to
            // them.
            if has(DiskState::Healthy) && !has(DiskState::Slow) && !has(DiskState::Hung) {
                healthy.insert(*broker);
            }
        }
        Self { are_slow: healthy.is_empty() && !reports.is_empty(), healthy }
    }

    /// Asks each of `brokers` for its disk health, with DescribeLogDirs.
    pub(crate) async fn request(peers: &BrokerConnectionPool, brokers: Vec<BrokerId>) -> Self {
        let request = &DiskHealth::request().with_topics(Some(Vec::new()));
        let calls = brokers.into_iter().map(|broker| async move {
            let response =
                tokio::time::timeout(PEER_TIMEOUT, peers.call(broker, request, VERSION)).await.ok()??;
            let states: Vec<_> = response.results.iter().map(|dir| DiskHealth::of(dir).state).collect();
            Some((broker, states))
        });

        let reports: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
        Self::of(&reports)
    }
}
