//! Avro, with the text and the verdicts of its Java library, which Confluent's schema registry uses.
//!
//! | file | job |
//! |---|---|
//! | `model` | the types of a schema |
//! | `parse`, `print` | from JSON, and back |
//! | `compatibility` | whether a reader can read a writer's data |
//! | `decode`, `encode` | the binary encoding |
//! | `shape` | the types of decoded values |

mod compatibility;
mod decode;
mod encode;
mod model;
mod parse;
mod print;
mod shape;

use self::model::{Kind, Type, Types};
use crate::error::{DecodeError, EncodeError, Incompatibility, ParseError, TooComplex};
use crate::json_text;
use crate::limits::RECORD_DEPTH;
use crate::options::{JsonEncoding, Referenced, Strictness};
use crate::shape::Shape;
use crate::value::Partial;

#[derive(Debug)]
pub struct Schema {
    types: Types,
    text: String,
    pub memory: usize,
}

impl Schema {
    pub fn parse(
        text: &str,
        references: &[Referenced<'_>],
        strictness: Strictness,
    ) -> Result<Self, ParseError> {
        let types = parse::parse(text, references, strictness)?;
        let text = print::print(&types, false)?;
        if strictness == Strictness::Strict {
            // Printing can move a definition behind a name that finds it only if it comes first.
            parse::parse(&text, references, Strictness::Lenient)?;
        }

        let memory =
            text.capacity() + types.named.iter().chain([&types.root]).map(Type::memory).sum::<usize>();
        Ok(Self { types, text, memory })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn normalized(&self) -> String {
        print::print(&self.types, true).expect("it is as deep as the text, which was printed")
    }

    pub fn resolved(&self, normalize: bool) -> Option<String> {
        if self.types.referenced.is_empty() {
            return None;
        }
        print::print_resolved(&self.types, normalize).ok()
    }

    pub fn incompatibilities(&self, writer: &Self) -> Result<Vec<Incompatibility>, TooComplex> {
        compatibility::check(&self.types, &writer.types)
    }

    pub fn record_name(&self) -> Option<String> {
        let root = self.types.resolve(&self.types.root);
        matches!(root.kind, Kind::Record { .. }).then(|| root.full_name().to_owned())
    }

    pub fn decode<'a>(&'a self, bytes: &'a [u8]) -> Result<Partial<'a>, DecodeError> {
        decode::decode(&self.types, bytes)
    }

    pub fn encode(&self, json: &str, encoding: JsonEncoding) -> Result<Vec<u8>, EncodeError> {
        // The name of a union's branch takes a level of JSON.
        encode::encode(&self.types, &json_text::parse(json, 2 * RECORD_DEPTH + 1, false)?, encoding)
    }

    pub fn shape(&self) -> Shape {
        shape::shape(&self.types)
    }
}
