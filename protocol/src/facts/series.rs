//! Rates of traffic, and the series of which brokers keep a history.

use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, Timestamp, TopicName};

/// Traffic of producers and consumers, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rates {
    /// Produced records.
    pub records_in: f64,
    /// Produced bytes.
    pub bytes_in: f64,
    /// Fetched bytes.
    pub bytes_out: f64,
}

impl<'a> std::iter::Sum<&'a Self> for Rates {
    fn sum<I: Iterator<Item = &'a Self>>(rates: I) -> Self {
        rates.fold(Self::default(), |sum, one| Self {
            records_in: sum.records_in + one.records_in,
            bytes_in: sum.bytes_in + one.bytes_in,
            bytes_out: sum.bytes_out + one.bytes_out,
        })
    }
}

/// A number of which brokers keep a history. The cluster's value is the sum of theirs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Series {
    /// Produced bytes per second, of one topic or of all.
    BytesIn(Option<TopicName>),
    /// Fetched bytes per second, of one topic or of all.
    BytesOut(Option<TopicName>),
    /// A group's lag in records.
    LagRecords(GroupId),
    /// A group's lag in seconds.
    LagSeconds(GroupId),
    /// Used bytes of the data directory's file system.
    DiskUsed,
}

/// Values over time, oldest first.
pub type Points = Vec<(Timestamp, f64)>;
