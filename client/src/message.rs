//! A record before it is produced.

use bytes::Bytes;
use loggos_protocol::batch::{RecordHeader, RecordView};
use loggos_protocol::ids::Timestamp;
// In a broker, this is the time on which the servers agree.
#[cfg(feature = "registry")]
use loggos_registry::clock::now;

#[cfg(not(feature = "registry"))]
fn now() -> Timestamp {
    Timestamp::from_system(std::time::SystemTime::now())
}

/// A record to be produced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The key: records of one key go to one partition, in order.
    pub key: Option<Bytes>,
    /// The value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The headers in order.
    pub headers: Vec<RecordHeader>,
    /// The create time; the time of the send when absent.
    pub timestamp: Option<Timestamp>,
}

impl Message {
    /// A record with a value and nothing else.
    pub fn of(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.headers.push(RecordHeader { key: key.into(), value: Some(value.into()) });
        self
    }

    /// Sets the timestamp.
    #[must_use]
    pub const fn with_timestamp(mut self, timestamp: Timestamp) -> Self {
        self.timestamp = Some(timestamp);
        self
    }

    /// The record as the batch builder takes it.
    pub(crate) fn view(&self) -> RecordView<'_> {
        RecordView {
            timestamp: self.timestamp.unwrap_or_else(now),
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: &self.headers,
        }
    }
}
