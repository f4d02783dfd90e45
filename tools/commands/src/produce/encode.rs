//! Encodes keys and values that are given as JSON by the latest schemas of their subjects.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use loggos_client::{Cluster, Message};
use loggos_protocol::ids::TopicName;
use loggos_runtime::record_json;
use loggos_schema::{EncodeError, Format, JsonEncoding, KEY_HEADER, Schema, SchemaId, VALUE_HEADER};
use loggos_schema_registry::{Resolver, SourceOptions};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::Failure;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Read each value as JSON, and encode it by the latest schema of the subject TOPIC-value
    #[arg(long)]
    encode: bool,

    /// Like --encode, with this subject
    #[arg(long, alias = "value-subject", value_name = "SUBJECT")]
    subject: Option<String>,

    /// Read each key as JSON, and encode it by the latest schema of this subject
    #[arg(long, value_name = "SUBJECT")]
    key_subject: Option<String>,

    /// The Protobuf message of the values; by default the first of the schema
    #[arg(long, value_name = "NAME")]
    message: Option<String>,

    #[command(flatten)]
    source: SourceOptions,
}

#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error("its {0} is not UTF-8")]
    NotText(&'static str),
    #[error("its {part} does not match schema {id}: {error}")]
    Mismatch { part: &'static str, id: i32, error: EncodeError },
    #[error("its {0} was decoded, so it needs a schema: see --encode and --key-subject")]
    NoSchema(&'static str),
    #[error("its {0} is a {1}, which the schema lacks: see --message")]
    NoMessage(&'static str, String),
    #[error("its {0} was decoded only in part, by another schema than {1}; copy it without --decode")]
    Partial(&'static str, i32),
}

struct Target {
    id: i32,
    schema: Arc<Schema>,
    /// The path to the Protobuf message of `--message` in the schema; empty without that option.
    indexes: Vec<u32>,
}

impl Target {
    async fn latest(resolver: &Resolver, subject: &str, message: Option<&str>) -> Result<Self, Failure> {
        let found = resolver.latest(subject).await.map_err(Failure::failed)?;
        let indexes = message.map_or(Ok(Vec::new()), |name| {
            let missing =
                || Failure::Usage(format!("--message: subject '{subject}' has no message '{name}'"));
            found.schema.message_indexes(name).ok_or_else(missing)
        })?;
        Ok(Self { id: found.id, schema: found.schema, indexes })
    }

    /// `message` is what the data was decoded as.
    fn encode(&self, part: &'static str, json: &[u8], message: Option<String>) -> Result<Vec<u8>, LineError> {
        let Self { id, schema, indexes } = self;
        let named = match message {
            _ if schema.format() != Format::Protobuf => None,
            Some(name) if indexes.is_empty() => {
                Some(schema.message_indexes(&name).ok_or(LineError::NoMessage(part, name))?)
            }
            name => name.and_then(|name| schema.message_indexes(&name)),
        };
        let indexes = named.as_ref().unwrap_or(indexes);

        let json = str::from_utf8(json).map_err(|_| LineError::NotText(part))?;
        let payload = schema.encode(indexes, json, JsonEncoding::Plain);
        let payload = payload.map_err(|error| LineError::Mismatch { part, id: *id, error })?;
        Ok([SchemaId::Id(*id).framing(schema.format(), indexes), payload].concat())
    }
}

impl Options {
    pub const fn encodes_values(&self) -> bool {
        self.encode || self.subject.is_some()
    }

    /// `None` if nothing is to be encoded.
    pub async fn encoder(
        self,
        cluster: &Cluster,
        topic: Option<&TopicName>,
    ) -> Result<Option<Encoder>, Failure> {
        if !self.encodes_values() && self.message.is_some() {
            return Err(Failure::usage("--message goes only with --encode or --subject"));
        } else if !self.encodes_values() && self.key_subject.is_none() {
            return Ok(None);
        }

        let resolver = self.source.resolver(cluster);
        let mut encoder = Encoder { key: None, value: None };
        if self.encodes_values() {
            let subject = self.subject.clone().or_else(|| Some(format!("{}-value", topic?)));
            let subject = subject.ok_or_else(|| Failure::usage("--encode needs a topic, or --subject"))?;
            encoder.value = Some(Target::latest(&resolver, &subject, self.message.as_deref()).await?);
        }
        if let Some(subject) = &self.key_subject {
            encoder.key = Some(Target::latest(&resolver, subject, None).await?);
        }
        Ok(Some(encoder))
    }
}

pub struct Encoder {
    key: Option<Target>,
    value: Option<Target>,
}

impl Encoder {
    /// Whether a line had only white space where JSON is expected.
    pub fn is_blank(&self, message: &Message) -> bool {
        self.value.is_some()
            && message.key.is_none()
            && message.value.as_ref().is_some_and(|value| value.trim_ascii().is_empty())
    }

    /// Encodes a record that was read as text.
    pub fn message(&self, message: &mut Message) -> Result<(), LineError> {
        for (part, target, data) in
            [("key", &self.key, &mut message.key), ("value", &self.value, &mut message.value)]
        {
            if let Some(target) = target
                && let Some(data) = data
            {
                *data = target.encode(part, data, None)?.into();
            }
        }
        Ok(())
    }

    /// Turns a line of `consume --decode --json` into one of `consume --json`. What could not be decoded
    /// stays as it is, and so does a line that is no object, for the parser to report.
    pub fn line(&self, line: Bytes) -> Result<Bytes, LineError> {
        let Ok(mut fields) = serde_json::from_slice::<BTreeMap<String, Box<RawValue>>>(&line) else {
            return Ok(line);
        };

        for (part, target, header) in [("key", &self.key, KEY_HEADER), ("value", &self.value, VALUE_HEADER)] {
            let id = fields.remove(&format!("{part}_schema_id"));
            let was_decoded = id.is_some();
            let id = id.and_then(|id| id.get().parse().ok());
            let message = fields
                .remove(&format!("{part}_message"))
                .and_then(|name| serde_json::from_str(name.get()).ok());

            // The original bytes are exact, so they are sent unless another schema is asked for.
            let original = fields.remove(&format!("{part}_bytes"));
            let keeps_schema = target.as_ref().is_none_or(|target| Some(target.id) == id);
            if keeps_schema && let Some(bytes) = original {
                fields.insert(part.to_owned(), bytes);
                continue;
            }

            let has_failed = fields.contains_key(&format!("{part}_error"));
            let data =
                fields.get_mut(part).filter(|data| was_decoded || !(has_failed || data.get() == "null"));
            match (target, data) {
                (Some(target), Some(data)) => {
                    let bytes = target.encode(part, data.get().as_bytes(), message)?;
                    if original.is_some_and(|original| !differs_only_in_id(&original, &bytes)) {
                        return Err(LineError::Partial(part, target.id));
                    }

                    let bytes = hex::encode(&bytes);
                    *data =
                        to_raw_value(&BTreeMap::from([("hex", bytes)])).expect("a map of strings is JSON");

                    // Readers would prefer the old id in a header to the new one before the data.
                    if let Some(headers) = fields.get_mut("headers")
                        && let Ok(mut list) = serde_json::from_str::<Vec<Value>>(headers.get())
                    {
                        list.retain(|one| one[0] != header && one["key"] != header);
                        *headers = to_raw_value(&list).expect("it was JSON");
                    }
                }
                (None, _) if was_decoded => return Err(LineError::NoSchema(part)),
                _ => {}
            }
        }

        Ok(serde_json::to_vec(&fields).expect("a map of JSON is JSON").into())
    }
}

/// Whether the encoder has reproduced the bytes that a line has beside their JSON.
fn differs_only_in_id(original: &RawValue, encoded: &[u8]) -> bool {
    const ID_BYTES: usize = 5;
    let parsed = record_json::parse(format!(r#"{{"value":{original}}}"#).as_bytes());
    parsed
        .ok()
        .and_then(|parsed| parsed.message.value)
        .is_some_and(|bytes| bytes.get(ID_BYTES..) == encoded.get(ID_BYTES..))
}
