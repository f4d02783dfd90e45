//! Probes of an offset: the next record, and the connections that fetch the partition.

use serde::{Deserialize, Serialize};

use super::client::ClientName;
use crate::ids::{Offset, Timestamp, TopicPartition};

/// A query for the record that a consumer at an offset would read next, and for a client's fetch position.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Probe {
    /// The partition.
    pub partition: TopicPartition,
    /// The offset.
    pub offset: Offset,
    /// The client.
    pub client: Option<ClientName>,
}

/// The result of a [`Probe`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ProbeResult {
    /// The first record at or after the offset.
    pub next: NextRecord,
    /// The connections of that client which have fetched the partition.
    pub fetchers: Vec<Fetcher>,
}

/// The first record at or after an offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NextRecord {
    /// It couldn't be read.
    #[default]
    Unknown,
    /// There is none: at most transaction markers and aborted records follow.
    None,
    /// There is one.
    Found {
        /// The record's offset.
        offset: Offset,
        /// The record's time.
        timestamp: Timestamp,
    },
}

/// A connection that fetches a partition.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Fetcher {
    /// The connection's last fetch offset.
    pub position: Offset,
    /// The time since its last fetch.
    pub idle_ms: i64,
    /// Whether it reads only committed transactions.
    pub read_committed: bool,
}
