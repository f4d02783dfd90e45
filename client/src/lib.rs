//! Clients for Loggos and for Apache Kafka.
//!

#![warn(missing_docs)]
#![doc = include_str!("../README.md")]
//!
//! ## Modules
//!
//! | module | job |
//! |---|---|
//! | [`producer`], [`message`] | batches records and sends them, with retries that keep their order |
//! | [`consumer`] | consumers in groups |
//! | [`transaction`] | transactions, and exactly-once pipelines |
//! | [`reader`], `range`, [`simple`], `fetched`, `uncommitted` | reading without a group; decoding of fetched batches; which records are aborted or open |
//! | `shared_fetcher`, `epoch_history`, `truncation` | whole batches of many partitions; stored positions with their leader epochs, and their validation |
//! | [`admin`], [`group_admin`] | topics, partitions and configs; groups and their offsets |
//! | [`lock`] | locks, semaphores, elections, sequencers and a consistent cache on the coordinator |
//! | [`cluster`], [`metadata`], [`connection`], `failover`, `coordinator_link`, `wire`, `plaintext` | partition leaders, and the connections to them |
//! | [`retry`], `deadline`, `warnings`, `random` | the retry loop, with its deadlines, warnings and jitter |
//! | [`config`], [`error`], `error_text` | settings with their defaults; errors, and what their codes mean |

pub mod admin;
pub mod cluster;
pub mod config;
pub mod connection;
// Only the message streams use some of its shared parts, such as blocking reads.
#[cfg_attr(not(feature = "registry"), allow(dead_code, unused_imports))]
pub mod consumer;
mod coordinator_link;
mod deadline;
mod epoch_history;
pub mod error;
mod error_text;
mod failover;
mod fetch_size;
mod fetched;
pub mod group_admin;
#[cfg(feature = "registry")]
pub mod lock;
pub mod message;
pub mod metadata;
#[cfg(not(feature = "security"))]
mod plaintext;
pub mod producer;
mod random;
mod range;
pub mod reader;
pub mod retry;
mod shared_fetcher;
pub mod simple;
mod streams_admin;
pub mod transaction;
mod truncation;
mod uncommitted;
mod warnings;
mod wire;

pub use admin::Admin;
pub use cluster::{Cluster, Lane};
pub use config::{
    Acks, ClusterConfig, ConsumerConfig, GroupConfig, Isolation, OffsetReset, ProducerConfig, StreamsConfig,
};
pub use connection::Connection;
#[doc(hidden)]
pub use consumer::prefetch::{FetchedPartition, LeaderSession};
pub use consumer::{
    AcquireMode, Acquired, Confirmation, ConsumerError, ConsumerMetrics, GroupConsumer, GroupHandle,
    GroupOffsets, Membership, Offsets, Received, Revocation, ShareConfig, ShareConsumer, Subscription,
    TransactionalConsumer,
};
#[cfg(feature = "registry")]
pub use consumer::{ConsumerConnector, MessageStream};
#[doc(hidden)]
pub use epoch_history::EpochHistory;
pub use error::{ClientError, ConnectionError};
pub use message::Message;
#[cfg(not(feature = "security"))]
pub use plaintext::Security;
pub use producer::{Delivery, MessageSet, Partitioner, Producer, ProducerMetrics, RecordMeta, SetDelivery};
pub use range::RangeReader;
pub use reader::Reader;
#[doc(hidden)]
pub use shared_fetcher::{PartitionReader, SharedFetcher};
pub use simple::{Fetched, OffsetSpec, SimpleConsumer};
pub use transaction::{Output, Pipeline, TransactionError, TransactionalConfig, TransactionalProducer};
pub use uncommitted::{Marks, Uncommitted};

pub use bytes::Bytes;
/// The wire types, for requests sent over a [`Connection`].
pub use loggos_protocol as protocol;
pub use loggos_protocol::batch::{BatchError, Compression, Record, RecordHeader};
pub use loggos_protocol::error::WireError;
pub use loggos_protocol::ids::{
    BrokerId, GroupId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName, TopicPartition,
    TransactionalId, Zxid,
};
pub use loggos_protocol::kafka::ErrorCode;
pub use loggos_protocol::registry::group::RunBy;
#[cfg(feature = "registry")]
pub use loggos_registry::{
    Done, Op, Registry, RegistryError, RegistrySecurity, Session, SessionOptions, Znode,
};
#[cfg(feature = "security")]
pub use loggos_trust::client::{ConfigError, Sasl, Security, TlsError};

/// Any error of this crate, for a program that uses several clients.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AnyError {
    /// A request to a broker failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A group member failed.
    #[error(transparent)]
    Consumer(#[from] ConsumerError),
    /// A transaction failed.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    /// A lock was not acquired.
    #[error(transparent)]
    #[cfg(feature = "registry")]
    Lock(#[from] lock::LockError),
    /// A sequencer was rejected.
    #[error(transparent)]
    #[cfg(feature = "registry")]
    Sequencer(#[from] lock::SequencerError),
    /// A request to the coordinator failed.
    #[error(transparent)]
    #[cfg(feature = "registry")]
    Registry(#[from] RegistryError),
    /// The settings for TLS or the login are invalid.
    #[error(transparent)]
    #[cfg(feature = "security")]
    Config(#[from] ConfigError),
}

#[cfg(test)]
extern crate loggos_virtual_time as tokio;
#[cfg(test)]
mod simulation;
