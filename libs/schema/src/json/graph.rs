//! A JSON Schema and its references as one graph, in the vocabulary of draft 2020-12 and without `$ref`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Number, Value as Json};

use super::pattern::{Matcher, PATTERN_BYTES, may_match};
use crate::limits::{ENTRY_BYTES, MAP_BYTES, json_memory};

/// Sets of JSON's types. A number is an integer or a fraction.
pub mod types {
    pub const NULL: u8 = 1;
    pub const BOOLEAN: u8 = 2;
    pub const INTEGER: u8 = 4;
    pub const NUMBER: u8 = INTEGER | 8;
    pub const STRING: u8 = 16;
    pub const ARRAY: u8 = 32;
    pub const OBJECT: u8 = 64;
    pub const ALL: u8 = 127;
    pub const NAMES: [(&str, u8); 7] = [
        ("null", NULL),
        ("boolean", BOOLEAN),
        ("number", NUMBER),
        ("integer", INTEGER),
        ("string", STRING),
        ("array", ARRAY),
        ("object", OBJECT),
    ];

    pub fn names(set: u8) -> Vec<&'static str> {
        let is_named = |own: u8| set & own == own && (own != INTEGER || set & NUMBER == INTEGER);
        NAMES.iter().filter(|(_, own)| is_named(*own)).map(|(name, _)| *name).collect()
    }
}

/// The keywords whose schemas apply to the same value as their parent.
pub const IN_PLACE: [&str; 8] = ["allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas"];

/// Marks a `contains` from before 2020-12, whose items don't count as evaluated.
pub const OLD_CONTAINS: &str = "oldContains";

/// Subschemas are positions in the graph.
#[derive(Debug, PartialEq)]
pub enum Keyword {
    Plain(Json),
    /// The values of `enum` by their canonical text, or the names of `required`.
    Set(BTreeMap<String, Json>),
    One(usize),
    Many(Vec<usize>),
    Named(BTreeMap<String, usize>),
}

impl Keyword {
    pub fn children(&self) -> Vec<usize> {
        match self {
            Self::Plain(_) | Self::Set(_) => Vec::new(),
            Self::One(child) => vec![*child],
            Self::Many(children) => children.clone(),
            Self::Named(children) => children.values().copied().collect(),
        }
    }

    /// Whether two keywords are equal apart from their subschemas.
    pub fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::One(_), Self::One(_)) => true,
            (Self::Many(one), Self::Many(other)) => one.len() == other.len(),
            (Self::Named(one), Self::Named(other)) => one.keys().eq(other.keys()),
            _ => self == other,
        }
    }

    pub fn size(&self) -> usize {
        match self {
            Self::Plain(value) => 1 + value.as_str().map_or(0, str::len) / 256,
            Self::Set(values) => values.keys().map(|text| 1 + text.len() / 256).sum(),
            Self::Named(children) => children.keys().map(|name| 1 + name.len() / 256).sum(),
            Self::One(_) => 1,
            Self::Many(children) => children.len(),
        }
    }
}

/// One schema of the graph. Without types it is the schema `false`.
#[derive(Debug)]
pub struct Node {
    pub types: u8,
    pub keywords: Vec<(&'static str, Keyword)>,
    /// For the patterns of its `patternProperties` that are evaluated.
    pub matchers: BTreeMap<String, Matcher>,
}

impl Node {
    pub const fn new(types: u8, keywords: Vec<(&'static str, Keyword)>) -> Self {
        Self { types, keywords, matchers: BTreeMap::new() }
    }

    /// Roughly, its bytes in memory.
    pub fn memory(&self) -> usize {
        let keywords = self.keywords.iter().map(|(_, keyword)| match keyword {
            Keyword::Plain(value) => json_memory(value),
            Keyword::Set(values) => {
                2 * MAP_BYTES
                    + values
                        .iter()
                        .map(|(text, value)| ENTRY_BYTES + text.len() + json_memory(value))
                        .sum::<usize>()
            }
            Keyword::Named(children) => {
                MAP_BYTES + children.keys().map(|name| ENTRY_BYTES + name.len()).sum::<usize>()
            }
            Keyword::One(_) | Keyword::Many(_) => keyword.size() * size_of::<usize>(),
        });
        2 * size_of::<Self>()
            + self.keywords.capacity() * size_of::<(&str, Keyword)>()
            + keywords.sum::<usize>()
            + self.matchers.len() * PATTERN_BYTES
    }
}

/// A node that can reach its subschemas. Nodes of several graphs can be told apart.
#[derive(Clone, Copy)]
pub struct At<'a> {
    pub graph: &'a [Node],
    pub position: usize,
}

impl<'a> At<'a> {
    pub fn node(self) -> &'a Node {
        &self.graph[self.position]
    }

