//! The disk states of other brokers, which decide whether a partition is better off there (decision 0029).

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};

use crate::transaction::Peers;

/// A broker that takes longer to respond has reported nothing.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// The first version of DescribeLogDirs with tagged fields.
const VERSION: i16 = 2;

/// What the other brokers have reported of their disks.
pub struct PeerDisks {
    /// The brokers with a healthy disk, and none that stalls.
    pub healthy: BTreeSet<BrokerId>,
    /// Whether some have reported, and none of them is healthy.
    pub are_slow: bool,
}

impl PeerDisks {
    /// `reports` has the states of the log directories of each broker that has responded.
    pub fn of(reports: &[(BrokerId, Vec<DiskState>)]) -> Self {
        let mut healthy = BTreeSet::new();
        for (broker, states) in reports {
            let has = |state: DiskState| states.contains(&state);
            // The replicas of a failed or full directory leave the ISRs, and so take nothing over.
            if has(DiskState::Healthy) && !has(DiskState::Slow) && !has(DiskState::Hung) {
                healthy.insert(*broker);
            }
        }
        Self { are_slow: healthy.is_empty() && !reports.is_empty(), healthy }
    }

    /// Requests the reports of `brokers`.
    pub(crate) async fn request(peers: &Peers, brokers: Vec<BrokerId>) -> Self {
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
