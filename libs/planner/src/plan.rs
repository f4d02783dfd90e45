//! The planner's output: moves with their reasons, and what keeps others from being made.

use std::fmt;

use loggos_protocol::ids::{BrokerId, TopicPartition};
use serde::{Deserialize, Serialize};

/// How far down its priorities the planner goes. Each scope includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Only what users have requested: topics grow, and retiring brokers are emptied.
    #[default]
    #[serde(rename = "off")]
    Requested,
    /// Also lost replicas and nearly full disks.
    Repair,
    /// Also racks, even replicas and bytes, and even leaders.
    Balance,
}

/// Why a partition moves, in the order of the planner's priorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    LostReplica,
    /// The topic was created when there were too few brokers.
    Growth,
    Retirement,
    FullDisk,
    Racks,
    EvenReplicas,
    EvenBytes,
    EvenLeaders,
    /// A broker that a reassignment was copying to can't take the replica any more.
    TargetGone,
    /// A command has requested it.
    Requested,
}

impl Reason {
    const ALL: [Self; 10] = [
        Self::LostReplica,
        Self::Growth,
        Self::Retirement,
        Self::FullDisk,
        Self::Racks,
        Self::EvenReplicas,
        Self::EvenBytes,
        Self::EvenLeaders,
        Self::TargetGone,
        Self::Requested,
    ];

    /// The reason's name in the registry and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::LostReplica => "lost_replica",
            Self::Growth => "growth",
            Self::Retirement => "retirement",
            Self::FullDisk => "full_disk",
            Self::Racks => "racks",
            Self::EvenReplicas => "even_replicas",
            Self::EvenBytes => "even_bytes",
            Self::EvenLeaders => "even_leaders",
            Self::TargetGone => "target_gone",
            Self::Requested => "requested",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LostReplica => "restore a lost replica",
            Self::Growth => "grow to three replicas",
            Self::Retirement => "empty a retiring broker",
            Self::FullDisk => "relieve a full disk",
            Self::Racks => "spread over racks",
            Self::EvenReplicas => "even out replicas",
            Self::EvenBytes => "even out bytes",
            Self::EvenLeaders => "even out leaders",
            Self::TargetGone => "its target is gone",
            Self::Requested => "requested",
        })
    }
}

/// A reassignment to begin, or the new target of one in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub partition: TopicPartition,
    pub from: Vec<BrokerId>,
    /// The preferred leader comes first. If only the order differs from `from`, nothing is copied.
    pub to: Vec<BrokerId>,
    pub reason: Reason,
    /// The bytes that the added replicas copy together.
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub moves: Vec<Move>,
    /// At most one for each reason and cause.
    pub obstacles: Vec<Obstacle>,
}

/// Moves that are due and can't be made. It prints as a sentence that also says what would help.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    /// What the moves would be for.
    pub reason: Reason,
    pub cause: Cause,
    /// How many partitions it affects.
    pub partitions: usize,
    /// One of those partitions.
    pub example: Option<TopicPartition>,
    /// The brokers that it concerns, such as the absent ones.
    pub brokers: Vec<BrokerId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Half of the brokers or more are absent, which looks like a network partition.
    HalfAbsent,
    /// Evening out waits for brokers that are absent or in maintenance.
    BrokersAway,
    NoLeader,
    /// Every broker that could take a replica has one already.
    TooFewBrokers,
    /// The brokers that could take a replica lack the disk space.
    NoSpace,
    /// A size or a disk has not been reported.
    NoReport,
    Pinned,
    /// The partitions that could move have just left the broker that would take them.
    WouldUndo,
    /// The brokers that could take a replica lack a listener, the tier or a working disk.
    Unfit,
    /// An automatic repair would fill a disk past 80 %, and the partition has enough copies.
    RepairLimit,
    /// The partition would no longer survive some loss of a broker or a rack.
    WouldExpose,
}

/// What a broker holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub replicas: usize,
    /// The partitions whose preferred leader it is.
    pub leaders: usize,
    pub bytes: u64,
}