    pub fn at(self, position: usize) -> Self {
        Self { position, ..self }
    }

    pub fn get(self, name: &str) -> Option<&'a Keyword> {
        self.node().keywords.iter().find(|(own, _)| *own == name).map(|(_, keyword)| keyword)
    }

    /// Whether it allows everything.
    pub fn is_true(self) -> bool {
        self.node().types == types::ALL && self.node().keywords.is_empty()
    }

    pub fn plain(self, name: &str) -> Option<&'a Json> {
        if let Keyword::Plain(value) = self.get(name)? { Some(value) } else { None }
    }

    pub fn set(self, name: &str) -> Option<&'a BTreeMap<String, Json>> {
        if let Keyword::Set(values) = self.get(name)? { Some(values) } else { None }
    }

    pub fn one(self, name: &str) -> Option<Self> {
        if let Keyword::One(child) = self.get(name)? { Some(self.at(*child)) } else { None }
    }

    pub fn many(self, name: &str) -> impl ExactSizeIterator<Item = Self> + Clone + use<'a> {
        let children = if let Some(Keyword::Many(children)) = self.get(name) { &children[..] } else { &[] };
        children.iter().map(move |&child| self.at(child))
    }

    pub fn named(self, name: &str) -> impl Iterator<Item = (&'a str, Self)> + use<'a> {
        let children =
            if let Some(Keyword::Named(children)) = self.get(name) { Some(children) } else { None };
        children.into_iter().flatten().map(move |(name, &child)| (&**name, self.at(child)))
    }

    pub fn member(self, keyword: &str, name: &str) -> Option<Self> {
        if let Keyword::Named(children) = self.get(keyword)? {
            Some(self.at(*children.get(name)?))
        } else {
            None
        }
    }

    /// Whether one of its `patternProperties` applies to a name; `None` if that is not known.
    pub fn matches(self, pattern: &str, name: &str) -> Option<bool> {
        if may_match(pattern, name) {
            self.node().matchers.get(pattern)?.matches(pattern, name)
        } else {
            Some(false)
        }
    }

    /// Adds this schema to `into`, with all that its `allOf` demands.
    #[expect(clippy::mutable_key_type, reason = "a schema is ordered by its address")]
    pub fn flatten(self, into: &mut BTreeSet<Self>) {
        // `compile` has bounded the depth of `allOf`, and so this recursion.
        if into.insert(self) {
            self.many("allOf").for_each(|part| part.flatten(into));
        }
    }
}

impl Ord for At<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        std::ptr::from_ref(self.node()).cmp(&std::ptr::from_ref(other.node()))
    }
}

impl PartialOrd for At<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for At<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for At<'_> {}

pub fn type_of(value: &Json) -> u8 {
    match value {
        Json::Null => types::NULL,
        Json::Bool(_) => types::BOOLEAN,
        Json::Number(number) if number.as_f64().is_some_and(|own| own.fract() == 0.0) => types::INTEGER,
        Json::Number(_) => types::NUMBER,
        Json::String(_) => types::STRING,
        Json::Array(_) => types::ARRAY,
        Json::Object(_) => types::OBJECT,
    }
}

/// Exact for 64-bit integers, which floats cannot tell apart.
pub fn compare(one: &Number, other: &Number) -> Ordering {
    let key = |number: &Number| {
        let float = number.as_f64().unwrap_or_default();
        (float, number.as_i128().unwrap_or(float as i128))
    };
    key(one).partial_cmp(&key(other)).unwrap_or(Ordering::Equal)
}
