//! A parsed schema of any format.

use crate::error::{DecodeError, EncodeError, Incompatibility, ParseError, TooComplex};
use crate::framing::Payload;
use crate::identity::{Identity, hash};
use crate::limits::{REFERENCED_BYTES, REFERENCED_SCHEMAS, SCHEMA_BYTES};
use crate::options::{Format, JsonEncoding, Policy, Referenced, Strictness};
use crate::shape::Shape;
use crate::value::{Partial, Value};
use crate::{avro, json, protobuf};

/// `indexes` is always the path to a Protobuf message, as in [`Payload`]; the other formats ignore it.
#[derive(Debug)]
pub struct Schema(Parsed);

#[derive(Debug)]
enum Parsed {
    Avro(avro::Schema),
    Protobuf(protobuf::Schema),
    Json(json::Schema),
}

impl Schema {
    /// `references` are all that the schema needs, direct or not, each after those that it refers to.
    /// Protobuf may also be a descriptor in base64.
    pub fn parse(
        format: Format,
        text: &str,
        references: &[Referenced<'_>],
        strictness: Strictness,
    ) -> Result<Self, ParseError> {
        let referenced_bytes: usize = references.iter().map(|reference| reference.text.len()).sum();
        let bytes_max = if strictness == Strictness::Strict { SCHEMA_BYTES } else { REFERENCED_BYTES };
        if text.len() > bytes_max {
            return Err(ParseError::TooLarge);
        }
        if references.len() > REFERENCED_SCHEMAS || text.len() + referenced_bytes > REFERENCED_BYTES {
            return Err(ParseError::TooManyReferences);
        }

        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        Ok(Self(match format {
            Format::Avro => Parsed::Avro(avro::Schema::parse(&text, references, strictness)?),
            Format::Protobuf => Parsed::Protobuf(protobuf::Schema::parse(&text, references, strictness)?),
            Format::Json => Parsed::Json(json::Schema::parse(&text, references, strictness)?),
        }))
    }

    pub fn format(&self) -> Format {
        match &self.0 {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Protobuf(_) => Format::Protobuf,
            Parsed::Json(_) => Format::Json,
        }
    }

    /// The text to store.
    pub fn text(&self) -> &str {
        match &self.0 {
            Parsed::Avro(schema) => schema.text(),
            Parsed::Protobuf(schema) => schema.text(),
            Parsed::Json(schema) => schema.text(),
        }
    }

    /// The text to store with `normalize=true`.
    pub fn normalized(&self) -> String {
        match &self.0 {
            Parsed::Avro(schema) => schema.normalized(),
            Parsed::Protobuf(schema) => schema.normalized(),
            Parsed::Json(schema) => schema.normalized(),
        }
    }

    pub fn identity(&self) -> Identity {
        if let Parsed::Protobuf(schema) = &self.0 {
            return schema.identity();
        }

        let normal = hash([&*self.normalized()]);
        let resolved = self.resolved(true).map(|text| hash([&*text]));
        Identity { canonical: hash([self.text()]), normal, compiled: normal, resolved }
    }

    /// An Avro schema's text with its references inlined; `None` if it has none, or would nest too deeply.
    pub fn resolved(&self, normalize: bool) -> Option<String> {
        if let Parsed::Avro(schema) = &self.0 { schema.resolved(normalize) } else { None }
    }

    /// An estimate of its bytes in memory, in constant time.
    pub fn memory(&self) -> usize {
        match &self.0 {
            Parsed::Avro(schema) => schema.memory,
            Parsed::Protobuf(schema) => schema.memory,
            Parsed::Json(schema) => schema.memory,
        }
    }

    /// Protobuf's file descriptor in base64, for `format=serialized`.
    pub fn descriptor(&self) -> Option<String> {
        if let Parsed::Protobuf(schema) = &self.0 { Some(schema.descriptor()) } else { None }
    }

    /// Why this schema cannot read all that `writer` allows; empty if it can.
    pub fn incompatibilities(
        &self,
        writer: &Self,
        policy: Policy,
    ) -> Result<Vec<Incompatibility>, TooComplex> {
        match (&self.0, &writer.0) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.incompatibilities(writer),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => reader.incompatibilities(writer),
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.incompatibilities(writer, policy),
            _ => Ok(vec![Incompatibility {
                kind: "SCHEMA_TYPE_CHANGED",
                path: "/".into(),
                message: format!("{} cannot read {}", self.format(), writer.format()),
            }]),
        }
    }

    /// The full name of the record or message, or JSON Schema's title, for subject name strategies.
    pub fn record_name(&self, indexes: &[u32]) -> Option<String> {
        match &self.0 {
            Parsed::Avro(schema) => schema.record_name(),
            Parsed::Protobuf(schema) => schema.record_name(or_first(indexes)),
            Parsed::Json(schema) => schema.record_name(),
        }
    }

    /// The indexes of the Protobuf message with this name.
    pub fn message_indexes(&self, name: &str) -> Option<Vec<u32>> {
        if let Parsed::Protobuf(schema) = &self.0 { schema.message_indexes(name) } else { None }
    }

    /// The name of a Protobuf message, unless it is the only outermost one of its schema.
    pub fn message_name(&self, indexes: &[u32]) -> Option<String> {
        if let Parsed::Protobuf(schema) = &self.0 { schema.message_name(or_first(indexes)) } else { None }
    }

    /// The whole record, or an error.
    pub fn decode<'a>(&'a self, payload: &Payload<'a>) -> Result<Value<'a>, DecodeError> {
        self.decode_partial(payload)?.complete()
    }

    /// For callers that can keep the bytes beside the value.
    pub fn decode_partial<'a>(&'a self, payload: &Payload<'a>) -> Result<Partial<'a>, DecodeError> {
        match &self.0 {
            Parsed::Avro(schema) => schema.decode(payload.bytes),
            Parsed::Protobuf(schema) => schema.decode(or_first(&payload.indexes), payload.bytes),
            Parsed::Json(schema) => Ok(Partial { value: schema.decode(payload.bytes)?, skipped: None }),
        }
    }

    /// Decodes, and checks what JSON Schema demands beyond that.
    pub fn validate(&self, payload: &Payload<'_>) -> Result<(), DecodeError> {
        match &self.0 {
            Parsed::Avro(_) => self.decode(payload).map(drop),
            // Unknown fields are valid Protobuf.
            Parsed::Protobuf(_) => self.decode_partial(payload).map(drop),
            Parsed::Json(schema) => schema.validate(payload.bytes),
        }
    }

    /// The payload for one JSON value, without framing.
    pub fn encode(
        &self,
        indexes: &[u32],
        json: &str,
        encoding: JsonEncoding,
    ) -> Result<Vec<u8>, EncodeError> {
        match &self.0 {
            Parsed::Avro(schema) => schema.encode(json, encoding),
            Parsed::Protobuf(schema) => schema.encode(or_first(indexes), json),
            Parsed::Json(schema) => schema.encode(json),
        }
    }

    pub fn shape(&self, indexes: &[u32]) -> Result<Shape, DecodeError> {
        match &self.0 {
            Parsed::Avro(schema) => Ok(schema.shape()),
            Parsed::Protobuf(schema) => schema.shape(or_first(indexes)),
            Parsed::Json(schema) => Ok(schema.shape()),
        }
    }
}

fn or_first(indexes: &[u32]) -> &[u32] {
    if indexes.is_empty() { &[0] } else { indexes }
}
