//! The records of one response or event, as a JSON list of a limited size.

use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use loggos_client::{Record, TopicPartition};
use loggos_runtime::record_json::Line;
use loggos_schema_registry::Resolver;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;

use crate::error::{Error, Result};
use crate::memory::Memory;

/// The size of pages while slow clients hold all memory for responses, so that they can't stop the others.
const FALLBACK_BYTES: usize = 64 << 10;
/// A few bytes can take long to decode, so a page lets the broker's tasks run this often.
const YIELD_INTERVAL: Duration = Duration::from_millis(1);

/// How records are spelt.
pub enum Style {
    /// As `loggos consume --json`, with or without `--decode`.
    Lines(Option<Resolver>),
    /// Confluent's v2, with keys and values as JSON.
    Json,
    /// Confluent's v2, with keys and values in base64.
    Binary,
}

#[derive(Serialize)]
struct V2<'a> {
    topic: &'a str,
    key: Option<Embedded<'a>>,
    value: Option<Embedded<'a>>,
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_error: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_error: Option<&'static str>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Embedded<'a> {
    Json(&'a RawValue),
    Base64(String),
}

/// Data that is no JSON must not block its reader, so it comes in base64 with the reason.
fn embed(data: Option<&Bytes>, as_json: bool) -> (Option<Embedded<'_>>, Option<&'static str>) {
    let Some(data) = data else { return (None, None) };
    if as_json && let Ok(json) = serde_json::from_slice(data) {
        return (Some(Embedded::Json(json)), None);
    }

    let reason = as_json.then_some("not JSON, so in base64");
    (Some(Embedded::Base64(BASE64_STANDARD.encode(data))), reason)
}

pub struct Page {
    /// The records, with commas between them.
    text: Vec<u8>,
    pub records: u64,
    pub max_bytes: usize,
    yielded_at: Instant,
    _memory: Option<OwnedSemaphorePermit>,
}

impl Page {
    pub fn new(memory: &Memory, max_bytes: usize) -> Self {
        let held = memory.take(max_bytes);
        let max_bytes = if held.is_some() { max_bytes } else { max_bytes.min(FALLBACK_BYTES) };
        Self { text: Vec::new(), records: 0, max_bytes, yielded_at: Instant::now(), _memory: held }
    }

    /// Adds a record, and returns whether it fitted. The first one always does.
    pub async fn push(&mut self, style: &Style, at: &TopicPartition, record: &Record) -> Result<bool> {
        let topic = at.topic.as_str();
        let mut decoded = [None, None];
        if let Style::Lines(Some(resolver)) = style {
            if self.yielded_at.elapsed() >= YIELD_INTERVAL {
                tokio::task::yield_now().await;
                self.yielded_at = Instant::now();
            }
            decoded = resolver
                .for_line(&at.topic, record)
                .await
                .map_err(|error| Error::Unavailable(error.to_string()))?;
        }

        let len_before = self.text.len();
        if self.records > 0 {
            self.text.push(b',');
        }
        let written = if let Style::Lines(_) = style {
            let line = Line::new(topic, at.partition, record, None);
            serde_json::to_writer(
                &mut self.text,
                &line.with_decoded(decoded[0].as_ref(), decoded[1].as_ref()),
            )
        } else {
            let [(key, key_error), (value, value_error)] =
                [&record.key, &record.value].map(|data| embed(data.as_ref(), matches!(style, Style::Json)));
            let headers = record.headers.iter().map(|header| {
                let value = header.value.as_ref().map(|value| BASE64_STANDARD.encode(value));
                json!({ "key": header.key_text(), "value": value })
            });
            let partition = at.partition.raw();
            let offset = record.offset.raw();
            let timestamp = record.timestamp.raw();
            let headers = headers.collect();
            let v2 = V2 { topic, key, value, partition, offset, timestamp, headers, key_error, value_error };
            serde_json::to_writer(&mut self.text, &v2)
        };
        written.expect("writing to memory does not fail");

        let fits = self.records == 0 || self.text.len() <= self.max_bytes;
        if fits {
            self.records += 1;
        } else {
            self.text.truncate(len_before);
        }
        Ok(fits)
    }

    /// The records between two texts. The bytes count as in flight until they are sent.
    pub fn between(mut self, before: &str, after: &str) -> Bytes {
        self.text = [before.as_bytes(), &self.text, after.as_bytes()].concat();
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Page {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}
