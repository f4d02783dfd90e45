//! Translates documents of drafts 4 to 2020-12 into a graph. A `$ref` is looked up among them, never fetched.

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value as Json;

use super::graph::{IN_PLACE, Keyword, Node, OLD_CONTAINS, type_of, types};
use super::pattern::{Matcher, PATTERNS_MAX};
use super::uri;
use crate::error::ParseError;
use crate::limits::SCHEMA_DEPTH;
use crate::value::Value;

const URI_BYTES: usize = 1024;
const NODES_MAX: usize = 500_000;
/// The schemas that can apply to one value. References could double them with each level.
const APPLIED_MAX: usize = 100_000;
const COUNTS: [&str; 8] = [
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "minProperties",
    "maxProperties",
    "minContains",
    "maxContains",
];

type Result<T> = std::result::Result<T, ParseError>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

/// A document, or a part of it with an `$id`.
#[derive(Clone)]
struct Resource<'a> {
    root: &'a Value<'a>,
    base: Rc<str>,
    draft: Draft,
}

/// The root is at position 0. Also returns how many schemas within each other can apply to one value.
pub fn compile<'a>(root: &'a Value<'a>, references: &'a [(&str, Value<'a>)]) -> Result<(Vec<Node>, usize)> {
    let mut compiler = Compiler::default();
    let documents: Vec<_> =
        [("", root)].into_iter().chain(references.iter().map(|(name, root)| (*name, root))).collect();
    compiler.documents(&documents).map_err(|error| {
        let path = documents
            .iter()
            .find_map(|(name, root)| Some(format!("{name}#{}", pointer(root, compiler.failed?)?)));
        match (error, path) {
            (ParseError::Invalid(problem), Some(path)) => ParseError::Invalid(format!("{path}: {problem}")),
            (error, _) => error,
        }
    })?;

    let mut measured = vec![None; compiler.nodes.len()];
    let mut heights = (0..measured.len()).map(|at| measure(&compiler.nodes, at, 0, &mut measured));
    let height = heights.try_fold(0, |max, own| own.map(|(height, _)| max.max(height)))?;

    // A validator follows all of them for each such keyword.
    let tracks = |node: &Node| node.keywords.iter().any(|(name, _)| name.starts_with("unevaluated"));
    let counts =
        compiler.nodes.iter().zip(measured).filter(|(node, _)| tracks(node)).filter_map(|(_, own)| own);
    if counts.map(|(_, count)| count).sum::<usize>() > APPLIED_MAX {
        return Err(invalid("unevaluatedProperties", "not depend on more than 100,000 schemas in all"));
    }
    Ok((compiler.nodes, height))
}

/// The depth and the number of the schemas that apply to the same value as this one.
fn measure(
    nodes: &[Node],
    at: usize,
    depth: usize,
    known: &mut [Option<(usize, usize)>],
) -> Result<(usize, usize)> {
    let (mut height, mut count) = known[at].unwrap_or((1, 1));
    // A cycle needs no mark: it is followed until the depth exceeds the limit, and fails below.
    if known[at].is_none() && depth <= SCHEMA_DEPTH {
        let keywords = nodes[at].keywords.iter().filter(|(name, _)| IN_PLACE.contains(name));
        for child in keywords.flat_map(|(_, keyword)| keyword.children()) {
            let (child_height, child_count) = measure(nodes, child, depth + 1, known)?;
            height = height.max(child_height + 1);
            count += child_count;
        }
    }

    if depth + height > SCHEMA_DEPTH + 1 {
        return Err(invalid(
            "$ref",
            "lead to a property or an item, not in a circle or through over 64 schemas",
        ));
    }
    if count > APPLIED_MAX {
        return Err(ParseError::Invalid(format!("more than {APPLIED_MAX} schemas apply to one value")));
    }

    known[at] = Some((height, count));
    Ok((height, count))
}

fn invalid(keyword: &str, rule: &str) -> ParseError {
    ParseError::Invalid(format!("'{keyword}' must {rule}"))
}

fn address(value: &Value<'_>) -> usize {
    std::ptr::from_ref(value).addr()
}

/// The JSON pointer to the value with this address.
fn pointer(from: &Value<'_>, target: usize) -> Option<String> {
    match from {
        _ if address(from) == target => Some(String::new()),
        Value::List(items) => items
            .iter()
            .enumerate()
            .find_map(|(index, item)| Some(format!("/{index}{}", pointer(item, target)?))),
        Value::Object(entries) => {
            entries.iter().find_map(|(key, value)| Some(format!("/{key}{}", pointer(value, target)?)))
        }
        _ => None,
    }
}

/// With sorted keys, and 1.0 as 1, so that equal values have equal texts.
pub fn canonical(value: &Value<'_>) -> Json {
    match value {
        Value::Bool(value) => (*value).into(),
        Value::Int(number) => (*number).into(),
        Value::Number(text) => match (text.parse::<u64>(), text.parse::<f64>().unwrap_or_default()) {
            (Ok(large), _) => large.into(),
            (_, number) if number.fract() == 0.0 && number.abs() < 2f64.powi(63) => (number as i64).into(),
            (_, number) => number.clamp(f64::MIN, f64::MAX).into(),
        },
        Value::Text(text) => (**text).into(),
        Value::List(items) => items.iter().map(canonical).collect(),
        Value::Object(entries) => entries.iter().map(|(key, value)| (&**key, canonical(value))).collect(),
        _ => Json::Null,
    }
}

/// A document and its references are compiled once each; values are known by their addresses.
#[derive(Default)]
struct Compiler<'a> {
    nodes: Vec<Node>,
    positions: BTreeMap<usize, usize>,
    /// The resources, by their URI or the name of their reference.
    resources: BTreeMap<String, Resource<'a>>,
    /// The positions of anchored nodes, by the address of their resource and the anchor's name.
    anchors: BTreeMap<(usize, &'a str), usize>,
    /// How often each dynamic anchor is declared.
    dynamic: BTreeMap<&'a str, usize>,
    /// The members of the objects that pointers have passed.
    members: BTreeMap<usize, BTreeMap<&'a str, &'a Value<'a>>>,
    /// A node, its keyword, and the URI that is yet to be resolved.
    pending: Vec<(usize, &'static str, &'a str, Resource<'a>)>,
    /// The address of the innermost schema that is invalid.
    failed: Option<usize>,
    /// How many patterns have a matcher.
    matchers: usize,
}

impl<'a> Compiler<'a> {
    fn documents(&mut self, documents: &[(&str, &'a Value<'a>)]) -> Result<()> {
        for &(name, root) in documents {
            // Confluent's default draft.
            let resource = Resource { root, base: uri::join("", name).into(), draft: Draft::V7 };
            let resource = self.enter(root, &resource)?;
            self.resources.entry(uri::join("", name)).or_insert_with(|| resource.clone());
            self.node(root, &resource, 0)?;
        }

        while let Some((position, keyword, target, resource)) = self.pending.pop() {
            let target = self.resolve(keyword, target, &resource)?;
            self.demand(position, target);
        }
        Ok(())
    }

    /// The resource to which `value` belongs.
    fn enter(&mut self, value: &'a Value<'a>, outer: &Resource<'a>) -> Result<Resource<'a>> {
        let drafts = [
            ("draft-04", Draft::V4),
            ("draft-06", Draft::V6),
            ("draft-07", Draft::V7),
            ("2019-09", Draft::V2019),
            ("2020-12", Draft::V2020),
        ];
        let named = value.get("$schema").and_then(Value::as_str).unwrap_or_default();
        let draft =
            drafts.iter().find(|(name, _)| named.contains(name)).map_or(outer.draft, |(_, draft)| *draft);
        let Some(id) = id(value, draft).filter(|id| !id.starts_with('#')) else {
            return Ok(Resource { draft, ..outer.clone() });
        };

        let base = uri::join(&outer.base, id.split('#').next().unwrap_or_default());
        if base.len() > URI_BYTES {
            return Err(invalid("$id", "be at most 1,024 bytes long"));
        }

        let resource = Resource { root: value, base: base.as_str().into(), draft };
        self.resources.entry(base).or_insert_with(|| resource.clone());
        Ok(resource)
    }

    fn resolve(&mut self, keyword: &str, target: &'a str, from: &Resource<'a>) -> Result<usize> {
        let unresolved = || ParseError::Unresolved(target.to_owned());
        let (document, fragment) = target.split_once('#').unwrap_or((target, ""));
        let mut found =
            [&*from.base, ""].into_iter().filter_map(|base| self.resources.get(&uri::join(base, document)));
        let resource = if document.is_empty() { from } else { found.next().ok_or_else(unresolved)? }.clone();

        if keyword != "$ref" && self.dynamic.get(fragment).is_some_and(|&count| count > 1) {
            return Err(invalid(keyword, "name an anchor that is declared only once"));
        }
        if let Some(&anchor) = self.anchors.get(&(address(resource.root), fragment)) {
            return Ok(anchor);
        }

        let mut value = resource.root;
        for step in uri::pointer(fragment).ok_or_else(unresolved)? {
            let next = match value {
                Value::List(items) => step.parse().ok().and_then(|index: usize| items.get(index)),
                Value::Object(entries) => {
                    let index = || entries.iter().map(|(key, value)| (&**key, value)).collect();
                    self.members.entry(address(value)).or_insert_with(index).get(&*step).copied()
                }
                _ => None,
            };
            value = next.ok_or_else(unresolved)?;
        }
        self.node(value, &resource, 0)
    }

    fn push(&mut self, types: u8, keywords: Vec<(&'static str, Keyword)>) -> usize {
        self.nodes.push(Node::new(types, keywords));
        self.nodes.len() - 1
    }

    /// Adds to a node's `allOf`.
    fn demand(&mut self, position: usize, other: usize) {
        let keywords = &mut self.nodes[position].keywords;
        match keywords.iter_mut().find(|(name, _)| *name == "allOf") {
            Some((_, Keyword::Many(parts))) => parts.push(other),
            _ => keywords.push(("allOf", Keyword::Many(vec![other]))),
        }
    }

    /// Two keywords can translate into the same one, which then needs a node of its own.
    fn put(&mut self, position: usize, name: &'static str, keyword: Keyword) {
        if self.nodes[position].keywords.iter().any(|(own, _)| *own == name) {
            let extra = self.push(types::ALL, vec![(name, keyword)]);
            self.demand(position, extra);
            return;
        }

        if name == "patternProperties"
            && let Keyword::Named(patterns) = &keyword
        {
            let evaluated = patterns.keys().take(PATTERNS_MAX - self.matchers);
            self.matchers += evaluated.len();
            self.nodes[position].matchers =
                evaluated.map(|pattern| (pattern.clone(), Matcher::default())).collect();
        }
        self.nodes[position].keywords.push((name, keyword));
    }

    fn node(&mut self, value: &'a Value<'a>, outer: &Resource<'a>, depth: usize) -> Result<usize> {
        let outcome = self.translate(value, outer, depth);
        if outcome.is_err() && self.failed.is_none() {
            self.failed = Some(address(value));
        }
        outcome
    }

    fn translate(&mut self, value: &'a Value<'a>, outer: &Resource<'a>, depth: usize) -> Result<usize> {
        if let Some(&known) = self.positions.get(&address(value)) {
            return Ok(known);
        }
        if depth > SCHEMA_DEPTH {
            return Err(ParseError::TooDeep);
        }
        if self.nodes.len() >= NODES_MAX {
            return Err(ParseError::TooManyReferences);
        }

        let position = self.push(if *value == Value::Bool(false) { 0 } else { types::ALL }, Vec::new());
        self.positions.insert(address(value), position);
        match value {
            Value::Bool(_) => return Ok(position),
            Value::Object(_) => {}
            _ => return Err(ParseError::Invalid("a schema must be an object or a boolean".into())),
        }

        let resource =
            if address(value) == address(outer.root) { outer.clone() } else { self.enter(value, outer)? };
        self.links(position, value, &resource)?;
        for name in ["definitions", "$defs"] {
            if let Some(definitions) = value.get(name) {
                self.named(name, definitions, &resource, depth)?;
            }
        }

        // Older drafts ignore all beside `$ref`.
        if resource.draft >= Draft::V2019 || value.get("$ref").is_none() {
            self.applicators(position, value, &resource, depth)?;
            self.assertions(position, value, resource.draft)?;
        }
        Ok(position)
    }

    /// Notes a schema's anchors and what it refers to.
    fn links(&mut self, position: usize, value: &'a Value<'a>, resource: &Resource<'a>) -> Result<()> {
        let text = |name| value.get(name).and_then(Value::as_str);
        let recursive = (value.get("$recursiveAnchor") == Some(&Value::Bool(true))).then_some("");
        for name in text("$dynamicAnchor").into_iter().chain(recursive) {
            *self.dynamic.entry(name).or_default() += 1;
        }

        let in_id = id(value, resource.draft).and_then(|id| Some(id.split_once('#')?.1));
        let anchors = [in_id, text("$anchor"), text("$dynamicAnchor")].into_iter().flatten();
        // Generators put a schema's location into `$id`, often a stale one.
        for name in anchors.filter(|name| !name.is_empty() && !name.starts_with('/')) {
            self.anchors.entry((address(resource.root), name)).or_insert(position);
        }

        for (name, since) in
            [("$ref", Draft::V4), ("$recursiveRef", Draft::V2019), ("$dynamicRef", Draft::V2020)]
        {
            if let Some(target) = value.get(name)
                && resource.draft >= since
            {
                let target = target.as_str().ok_or_else(|| invalid(name, "be a string"))?;
                self.pending.push((position, name, target, resource.clone()));
            }
        }
        Ok(())
    }

    fn named(
        &mut self,
        name: &str,
        value: &'a Value<'a>,
        resource: &Resource<'a>,
        depth: usize,
    ) -> Result<Keyword> {
        let Value::Object(entries) = value else { return Err(invalid(name, "be an object")) };
        let mut children = BTreeMap::new();
        for (key, child) in entries {
            let child = match child {
                Value::List(_) if name.starts_with("depend") => {
                    self.push(types::ALL, vec![("required", names(name, child)?)])
                }
                _ => self.node(child, resource, depth + 1)?,
            };
            children.insert(key.to_string(), child);
        }
        Ok(Keyword::Named(children))
    }

    /// Translates the keywords that have subschemas.
    fn applicators(
        &mut self,
        position: usize,
        value: &'a Value<'a>,
        resource: &Resource<'a>,
        depth: usize,
    ) -> Result<()> {
        let is_tuple = resource.draft < Draft::V2020 && matches!(value.get("items"), Some(Value::List(_)));
        for (name, translated, applies) in applicator_keywords(value, resource.draft, is_tuple) {
            if !applies {
                continue;
            }
            let Some(content) = value.get(name) else { continue };

            let keyword = match (translated, content) {
                ("properties" | "patternProperties" | "dependentSchemas", _) => {
                    self.named(name, content, resource, depth)?
                }
                ("allOf" | "anyOf" | "oneOf" | "prefixItems", Value::List(items))
                    if is_tuple || !items.is_empty() =>
                {
                    Keyword::Many(
                        items
                            .iter()
                            .map(|item| self.node(item, resource, depth + 1))
                            .collect::<Result<_>>()?,
                    )
                }
                ("allOf" | "anyOf" | "oneOf" | "prefixItems", _) => {
                    return Err(invalid(name, "be an array of schemas"));
                }
                _ => Keyword::One(self.node(content, resource, depth + 1)?),
            };
            if keyword != Keyword::Many(Vec::new()) || translated != "prefixItems" {
                self.put(position, translated, keyword);
            }
        }
        Ok(())
    }

    fn assertions(&mut self, position: usize, value: &'a Value<'a>, draft: Draft) -> Result<()> {
        if let Some(given) = value.get("type") {
            let rule = || invalid("type", "be null, boolean, integer, number, string, array or object");
            let set = |one: &Value<'_>| {
                types::NAMES.iter().find(|(name, _)| one.as_str() == Some(name)).ok_or_else(rule)
            };
            let all = if let Value::List(all) = given { all } else { std::slice::from_ref(given) };
            self.nodes[position].types =
                all.iter().try_fold(0, |sum, one| set(one).map(|(_, set)| sum | set))?;
        }

        let listed = value.get("enum").map(|values| match values {
            Value::List(values) => Ok(&values[..]),
            _ => Err(invalid("enum", "be an array")),
        });
        let constant = if draft >= Draft::V6 { value.get("const").map(std::slice::from_ref) } else { None };
        for values in listed.transpose()?.into_iter().chain(constant) {
            let values: BTreeMap<_, _> =
                values.iter().map(canonical).map(|one| (one.to_string(), one)).collect();
            self.nodes[position].types &= values.values().fold(0, |sum, one| sum | type_of(one));
            self.put(position, "enum", Keyword::Set(values));
        }

        if draft < Draft::V2020 && value.get("contains").is_some() {
            self.put(position, OLD_CONTAINS, Keyword::Plain(true.into()));
        }
        if let Some(required) = value.get("required") {
            self.put(position, "required", names("required", required)?);
        }

        let numbers = ["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"];
        for name in numbers.into_iter().chain(COUNTS).chain(["pattern", "format", "uniqueItems"]) {
            let Some(given) = value.get(name).map(canonical) else { continue };
            let (is_valid, rule) = match name {
                _ if given.is_boolean() && name.starts_with("exclusive") => continue,
                "minContains" | "maxContains" if draft < Draft::V2019 => continue,
                "uniqueItems" if given == false => continue,
                "uniqueItems" => (given.is_boolean(), "be a boolean"),
                "pattern" | "format" => (given.is_string(), "be a string"),
                "multipleOf" => (given.as_f64().is_some_and(|number| number > 0.0), "be a number above 0"),
                _ if COUNTS.contains(&name) => (given.is_u64(), "be a whole number from 0 up"),
                _ => (given.is_number(), "be a number"),
            };
            if !is_valid {
                return Err(invalid(name, rule));
            }

            // Draft 4 makes a bound exclusive by a flag.
            let flags = [("minimum", "exclusiveMinimum"), ("maximum", "exclusiveMaximum")];
            let flag = flags
                .iter()
                .find(|(bound, flag)| *bound == name && value.get(flag) == Some(&Value::Bool(true)));
            self.put(position, flag.map_or(name, |(_, flag)| flag), Keyword::Plain(given));
        }
        Ok(())
    }
}

fn id<'a>(value: &'a Value<'a>, draft: Draft) -> Option<&'a str> {
    value.get(if draft == Draft::V4 { "id" } else { "$id" })?.as_str()
}

fn names(keyword: &str, value: &Value<'_>) -> Result<Keyword> {
    let name = |item: &Value<'_>| item.as_str().map(|name| (name.to_owned(), name.into()));
    let names = if let Value::List(items) = value { items.iter().map(name).collect() } else { None };
    names.map(Keyword::Set).ok_or_else(|| invalid(keyword, "be an array of names"))
}

/// Each keyword that has subschemas: its name, what it is translated to, and whether it applies to `value`.
fn applicator_keywords(
    value: &Value<'_>,
    draft: Draft,
    is_tuple: bool,
) -> [(&'static str, &'static str, bool); 20] {
    let has = |name: &str| value.get(name).is_some();
    // Then only the schema itself evaluates properties and items.
    let others = ["$ref", "$dynamicRef", "$recursiveRef", "dependencies", "contains"];
    let is_alone = !IN_PLACE.into_iter().chain(others).any(has);
    let has_rest = has(if is_tuple { "additionalItems" } else { "items" });
    let same = |name, since| (name, name, draft >= since);
    [
        same("allOf", Draft::V4),
        same("anyOf", Draft::V4),
        same("oneOf", Draft::V4),
        same("not", Draft::V4),
        same("if", Draft::V7),
        same("then", Draft::V7),
        same("else", Draft::V7),
        same("properties", Draft::V4),
        same("patternProperties", Draft::V4),
        same("additionalProperties", Draft::V4),
        same("propertyNames", Draft::V6),
        ("dependencies", "dependentSchemas", true),
        ("dependentRequired", "dependentSchemas", draft >= Draft::V2019),
        same("dependentSchemas", Draft::V2019),
        same("prefixItems", Draft::V2020),
        ("items", if is_tuple { "prefixItems" } else { "items" }, true),
        ("additionalItems", "items", is_tuple),
        same("contains", Draft::V6),
        (
            "unevaluatedProperties",
            if is_alone { "additionalProperties" } else { "unevaluatedProperties" },
            draft >= Draft::V2019 && !has("additionalProperties"),
        ),
        (
            "unevaluatedItems",
            if is_alone { "items" } else { "unevaluatedItems" },
            draft >= Draft::V2019 && !has_rest,
        ),
    ]
}
