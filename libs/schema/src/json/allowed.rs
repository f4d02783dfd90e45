//! What is known about the values that a writer's schema allows. Leaving a schema out only allows more, so
//! each conclusion holds for the real values too.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Number, Value as Json};

use super::graph::{At, Keyword, compare, type_of, types};

/// The values of these types that satisfy all these schemas.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Allowed<'a> {
    pub types: u8,
    pub parts: BTreeSet<At<'a>>,
}

impl<'a> Allowed<'a> {
    pub fn new(schemas: impl IntoIterator<Item = At<'a>>) -> Self {
        Self { types: types::ALL, parts: BTreeSet::new() }.and(schemas)
    }

    #[expect(clippy::mutable_key_type, reason = "a schema is ordered by its address")]
    pub fn and(&self, schemas: impl IntoIterator<Item = At<'a>>) -> Self {
        let mut parts = self.parts.clone();
        schemas.into_iter().for_each(|schema| schema.flatten(&mut parts));
        Self { types: parts.iter().fold(self.types, |set, part| set & part.node().types), parts }
    }

    pub fn only(&self, types: u8) -> Self {
        Self { types: self.types & types, parts: self.parts.clone() }
    }

    pub fn each(&self) -> impl Iterator<Item = At<'a>> {
        self.parts.iter().copied()
    }

    /// The branches of an `anyOf` or a `oneOf` of which none is known to hold.
    pub fn undecided(&self) -> Option<Vec<At<'a>>> {
        let mut choices = self.each().flat_map(|part| [part.many("anyOf"), part.many("oneOf")]);
        choices
            .find(|all| all.len() > 0 && !all.clone().any(|one| self.parts.contains(&one)))
            .map(Vec::from_iter)
    }

    /// Schemas that none of the values satisfies.
    pub fn excluded(&self) -> Vec<At<'a>> {
        let others = self.each().flat_map(|part| {
            let chosen = part.many("oneOf").position(|branch| self.parts.contains(&branch));
            let others = part
                .many("oneOf")
                .enumerate()
                .filter(move |(index, _)| chosen.is_some_and(|own| own != *index));
            others.map(|(_, branch)| branch).chain(part.one("not"))
        });
        others.collect()
    }

    /// All the values by their text, if they are listed.
    pub fn values(&self) -> Option<BTreeMap<&'a str, &'a Json>> {
        let lists: Vec<_> = self.each().filter_map(|part| part.set("enum")).collect();
        let values = lists.iter().min_by_key(|list| list.len())?.iter().filter(|(text, value)| {
            type_of(value) & self.types == type_of(value) && lists.iter().all(|list| list.contains_key(*text))
        });
        Some(values.map(|(text, value)| (&**text, value)).collect())
    }

    pub fn required(&self) -> BTreeSet<&'a str> {
        self.each().filter_map(|part| part.set("required")).flatten().map(|(name, _)| &**name).collect()
    }

    pub fn declared(&self) -> BTreeSet<&'a str> {
        self.each().flat_map(|part| part.named("properties")).map(|(name, _)| name).collect()
    }

    pub fn property(&self, name: &str) -> Self {
        Self::new(self.each().flat_map(|part| {
            let mut schemas = Vec::from_iter(part.member("properties", name));
            let mut is_additional = schemas.is_empty();
            for (pattern, schema) in part.named("patternProperties") {
                let matches = part.matches(pattern, name);
                is_additional &= matches == Some(false);
                if matches == Some(true) {
                    schemas.push(schema);
                }
            }

            let additional = if is_additional { part.one("additionalProperties") } else { None };
            schemas.into_iter().chain(additional)
        }))
    }

    /// The properties that no part declares, apart from those whose pattern `is_judged` elsewhere.
    pub fn undeclared(&self, is_judged: impl Fn(&str) -> bool) -> Self {
        let parts =
            self.each().filter(|part| part.named("patternProperties").all(|(pattern, _)| is_judged(pattern)));
        Self::new(parts.filter_map(|part| part.one("additionalProperties")))
    }

    pub fn item(&self, index: usize) -> Self {
        Self::new(self.each().filter_map(|part| match part.get("prefixItems") {
            Some(Keyword::Many(first)) if index < first.len() => Some(part.at(first[index])),
            _ => part.one("items"),
        }))
    }

    /// Whether all values of `kind` keep a bound such as `maxLength`.
    pub fn keeps(&self, keyword: &str, kind: u8, bound: &Number) -> bool {
        let is_lower = keyword.contains("min") || keyword.contains("Min");
        let within = |own: &Number, is_exclusive: bool| match compare(own, bound) {
            Ordering::Equal => is_exclusive || !keyword.starts_with("exclusive"),
            order => order.is_gt() == is_lower,
        };
        let declared = |name: &str, is_exclusive: bool| {
            self.each().filter_map(|part| part.plain(name)?.as_number()).any(|own| within(own, is_exclusive))
        };
        let measure = |value: &Json| match value {
            Json::Number(number) => number.clone(),
            Json::String(text) => text.chars().count().into(),
            Json::Array(items) => items.len().into(),
            _ => value.as_object().map_or(0, |entries| entries.len()).into(),
        };

        let is_declared = match (kind, is_lower) {
            (types::NUMBER, true) => declared("minimum", false) || declared("exclusiveMinimum", true),
            (types::NUMBER, false) => declared("maximum", false) || declared("exclusiveMaximum", true),
            (types::OBJECT, true) => declared(keyword, false) || within(&self.required().len().into(), false),
            _ => declared(keyword, false) || (is_lower && within(&0.into(), false)),
        };
        is_declared
            || self
                .only(kind)
                .values()
                .is_some_and(|all| all.values().all(|one| within(&measure(one), false)))
    }
}
