//! From a schema's JSON to its types.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::model::{Field, Kind, Logical, Name, Notes, PRIMITIVES, Properties, Type, Types, split_name};
use crate::error::{JsonError, ParseError};
use crate::json_text;
use crate::limits::{REFERENCED_BYTES, SCHEMA_DEPTH, Steps};
use crate::options::{Referenced, Strictness};
use crate::value::Value;

type Json = Value<'static>;

/// A record takes three levels of JSON.
const JSON_DEPTH: usize = 4 * SCHEMA_DEPTH;
/// Printing a decimal takes quadratic time, so a longer one stays bytes.
const MAX_PRECISION: i64 = 1_000;
const TYPE_KEYS: [&str; 10] =
    ["doc", "fields", "items", "name", "namespace", "size", "symbols", "values", "type", "aliases"];
const FIELD_KEYS: [&str; 6] = ["default", "doc", "name", "order", "type", "aliases"];

pub fn parse(text: &str, references: &[Referenced<'_>], strictness: Strictness) -> Result<Types, ParseError> {
    let mut parser = Parser::default();
    let mut referenced = BTreeSet::new();
    for reference in references {
        if let Kind::Named(index) = parser.document(reference.text)?.kind {
            referenced.insert(index);
        }
    }

    let first_own = parser.named.len();
    parser.is_strict = strictness == Strictness::Strict;
    let root = parser.document(text)?;
    if let Some((name, _)) = parser.indexes.iter().find(|(_, index)| parser.named[**index].is_none()) {
        return Err(ParseError::Unresolved(name.clone()));
    }

    // Every name is defined by now, so `flatten` shifts no index.
    let types = Types { root, named: parser.named.into_iter().flatten().collect(), referenced };
    if parser.is_strict {
        check_defaults(&types, first_own)?;
    }
    Ok(types)
}

#[derive(Default)]
struct Parser {
    /// `None` until a name's definition has ended; it can be used before that.
    named: Vec<Option<Type>>,
    indexes: BTreeMap<String, usize>,
    is_strict: bool,
    /// Each full name repeats its namespace, so together they can far exceed the text.
    name_bytes: usize,
}

fn invalid<T>(message: impl Into<String>) -> Result<T, ParseError> {
    Err(ParseError::Invalid(message.into()))
}

fn text<'a>(json: &'a Json, key: &str) -> Option<&'a str> {
    json.get(key)?.as_str()
}

fn required<'a>(json: &'a Json, key: &str, owner: &str) -> Result<&'a Json, ParseError> {
    json.get(key).map_or_else(|| invalid(format!("{owner} has no \"{key}\"")), Ok)
}

fn list<'a>(json: &'a Json, key: &str, owner: &str) -> Result<&'a [Json], ParseError> {
    match required(json, key, owner)? {
        Value::List(items) => Ok(items),
        _ => invalid(format!("the \"{key}\" of {owner} are not an array")),
    }
}

fn strings(json: &Json, key: &str, owner: &str) -> Result<Vec<String>, ParseError> {
    let all = list(json, key, owner)?.iter().map(|item| item.as_str().map(str::to_owned));
    all.collect::<Option<_>>()
        .map_or_else(|| invalid(format!("the \"{key}\" of {owner} are not strings")), Ok)
}

fn positions<'a>(
    names: impl Iterator<Item = &'a String>,
    owner: &str,
) -> Result<BTreeMap<String, usize>, ParseError> {
    let mut positions = BTreeMap::new();
    for (position, name) in names.enumerate() {
        if positions.insert(name.clone(), position).is_some() {
            return invalid(format!("{owner} has '{name}' twice"));
        }
    }
    Ok(positions)
}

fn properties(json: &Json, is_reserved: impl Fn(&str) -> bool) -> Properties {
    let Value::Object(entries) = json else { return Vec::new() };
    entries.iter().filter(|(key, _)| !is_reserved(key)).cloned().collect()
}

