//! Encodes a key or a value that is given as JSON by the latest schema of a subject, with the user's rights.

use std::sync::Arc;

use bytes::Bytes;
use loggos_schema::{Format, JsonEncoding, Schema, SchemaId};
use loggos_schema_registry::{Stored, Version};

use crate::request::{Error, Request, Result};

pub struct Encoded {
    /// The encoded data, with the schema's id in front.
    pub bytes: Bytes,
    /// Names the schema, and nothing of the data.
    pub description: String,
}

/// Encodes the parameter `part`, which is `key` or `value`, as its parameter `PART_message` says.
pub async fn encode(request: &Request, part: &'static str, subject: &str) -> Result<Encoded> {
    let version = request.console.schemas.latest(subject, &*request.rights).await?;
    let stored = Arc::clone(&version.schema);
    let json = request.text(part).trim_start_matches('\u{feff}').to_owned();
    let message = request.given(&format!("{part}_message")).map(str::to_owned);
    let is_api = request.is_api;

    with_schema(request, stored, move |schema| {
        let indexes = match message {
            // A form still sends the message of the subject that was chosen before.
            _ if schema.format() != Format::Protobuf && !is_api => Vec::new(),
            Some(name) => schema.message_indexes(&name).ok_or_else(|| {
                Error::invalid(part, format_args!("subject {} has no message {name}", version.subject))
            })?,
            // A form offers the messages only once it knows the subject.
            None if !is_api && message_names(schema, 2).len() > 1 => {
                return Err(Error::invalid(part, format_args!("choose a message of {}", version.subject)));
            }
            None => Vec::new(),
        };

        let description = describe(&version, schema, &indexes);
        let payload = schema.encode(&indexes, &json, JsonEncoding::Plain).map_err(|why| {
            Error::invalid(part, format_args!("{why}. It must be JSON that fits {description}."))
        })?;
        let framing = SchemaId::Id(version.schema.id).framing(schema.format(), &indexes);
        Ok(Encoded { bytes: [framing, payload].concat().into(), description })
    })
    .await
}

fn describe(version: &Version, schema: &Schema, indexes: &[u32]) -> String {
    let Version { subject, version, schema: stored, .. } = version;
    let whole = format!("version {version} of {subject} ({}, id {})", stored.format, stored.id);
    match schema.record_name(indexes) {
        Some(name) if stored.format == Format::Protobuf => format!("message {name} in {whole}"),
        _ => whole,
    }
}

/// Parses a schema and works with it on another thread, because both can take long.
pub async fn with_schema<T: Send + 'static>(
    request: &Request,
    stored: Arc<Stored>,
    work: impl FnOnce(&Schema) -> Result<T> + Send + 'static,
) -> Result<T> {
    let store = request.console.schemas.clone();
    let task = tokio::task::spawn_blocking(move || {
        let schema = store.parse(&stored)?;
        work(&schema)
    });
    task.await.map_err(Error::unavailable)?
}

/// The full names of the first `limit` Protobuf messages, with the nested ones, in the order of the text.
pub fn message_names(schema: &Schema, limit: usize) -> Vec<String> {
    let mut names = Vec::new();
    let mut indexes = vec![0];
    while names.len() < limit {
        // Indexes beyond the declared messages can name the entry of a map, which no name leads back to.
        let declared = schema.record_name(&indexes);
        if let Some(name) = declared.filter(|name| schema.message_indexes(name).as_ref() == Some(&indexes)) {
            names.push(name);
            indexes.push(0);
            continue;
        }

        // This level has ended: go on with the parent's next sibling.
        indexes.pop();
        let Some(parent) = indexes.last_mut() else { break };
        *parent += 1;
    }
    names
}

#[cfg(test)]
mod tests {
    use loggos_schema::Strictness;

    use super::*;

    #[test]
    fn nested_messages_are_offered_and_map_entries_are_not() {
        let text = r#"syntax = "proto3"; package p;
            message A { map<string, int32> tags = 1; message B { message C {} } message D {} }
            message E {}"#;
        let protobuf = Schema::parse(Format::Protobuf, text, &[], Strictness::Strict).unwrap();
        assert_eq!(message_names(&protobuf, 9), ["p.A", "p.A.B", "p.A.B.C", "p.A.D", "p.E"]);
        assert_eq!(message_names(&protobuf, 2), ["p.A", "p.A.B"]);

        let record = r#"{"type":"record","name":"R","fields":[]}"#;
        let avro = Schema::parse(Format::Avro, record, &[], Strictness::Strict).unwrap();
        assert!(message_names(&avro, 9).is_empty());
    }
}
