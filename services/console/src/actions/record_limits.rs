//! What a topic's configs require of records. Produce has no dry run, so a plan checks these. Pure.

use std::collections::BTreeMap;

use loggos_client::Message;
use loggos_inspect::model::config::{Config, Source};
use loggos_protocol::ids::TopicName;
use loggos_protocol::internal::SCHEMAS_TOPIC;
use loggos_protocol::kafka::ErrorCode;

use crate::request::{Error, Result};

const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
/// The default of that config.
const DEFAULT_MAX_MESSAGE_BYTES: usize = 1_048_588;
/// The most that a batch, its one record, and each header add to a record's content.
const BATCH_OVERHEAD: usize = 128;
const HEADER_OVERHEAD: usize = 10;

/// The configs of a topic; none if the user may not describe them. The broker then has the last word.
pub struct RecordLimits(pub Vec<Config>);

impl RecordLimits {
    fn config(&self, name: &str) -> Option<&Config> {
        self.0.iter().find(|config| config.name == name)
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.config(name)?.value.as_deref()
    }

    fn max_message_bytes(&self) -> Option<usize> {
        self.value(MAX_MESSAGE_BYTES)?.parse().ok()
    }

    /// Fails if the broker is certain to refuse this record.
    pub fn check(&self, topic: &TopicName, message: &Message) -> Result<()> {
        if self.value("loggos.append.offsets") == Some("given") {
            return Err(Error::conflict(if topic.as_str() == SCHEMAS_TOPIC {
                format!("only the schema registry writes {topic}; use `loggos schema register`")
            } else {
                format!("{topic} is a mirror's copy; to allow producers, set loggos.append.offsets=assigned")
            }));
        }
        if message.key.is_none()
            && self.value("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
        {
            let error =
                Error::invalid("key", format_args!("{topic} is compacted, and takes no record without one"));
            return Err(Error { code: Some(ErrorCode::INVALID_RECORD), ..error });
        }
        if let Some(limit) = self.max_message_bytes()
            && content_bytes(message) > limit
        {
            let why =
                format!("a record of {} bytes exceeds {MAX_MESSAGE_BYTES}={limit}", content_bytes(message));
            return Err(Error {
                code: Some(ErrorCode::MESSAGE_TOO_LARGE),
                ..Error::conflict(format_args!("{topic}: {why}"))
            });
        }
        Ok(())
    }

    /// The configs with which a new topic takes these records of this one. They are sent uncompressed, so the
    /// largest may need more than this topic allows.
    pub fn configs_for_copies<'a>(
        &self,
        messages: impl Iterator<Item = &'a Message>,
    ) -> BTreeMap<String, String> {
        let batch_bytes = |message: &Message| {
            content_bytes(message) + message.headers.len() * HEADER_OVERHEAD + BATCH_OVERHEAD
        };
        let needed = messages.map(batch_bytes).max().unwrap_or(0);
        let limit = self.max_message_bytes().unwrap_or(DEFAULT_MAX_MESSAGE_BYTES);

        let is_default = self.config(MAX_MESSAGE_BYTES).is_none_or(|config| config.source != Source::Topic);
        if is_default && needed <= limit {
            return BTreeMap::new();
        }
        [(MAX_MESSAGE_BYTES.to_owned(), limit.max(needed).to_string())].into()
    }
}

fn content_bytes(message: &Message) -> usize {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers: usize = message.headers.iter().map(|header| header.key.len() + length(&header.value)).sum();
    length(&message.key) + length(&message.value) + headers
}