fn primitive(name: &str) -> Option<Kind> {
    PRIMITIVES.into_iter().find(|(known, _)| *known == name).map(|(_, kind)| kind)
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<Type, ParseError> {
        let json = json_text::parse(text, JSON_DEPTH, true).map_err(|error| match error {
            JsonError::TooDeep(_) => ParseError::TooDeep,
            error => error.into(),
        })?;
        self.any(&as_jackson(json), "", 0)
    }

    fn any(&mut self, json: &Json, space: &str, depth: usize) -> Result<Type, ParseError> {
        match json {
            _ if depth > SCHEMA_DEPTH => Err(ParseError::TooDeep),
            Value::Text(name) => self.find(name, space).map(Type::of),
            Value::List(branches) => self.union(branches, space, depth),
            Value::Object(_) => self.object(json, space, depth),
            _ => invalid(format!("{json} is not a type")),
        }
    }

    fn find(&mut self, name: &str, space: &str) -> Result<Kind, ParseError> {
        if let Some(kind) = primitive(name) {
            return Ok(kind);
        }

        let full = if name.contains('.') { name.to_owned() } else { self.qualify(name, space)? };
        let defined =
            |name: &str| self.indexes.get(name).copied().filter(|&index| self.named[index].is_some());
        Ok(Kind::Named(defined(&full).or_else(|| defined(name)).unwrap_or_else(|| self.index(full))))
    }

    fn index(&mut self, full: String) -> usize {
        *self.indexes.entry(full).or_insert_with(|| {
            self.named.push(None);
            self.named.len() - 1
        })
    }

    fn qualify(&mut self, name: &str, space: &str) -> Result<String, ParseError> {
        let (space, name) = name.rsplit_once('.').unwrap_or((space, name));
        self.name_bytes += space.len() + name.len();
        if self.name_bytes > 2 * REFERENCED_BYTES {
            return invalid("the full names are longer than 16 MiB");
        }

        Ok(if space.is_empty() { name.to_owned() } else { format!("{space}.{name}") })
    }

    fn check_name(&self, name: &str) -> Result<(), ParseError> {
        let is_valid = name.starts_with(|first: char| first.is_alphabetic() || first == '_')
            && name.chars().all(|character| character.is_alphanumeric() || character == '_');
        if self.is_strict && !is_valid {
            return invalid(format!("'{name}' is not a name: use letters, '_', and digits after the first"));
        }
        Ok(())
    }

    fn union(&mut self, json: &[Json], space: &str, depth: usize) -> Result<Type, ParseError> {
        let mut branches = Vec::with_capacity(json.len());
        let mut seen = BTreeSet::new();
        for json in json {
            let branch = self.any(json, space, depth + 1)?;
            let index = match branch.kind {
                Kind::Union(_) => return invalid("a union cannot hold a union"),
                Kind::Named(index) => Some(index),
                _ => None,
            };
            if !seen.insert((branch.keyword(), index)) {
                return invalid(format!("a union has the type {json} twice"));
            }
            branches.push(branch);
        }
        Ok(Type::of(Kind::Union(branches)))
    }

    fn object(&mut self, json: &Json, space: &str, depth: usize) -> Result<Type, ParseError> {
        let keyword = required(json, "type", "a type")?;
        let mut child = |key, owner| self.any(required(json, key, owner)?, space, depth + 1).map(Box::new);
        let kind = match keyword.as_str().unwrap_or_default() {
            "array" => Kind::Array(child("items", "an array")?),
            "map" => Kind::Map(child("values", "a map")?),
            keyword @ ("record" | "error" | "enum" | "fixed") => {
                return self.definition(keyword, json, space, depth);
            }
            other => match primitive(other) {
                Some(kind) => kind,
                None => {
                    return invalid(format!(
                        "\"type\" is {keyword}: not a primitive, record, enum, array, map or fixed"
                    ));
                }
            },
        };
        Ok(annotated(kind, json))
    }

    fn definition(
        &mut self,
        keyword: &str,
        json: &Json,
        space: &str,
        depth: usize,
    ) -> Result<Type, ParseError> {
        let Some(name) = text(json, "name") else { return invalid(format!("a {keyword} has no \"name\"")) };
        let full = self.qualify(name, text(json, "namespace").unwrap_or(space))?;
        full.split('.').try_for_each(|part| self.check_name(part))?;
        if primitive(&full).is_some() {
            return invalid(format!("'{full}' is the name of a primitive type"));
        }

        let space = split_name(&full).0;
        let kind = match keyword {
            "enum" => self.symbols(json, &full)?,
            "fixed" => match json.get("size") {
                // The bound is the length of Java's largest array.
                Some(Value::Int(size @ 0..=0x7fff_fff7)) => Kind::Fixed(*size as usize),
                _ => return invalid(format!("{full} has no valid \"size\"")),
            },
            _ => {
                let fields =
                    list(json, "fields", &full)?.iter().map(|field| self.field(field, &full, space, depth));
                let mut fields: Vec<Field> = fields.collect::<Result<_, _>>()?;
                fields.shrink_to_fit();
                let positions = positions(fields.iter().map(|field| &field.name), &full)?;
                Kind::Record { fields, positions, is_error: keyword == "error" }
            }
        };
        let notes = notes(json, &full, |alias| {
            self.check_name(split_name(&alias).1)?;
            self.qualify(&alias, space)
        })?;

        let index = self.index(full.clone());
        let defined = Type { name: Some(Box::new(Name { full, notes })), ..annotated(kind, json) };
        match &self.named[index] {
            None => self.named[index] = Some(defined),
            Some(earlier) if *earlier == defined => {}
            Some(earlier) => return invalid(format!("{} has two definitions", earlier.full_name())),
        }
        Ok(Type::of(Kind::Named(index)))
    }

    fn symbols(&self, json: &Json, owner: &str) -> Result<Kind, ParseError> {
        let symbols = strings(json, "symbols", owner)?;
        symbols.iter().try_for_each(|symbol| self.check_name(symbol))?;
        let positions = positions(symbols.iter(), owner)?;
        let default = text(json, "default");
        if default.is_some_and(|default| !positions.contains_key(default)) {
            return invalid(format!("the default of {owner} is none of its symbols"));
        }
        Ok(Kind::Enum { symbols, positions, default: default.map(str::to_owned) })
    }

    fn field(&mut self, json: &Json, record: &str, space: &str, depth: usize) -> Result<Field, ParseError> {
        let Some(name) = text(json, "name") else {
            return invalid(format!("a field of {record} has no \"name\""));
        };
        self.check_name(name)?;
        let of = self.any(required(json, "type", name)?, space, depth + 1)?;

        let order = match json.get("order").map(|order| order.as_str().map(str::to_lowercase)) {
            None => None,
            Some(order) => match order.as_deref() {
                Some("ascending") => None,
                Some("descending") => Some("descending"),
                Some("ignore") => Some("ignore"),
                _ => {
                    return invalid(format!(
                        "the \"order\" of {name} is not ascending, descending or ignore"
                    ));
                }
            },
        };

        let default = json.get("default").map(|default| match (&of.kind, default) {
            (Kind::Float | Kind::Double, Value::Text(text)) => {
                text.trim().parse().map_or_else(|_| default.clone(), java_double)
            }
            _ => default.clone(),
        });
        let properties = properties(json, |key| FIELD_KEYS.contains(&key));
        Ok(Field { name: name.to_owned(), of, default, order, notes: notes(json, name, Ok)?, properties })
    }
}

