//! How admin requests appear in the audit log. Configs appear by name only, and credentials not at all.

use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use super::results::WithPartitions;

/// A request that the audit log records.
pub(super) trait Audited: KafkaRequest {
    /// The requested changes; none if the request only validates.
    fn actions(&self) -> Vec<String>;

    /// The changes that failed.
    fn errors(response: &Self::Response) -> Vec<String>;
}

pub(super) fn failure(subject: &str, code: i16) -> Option<String> {
    (code != 0).then(|| format!("{subject}: {}", ErrorCode::new(code)))
}

pub(super) fn topic_failures(topics: &[impl WithPartitions]) -> impl Iterator<Item = String> {
    topics.iter().filter_map(WithPartitions::first_error).filter_map(|(topic, code)| failure(topic, code))
}

/// For results that have no name, only a position in the request.
pub(super) fn numbered_failures(codes: impl Iterator<Item = i16>) -> Vec<String> {
    codes.zip(1..).filter_map(|(code, number)| failure(&format!("action {number}"), code)).collect()
}
