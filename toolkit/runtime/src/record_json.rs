//! A record as a line of JSON, and back, with nothing lost. The reader also takes the lines of the console's
//! export, of `loggos load`, of kcat and of rpk. Pure.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use loggos_client::{Message, Uncommitted};
use loggos_protocol::batch::{Record, RecordHeader};
use loggos_protocol::ids::{Offset, PartitionId, Timestamp};
use serde::Serialize;
use serde::ser::SerializeTuple;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// Fields that say where a record was or why it is not decoded, and are no part of a copy.
const IGNORED: [&str; 4] = ["tstype", "broker", "key_error", "value_error"];

/// The outcome of decoding a key or a value by its schema.
#[derive(Debug)]
pub enum Decoded {
    Json {
        schema_id: i32,
        json: Box<RawValue>,
        /// The Protobuf message, if its schema has several.
        message: Option<String>,
        /// Why `json` may not stand for the bytes, which a line then has too.
        skipped: Option<String>,
    },
    /// The reason.
    Failed(String),
}

/// A record as a JSON object. New fields come last, for scripts that match the start of a line.
#[derive(Serialize)]
pub struct Line<'a> {
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Option<Data<'a>>,
    value: Option<Data<'a>>,
    headers: Vec<Header<'a>>,
    topic: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_message: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_bytes: Option<Data<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_message: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_bytes: Option<Data<'a>>,
}

impl<'a> Line<'a> {
    pub fn new(
        topic: &'a str,
        partition: PartitionId,
        record: &'a Record,
        transaction: Option<Uncommitted>,
    ) -> Self {
        Self {
            partition: partition.raw(),
            offset: record.offset.raw(),
            timestamp: record.timestamp.raw(),
            key: record.key.as_ref().map(Text).map(Data::Text),
            value: record.value.as_ref().map(Text).map(Data::Text),
            headers: record.headers.iter().map(Header).collect(),
            topic,
            transaction: transaction.map(|mark| mark.name()),
            key_schema_id: None,
            key_error: None,
            value_schema_id: None,
            value_error: None,
            key_message: None,
            key_bytes: None,
            value_message: None,
            value_bytes: None,
        }
    }

    /// Replaces the key and the value by their JSON. One that failed stays as it is, beside the reason.
    #[must_use]
    pub fn with_decoded(mut self, key: Option<&'a Decoded>, value: Option<&'a Decoded>) -> Self {
        let key = (
            key,
            &mut self.key,
            &mut self.key_schema_id,
            &mut self.key_error,
            &mut self.key_message,
            &mut self.key_bytes,
        );
        let value = (
            value,
            &mut self.value,
            &mut self.value_schema_id,
            &mut self.value_error,
            &mut self.value_message,
            &mut self.value_bytes,
        );

        for (decoded, data, id, error, name, bytes) in [key, value] {
            match decoded {
                Some(Decoded::Json { schema_id, json, message, skipped }) => {
                    let original = data.replace(Data::Json(json));
                    *bytes = if skipped.is_some() { original } else { None };
                    *id = Some(*schema_id);
                    *error = skipped.as_deref();
                    *name = message.as_deref();
                }
                Some(Decoded::Failed(reason)) => *error = Some(reason.as_str()),
                None => {}
            }
        }
        self
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Data<'a> {
    Text(Text<'a>),
    Json(&'a RawValue),
}

/// Bytes as a string, or as `{"hex": "..."}` where they are no UTF-8.
struct Text<'a>(&'a Bytes);

impl Serialize for Text<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_map([("hex", hex::encode(self.0))]),
        }
    }
}

/// A header as `[key, value]`: keys may occur several times.
struct Header<'a>(&'a RecordHeader);

impl Serialize for Header<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut pair = serializer.serialize_tuple(2)?;
        pair.serialize_element(&Text(&self.0.key))?;
        pair.serialize_element(&self.0.value.as_ref().map(Text))?;
        pair.end()
    }
}

/// What a line says.
#[derive(Debug)]
pub struct Parsed {
    pub message: Message,
    pub topic: Option<String>,
    pub partition: Option<PartitionId>,
    pub offset: Option<Offset>,
    pub uncommitted: Option<Uncommitted>,
}