fn notes(
    json: &Json,
    owner: &str,
    qualify: impl FnMut(String) -> Result<String, ParseError>,
) -> Result<Notes, ParseError> {
    let given = if json.get("aliases").is_some() { strings(json, "aliases", owner)? } else { Vec::new() };
    let mut aliases: Vec<String> = given.into_iter().map(qualify).collect::<Result<_, _>>()?;
    let mut seen = BTreeSet::new();
    aliases.retain(|alias| seen.insert(alias.clone()));
    Ok(Notes { doc: text(json, "doc").map(str::to_owned), aliases })
}

fn annotated(kind: Kind, json: &Json) -> Type {
    let is_enum = matches!(kind, Kind::Enum { .. });
    let properties = properties(json, |key| TYPE_KEYS.contains(&key) || (is_enum && key == "default"));
    Type { logical: logical(&kind, json).or_else(|| connect_type(&kind, json)), kind, properties, name: None }
}

/// The logical type that `json` names. The specification says to ignore an invalid one.
fn logical(kind: &Kind, json: &Json) -> Option<Logical> {
    let name = text(json, "logicalType")?;
    let timestamp = |per_second| Logical::Timestamp { per_second, utc: !name.starts_with("local-") };
    Some(match (kind, name) {
        (Kind::Bytes | Kind::Fixed(_), "decimal") => {
            let &Value::Int(precision) = json.get("precision")? else { return None };
            let &Value::Int(scale) = json.get("scale").unwrap_or(&Value::Int(0)) else { return None };

            let most = match kind {
                Kind::Fixed(size) => (((8.0 * *size as f64 - 1.0) * 2f64.log10()) as i64).min(MAX_PRECISION),
                _ => MAX_PRECISION,
            };
            let is_valid = (1..=most).contains(&precision) && (0..=precision).contains(&scale);
            if !is_valid {
                return None;
            }
            Logical::Decimal { precision: precision as u32, scale: scale as u32 }
        }
        (Kind::Fixed(16), "uuid") => Logical::Uuid,
        (Kind::Int, "date") => Logical::Date,
        (Kind::Int, "time-millis") => Logical::Time { per_second: 1_000 },
        (Kind::Long, "time-micros") => Logical::Time { per_second: 1_000_000 },
        (Kind::Long, "timestamp-millis" | "local-timestamp-millis") => timestamp(1_000),
        (Kind::Long, "timestamp-micros" | "local-timestamp-micros") => timestamp(1_000_000),
        (Kind::Long, "timestamp-nanos" | "local-timestamp-nanos") => timestamp(1_000_000_000),
        _ => return None,
    })
}

