//! Protobuf. The libraries only parse and link; everything else works on a table of our own.
//!
//! | file | job |
//! |---|---|
//! | `screen`, `link`, `builtin` | from text or a descriptor to a linked file |
//! | `print` | from there to text, and to the normal form |
//! | `types` | the table of messages, their indexes and shapes |
//! | `compatibility`, `decode`, `encode` | what uses the table |

mod builtin;
mod compatibility;
mod decode;
mod encode;
mod link;
mod print;
mod screen;
#[cfg(test)]
mod tests;
mod types;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::{DynamicMessage, ReflectMessage as _};

use self::print::{Style, print};
use self::types::Types;
use crate::error::{DecodeError, EncodeError, Incompatibility, ParseError, TooComplex};
use crate::limits::SCHEMA_BYTES;
use crate::options::{Referenced, Strictness};
use crate::shape::Shape;
use crate::value::Value;

#[derive(Debug)]
pub struct Schema {
    /// As it was given, or printed from a descriptor.
    text: String,
    normalized: String,
    descriptor: Vec<u8>,
    types: Types,
}

impl Schema {
    pub fn parse(
        text: &str,
        references: &[Referenced<'_>],
        strictness: Strictness,
    ) -> Result<Self, ParseError> {
        // The libraries trust declarations that `screen` cannot judge, such as a forged `FieldOptions`.
        std::panic::catch_unwind(|| Self::compile(text, references, strictness)).unwrap_or_else(|_| {
            Err(ParseError::Invalid("the Protobuf compiler cannot handle the schema".into()))
        })
    }

    fn compile(
        text: &str,
        references: &[Referenced<'_>],
        strictness: Strictness,
    ) -> Result<Self, ParseError> {
        // No declaration is valid base64. A descriptor's text is parsed again, since only that is stored.
        let text = match STANDARD.decode(text.trim()) {
            Ok(bytes) if bytes.is_empty() => return Err(ParseError::Invalid("the schema is empty".into())),
            Ok(bytes) if bytes.len() > SCHEMA_BYTES => return Err(ParseError::TooLarge),
            Ok(bytes) => print(&link::descriptor(bytes, references)?, Style::Faithful)?,
            Err(_) => text.to_owned(),
        };
        if strictness == Strictness::Strict && text.len() > SCHEMA_BYTES {
            return Err(ParseError::TooLarge);
        }
        let linked = link::text(&text, references, strictness)?;
        let of_file = linked.file.file_descriptor_proto().descriptor();
        let mut descriptor = DynamicMessage::decode(of_file, &linked.file.encode_to_vec()[..])
            .map_err(|error| ParseError::Invalid(error.to_string()))?;
        descriptor.clear_field_by_name("source_code_info");
        let (normalized, types) = (print(&linked, Style::Normal)?, Types::new(&linked));
        Ok(Self { text, normalized, descriptor: descriptor.encode_to_vec(), types })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn normalized(&self) -> String {
        self.normalized.clone()
    }

    pub fn is_equivalent(&self, other: &Self) -> bool {
        let paths = |schema: &Self| Vec::from_iter(schema.types.indexed().into_iter().map(|(path, _)| path));
        self.normalized == other.normalized && paths(self) == paths(other)
    }

    pub fn descriptor(&self) -> String {
        STANDARD.encode(&self.descriptor)
    }

    pub fn incompatibilities(&self, writer: &Self) -> Result<Vec<Incompatibility>, TooComplex> {
        compatibility::incompatibilities(&self.types, &writer.types)
    }

    pub fn record_name(&self, indexes: &[u32]) -> Option<String> {
        Some(self.types.messages[self.types.find(indexes)?].name.clone())
    }

    /// The name may lack its package.
    pub fn message_indexes(&self, name: &str) -> Option<Vec<u32>> {
        let mut all = self.types.indexed().into_iter();
        let name = name.trim_start_matches('.');
        all.find(|(_, message)| message.name == name || message.local_name == name).map(|(path, _)| path)
    }

    fn message(&self, indexes: &[u32]) -> Result<usize, DecodeError> {
        self.types.find(indexes).ok_or(DecodeError::InvalidMessageIndexes)
    }

    pub fn decode<'a>(&'a self, indexes: &[u32], bytes: &'a [u8]) -> Result<Value<'a>, DecodeError> {
        decode::decode(&self.types, self.message(indexes)?, bytes)
    }

    pub fn encode(&self, indexes: &[u32], json: &str) -> Result<Vec<u8>, EncodeError> {
        let bytes = encode::encode(&self.types, self.message(indexes)?, &Value::from_json(json)?)?;
        self.decode(indexes, &bytes)?;
        Ok(bytes)
    }

    pub fn shape(&self, indexes: &[u32]) -> Result<Shape, DecodeError> {
        Ok(self.types.shape(self.message(indexes)?))
    }
}
