//! What an inspection could not see. A check that finds no fault has passed only if there is no such spot.

use loggos_protocol::ids::BrokerId;

/// A part of the cluster that could not be seen. Its text names nothing that the user may not see.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum BlindSpot {
    #[error("broker {broker} doesn't respond at {address}")]
    SilentBroker { broker: BrokerId, address: String },
    #[error("the coordination servers have no quorum, so leaders and replicas are as last known")]
    NoQuorum,
    /// A request has failed.
    #[error("{0}")]
    Failed(String),
    #[error("there are topics that this user may not describe")]
    HiddenTopics,
    #[error("there are groups that this user may not describe")]
    HiddenGroups,
    /// A request for these things, such as `configs`, was denied.
    #[error("this user may not see some {0}")]
    Denied(&'static str),
}

impl BlindSpot {
    /// Whether it takes other rights to see more, so that no retry helps.
    pub const fn is_denial(&self) -> bool {
        matches!(self, Self::HiddenTopics | Self::HiddenGroups | Self::Denied(_))
    }

    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::SilentBroker { .. } => {
                "check that the broker runs, and that this machine reaches its address"
            }
            Self::NoQuorum => "start the stopped servers",
            Self::Failed(_) => "run it again, and see the brokers' logs",
            Self::HiddenTopics | Self::HiddenGroups | Self::Denied(_) => {
                "run it as a user with describe and describe-configs on the cluster, all topics and all groups"
            }
        }
    }
}
