//! Whether a reader's schema accepts all that a writer's allows. It says yes only with a proof, so a changed
//! keyword that it cannot judge is incompatible. [`Policy::Lenient`] gives that up for the properties that
//! only one side declares.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::allowed::Allowed;
use super::graph::{At, Keyword, Node, types};
use crate::error::{Incompatibility, TooComplex};
use crate::limits::Steps;
use crate::options::Policy;

/// References can chain any number of schemas, and each takes stack.
const DEPTH_MAX: usize = 200;
/// How deep the property can lie that tells two branches apart.
const DISCRIMINATOR_DEPTH: usize = 4;
const LISTED_MAX: usize = 10;
/// The keywords that are only compared for equality, the types that they restrict, and their companions.
const OPAQUE: [(&str, u8, &str, &[&str]); 5] = [
    ("pattern", types::STRING, "PATTERN_CHANGED", &["pattern"]),
    ("format", types::STRING, "FORMAT_CHANGED", &["format"]),
    ("uniqueItems", types::ARRAY, "UNIQUE_ITEMS_ADDED", &["uniqueItems"]),
    ("if", types::ALL, "CONDITION_CHANGED", &["if", "then", "else"]),
    ("$ref", types::ALL, "SCHEMA_NOT_UNDERSTOOD", &["$ref"]),
];
const BOUNDS: [(&str, u8, &str); 10] = [
    ("minimum", types::NUMBER, "MINIMUM_INCREASED"),
    ("maximum", types::NUMBER, "MAXIMUM_DECREASED"),
    ("exclusiveMinimum", types::NUMBER, "EXCLUSIVE_MINIMUM_INCREASED"),
    ("exclusiveMaximum", types::NUMBER, "EXCLUSIVE_MAXIMUM_DECREASED"),
    ("minLength", types::STRING, "MIN_LENGTH_INCREASED"),
    ("maxLength", types::STRING, "MAX_LENGTH_DECREASED"),
    ("minItems", types::ARRAY, "MIN_ITEMS_INCREASED"),
    ("maxItems", types::ARRAY, "MAX_ITEMS_DECREASED"),
    ("minProperties", types::OBJECT, "MIN_PROPERTIES_INCREASED"),
    ("maxProperties", types::OBJECT, "MAX_PROPERTIES_DECREASED"),
];

type Result<T> = std::result::Result<T, TooComplex>;

pub fn incompatibilities(reader: &[Node], writer: &[Node], policy: Policy) -> Result<Vec<Incompatibility>> {
    let [reader, writer] = [reader, writer].map(|graph| At { graph, position: 0 });
    let mut check = Check { is_lenient: policy == Policy::Lenient, ..Check::default() };
    if check.are_equal(reader, writer)? {
        return Ok(Vec::new());
    }

    let mut found = Found::default();
    found.add("#", check.reads(reader, &Allowed::new([writer]))?);
    Ok(found.0)
}

/// Incompatibilities, with paths from the schema at hand.
#[derive(Clone, Default)]
struct Found(Vec<Incompatibility>);

impl Found {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn report(&mut self, kind: &'static str, step: &str, message: String) {
        self.add(step, Self(vec![Incompatibility { kind, path: String::new(), message }]));
    }

    fn add(&mut self, step: &str, inner: Self) {
        let room = LISTED_MAX - self.0.len();
        let outer = |one: Incompatibility| Incompatibility { path: format!("{step}{}", one.path), ..one };
        self.0.extend(inner.0.into_iter().take(room).map(outer));
    }
}

fn short(text: &str) -> &str {
    &text[..text.floor_char_boundary(100)]
}

#[derive(Default)]
struct Check<'a> {
    is_lenient: bool,
    steps: Steps,
    depth: usize,
    /// A pair that is being compared counts as compatible, which ends recursion.
    verdicts: BTreeMap<(At<'a>, Allowed<'a>), Found>,
    /// The compatible pairs in order. Those after a pair that fails may have relied on it.
    trail: Vec<(At<'a>, Allowed<'a>)>,
    equal: BTreeSet<(At<'a>, At<'a>)>,
}

