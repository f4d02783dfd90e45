//! The planner's input: brokers, their disks, and where each partition's replicas are.

use std::collections::BTreeMap;
use std::fmt;

use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::plan::Reason;

/// A list of brokers. The usual ones need no allocation.
pub type Replicas = SmallVec<BrokerId, 4>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The live brokers, and the absent ones that have replicas or a state.
    pub brokers: BTreeMap<BrokerId, Broker>,
    pub topics: Vec<Topic>,
    /// Whether an operator has asked for the moves, with `loggos balance --execute`.
    pub is_requested: bool,
    /// Whether that request is so old that a replica may have been lost since, whose repair it didn't mean.
    pub is_request_old: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Broker {
    /// A broker without a rack counts as a rack of its own.
    pub rack: Option<String>,
    pub presence: Presence,
    pub state: BrokerState,
    /// `None` if the broker has not reported it, or it is unhealthy. The balancer copies nothing there.
    pub disk: Option<Disk>,
    /// The size of its logs at which writes were refused although the file system had space.
    pub quota_bytes: Option<u64>,
    /// `None` unless `disk` is the sum of several.
    pub room_per_disk: Option<RoomPerDisk>,
    /// Whether it is registered, but has reported no working disk for its whole timeout.
    #[serde(default)]
    pub is_sick: bool,
    /// Whether a copy to it has lately timed out. Its source may be at fault, so it remains a last resort.
    #[serde(default)]
    pub has_failed_copy: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    #[default]
    Live,
    /// The broker is not registered, and is expected back.
    Absent,
    /// The broker has been absent for longer than its timeout, so its replicas are rebuilt on others.
    Lost,
}

/// What an operator has declared about a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BrokerState {
    #[default]
    Active,
    /// Others lead its partitions, it keeps its replicas, and it never counts as lost.
    Maintenance,
    /// `loggos broker drain` has run. Nothing moves back to it until it restarts.
    Drained,
    /// The broker's replicas move away, and it gets no new ones.
    Retiring,
}

/// The available bytes of a broker's disks. A replica can't span them, and the broker chooses which gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomPerDisk {
    pub least: u64,
    pub most: u64,
}

/// The file system of a broker's logs, or the sum of several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    pub total_bytes: u64,
    pub available_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: TopicName,
    /// For a topic that has as many replicas as there are brokers: the most that it gets.
    pub grows_to: Option<usize>,
    /// Its `min.insync.replicas`.
    pub min_in_sync: usize,
    /// The brokers that must get no replica of it.
    pub unfit: Replicas,
    pub partitions: Vec<Partition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    pub id: PartitionId,
    /// The preferred leader comes first. During a reassignment it includes `adding` and `removing`.
    pub replicas: Replicas,
    pub adding: Replicas,
    pub removing: Replicas,
    pub isr: Replicas,
    /// `None` while the partition has no live leader.
    pub leader: Option<BrokerId>,
    /// The size of its largest reported replica; `None` unless a replica in sync has reported one.
    pub bytes: Option<u64>,
    /// The disk space that a replica reserves beyond `bytes`.
    pub reserved_bytes: u64,
    /// The replicas that have been out of sync, without advancing, for the whole timeout.
    pub stalled: Replicas,
    /// Whether a user has chosen its replicas, so that it moves only for repair.
    pub is_pinned: bool,
    /// The brokers that it was moved away from since the cluster last changed. Only a repair moves it back.
    pub left: Replicas,
    /// Why the balancer began the reassignment in progress; `None` if a user did.
    pub reason: Option<Reason>,
}

impl Cluster {
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }
}

impl Topic {
    /// A topic with a fixed replication factor, which any broker can serve.
    pub fn new(name: TopicName, partitions: Vec<Partition>) -> Self {
        Self { name, grows_to: None, min_in_sync: 1, unfit: Replicas::new(), partitions }
    }
}

impl Partition {
    /// The disk space of one replica; 0 if it is unknown.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.bytes.map_or(0, |bytes| bytes.saturating_add(self.reserved_bytes))
    }

    /// Whether its lists are as the controller writes them. Anybody may have written the registry's node.
    pub(crate) fn is_well_formed(&self) -> bool {
        let is_listed = |broker: &BrokerId| self.replicas.contains(broker);
        are_distinct(&self.replicas)
            && are_distinct(&self.adding)
            && self.adding.iter().all(|broker| is_listed(broker) && !self.removing.contains(broker))
            && self.removing.iter().all(is_listed)
            && self.replicas.iter().any(|broker| !self.adding.contains(broker))
            && self.replicas.iter().any(|broker| !self.removing.contains(broker))
    }

    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// The replicas once the reassignment in progress has completed.
    pub fn target(&self) -> Replicas {
        self.replicas.iter().copied().filter(|broker| !self.removing.contains(broker)).collect()
    }

    /// The replicas from before the reassignment in progress.
    pub fn origin(&self) -> Replicas {
        self.replicas.iter().copied().filter(|broker| !self.adding.contains(broker)).collect()
    }
}

pub(crate) fn are_distinct<T: PartialEq>(items: &[T]) -> bool {
    items.iter().enumerate().all(|(at, item)| !items[..at].contains(item))
}

impl fmt::Display for BrokerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Active => "active",
            Self::Maintenance => "maintenance",
            Self::Drained => "drained",
            Self::Retiring => "retiring",
        })
    }
}
