//! Checks records with the crate `jsonschema`. It gets the graph as one document, which names no other.

use std::cell::Cell;

use jsonschema::{Draft, PatternOptions, ValidationError};
use serde_json::{Map, Value as Json, json};

use super::compile::canonical;
use super::graph::{Keyword, Node, OLD_CONTAINS, types};
use crate::error::DecodeError;
use crate::value::Value;

/// The memory for all patterns of a schema.
const PATTERN_BYTES: usize = 32 << 20;
/// What the library takes for a subschema and for a pattern; it has no way to tell.
const NODE_BYTES: usize = 2 << 10;
const USUAL_PATTERN_BYTES: usize = 16 << 10;
/// For one string and a pattern with a lookaround or a backreference.
const BACKTRACKS_MAX: usize = 10_000;
/// The schemas within each other that a record can reach, each of which takes stack.
const LEVELS_MAX: usize = 500;
/// The subschemas that one check may apply, and the further ones for each byte of the record.
const STEPS: usize = 1_000_000;
const STEPS_PER_BYTE: usize = 8;

thread_local! {
    static STEPS_LEFT: Cell<usize> = const { Cell::new(0) };
}

/// A keyword that holds while steps are left. It guards each subschema, because the library has no limit and
/// a small schema can take exponential time.
struct Step;

impl<'i> jsonschema::Keyword<'i> for Step {
    fn validate(&self, _: &'i Json) -> Result<(), ValidationError<'i>> {
        Ok(())
    }

    fn is_valid(&self, _: &'i Json) -> bool {
        let left = STEPS_LEFT.get();
        STEPS_LEFT.set(left.saturating_sub(1));
        left > 0
    }
}

#[derive(Debug)]
pub struct Validator(Result<jsonschema::Validator, DecodeError>);

/// An estimate for the validator of this graph.
pub fn memory(graph: &[Node]) -> usize {
    let nodes: usize = graph.iter().map(|node| NODE_BYTES + 2 * node.memory()).sum();
    nodes + PATTERN_BYTES.min(patterns(graph) * USUAL_PATTERN_BYTES)
}

fn patterns(graph: &[Node]) -> usize {
    let keywords = graph.iter().flat_map(|node| &node.keywords);
    keywords.filter(|(name, _)| name.starts_with("pattern")).map(|(_, own)| own.size()).sum()
}

pub fn unusable(error: impl std::fmt::Display) -> DecodeError {
    DecodeError::Invalid(format!("the schema cannot check records: {error}"))
}

impl Validator {
    pub fn new(graph: &[Node]) -> Self {
        let bytes = PATTERN_BYTES / patterns(graph).max(2);
        let definitions: Map<_, _> =
            graph.iter().enumerate().map(|(at, node)| (at.to_string(), document(node))).collect();
        let root = json!({ "$ref": "#/$defs/0", "$defs": definitions });

        let options = || {
            jsonschema::options()
                .offline()
                .with_draft(Draft::Draft202012)
                .should_validate_formats(false)
                .with_keyword("step", |_, _, _| Ok(Box::new(Step)))
        };

        // The first engine takes linear time, but lacks lookarounds.
        let linear = PatternOptions::regex().size_limit(bytes).dfa_size_limit(bytes);
        let backtracking = PatternOptions::fancy_regex()
            .size_limit(bytes)
            .dfa_size_limit(bytes)
            .backtrack_limit(BACKTRACKS_MAX);
        let built = options()
            .with_pattern_options(linear)
            .build(&root)
            .or_else(|_| options().with_pattern_options(backtracking).build(&root).map_err(unusable));
        Self(built)
    }

    /// `height` is how many schemas within each other can apply to one value.
    pub fn check(&self, value: &Value<'_>, bytes: usize, height: usize) -> Result<(), DecodeError> {
        let validator = self.0.as_ref().map_err(Clone::clone)?;
        let instance = instance(value, LEVELS_MAX / height.max(1)).ok_or_else(|| {
            DecodeError::Invalid(
                "the data and its schema together are nested too deeply to be checked".into(),
            )
        })?;

        STEPS_LEFT.set(STEPS + STEPS_PER_BYTE * bytes);
        let problem = match validator.validate(&instance) {
            // Without steps, subschemas were skipped, so the library's result means nothing.
            _ if STEPS_LEFT.get() == 0 => {
                "checking the data against its schema takes too many steps".to_owned()
            }
            Ok(()) => return Ok(()),
            // Only the `"else": false` that `document` writes for a choice fails at such a path.
            Err(error) if error.schema_path().as_str().ends_with("/else") => {
                format!(
                    "${}: value fits no branch of anyOf, or not exactly one of oneOf",
                    error.instance_path()
                )
            }
            Err(error) => format!("${}: {}", error.instance_path(), error.masked()),
        };
        Err(DecodeError::Invalid(problem[..problem.floor_char_boundary(300)].to_owned()))
    }
}

/// A value as the library's JSON; `None` if it nests deeper than `levels`.
fn instance(value: &Value<'_>, levels: usize) -> Option<Json> {
    let inner = |value| instance(value, levels.checked_sub(1)?);
    match value {
        Value::List(items) => items.iter().map(inner).collect(),
        Value::Object(entries) => entries.iter().map(|(key, value)| Some((&**key, inner(value)?))).collect(),
        _ => Some(canonical(value)),
    }
}

/// A node as a subschema of draft 2020-12. It refers to its children by their positions in `$defs`.
fn document(node: &Node) -> Json {
    if node.types == 0 {
        return false.into();
    }

    // Following a link costs a step, and does nothing when none is left.
    let link = |at: &usize| json!({ "if": { "step": true }, "then": { "$ref": format!("#/$defs/{at}") } });
    let mut keywords = Map::new();
    let mut all = Vec::new();
    for (name, keyword) in &node.keywords {
        let content = match keyword {
            Keyword::Plain(value) => value.clone(),
            Keyword::Set(values) => values.values().cloned().collect(),
            Keyword::One(child) => link(child),
            Keyword::Many(children) => children.iter().map(link).collect(),
            Keyword::Named(children) => children.iter().map(|(name, child)| (name, link(child))).collect(),
        };
        match (*name, content) {
            // Only a schema that didn't compile has one. A resolved reference is a part of `allOf`.
            ("$ref", _) => {}
            ("allOf", Json::Array(parts)) => all.extend(parts),
            // As a condition, a choice doesn't collect the errors of all branches, with copies of the data.
            ("anyOf" | "oneOf", branches) => all.push(json!({ "if": { *name: branches }, "else": false })),
            (name, content) => _ = keywords.insert(name.into(), content),
        }
    }

    // Before 2020-12, the items that `contains` matches don't count as evaluated. A double negation keeps the
    // result, and hides those items from `unevaluatedItems`.
    if keywords.remove(OLD_CONTAINS).is_some() {
        let names = ["contains", "minContains", "maxContains"].into_iter();
        let contains: Map<_, _> = names.filter_map(|name| keywords.remove_entry(name)).collect();
        all.push(json!({ "not": { "not": contains } }));
    }
    if !all.is_empty() {
        keywords.insert("allOf".into(), all.into());
    }
    if node.types != types::ALL {
        keywords.insert("type".into(), types::names(node.types).into());
    }
    keywords.into()
}
