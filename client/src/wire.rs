//! Conversions between our types and the fields of Kafka's message structs. Pure.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use loggos_protocol::ids::{PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::{ErrorCode, StrBytes, messages};

use crate::error::ClientError;

pub fn wire_name(topic: &TopicName) -> messages::TopicName {
    wire_text(topic.as_str()).into()
}

pub fn wire_text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}

pub fn partition_of(topic: &messages::TopicName, index: i32) -> TopicPartition {
    TopicPartition::new(topic.as_str(), PartitionId::new(index))
}

/// Groups per-partition entries into the topic entries of a request, which `topic` builds.
pub fn by_topic<'a, P, T>(
    entries: impl IntoIterator<Item = (&'a TopicPartition, P)>,
    topic: impl Fn(messages::TopicName, Vec<P>) -> T,
) -> Vec<T> {
    let mut topics: BTreeMap<&TopicName, Vec<P>> = BTreeMap::new();
    for (partition, entry) in entries {
        topics.entry(&partition.topic).or_default().push(entry);
    }
    topics.into_iter().map(|(name, entries)| topic(wire_name(name), entries)).collect()
}

/// As [`by_topic`], for requests that list only partition indexes.
pub fn indexes_by_topic<'a, T>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
    topic: impl Fn(messages::TopicName, Vec<i32>) -> T,
) -> Vec<T> {
    by_topic(partitions.into_iter().map(|id| (id, id.partition.raw())), topic)
}

/// Turns a response's error code into a result. `what` names the operation.
pub fn check(code: i16, what: impl Display) -> Result<(), ClientError> {
    check_with(code, None, what)
}

/// As [`check`], with the broker's error message.
pub fn check_with(code: i16, message: Option<StrBytes>, what: impl Display) -> Result<(), ClientError> {
    ErrorCode::new(code).ok().map_err(|code| ClientError::Refused {
        what: what.to_string(),
        code,
        message: message.map(|message| message.to_string()),
    })
}