impl<'a> Check<'a> {
    fn spend(&mut self, schemas: impl Iterator<Item = At<'a>>) -> Result<()> {
        let size = |schema: At<'a>| schema.node().keywords.iter().map(|(_, own)| own.size()).sum::<usize>();
        // Looking at a member is much cheaper than comparing a schema.
        self.steps.spend(schemas.map(|schema| 1 + size(schema) / 16).sum::<usize>().max(1))
    }

    /// Whether two schemas differ only in annotations.
    fn are_equal(&mut self, one: At<'a>, other: At<'a>) -> Result<bool> {
        let mut pending = vec![(one, other)];
        #[expect(clippy::mutable_key_type, reason = "schemas are ordered by their place, not their content")]
        let mut seen = BTreeSet::new();
        while let Some(pair @ (one, other)) = pending.pop() {
            if self.equal.contains(&pair) || !seen.insert(pair) {
                continue;
            }

            self.spend([one].into_iter())?;
            if (one.node().types, one.node().keywords.len())
                != (other.node().types, other.node().keywords.len())
            {
                return Ok(false);
            }
            for (name, _) in &one.node().keywords {
                let Some(children) = paired(one, other, name) else { return Ok(false) };
                pending.extend(children);
            }
        }

        self.equal.extend(seen);
        Ok(true)
    }

    /// Whether a part of `writer` has these keywords just as `reader` has them.
    fn has_equal(&mut self, reader: At<'a>, writer: &Allowed<'a>, names: &[&str]) -> Result<bool> {
        any(writer.each(), |part| {
            let pairs: Option<Vec<_>> = names.iter().map(|name| paired(reader, part, name)).collect();
            let Some(pairs) = pairs else { return Ok(false) };
            all(pairs.concat(), |(one, other)| self.are_equal(one, other))
        })
    }

    fn covers(&mut self, reader: At<'a>, writer: &Allowed<'a>) -> Result<bool> {
        Ok(self.reads(reader, writer)?.is_empty())
    }

    fn reads(&mut self, reader: At<'a>, writer: &Allowed<'a>) -> Result<Found> {
        self.steps.spend(1 + writer.parts.len())?;
        let pair = (reader, writer.clone());
        if writer.types == 0 || reader.is_true() {
            return Ok(Found::default());
        }
        if let Some(known) = self.verdicts.get(&pair) {
            return Ok(known.clone());
        }
        if self.depth >= DEPTH_MAX {
            return Err(TooComplex);
        }
        self.spend(writer.each().chain([reader]))?;

        let mark = self.trail.len();
        self.trail.push(pair.clone());
        self.verdicts.insert(pair.clone(), Found::default());

        self.depth += 1;
        let mut found = self.keywords(reader, writer)?;
        // Each of the writer's values satisfies some branch, so a proof for every branch is one for all
        // values.
        if !found.is_empty()
            && let Some(branches) = writer.undecided()
        {
            found = Found::default();
            for branch in branches {
                found.add("", self.reads(reader, &writer.and([branch]))?);
            }
        }
        self.depth -= 1;

        if !found.is_empty() {
            for relied in self.trail.drain(mark..) {
                self.verdicts.remove(&relied);
            }
            // A failure is kept, so its memory counts.
            self.steps.spend(found.0.iter().map(|one| 1 + one.path.len() / 128).sum())?;
            self.verdicts.insert(pair, found.clone());
        }
        Ok(found)
    }

    fn keywords(&mut self, reader: At<'a>, writer: &Allowed<'a>) -> Result<Found> {
        let mut found = Found::default();
        if writer.types & !reader.node().types != 0 {
            let [read, written] = [reader.node().types, writer.types].map(|set| types::names(set).join(", "));
            let kind = if writer.types & reader.node().types == 0 { "TYPE_CHANGED" } else { "TYPE_NARROWED" };
            found.report(kind, "", format!("the reader accepts [{read}], and the writer allows [{written}]"));
            return Ok(found);
        }

        let is_simple =
            |name: &str| ["properties", "additionalProperties", "required", "items", "allOf"].contains(&name);
        if !reader.node().keywords.iter().all(|(name, _)| is_simple(name))
            && any(writer.each(), |part| self.are_equal(reader, part))?
        {
            return Ok(found);
        }

        self.assertions(reader, writer, &mut found)?;
        for part in reader.many("allOf") {
            found.add("", self.reads(part, writer)?);
        }
        self.choices(reader, writer, &mut found)?;
        if writer.types & types::OBJECT != 0 {
            self.properties(reader, writer, &mut found)?;
            self.object(reader, writer, &mut found)?;
        }
        if writer.types & types::ARRAY != 0 {
            self.items(reader, writer, &mut found)?;
        }
        Ok(found)
    }

