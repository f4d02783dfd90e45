//! Turns the body of a produce request into records. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use loggos_client::{Message, PartitionId, RecordHeader, Timestamp};
use loggos_schema::{JsonEncoding, Schema, SchemaId};
use serde::Deserialize;
use serde::de::{self, IgnoredAny};
use serde_json::value::RawValue;

use crate::body::BODY_MAX;
use crate::error::{Error, Result};

/// A record takes more memory than its shortest text, so the size of a body is no sufficient bound.
const RECORDS_MAX: usize = 100_000;
const HEADERS_MAX: usize = 1_000;
/// What a header takes in memory besides its text.
const HEADER_BYTES: usize = size_of::<RecordHeader>();
/// A reason may quote a record or its schema, and each record can have one.
const REASON_BYTES_MAX: usize = 400;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A record, and its partition if the request names one.
pub type Addressed = (Option<PartitionId>, Message);

/// The records of a request.
#[derive(Default)]
pub struct Records {
    /// Every record in the request's order. An empty record stands in for an invalid one.
    pub all: Vec<Addressed>,
    /// Why records are invalid, by their index in `all`.
    pub invalid: BTreeMap<usize, String>,
}

/// How a v2 request spells keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Json,
    Binary,
    /// Strings are base64, as in Confluent's proxy. Other values are JSON, which rsyslog sends this way.
    Unnamed,
    Schema(loggos_schema::Format),
}

impl Format {
    pub fn of(media_type: &str) -> Option<Self> {
        let name = media_type.strip_circumfix("application/vnd.kafka", "+json")?;
        Some(match name.strip_suffix(".v2").or_else(|| name.strip_suffix(".v1")).unwrap_or(name) {
            "" => Self::Unnamed,
            ".json" => Self::Json,
            ".binary" => Self::Binary,
            ".avro" => Self::Schema(loggos_schema::Format::Avro),
            ".protobuf" => Self::Schema(loggos_schema::Format::Protobuf),
            ".jsonschema" => Self::Schema(loggos_schema::Format::Json),
            _ => return None,
        })
    }
}

/// A list that ends the parsing when it gets too long.
struct Bounded<T, const MAX: usize>(Vec<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for Bounded<T, MAX> {
    fn deserialize<D: de::Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_seq(Items::<T, MAX>(PhantomData))
    }
}

struct Items<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> de::Visitor<'de> for Items<T, MAX> {
    type Value = Bounded<T, MAX>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a list of at most {MAX} items")
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut given: A) -> std::result::Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = given.next_element()? {
            if items.len() == MAX {
                return Err(de::Error::invalid_length(MAX + 1, &self));
            }
            items.push(item);
        }
        Ok(Bounded(items))
    }
}

/// The schemas that a v2 request names.
#[derive(Deserialize)]
pub struct Schemas {
    pub key_schema: Option<String>,
    #[serde(default, deserialize_with = "schema_id")]
    pub key_schema_id: Option<i32>,
    pub value_schema: Option<String>,
    #[serde(default, deserialize_with = "schema_id")]
    pub value_schema_id: Option<i32>,
    #[serde(rename = "records")]
    _records: IgnoredAny,
}

/// Confluent's proxy also takes an id in a string.
fn schema_id<'de, D: de::Deserializer<'de>>(from: D) -> std::result::Result<Option<i32>, D::Error> {
    let id = Option::<&RawValue>::deserialize(from)?.map(|json| json.get().trim_matches('"').parse());
    id.transpose().map_err(|_| de::Error::custom("a schema id must be an integer"))
}

#[derive(Deserialize)]
struct Request<T> {
    records: Bounded<T, RECORDS_MAX>,
}

/// An unknown field is an error, or a misspelt `value` would become a tombstone.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Record<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    partition: Option<i32>,
    timestamp: Option<i64>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    key: String,
    value: Option<String>,
}

/// A registered schema, and its id.
pub type Registered = (i32, Arc<Schema>);

pub fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T> {
    serde_json::from_slice(body.trim_prefix(BYTE_ORDER_MARK)).map_err(|error| Error::Body(error.to_string()))
}

/// A v2 request.
pub struct V2 {
    pub body: Bytes,
    pub format: Format,
    /// The schema of the keys, and the schema of the values.
    pub schemas: [Option<Registered>; 2],
    /// The partition that the path names.
    pub partition: Option<PartitionId>,
}

