//! What a cluster's machines know apart from their records, which is all that an import needs from the other
//! machines (decision 0037). Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicName};
use serde::{Deserialize, Serialize};

use super::metadata::Metadata;
use super::offsets::Groups;
use super::transactions::Transactions;

const VERSION: u32 = 1;

#[derive(Debug, thiserror::Error)]
pub enum SummaryError {
    #[error("it is neither a directory nor a complete file from --summarize")]
    Malformed,
    #[error("summary version {0} is unknown; use the same Loggos on all machines")]
    UnknownVersion(u32),
    #[error(
        "it differs from another summary or the directories of node {0}; if Kafka has run since, summarize and \
         import again on all machines"
    )]
    Outdated(BrokerId),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub nodes: BTreeMap<BrokerId, Node>,
    /// By `myid`.
    pub zookeepers: BTreeMap<u64, ZooKeeper>,
}

/// A broker, a KRaft controller, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Kafka stores it since 2.4.
    pub cluster_id: Option<String>,
    pub is_kraft: bool,
    /// The node's copy of KRaft's metadata.
    pub metadata: Option<Metadata>,
    pub replicas: BTreeMap<TopicName, BTreeMap<PartitionId, Replica>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The id in the replica's directory. Kafka stores it since 2.8.
    pub topic_id: Option<String>,
    /// Only in a coordinator's topic.
    pub state: Option<CoordinatorState>,
}

/// The replayed content of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorState {
    /// The leader epoch and base offset of its last batch.
    pub last_batch: Option<(LeaderEpoch, Offset)>,
    pub groups: Groups,
    pub transactions: Transactions,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZooKeeper {
    /// How many voters the server's ensemble has.
    pub voters: usize,
    /// By cluster id.
    pub clusters: BTreeMap<String, Metadata>,
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    loggos_import_summary: u32,
    summary: T,
}

impl Summary {
    pub fn to_bytes(&self) -> Vec<u8> {
        let stored = Stored { loggos_import_summary: VERSION, summary: self };
        serde_json::to_vec(&stored).expect("plain maps, lists and numbers")
    }

    /// Adds the summary of other machines. Those that are known already must be unchanged.
    pub fn merge(&mut self, bytes: &[u8]) -> Result<(), SummaryError> {
        let header = serde_json::from_slice::<Stored<serde::de::IgnoredAny>>(bytes);
        match header.map_err(|_| SummaryError::Malformed)?.loggos_import_summary {
            VERSION => {}
            other => return Err(SummaryError::UnknownVersion(other)),
        }

        let other =
            serde_json::from_slice::<Stored<Self>>(bytes).map_err(|_| SummaryError::Malformed)?.summary;
        for (id, node) in other.nodes {
            let known = self.nodes.entry(id).or_insert_with(|| node.clone());
            if *known != node {
                return Err(SummaryError::Outdated(id));
            }
        }
        for (id, server) in other.zookeepers {
            self.zookeepers.entry(id).or_insert(server);
        }
        Ok(())
    }
}
