//! The errors that end a load.

use std::io;

use loggos_client::{ClientError, ConsumerError};
use loggos_protocol::ids::TopicPartition;
use loggos_runtime::client_config::ClientConfigError;

use crate::manifest::PartitionError;
use crate::store_types::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("'{0}' is not a topic's name")]
    InvalidTopic(String),
    #[error("--decode needs another --format than raw, which has no room for errors")]
    RawDecoded,
    #[error(transparent)]
    ClientConfig(#[from] ClientConfigError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("taking part in the group: {0}")]
    Group(#[from] ConsumerError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("writing a file: {0}")]
    File(#[from] io::Error),
    #[error("{dir} can't be read ({source}); remove it")]
    SchemaUnreadable { dir: String, source: serde_json::Error },
    #[error("another run keeps {dir} locked")]
    SchemaLocked { dir: String },
    #[error("{0}")]
    SchemaDenied(String),
    #[error("{0} {1}")]
    Partition(TopicPartition, #[source] PartitionError),
}