impl V2 {
    pub fn records(&self) -> Result<Records> {
        // Only a request with a malformed record pays for parsing each by itself.
        if let Ok(Request { records: Bounded(given) }) = parse(&self.body) {
            return self.collect(given.into_iter().map(Ok));
        }

        let Request::<&RawValue> { records: Bounded(given) } = parse(&self.body)?;
        self.collect(given.into_iter().map(|json| serde_json::from_str(json.get())))
    }

    fn collect<'a>(
        &self,
        given: impl ExactSizeIterator<Item = serde_json::Result<Record<'a>>>,
    ) -> Result<Records> {
        let mut all = Vec::with_capacity(given.len());
        let mut invalid = BTreeMap::new();
        let mut bytes = 0;
        for (index, record) in given.enumerate() {
            match self.record(index, record) {
                Ok(record) => {
                    bytes += size(&record.1);
                    all.push(record);
                }
                Err(Error::Record(why)) => {
                    let why = &why[..why.floor_char_boundary(REASON_BYTES_MAX)];
                    bytes += why.len();
                    invalid.insert(index, why.to_owned());
                    all.push(Addressed::default());
                }
                Err(error) => return Err(error),
            }

            // A schema's defaults can make a record far longer than its JSON.
            if bytes > BODY_MAX {
                return Err(Error::TooLarge);
            }
        }
        Ok(Records { all, invalid })
    }

    fn record(&self, index: usize, record: serde_json::Result<Record<'_>>) -> Result<Addressed> {
        let Self { body, format, schemas, partition } = self;
        let invalid = |part: &str, why: &dyn fmt::Display| {
            Error::Record(format!("the {part} of record {index}: {why}"))
        };

        let record = record.map_err(|why| invalid("fields", &why))?;
        let own = record.partition.map(PartitionId::new);
        if own.zip(*partition).is_some_and(|(own, partition)| own != partition) {
            return Err(invalid("partition", &"the path names another"));
        }

        let base64 = |part, text: &str| {
            let decoded = BASE64_STANDARD.decode(text).map(Bytes::from);
            decoded.map_err(|error| invalid(part, &format_args!("it is not base64: {error}")))
        };
        let encode = |part, json: &str, schema: &Option<Registered>| match (format, schema) {
            (Format::Schema(_), None) => Err(Error::NoSchema(part)),
            (Format::Schema(_), Some((id, schema))) => {
                let payload =
                    schema.encode(&[], json, JsonEncoding::Avro).map_err(|why| invalid(part, &why))?;
                Ok(Bytes::from([SchemaId::Id(*id).framing(schema.format(), &[]), payload].concat()))
            }
            (Format::Binary | Format::Unnamed, _) if json.starts_with('"') => {
                base64(part, &serde_json::from_str::<String>(json).map_err(|why| invalid(part, &why))?)
            }
            (Format::Binary, _) => Err(invalid(part, &"it must be a string in base64")),
            (Format::Json | Format::Unnamed, _) => Ok(body.slice_ref(json.as_bytes())),
        };

        let mut message = Message {
            key: record.key.map(|key| encode("key", key.get(), &schemas[0])).transpose()?,
            value: record.value.map(|value| encode("value", value.get(), &schemas[1])).transpose()?,
            timestamp: record.timestamp.map(Timestamp::new),
            headers: Vec::new(),
        };
        if let Some(headers) = record.headers {
            let Bounded::<Header, HEADERS_MAX>(headers) =
                serde_json::from_str(headers.get()).map_err(|why| invalid("headers", &why))?;
            for Header { key, value } in headers {
                let value = value.map(|text| base64("headers", &text)).transpose()?;
                message.headers.push(RecordHeader { key: key.into(), value });
            }
        }
        Ok((partition.or(own), message))
    }
}

/// A record for each line that is not blank, with all else from `template`.
pub fn lines(body: &Bytes, (partition, template): &Addressed) -> Result<Vec<Addressed>> {
    let text = body.trim_prefix(BYTE_ORDER_MARK);
    let mut records = Vec::new();
    let mut bytes = 0;
    for line in text.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
        let value = Some(body.slice_ref(line.trim_suffix(b"\r")));
        let message = Message { value, ..template.clone() };

        bytes += size(&message);
        if bytes > BODY_MAX {
            return Err(Error::TooLarge);
        }
        if records.len() == RECORDS_MAX {
            return Err(Error::Body(format!("it has more than {RECORDS_MAX} lines")));
        }
        records.push((*partition, message));
    }
    Ok(records)
}

