//! The errors of group consumers.

#[cfg(feature = "registry")]
use std::sync::Arc;

use loggos_protocol::ids::{GroupId, TopicPartition};
use loggos_protocol::registry::group::RunBy;
use thiserror::Error;

use crate::error::ClientError;
#[cfg(feature = "registry")]
use loggos_registry::RegistryError;

/// A failed consumer operation.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum ConsumerError {
    /// A request to a broker failed. [`ClientError::retriable`] says whether a retry may help.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A request to the coordinator failed. Rebalances retry by themselves; a commit or a rewind may be
    /// repeated.
    #[error("the group's registry: {0}")]
    #[cfg(feature = "registry")]
    Registry(Arc<RegistryError>),
    /// The group is of the other kind, broker-run or member-run. Use another group, or delete this one.
    #[error(
        "group '{group}' is run {}; delete the group, or use another one",
        match run_by {
            RunBy::Broker => "by the brokers, with Kafka's group protocols",
            RunBy::Members => "by its members, over the registries",
        }
    )]
    OtherKind {
        /// The group.
        group: GroupId,
        /// Who runs the group.
        run_by: RunBy,
    },
    /// The group has removed this member, because it was silent or too slow. It rejoins by itself, and other
    /// members may read its uncommitted records again.
    #[error("this consumer of group '{group}' is a member no more; it joins again")]
    Fenced {
        /// The group.
        group: GroupId,
    },
    /// The partition is not assigned to this consumer.
    #[error("{partition} is not read by this consumer at the moment")]
    NotAssigned {
        /// The partition.
        partition: TopicPartition,
    },
    /// A setting or an argument is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The consumer was closed first.
    #[error("the consumer is closed")]
    Closed,
}

#[cfg(feature = "registry")]
impl From<RegistryError> for ConsumerError {
    fn from(error: RegistryError) -> Self {
        Self::Registry(Arc::new(error))
    }
}

impl ConsumerError {
    /// Whether a retry may succeed.
    pub fn retriable(&self) -> bool {
        match self {
            Self::Client(error) => error.retriable(),
            #[cfg(feature = "registry")]
            Self::Registry(error) => error.retriable(),
            Self::Fenced { .. } => true,
            Self::OtherKind { .. } | Self::NotAssigned { .. } | Self::Invalid(_) | Self::Closed => false,
        }
    }
}
