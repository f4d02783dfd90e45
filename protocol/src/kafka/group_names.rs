//! Kafka's names for the types and the states of groups, in ListGroups and in the groups' descriptions.
//!
//! Responses keep them as text, since a newer broker may send a name that is not listed here.

use serde::{Deserialize, Serialize};

/// The protocol by which a group runs. Brokers also store it in the registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupKind {
    /// Members assign: JoinGroup and SyncGroup.
    #[default]
    Classic,
    /// The broker assigns: ConsumerGroupHeartbeat (KIP-848).
    Consumer,
    /// Members share partitions: ShareGroupHeartbeat (KIP-932).
    Share,
    /// The broker assigns tasks: StreamsGroupHeartbeat (KIP-1071).
    Streams,
}

impl GroupKind {
    const ALL: [Self; 4] = [Self::Classic, Self::Consumer, Self::Share, Self::Streams];

    /// The name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }

    /// The kind of that name, in either case; `None` for an unknown one.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name().eq_ignore_ascii_case(name))
    }
}

/// The state of a group of any kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// A classic group waits for its members to join.
    PreparingRebalance,
    /// A classic group waits for its leader's assignment.
    CompletingRebalance,
    /// The broker has yet to compute the assignment.
    Assigning,
    /// Members are taking up their assignments.
    Reconciling,
    /// A streams group can't run its topology yet.
    NotReady,
    /// Every member has its assignment.
    Stable,
    /// The group doesn't exist.
    Dead,
}

impl GroupState {
    const ALL: [Self; 8] = [
        Self::Empty,
        Self::PreparingRebalance,
        Self::CompletingRebalance,
        Self::Assigning,
        Self::Reconciling,
        Self::NotReady,
        Self::Stable,
        Self::Dead,
    ];

    /// The name on the wire.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::NotReady => "NotReady",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }

    /// The state of that name; `None` for an unknown one.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }
}