fn size(message: &Message) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers =
        message.headers.iter().map(|header| HEADER_BYTES + header.key.len() + length(&header.value));
    length(&message.key) + length(&message.value) + headers.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// The records, or the first reason against one.
    fn read(format: Format, body: impl Into<Bytes>) -> Result<Vec<Message>> {
        let request = V2 { body: body.into(), format, schemas: [None, None], partition: None };
        let Records { all, mut invalid } = request.records()?;
        let messages = all.into_iter().map(|(_, message)| message).collect();
        invalid.pop_first().map_or(Ok(messages), |(_, why)| Err(Error::Record(why)))
    }

    #[test]
    fn json_keeps_its_digits_and_order_and_a_null_key_is_no_text() {
        let body = "\u{feff}{\"records\":[{\"key\":null,\"value\":{\"b\":1e400,\"a\":1}},{\"key\":\"k\"}]}";
        let tombstone = Message::default().with_key("\"k\"");
        assert_eq!(read(Format::Json, body).unwrap(), [Message::of(r#"{"b":1e400,"a":1}"#), tombstone]);
    }

    #[test]
    fn without_a_named_format_strings_are_base64_and_objects_are_json() {
        let format = Format::of("application/vnd.kafka.v1+json").unwrap();
        let body = r#"{"records":[{"value":"dGVh","headers":[{"key":"h","value":"MQ=="}]},{"value":{}}]}"#;
        assert_eq!(
            read(format, body).unwrap(),
            [Message::of("tea").with_header("h", "1"), Message::of("{}")]
        );
        let error = read(Format::Binary, body).unwrap_err().to_string();
        assert_eq!(error, "the value of record 1: it must be a string in base64");
    }

    #[test]
    fn a_misspelt_field_and_too_many_records_are_rejected() {
        let error = |body: String| read(Format::Json, body).unwrap_err().to_string();
        assert!(error(r#"{"records":[{"key":1,"vlaue":2}]}"#.to_owned()).contains("unknown field `vlaue`"));
        assert!(
            error(format!(r#"{{"records":[{}{{}}]}}"#, "{},".repeat(RECORDS_MAX))).contains("at most 100000")
        );
        assert!(lines(&"1\n".repeat(RECORDS_MAX + 1).into(), &Addressed::default()).is_err());
        let long_key = (None, Message::default().with_key(vec![0; 60_000]));
        assert!(matches!(lines(&"1\n".repeat(1_000).into(), &long_key), Err(Error::TooLarge)));
    }

    #[test]
    fn lines_lose_their_ends_and_the_byte_order_mark() {
        let records = lines(&"\u{feff}a\r\n\n \r\n b".into(), &Addressed::default()).unwrap();
        assert_eq!(records, [(None, Message::of("a")), (None, Message::of(" b"))]);
    }

    #[test]
    fn no_body_panics() {
        let valid = br#"{"value_schema_id":"1","records":[{"key":"YQ==","value":"\ud800","partition":1,"headers":[{"key":"h"}]},{}]}"#;
        let mut random = StdRng::seed_from_u64(1);
        let mut accepted = 0;
        let began = Instant::now();
        let seconds = loggos_seeds::number("LOGGOS_FUZZ_SECONDS").unwrap_or(0);
        for _ in (0u64..).take_while(|inputs| *inputs < 5_000 || began.elapsed().as_secs() < seconds) {
            let mut body = valid.to_vec();
            for _ in 0..random.random_range(1..4) {
                let [to, from] = [body.len(), valid.len()].map(|length| {
                    let start = random.random_range(0..length);
                    start..length.min(start + random.random_range(0..8))
                });
                body.splice(to, valid[from].iter().copied());
            }
            drop(parse::<Schemas>(&body));
            accepted +=
                [Format::Json, Format::Binary].iter().flat_map(|format| read(*format, body.clone())).count();
        }
        assert!(accepted > 0);
    }
}
