//! The errors that end a load.

use std::io;

use loggos_client::{ClientError, ConsumerError};
use loggos_protocol::batch::BatchError;
use loggos_protocol::ids::{Offset, TopicPartition};
use loggos_runtime::client_config::ClientConfigError;
use loggos_runtime::exit::has_transient_source;
use loggos_runtime::http::HttpError;

use crate::manifest::PartitionError;
use crate::store_types::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("'{0}' is not a topic's name")]
    InvalidTopic(String),
    #[error("--decode needs another --format than raw, which can't store decoding errors")]
    RawDecoded,
    #[error(transparent)]
    ClientConfig(#[from] ClientConfigError),
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The batches' headers are invalid, so nothing tells where the records go on.
    #[error("{partition} can't be read from offset {offset} on: {source}")]
    Unframed { partition: TopicPartition, offset: Offset, source: BatchError },
    #[error("can't join or stay in the consumer group of --group: {0}")]
    Group(#[from] ConsumerError),
    #[error(transparent)]
    Http(#[from] HttpError),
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

impl LoadError {
    /// Whether the error can pass by itself, so that a follower waits for that.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Client(error) => error.retriable_read(),
            Self::SchemaLocked { .. } => true,
            #[cfg(feature = "cloud")]
            Self::Store(StoreError::Object {
                source: loggos_tier::store::cloud::UploadError::Store(error),
                ..
            }) => error.is_transient(),
            Self::Store(_) | Self::File(_) => has_transient_source(self),
            _ => false,
        }
    }
}
