//! JSON Schema, drafts 4 to 2020-12.
//!
//! | file | job |
//! |---|---|
//! | `compile`, `uri`, `graph` | from documents to one graph |
//! | `allowed`, `pattern` | facts about the values that schemas allow |
//! | `compatibility`, `columns`, `validator` | what uses the graph |

mod allowed;
mod columns;
mod compatibility;
mod compile;
mod graph;
mod pattern;
#[cfg(test)]
mod tests;
mod uri;
mod validator;

use std::sync::OnceLock;

use self::graph::{At, Keyword, Node, types};
use self::validator::Validator;
use crate::error::{DecodeError, EncodeError, Incompatibility, JsonError, ParseError, TooComplex};
use crate::json_text;
use crate::limits::{RECORD_OUTPUT_BYTES, SCHEMA_DEPTH};
use crate::options::{Policy, Referenced, Strictness};
use crate::shape::Shape;
use crate::value::Value;

#[derive(Debug)]
pub struct Schema {
    /// The schema's JSON, without white space.
    text: String,
    title: Option<String>,
    graph: Vec<Node>,
    /// The most schemas within each other that apply to one value, or why the schema is not understood.
    height: Result<usize, ParseError>,
    /// It is built for the first record.
    validator: OnceLock<Validator>,
    /// The estimated bytes in memory. They include the validator, since a cache doesn't notice its building.
    pub memory: usize,
}

fn document(text: &str) -> Result<Value<'_>, ParseError> {
    // A property takes two levels of JSON.
    json_text::parse(text, 2 * SCHEMA_DEPTH + 2, false).map_err(|error| match error {
        JsonError::TooDeep(_) => ParseError::TooDeep,
        other => other.into(),
    })
}

impl Schema {
    pub fn parse(
        text: &str,
        references: &[Referenced<'_>],
        strictness: Strictness,
    ) -> Result<Self, ParseError> {
        let root = document(text)?;
        let references = references.iter().map(|one| Ok((one.name, document(one.text)?)));
        let references = references.collect::<Result<Vec<_>, ParseError>>()?;

        let text = root.to_string();
        let (graph, height) = match compile::compile(&root, &references) {
            Err(error) if strictness == Strictness::Strict => return Err(error),
            // Other schema registries fetch URLs. The records of such a schema are still JSON.
            Err(error) => {
                let keywords = vec![("$ref", Keyword::Plain(text.clone().into()))];
                (vec![Node::new(types::ALL, keywords)], Err(error))
            }
            Ok((graph, height)) => (graph, Ok(height)),
        };

        Ok(Self {
            title: root.get("title").and_then(Value::as_str).map(str::to_owned),
            memory: text.capacity()
                + graph.iter().map(Node::memory).sum::<usize>()
                + validator::memory(&graph),
            text,
            graph,
            height,
            validator: OnceLock::new(),
        })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn normalized(&self) -> String {
        fn sort(value: &mut Value<'_>) {
            match value {
                Value::List(items) => items.iter_mut().for_each(sort),
                Value::Object(entries) => {
                    entries.sort_by(|one, other| one.0.cmp(&other.0));
                    entries.iter_mut().for_each(|(_, value)| sort(value));
                }
                _ => {}
            }
        }

        let mut root = document(&self.text).expect("it was printed from a document");
        sort(&mut root);
        root.to_string()
    }

    pub fn incompatibilities(
        &self,
        writer: &Self,
        policy: Policy,
    ) -> Result<Vec<Incompatibility>, TooComplex> {
        compatibility::incompatibilities(&self.graph, &writer.graph, policy)
    }

    pub fn record_name(&self) -> Option<String> {
        self.title.clone()
    }

    pub fn decode<'a>(&'a self, bytes: &'a [u8]) -> Result<Value<'a>, DecodeError> {
        if bytes.len() > RECORD_OUTPUT_BYTES {
            return Err(DecodeError::TooLarge);
        }
        let text = str::from_utf8(bytes).map_err(|_| DecodeError::Invalid("the JSON is not UTF-8".into()))?;
        Ok(Value::from_json(text)?)
    }

    pub fn validate(&self, bytes: &[u8]) -> Result<(), DecodeError> {
        let height = *self.height.as_ref().map_err(validator::unusable)?;
        let validator = self.validator.get_or_init(|| Validator::new(&self.graph));
        validator.check(&self.decode(bytes)?, bytes.len(), height)
    }

    pub fn encode(&self, json: &str) -> Result<Vec<u8>, EncodeError> {
        let bytes = Value::from_json(json)?.to_string().into_bytes();
        self.validate(&bytes)?;
        Ok(bytes)
    }

    pub fn shape(&self) -> Shape {
        columns::shape(At { graph: &self.graph, position: 0 })
    }
}
