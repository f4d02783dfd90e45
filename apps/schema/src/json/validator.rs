//! Checks records with the crate `jsonschema`. It gets the graph as one document, which names no other.

use jsonschema::{Draft, PatternOptions};
use serde_json::{Map, Value as Json, json};

use super::compile::canonical;
use super::graph::{Keyword, Node, types};
use crate::error::DecodeError;
use crate::value::Value;

/// The memory for all patterns of a schema.
const PATTERN_BYTES: usize = 32 << 20;
/// The schemas within each other that a record can reach, each of which takes stack.
const LEVELS_MAX: usize = 1_000;

#[derive(Debug)]
pub struct Validator(Result<jsonschema::Validator, DecodeError>);

impl Validator {
    pub fn new(graph: &[Node]) -> Self {
        let keywords = graph.iter().flat_map(|node| &node.keywords);
        let patterns: usize =
            keywords.filter(|(name, _)| name.starts_with("pattern")).map(|(_, own)| own.size()).sum();
        let bytes = PATTERN_BYTES / patterns.max(2);
        let definitions: Map<_, _> =
            graph.iter().enumerate().map(|(at, node)| (at.to_string(), document(node))).collect();
        let built = jsonschema::options()
            .offline()
            .with_draft(Draft::Draft202012)
            .should_validate_formats(false)
            // Unlike the default engine, this one takes linear time.
            .with_pattern_options(PatternOptions::regex().size_limit(bytes).dfa_size_limit(bytes))
            .build(&json!({ "$ref": "#/$defs/0", "$defs": definitions }));
        let unusable = |error| DecodeError::Invalid(format!("the schema cannot check records: {error}"));
        Self(built.map_err(unusable))
    }

    /// `height` is how many schemas within each other can apply to one value.
    pub fn check(&self, value: &Value<'_>, height: usize) -> Result<(), DecodeError> {
        let validator = self.0.as_ref().map_err(Clone::clone)?;
        let instance = instance(value, LEVELS_MAX / height.max(1)).ok_or_else(|| {
            DecodeError::Invalid(
                "the data and its schema together are nested too deeply to be checked".into(),
            )
        })?;
        if validator.is_valid(&instance) {
            return Ok(());
        }
        validator.validate(&instance).map_err(|error| {
            let text = format!("${}: {}", error.instance_path(), error.masked());
            DecodeError::Invalid(text[..text.floor_char_boundary(300)].to_owned())
        })
    }
}

fn instance(value: &Value<'_>, levels: usize) -> Option<Json> {
    let inner = |value| instance(value, levels.checked_sub(1)?);
    match value {
        Value::List(items) => items.iter().map(inner).collect(),
        Value::Object(entries) => entries.iter().map(|(key, value)| Some((&**key, inner(value)?))).collect(),
        _ => Some(canonical(value)),
    }
}

fn document(node: &Node) -> Json {
    let link = |at: &usize| json!({ "$ref": format!("#/$defs/{at}") });
    let keywords = node.keywords.iter().filter(|(name, _)| *name != "$ref").map(|(name, keyword)| {
        let content = match keyword {
            Keyword::Plain(value) => value.clone(),
            Keyword::Set(values) => values.values().cloned().collect(),
            Keyword::One(child) => link(child),
            Keyword::Many(children) => children.iter().map(link).collect(),
            Keyword::Named(children) => children.iter().map(|(name, child)| (name, link(child))).collect(),
        };
        (*name, content)
    });
    match node.types {
        0 => false.into(),
        set => keywords.chain((set != types::ALL).then(|| ("type", types::names(set).into()))).collect(),
    }
}