    fn assertions(&mut self, reader: At<'a>, writer: &Allowed<'a>, found: &mut Found) -> Result<()> {
        if let Some(accepted) = reader.set("enum") {
            let lacking =
                writer.values().map(|all| all.into_keys().find(|text| !accepted.contains_key(*text)));
            if let Some(value) = lacking.unwrap_or(Some("other values")) {
                found.report("ENUM_ARRAY_NARROWED", "/enum", format!("the writer allows {}", short(value)));
            }
        }

        for (name, kind, error) in BOUNDS {
            if let Some(bound) = reader.plain(name).and_then(Json::as_number)
                && writer.types & kind != 0
                && !writer.keeps(name, kind, bound)
            {
                found.report(error, &format!("/{name}"), format!("the writer does not keep {name} {bound}"));
            }
        }

        if let Some(divisor) = reader.plain("multipleOf")
            && writer.types & types::NUMBER != 0
        {
            let one = (writer.types & types::NUMBER == types::INTEGER).then_some(Json::from(1));
            let mut factors = writer.each().filter_map(|part| part.plain("multipleOf")).chain(one.as_ref());
            // `compile` has rejected a divisor of 0.
            if !factors.any(|own| {
                own == divisor || own.as_u64().zip(divisor.as_u64()).is_some_and(|(own, by)| own % by == 0)
            }) {
                let message = format!("the writer allows numbers that are no multiples of {divisor}");
                found.report("MULTIPLE_OF_CHANGED", "/multipleOf", message);
            }
        }

        let unjudged =
            |name| format!("the writer lacks the same '{name}', and only equal ones can be compared");
        for (name, kind, error, together) in OPAQUE {
            if reader.get(name).is_some()
                && writer.types & kind != 0
                && !self.has_equal(reader, writer, together)?
            {
                found.report(error, &format!("/{name}"), unjudged(name));
            }
        }

        if let Some(wanted) = reader.one("contains")
            && writer.types & types::ARRAY != 0
        {
            let count = |at: At<'_>, name, default| at.plain(name).and_then(Json::as_u64).unwrap_or(default);
            let within = writer.each().filter(|&part| {
                count(part, "minContains", 1) >= count(reader, "minContains", 1)
                    && count(part, "maxContains", u64::MAX) <= count(reader, "maxContains", u64::MAX)
            });
            if !any(within.filter_map(|part| part.one("contains")), |own| self.are_equal(wanted, own))? {
                found.report("CONTAINS_CHANGED", "/contains", unjudged("contains"));
            }
        }

        for (name, kind) in [("unevaluatedProperties", types::OBJECT), ("unevaluatedItems", types::ARRAY)] {
            if reader.one(name).is_some_and(|rest| !rest.is_true()) && writer.types & kind != 0 {
                let message =
                    format!("a changed schema with '{name}' beside other subschemas cannot be compared");
                found.report("UNEVALUATED_CHANGED", &format!("/{name}"), message);
            }
        }
        Ok(())
    }