/// The types of Debezium and Kafka Connect that come without a logical type.
fn connect_type(kind: &Kind, json: &Json) -> Option<Logical> {
    // Debezium uses these for columns without a time zone.
    let local = |per_second| Logical::Timestamp { per_second, utc: false };
    Some(match (kind, text(json, "connect.name")?) {
        (Kind::Int, "io.debezium.time.Date" | "org.apache.kafka.connect.data.Date") => Logical::Date,
        (Kind::Int, "io.debezium.time.Time" | "org.apache.kafka.connect.data.Time") => {
            Logical::Time { per_second: 1_000 }
        }
        (Kind::Long, "io.debezium.time.MicroTime") => Logical::Time { per_second: 1_000_000 },
        (Kind::Long, "io.debezium.time.NanoTime") => Logical::Time { per_second: 1_000_000_000 },
        (Kind::Long, "io.debezium.time.Timestamp") => local(1_000),
        (Kind::Long, "io.debezium.time.MicroTimestamp") => local(1_000_000),
        (Kind::Long, "io.debezium.time.NanoTimestamp") => local(1_000_000_000),
        (Kind::Long, "org.apache.kafka.connect.data.Timestamp") => {
            Logical::Timestamp { per_second: 1_000, utc: true }
        }
        (Kind::Record { fields, .. }, "io.debezium.data.VariableScaleDecimal")
            if fields
                .iter()
                .map(|field| (&field.of.kind, field.of.logical))
                .eq([(&Kind::Int, None), (&Kind::Bytes, None)]) =>
        {
            Logical::VariableDecimal
        }
        _ => return None,
    })
}