#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    #[error("it is no JSON object: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("it has no field \"value\"; a tombstone has \"value\": null")]
    NoValue,
    #[error("its field \"{0}\" is no part of a record, and would be lost")]
    UnknownField(String),
    #[error("its {0} must be a string, null or {{\"hex\": \"00ff\"}}, or match its encoding")]
    Bytes(&'static str),
    #[error("its headers must be pairs such as [[\"name\", \"text\"]]")]
    Headers,
    #[error("its {0} is invalid")]
    Invalid(&'static str),
}

/// Reads a line. Only the value is required.
pub fn parse(line: &[u8]) -> Result<Parsed, JsonError> {
    let mut object: Map<String, Value> = serde_json::from_slice(line)?;
    for (kcat, ours) in [("payload", "value"), ("ts", "timestamp")] {
        if !object.contains_key(ours)
            && let Some(field) = object.remove(kcat)
        {
            object.insert(ours.to_owned(), field);
        }
    }
    if !object.contains_key("value") && !object.contains_key("value_base64") {
        return Err(JsonError::NoValue);
    }

    let message = Message {
        key: take_bytes(&mut object, "key", "key_encoding")?,
        value: take_bytes(&mut object, "value", "value_encoding")?,
        headers: headers(object.remove("headers").unwrap_or_default())?,
        // -1 stands for a record without a timestamp.
        timestamp: take::<i64>(&mut object, "timestamp")?.filter(|raw| *raw >= 0).map(Timestamp::new),
    };

    let uncommitted = match take::<String>(&mut object, "transaction")?.as_deref() {
        None | Some("committed") => None,
        Some("aborted") => Some(Uncommitted::Aborted),
        Some("open") => Some(Uncommitted::Open),
        Some(_) => return Err(JsonError::Invalid("transaction")),
    };
    let topic = take(&mut object, "topic")?;
    let partition = take::<i32>(&mut object, "partition")?.filter(|raw| *raw >= 0).map(PartitionId::new);
    let offset = object.remove("offset").and_then(|offset| offset.as_i64()).map(Offset::new);

    match object.keys().find(|name| !IGNORED.contains(&name.as_str())) {
        Some(name) => Err(JsonError::UnknownField(name.clone())),
        None => Ok(Parsed { message, topic, partition, offset, uncommitted }),
    }
}

fn take<T: serde::de::DeserializeOwned>(
    object: &mut Map<String, Value>,
    name: &'static str,
) -> Result<Option<T>, JsonError> {
    serde_json::from_value(object.remove(name).unwrap_or_default()).map_err(|_| JsonError::Invalid(name))
}

/// Removes a key or a value in any of its three forms.
fn take_bytes(
    object: &mut Map<String, Value>,
    name: &'static str,
    encoding: &'static str,
) -> Result<Option<Bytes>, JsonError> {
    let (field, encoding) = match object.remove(name) {
        Some(field) => (field, take::<String>(object, encoding)?),
        None => (object.remove(&format!("{name}_base64")).unwrap_or_default(), Some("base64".to_owned())),
    };

    match (field, encoding.as_deref()) {
        (Value::Null, _) => Ok(None),
        (Value::String(text), Some("base64")) => {
            BASE64.decode(text).map(|bytes| Some(bytes.into())).map_err(|_| JsonError::Bytes(name))
        }
        (field, None | Some("text")) => bytes(field, name),
        _ => Err(JsonError::Bytes(name)),
    }
}

/// The reverse of [`Text`].
fn bytes(field: Value, name: &'static str) -> Result<Option<Bytes>, JsonError> {
    match field {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.into())),
        Value::Object(object) if object.len() == 1 => {
            let bytes = object.get("hex").and_then(Value::as_str).and_then(|digits| hex::decode(digits).ok());
            bytes.map(|bytes| Some(bytes.into())).ok_or(JsonError::Bytes(name))
        }
        _ => Err(JsonError::Bytes(name)),
    }
}