    fn choices(&mut self, reader: At<'a>, writer: &Allowed<'a>, found: &mut Found) -> Result<()> {
        if let Some(forbidden) = reader.one("not")
            && !self.avoids(writer, forbidden)?
        {
            found.report("NOT_TYPE_EXTENDED", "/not", "the writer may allow what the reader forbids".into());
        }

        for name in ["anyOf", "oneOf"] {
            let branches = reader.many(name).enumerate();
            let kinds = types::NAMES.iter().filter(|(_, kind)| *kind != types::INTEGER && branches.len() > 0);
            for some in kinds.map(|(_, kind)| writer.only(*kind)).filter(|some| some.types != 0) {
                let mut is_covered = false;
                let has_match = any(branches.clone(), |(index, branch)| {
                    let mut others = branches.clone().filter(|(other, _)| name == "oneOf" && *other != index);
                    let covers = self.covers(branch, &some)?;
                    is_covered |= covers;
                    Ok(covers
                        && (name == "anyOf" || all(&mut others, |(_, other)| self.avoids(&some, other))?))
                })?;

                if !has_match {
                    let kind = types::names(some.types).concat();
                    let message = if is_covered {
                        format!(
                            "a writer's {kind} may match several branches; use anyOf, or a required constant"
                        )
                    } else {
                        format!("no branch accepts every {kind} that the writer allows")
                    };
                    found.report("SUM_TYPE_NARROWED", &format!("/{name}"), message);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Whether none of the writer's values satisfies `schema`.
    fn avoids(&mut self, writer: &Allowed<'a>, schema: At<'a>) -> Result<bool> {
        let other = Allowed::new([schema]);
        if self.are_disjoint(writer, &other, 0)? {
            return Ok(true);
        }
        // If all that `schema` allows satisfies a schema that the writer excludes, the writer avoids both.
        any(writer.excluded(), |excluded| self.covers(excluded, &other.only(writer.types)))
    }

    fn are_disjoint(&mut self, one: &Allowed<'a>, other: &Allowed<'a>, depth: usize) -> Result<bool> {
        let both = one.and(other.each()).only(other.types);
        self.spend(both.each())?;
        if both.types == 0 || both.values().is_some_and(|values| values.is_empty()) {
            return Ok(true);
        }
        if depth >= DISCRIMINATOR_DEPTH {
            return Ok(false);
        }

        if both.types == types::OBJECT {
            for name in both.required() {
                if self.are_disjoint(&one.property(name), &other.property(name), depth + 1)? {
                    return Ok(true);
                }
            }
        }

        let Some(branches) = other.undecided() else { return Ok(false) };
        all(branches, |branch| self.are_disjoint(one, &other.and([branch]), depth + 1))
    }

    fn properties(&mut self, reader: At<'a>, writer: &Allowed<'a>, found: &mut Found) -> Result<()> {
        let declared = writer.declared();
        let patterns: usize = writer.each().map(|part| part.named("patternProperties").count()).sum();
        let names = declared.len() + reader.named("properties").count();
        self.steps.spend(names * (patterns + reader.named("patternProperties").count()) / 4)?;

        for (name, schema) in reader.named("properties") {
            let step = format!("/properties/{}", short(name));
            let may_have_pattern = || {
                writer.each().any(|part| {
                    part.named("patternProperties")
                        .any(|(pattern, _)| part.matches(pattern, name) != Some(false))
                })
            };
            if declared.contains(name) || (!self.is_lenient && may_have_pattern()) {
                found.add(&step, self.reads(schema, &writer.property(name))?);
            } else if !self.is_lenient && !self.covers(schema, &writer.property(name))? {
                let message = format!(
                    "the writer does not declare '{}', and its additionalProperties allows values that the reader \
                     rejects there. Use \"additionalProperties\": false from the first version on, or \
                     compatibilityPolicy LENIENT",
                    short(name)
                );
                found.report("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", &step, message);
            }
        }

        for (pattern, schema) in reader.named("patternProperties") {
            let mut written: Vec<_> =
                writer.each().filter_map(|part| part.member("patternProperties", pattern)).collect();

            // The writer's own schema for this pattern binds every name that matches it. Without one, such a
            // name may be a declared property, match any other pattern, or be additional. Each case needs a
            // proof.
            let cases = if written.is_empty() {
                written.extend(
                    writer.each().flat_map(|part| part.named("patternProperties")).map(|(_, own)| own),
                );
                let matching = declared
                    .iter()
                    .filter(|name| reader.matches(pattern, name) != Some(false))
                    .map(|name| writer.property(name));
                let others =
                    written.into_iter().map(|own| Allowed::new([own])).chain([writer.undeclared(|_| true)]);
                if self.is_lenient { matching.collect() } else { matching.chain(others).collect() }
            } else {
                vec![Allowed::new(written)]
            };
            for case in cases {
                found.add(&format!("/patternProperties/{}", short(pattern)), self.reads(schema, &case)?);
            }
        }

        self.additional_properties(reader, writer, found)
    }

    fn additional_properties(
        &mut self,
        reader: At<'a>,
        writer: &Allowed<'a>,
        found: &mut Found,
    ) -> Result<()> {
        if self.is_lenient {
            return Ok(());
        }
        let Some(rest) = reader.one("additionalProperties") else {
            return Ok(());
        };

        let is_additional = |name: &&str| {
            reader.member("properties", name).is_none()
                && reader
                    .named("patternProperties")
                    .all(|(pattern, _)| reader.matches(pattern, name) != Some(true))
        };
        for name in writer.declared().into_iter().filter(is_additional) {
            if !self.covers(rest, &writer.property(name))? {
                let message =
                    format!("the reader lacks '{}', and its additionalProperties rejects it", short(name));
                found.report(
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    &format!("/properties/{}", short(name)),
                    message,
                );
            }
        }

        if !self.covers(
            rest,
            &writer.undeclared(|pattern| reader.member("patternProperties", pattern).is_some()),
        )? {
            let message = "the writer allows further properties that the reader rejects".into();
            found.report("ADDITIONAL_PROPERTIES_NARROWED", "/additionalProperties", message);
        }
        Ok(())
    }

    fn object(&mut self, reader: At<'a>, writer: &Allowed<'a>, found: &mut Found) -> Result<()> {
        let required = writer.required();
        for name in reader.set("required").into_iter().flat_map(BTreeMap::keys) {
            if !required.contains(&**name) {
                let message =
                    format!("only the reader requires '{}'; a default does not change that", short(name));
                found.report("REQUIRED_ATTRIBUTE_ADDED", "/required", message);
            }
        }

        for (name, schema) in reader.named("dependentSchemas") {
            let written = writer.each().filter_map(|part| part.member("dependentSchemas", name));
            if writer.property(name).types != 0 {
                let step = format!("/dependentSchemas/{}", short(name));
                found.add(&step, self.reads(schema, &writer.and(written).only(types::OBJECT))?);
            }
        }

        if let Some(schema) = reader.one("propertyNames") {
            let names = Allowed::new(writer.each().filter_map(|part| part.one("propertyNames")));
            found.add("/propertyNames", self.reads(schema, &names.only(types::STRING))?);
        }
        Ok(())
    }

    fn items(&mut self, reader: At<'a>, writer: &Allowed<'a>, found: &mut Found) -> Result<()> {
        let mut first = reader.many("prefixItems");
        let listed = writer.each().map(|part| part.many("prefixItems").len()).fold(first.len(), usize::max);
        let most =
            writer.each().filter_map(|part| part.plain("maxItems")?.as_u64()).min().unwrap_or(u64::MAX);

        // The last index stands for all further ones.
        for index in (0..=listed).take_while(|&index| (index as u64) < most) {
            if let Some(schema) = first.next().or_else(|| reader.one("items")) {
                let step = if index < listed { format!("/items/{index}") } else { "/items".into() };
                found.add(&step, self.reads(schema, &writer.item(index))?);
            }
        }
        Ok(())
    }
}

/// The subschemas of a keyword side by side; `None` if it differs otherwise.
fn paired<'a>(one: At<'a>, other: At<'a>, name: &str) -> Option<Vec<(At<'a>, At<'a>)>> {
    let children =
        |at: At<'a>| at.get(name).into_iter().flat_map(Keyword::children).map(move |child| at.at(child));
    let is_like = match (one.get(name), other.get(name)) {
        (Some(one), Some(other)) => one.is_like(other),
        (one, other) => one.is_none() && other.is_none(),
    };
    is_like.then(|| children(one).zip(children(other)).collect())
}

fn any<T>(items: impl IntoIterator<Item = T>, holds: impl FnMut(T) -> Result<bool>) -> Result<bool> {
    items.into_iter().map(holds).find(|outcome| *outcome != Ok(false)).unwrap_or(Ok(false))
}

fn all<T>(items: impl IntoIterator<Item = T>, holds: impl FnMut(T) -> Result<bool>) -> Result<bool> {
    items.into_iter().map(holds).find(|outcome| *outcome != Ok(true)).unwrap_or(Ok(true))
}
