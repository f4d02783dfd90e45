//! Protobuf. The libraries only parse and link; everything else works on a table of our own.
//!
//! | file | job |
//! |---|---|
//! | `screen`, `link`, `builtin` | from text or a descriptor to a linked file |
//! | `print` | from there to text, and to the normal form |
//! | `tokens` | the words of a text, without parsing |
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
mod tokens;
mod types;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::{DynamicMessage, ReflectMessage as _};

use self::print::{Style, print};
pub use self::tokens::outline;
use self::types::{Counting, Types};
use crate::error::{DecodeError, EncodeError, Incompatibility, ParseError, TooComplex};
use crate::identity::{Identity, hash};
use crate::limits::SCHEMA_BYTES;
use crate::options::{Referenced, Strictness};
use crate::shape::Shape;
use crate::value::{Partial, Value};

#[derive(Debug)]
pub struct Schema {
    /// The text as it was given, or as printed from a descriptor.
    text: String,
    normalized: String,
    descriptor: Vec<u8>,
    types: Types,
    /// Whether `normalized` lacks custom options of the text.
    lacks_options: bool,
    pub memory: usize,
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

        let normalized = print(&linked, Style::Normal)?;
        let types = Types::new(&linked);
        let descriptor = descriptor.encode_to_vec();
        let memory = text.capacity() + normalized.capacity() + descriptor.len() + types.memory();
        Ok(Self { text, normalized, descriptor, types, lacks_options: linked.lacks_options, memory })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn normalized(&self) -> String {
        self.normalized.clone()
    }

    /// Records name their message by its indexes, so these count besides the normal form.
    pub fn identity(&self) -> Identity {
        let [normal, compiled] = [Counting::Text, Counting::Compiled].map(|counting| {
            let indexed = self.types.indexed(counting).into_iter();
            let paths: Vec<_> = indexed.map(|(path, _)| format!("{path:?}")).collect();
            hash(paths.iter().chain([&self.normalized]).map(String::as_str))
        });
        // Texts that differ only in options which the normal form lacks must not count as one schema.
        let canonical = if self.lacks_options { hash(tokens::tokens(&self.text)) } else { normal };
        Identity { canonical, normal, compiled, resolved: None }
    }

    pub fn descriptor(&self) -> String {
        STANDARD.encode(&self.descriptor)
    }

    pub fn incompatibilities(&self, writer: &Self) -> Result<Vec<Incompatibility>, TooComplex> {
        compatibility::incompatibilities(&self.types, &writer.types)
    }

    pub fn record_name(&self, indexes: &[u32]) -> Option<String> {
        Some(self.types.messages[self.message(indexes).ok()?].name.clone())
    }

    /// The message's name, unless it is the only outermost one of the schema.
    pub fn message_name(&self, indexes: &[u32]) -> Option<String> {
        if indexes.len() > 1 || self.types.roots.len() > 1 { self.record_name(indexes) } else { None }
    }

    /// The name may lack its package.
    pub fn message_indexes(&self, name: &str) -> Option<Vec<u32>> {
        let mut all = self.types.indexed(Counting::Text).into_iter();
        let name = name.trim_start_matches('.');
        all.find(|(_, message)| message.name == name || message.local_name == name).map(|(path, _)| path)
    }

    /// The position in the table of the message with these indexes. Some serializers count the messages of
    /// the text, and others those of protoc's descriptor, where each map is a message too. A record doesn't
    /// say which, so the text wins, and `decode` reports an ambiguity.
    fn message(&self, indexes: &[u32]) -> Result<usize, DecodeError> {
        let find = |counting| self.types.find(indexes, counting);
        find(Counting::Text).or_else(|| find(Counting::Compiled)).ok_or(DecodeError::InvalidMessageIndexes)
    }

    pub fn decode<'a>(&'a self, indexes: &[u32], bytes: &'a [u8]) -> Result<Partial<'a>, DecodeError> {
        let at = self.message(indexes)?;
        let mut decoded = decode::decode(&self.types, at, bytes)?;
        if let Some(other) = self.types.find(indexes, Counting::Compiled).filter(|other| *other != at) {
            let name = &self.types.messages[other].name;
            decoded.skipped =
                Some(format!("it is a {name} if its serializer counts maps in message indexes"));
        }
        Ok(decoded)
    }

    pub fn encode(&self, indexes: &[u32], json: &str) -> Result<Vec<u8>, EncodeError> {
        let at = self.message(indexes)?;
        let bytes = encode::encode(&self.types, at, &Value::from_json(json)?)?;
        // No bytes are returned that this schema can't read back whole.
        decode::decode(&self.types, at, &bytes)?.complete()?;
        Ok(bytes)
    }

    pub fn shape(&self, indexes: &[u32]) -> Result<Shape, DecodeError> {
        Ok(self.types.shape(self.message(indexes)?))
    }
}
