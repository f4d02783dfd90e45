//! A schema's text, as Java prints it: a named type is defined where it is first used.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::model::{Field, Kind, PRIMITIVES, Properties, Type, Types, split_name};
use super::parse::java_double;
use crate::error::ParseError;
use crate::limits::SCHEMA_DEPTH;
use crate::value::Value;

type Entries<'a> = Vec<(Cow<'a, str>, Value<'a>)>;

/// The normal form also sorts aliases and the keys of properties and defaults.
pub fn print(types: &Types, normalize: bool) -> Result<String, ParseError> {
    let mut printer = Printer { types, normalize, defined: types.referenced.clone() };
    Ok(printer.any(&types.root, "", 0)?.to_string())
}

/// The text that also defines the types of the schema's references.
pub fn print_resolved(types: &Types, normalize: bool) -> Result<String, ParseError> {
    let mut printer = Printer { types, normalize, defined: BTreeSet::new() };
    Ok(printer.any(&types.root, "", 0)?.to_string())
}

struct Printer<'a> {
    types: &'a Types,
    normalize: bool,
    defined: BTreeSet<usize>,
}

fn text(text: &str) -> Value<'_> {
    Value::Text(text.into())
}

/// The shortest spelling of a full name within a namespace.
fn relative<'a>(full: &'a str, within: &str) -> &'a str {
    let (space, name) = split_name(full);
    let is_keyword = PRIMITIVES.iter().any(|(keyword, _)| *keyword == name)
        || ["record", "enum", "array", "map", "union", "fixed"].contains(&name);
    if space == within && !is_keyword { name } else { full }
}

fn sort_keys(value: &mut Value<'_>) {
    match value {
        Value::List(items) => items.iter_mut().for_each(sort_keys),
        Value::Object(entries) => {
            entries.sort_by(|one, other| one.0.cmp(&other.0));
            entries.iter_mut().for_each(|(_, value)| sort_keys(value));
        }
        _ => {}
    }
}

impl<'a> Printer<'a> {
    fn any(&mut self, of: &'a Type, within: &str, depth: usize) -> Result<Value<'a>, ParseError> {
        // Names that are used before their definitions can nest deeper here than in the source.
        if depth > SCHEMA_DEPTH {
            return Err(ParseError::TooDeep);
        }

        let is_defined = if let Kind::Named(index) = of.kind { !self.defined.insert(index) } else { false };
        let of = self.types.resolve(of);
        if is_defined {
            return Ok(text(relative(of.full_name(), within)));
        }

        let is_error = matches!(of.kind, Kind::Record { is_error: true, .. }) && !self.normalize;
        let mut entries: Entries<'a> =
            vec![("type".into(), text(if is_error { "error" } else { of.keyword() }))];
        let mut put = |key: &'static str, value| entries.push((key.into(), value));
        let (space, name) = split_name(of.full_name());
        if let Some(named) = &of.name {
            put("name", text(name));
            if space != within {
                put("namespace", text(space));
            }
            if let Some(doc) = named.notes.doc.as_deref().filter(|doc| !(self.normalize && doc.is_empty())) {
                put("doc", text(doc));
            }
        }

        match &of.kind {
            Kind::Union(branches) => {
                let branches = branches.iter().map(|branch| self.any(branch, within, depth + 1));
                return branches.collect::<Result<_, _>>().map(Value::List);
            }
            Kind::Array(items) => put("items", self.any(items, within, depth + 1)?),
            Kind::Map(values) => put("values", self.any(values, within, depth + 1)?),
            Kind::Record { fields, .. } => {
                let fields = fields.iter().map(|field| self.field(field, space, depth + 1));
                put("fields", Value::List(fields.collect::<Result<_, _>>()?));
            }
            Kind::Enum { symbols, default, .. } => {
                put("symbols", Value::List(symbols.iter().map(|symbol| text(symbol)).collect()));
                if let Some(default) = default {
                    put("default", text(default));
                }
            }
            Kind::Fixed(size) => put("size", Value::Int(*size as i64)),
            _ if of.properties.is_empty() => return Ok(text(of.keyword())),
            _ => {}
        }

        entries.extend(self.properties(&of.properties));
        let aliases = of.name.iter().flat_map(|named| &named.notes.aliases);
        entries.extend(self.aliases(aliases, |alias| relative(alias, space)));
        Ok(Value::Object(entries))
    }

    fn field(&mut self, field: &'a Field, within: &str, depth: usize) -> Result<Value<'a>, ParseError> {
        let default = field.default.clone().map(|default| match (&field.of.kind, default) {
            (Kind::Float | Kind::Double, Value::Int(number)) if self.normalize => java_double(number as f64),
            (_, mut default) if self.normalize => {
                sort_keys(&mut default);
                default
            }
            (_, default) => default,
        });

        let known = [
            ("name", Some(text(&field.name))),
            ("type", Some(self.any(&field.of, within, depth)?)),
            ("doc", field.notes.doc.as_deref().map(text)),
            ("default", default),
            ("order", field.order.map(text)),
        ];
        let known = known.into_iter().filter_map(|(key, value)| Some((key.into(), value?)));
        let aliases = self.aliases(field.notes.aliases.iter(), |alias| alias);
        Ok(Value::Object(known.chain(aliases).chain(self.properties(&field.properties)).collect()))
    }

    fn properties(&self, properties: &'a Properties) -> Entries<'a> {
        let mut entries: Entries<'a> = properties.clone();
        if self.normalize {
            // Confluent puts those of a logical type first.
            let rank =
                |key: &str| ["scale", "precision", "logicalType"].iter().position(|first| *first == key);
            entries.sort_by(|(one, _), (other, _)| rank(other).cmp(&rank(one)).then(one.cmp(other)));
            entries.iter_mut().for_each(|(_, value)| sort_keys(value));
        }
        entries
    }

    fn aliases(
        &self,
        aliases: impl Iterator<Item = &'a String>,
        spell: impl Fn(&'a str) -> &'a str,
    ) -> Option<(Cow<'a, str>, Value<'a>)> {
        let mut aliases: Vec<&String> = aliases.collect();
        if self.normalize {
            aliases.sort();
        }
        let spelled: Vec<_> = aliases.into_iter().map(|alias| text(spell(alias))).collect();
        (!spelled.is_empty()).then(|| ("aliases".into(), Value::List(spelled)))
    }
}