/// As Java holds JSON: a repeated key keeps its first position and its last value, and fractions are doubles.
fn as_jackson(json: Value<'_>) -> Json {
    match json {
        Value::Bool(value) => Value::Bool(value),
        Value::Int(value) => Value::Int(value),
        Value::Number(text) if text.contains(['.', 'e', 'E']) => {
            java_double(text.parse().unwrap_or(f64::NAN))
        }
        Value::Number(text) => Value::Number(text.into_owned().into()),
        Value::Text(text) => Value::Text(text.into_owned().into()),
        Value::List(items) => Value::List(items.into_iter().map(as_jackson).collect()),
        Value::Object(given) => {
            let mut entries = Properties::new();
            let mut positions = BTreeMap::new();
            for (key, value) in given {
                let position = *positions.entry(key).or_insert_with_key(|key: &Cow<'_, str>| {
                    entries.push((key.to_string().into(), Value::Null));
                    entries.len() - 1
                });
                entries[position].1 = as_jackson(value);
            }
            Value::Object(entries)
        }
        _ => Value::Null,
    }
}

/// As Java's `Double.toString`.
pub fn java_double(number: f64) -> Json {
    if !number.is_finite() {
        return Value::Text(Value::Double(number).to_string().replace('"', "").into());
    }
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return Value::Number(format!("{number:?}").into());
    }

    let text = format!("{number:E}");
    Value::Number(if text.contains('.') { text } else { text.replace('E', ".0E") }.into())
}

fn check_defaults(types: &Types, first_own: usize) -> Result<(), ParseError> {
    let mut steps = Steps::default();
    for record in &types.named[first_own..] {
        let Kind::Record { fields, .. } = &record.kind else { continue };
        for field in fields {
            if let Some(default) = &field.default
                && !is_valid_default(types, &field.of, default, 0, &mut steps)
            {
                let record = record.full_name();
                let expected = types.resolve(&field.of).full_name();
                return invalid(format!(
                    "the default of {record}.{}, {default}, is no valid {expected}",
                    field.name
                ));
            }
        }
    }
    Ok(())
}

/// A record's default can omit a field whose own default is that record, so this needs limits.
fn is_valid_default(types: &Types, of: &Type, value: &Json, depth: usize, steps: &mut Steps) -> bool {
    let size = if let Value::Object(entries) = value { entries.len() } else { 0 };
    if depth > 2 * SCHEMA_DEPTH || steps.spend(1 + size).is_err() {
        return false;
    }

    let mut fits = |of, value| is_valid_default(types, of, value, depth + 1, steps);
    match (&types.resolve(of).kind, value) {
        (Kind::Null, Value::Null) | (Kind::Boolean, Value::Bool(_)) | (Kind::Long, Value::Int(_)) => true,
        (Kind::Int, Value::Int(number)) => i32::try_from(*number).is_ok(),
        (Kind::Float | Kind::Double, Value::Int(_) | Value::Number(_)) => true,
        (Kind::Float | Kind::Double, Value::Text(text)) => {
            ["NaN", "Infinity", "-Infinity"].contains(&&**text)
        }
        (Kind::String | Kind::Bytes | Kind::Enum { .. } | Kind::Fixed(_), Value::Text(_)) => true,
        (Kind::Array(of), Value::List(items)) => items.iter().all(|item| fits(of, item)),
        (Kind::Map(of), Value::Object(entries)) => entries.iter().all(|(_, value)| fits(of, value)),
        (Kind::Union(branches), _) => branches.iter().any(|branch| fits(branch, value)),
        (Kind::Record { fields, .. }, Value::Object(entries)) => {
            let given: BTreeMap<&str, &Json> = entries.iter().map(|(key, value)| (&**key, value)).collect();
            fields.iter().all(|field| {
                let value = given.get(&*field.name).copied().or(field.default.as_ref());
                value.is_some_and(|value| fits(&field.of, value))
            })
        }
        _ => false,
    }
}
