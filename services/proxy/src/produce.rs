//! The handlers that write records: Confluent's v2, and plain bodies.

use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use loggos_client::{Message, TopicName};
use loggos_runtime::options;
use loggos_schema::SchemaId;
use loggos_schema_registry::NewSchema;
use serde::Serialize;

use crate::body::{self, off_thread};
use crate::call::Call;
use crate::error::{Error, Result};
use crate::formats::{self, Format, Records, Registered, Schemas, V2};
use crate::writer;

loggos_metrics::declare! {
    PRODUCED_TOTAL: Counter(Count) = "loggos_http_produced_records_total", "Records that were written over HTTP";
    FAILED_TOTAL: Counter(Count) = "loggos_http_failed_records_total",
        "Records that were sent over HTTP, and were invalid or not acknowledged";
}

/// Longer bodies are parsed on another thread.
const INLINE_BYTES: usize = 64 << 10;
const LINES_TYPES: [&str; 3] = ["application/x-ndjson", "application/ndjson", "application/jsonl"];
const V2_TYPES: &str = "Content-Type must be application/vnd.kafka.FORMAT.v2+json, with json, binary, avro, \
                        protobuf or jsonschema; POST /topics/TOPIC/records takes any body as a value";
/// Confluent's codes for a record that must not be sent again, and for one that may.
const REJECTED: u32 = 50002;
const RETRIABLE: u32 = 50003;
/// That of a record which could not be encoded.
const NO_PARTITION: i32 = -1;

#[derive(Serialize)]
struct Reply<'a> {
    offsets: Vec<Outcome<'a>>,
    key_schema_id: Option<i32>,
    value_schema_id: Option<i32>,
    #[serde(flatten)]
    error: Option<serde_json::Value>,
}

#[derive(Clone, Default, Serialize)]
struct Outcome<'a> {
    partition: i32,
    offset: Option<i64>,
    error_code: Option<u32>,
    error: Option<&'a str>,
}

pub async fn v2(call: Call, body: Body) -> Result<Response> {
    call.query.accept_only(&[])?;
    let topic = call.topic()?;
    let partition = call.partition()?;
    let format = match call.media_type().as_str() {
        // Confluent also takes `application/json` for base64, which would corrupt a value such as "test".
        "application/octet-stream" => Format::Binary,
        other => Format::of(other).ok_or(Error::MediaType(V2_TYPES))?,
    };

    let body = body::read(&call, body).await?;
    let mut schemas = [None, None];
    if let Format::Schema(format) = format {
        let text = body.clone();
        let named: Schemas = off_thread(move || formats::parse(&text)).await?;
        schemas = [
            schema(&call, format, format!("{topic}-key"), named.key_schema_id, named.key_schema).await?,
            schema(&call, format, format!("{topic}-value"), named.value_schema_id, named.value_schema)
                .await?,
        ];
    }
    let ids = schemas.each_ref().map(|schema| schema.as_ref().map(|(id, _)| *id));

    // `body` counts as in flight until the records are written, also if they are copies.
    let request = V2 { body: body.clone(), format, schemas, partition };
    let is_light = body.len() <= INLINE_BYTES && ids == [None, None];
    let records = if is_light { request.records()? } else { off_thread(move || request.records()).await? };
    write(&call, &topic, &records, ids).await
}

/// The schema with this id, or else this text, which is registered if it is new.
async fn schema(
    call: &Call,
    format: loggos_schema::Format,
    subject: String,
    id: Option<i32>,
    text: Option<String>,
) -> Result<Option<Registered>> {
    let store = call.proxy.schemas.clone();
    let rights = &*call.rights;
    let stored = match (id, text) {
        (Some(id), _) => store.schema(SchemaId::Id(id), &subject, rights).await?,
        (None, Some(schema)) => {
            let new = NewSchema { schema, schema_type: Some(format.to_string()), ..NewSchema::default() };
            store.register(&subject, new, &call.rights).await?.schema
        }
        (None, None) => return Ok(None),
    };

    if stored.format != format {
        return Err(Error::Body(format!("schema {} is {}, not {format}", stored.id, stored.format)));
    }
    off_thread(move || Ok(Some((stored.id, store.parse(&stored)?)))).await
}

pub async fn plain(call: Call, body: Body) -> Result<Response> {
    call.query.accept_only(&["key", "partition", "header"])?;
    let topic = call.topic()?;
    let media_type = call.media_type();
    if Format::of(&media_type).is_some() {
        return Err(Error::MediaType("this route takes plain values; send v2 requests to /topics/TOPIC"));
    }

    let key = call.query.one("key", str::parse::<String>)?.map(Bytes::from);
    let mut message = Message { key, ..Message::default() };
    for header in call.query.all("header") {
        let (key, value) = options::pair(header).map_err(|why| Error::parameter("header", why))?;
        message = message.with_header(key, value);
    }

    let partition = call.query.one("partition", options::partition)?;
    let body = body::read(&call, body).await?;
    let all = match LINES_TYPES.contains(&media_type.as_str()) {
        true => formats::lines(&body, &(partition, message))?,
        false => vec![(partition, Message { value: Some(body), ..message })],
    };
    write(&call, &topic, &Records { all, ..Records::default() }, [None, None]).await
}

async fn write(call: &Call, topic: &TopicName, records: &Records, ids: [Option<i32>; 2]) -> Result<Response> {
    let written = writer::write(call, topic, records).await?;

    let reasons: Vec<String> =
        written.iter().map(|one| one.failure.iter().map(Error::to_string).collect()).collect();
    let mut offsets = vec![Outcome::default(); records.all.len()];
    let rejected =
        |partition, why| Outcome { partition, offset: None, error_code: Some(REJECTED), error: Some(why) };
    FAILED_TOTAL.increment(records.invalid.len() as u64);
    for (index, why) in &records.invalid {
        offsets[*index] = rejected(NO_PARTITION, why.as_str());
    }

    for (one, reason) in written.iter().zip(&reasons) {
        PRODUCED_TOTAL.increment(one.offsets.len() as u64);
        FAILED_TOTAL.increment((one.invalid.len() + one.indexes.len() - one.offsets.len()) as u64);
        for (index, why) in &one.invalid {
            offsets[*index] = rejected(one.partition.raw(), why.as_str());
        }
        let code = if one.failure.as_ref().is_some_and(Error::is_transient) { RETRIABLE } else { REJECTED };
        for (nth, index) in one.indexes.iter().enumerate() {
            let offset = one.offsets.get(nth).copied();
            let error = offset.is_none().then_some(reason.as_str());
            let error_code = error.map(|_| code);
            offsets[*index] = Outcome { partition: one.partition.raw(), offset, error_code, error };
        }
    }

    let invalid = records.invalid.values().next().cloned().map(Error::Record);
    // A client that goes by the status alone must retry as long as that can save a record.
    let failure = invalid
        .iter()
        .chain(written.iter().flat_map(|one| one.rejection.iter().chain(&one.failure)))
        .max_by_key(|error| error.is_transient());

    let [key_schema_id, value_schema_id] = ids;
    let reply = Json(Reply { offsets, key_schema_id, value_schema_id, error: failure.map(Error::json) });
    Ok(match failure {
        Some(error) => error.respond_with(reply),
        None => reply.into_response(),
    })
}