fn headers(field: Value) -> Result<Vec<RecordHeader>, JsonError> {
    let pair = |key: Value, value: Value| -> Result<RecordHeader, JsonError> {
        let key = bytes(key, "header's name")?.ok_or(JsonError::Headers)?;
        Ok(RecordHeader { key, value: bytes(value, "header's value")? })
    };

    let mut items = match field {
        Value::Null => return Ok(Vec::new()),
        Value::Object(object) => {
            return object.into_iter().map(|(key, value)| pair(key.into(), value)).collect();
        }
        Value::Array(items) => items.into_iter(),
        _ => return Err(JsonError::Headers),
    };

    let mut headers = Vec::new();
    while let Some(item) = items.next() {
        headers.push(match item {
            Value::Array(both) => {
                let [key, value] = <[Value; 2]>::try_from(both).map_err(|_| JsonError::Headers)?;
                pair(key, value)?
            }
            Value::Object(mut object) => {
                let key = take_bytes(&mut object, "key", "key_encoding")?.ok_or(JsonError::Headers)?;
                let value = take_bytes(&mut object, "value", "encoding")?;
                if !object.is_empty() {
                    return Err(JsonError::Headers);
                }
                RecordHeader { key, value }
            }
            // kcat lists names and values in turn.
            key => pair(key, items.next().ok_or(JsonError::Headers)?)?,
        });
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(key: Option<Bytes>, value: Option<Bytes>, headers: Vec<RecordHeader>) -> Record {
        Record { offset: Offset::new(3), timestamp: Timestamp::new(9), key, value, headers }
    }

    #[test]
    fn a_record_is_one_object_in_a_fixed_order() {
        let headers = vec![RecordHeader { key: "h".into(), value: None }; 2];
        let record = record(Some(Bytes::from_static(&[0xff, 0x00])), Some("a \"b\"".into()), headers);
        let line = serde_json::to_string(&Line::new("t", PartitionId::new(1), &record, None)).unwrap();
        let expected = r#"{"partition":1,"offset":3,"timestamp":9,"key":{"hex":"ff00"},"value":"a \"b\"","headers":[["h",null],["h",null]],"topic":"t"}"#;
        assert_eq!(line, expected);
    }

    #[test]
    fn the_lines_of_other_writers_are_read() {
        for line in [
            r#"{"key":"aw==","key_encoding":"base64","value":null,"value_encoding":"null","headers":[{"key":"h","value":"MQ==","encoding":"base64"}]}"#,
            r#"{"offset":1,"key_base64":"aw==","value":null,"headers":[{"key":"h","value_base64":"MQ=="}]}"#,
            r#"{"topic":"t","tstype":"create","ts":1,"broker":1,"headers":["h","1"],"key":"k","payload":null}"#,
            r#"{"key":"k","value":null,"headers":{"h":"1"}}"#,
        ] {
            let Message { key, value, headers, .. } = parse(line.as_bytes()).unwrap().message;
            let header = RecordHeader { key: "h".into(), value: Some("1".into()) };
            assert_eq!((key, value, headers), (Some("k".into()), None, vec![header]), "{line}");
        }
    }

    #[test]
    fn a_line_that_would_lose_something_is_refused() {
        for line in [
            "text",
            r#"{"key":"k"}"#,
            r#"{"id":1,"value":"v"}"#,
            r#"{"value":{"a":1}}"#,
            r#"{"value":{"hex":"f"}}"#,
            r#"{"value":"v","value_base64":"aw=="}"#,
            r#"{"value":"v","value_encoding":"null"}"#,
            r#"{"value":"v","headers":[["h"]]}"#,
            r#"{"value":"v","transaction":"unknown"}"#,
        ] {
            assert!(parse(line.as_bytes()).is_err(), "{line}");
        }
    }

    fn any_bytes() -> impl Strategy<Value = Bytes> {
        prop_oneof![any::<Vec<u8>>().prop_map(Bytes::from), "[a\n\0\"é]{0,3}".prop_map(Bytes::from)]
    }

    proptest! {
        #[test]
        fn a_record_comes_back_unchanged(
            (key, value) in (prop::option::of(any_bytes()), prop::option::of(any_bytes())),
            headers in prop::collection::vec((any_bytes(), prop::option::of(any_bytes())), 0..4),
            mark in prop::sample::select(vec![None, Some(Uncommitted::Aborted), Some(Uncommitted::Open)]),
        ) {
            let headers = headers.into_iter().map(|(key, value)| RecordHeader { key, value }).collect();
            let before = record(key, value, headers);
            let line = serde_json::to_vec(&Line::new("t", PartitionId::new(1), &before, mark)).unwrap();
            let Parsed { message, uncommitted, .. } = parse(&line).unwrap();
            prop_assert_eq!((message.timestamp, uncommitted), (Some(before.timestamp), mark));
            prop_assert_eq!(record(message.key, message.value, message.headers), before);
        }
    }
}
