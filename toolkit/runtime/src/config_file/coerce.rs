//! A serde deserializer over the parsed file. It converts a value to the type that the option has wherever
//! that is unambiguous, and gives each error the location of the value. Pure.

use std::fmt::Display;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, Deserializer, IntoDeserializer, Visitor};

use super::Error;
use super::parse::{Node, Value, canonical};

/// The Jaro-Winkler similarity from which a known key is suggested for an unknown one.
const SIMILAR: f64 = 0.85;

impl de::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self { message: message.to_string(), location: None }
    }

    fn missing_field(field: &'static str) -> Self {
        Self::custom(format!("the key '{field}' is missing"))
    }
}

/// The entries of a table under their `known` names. An unknown or repeated key is an error.
pub fn match_keys<'a, 'k>(table: &'a Node, known: &[&'k str]) -> Result<Vec<(&'k str, &'a Node)>, Error> {
    let Value::Table(entries) = &table.value else {
        return Err(table.expected(format!("a table, as in [{}]", table.key)));
    };

    let mut matched: Vec<(&str, &Node)> = Vec::new();
    for (name, node) in entries {
        let name = canonical(name);
        let Some(key) = known.iter().find(|key| **key == name) else {
            return Err(node.error(unknown_key(&name, known, !table.key.is_empty())));
        };
        if let Some((_, first)) = matched.iter().find(|(other, _)| other == key) {
            return Err(node.error(format!("this key is already set in line {}", first.line)));
        }
        matched.push((key, node));
    }
    Ok(matched)
}

/// The known name that `name` is probably a misspelling of.
pub fn nearest<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    let scored = known.iter().map(|key| (strsim::jaro_winkler(name, key), *key));
    let (score, key) = scored.max_by(|one, other| one.0.total_cmp(&other.0))?;
    (score >= SIMILAR).then_some(key)
}

fn unknown_key(name: &str, known: &[&str], nested: bool) -> String {
    let hint = match nearest(name, known) {
        Some(key) => format!("; did you mean '{key}'?"),
        _ if nested => "; a top-level key must stand above the first [table].".to_owned(),
        _ if known.contains(&"set") => "; Kafka's broker configs belong under [set].".to_owned(),
        _ => ".".to_owned(),
    };
    format!("unknown key{hint} Expected one of {}", known.join(", "))
}

impl Node {
    /// An error that says what was expected instead of this value.
    pub fn expected(&self, what: impl Display) -> Error {
        let found = match &self.value {
            Value::Text(text) => format!("{text:?}"),
            Value::Integer(_, typed) => typed.clone(),
            Value::Boolean(value) => value.to_string(),
            Value::List(_) => "a list".to_owned(),
            Value::Table(_) => "a table".to_owned(),
        };
        self.error(format!("expected {what}, found {found}"))
    }

    /// Gives an error this value's location, unless it has a more exact one.
    pub fn locate<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        outcome.map_err(|error| if error.location.is_some() { error } else { self.error(error.message) })
    }

    fn text(&self) -> Result<&str, Error> {
        match &self.value {
            Value::Text(text) | Value::Integer(_, text) => Ok(text),
            Value::Boolean(value) => Ok(if *value { "true" } else { "false" }),
            _ => Err(self.expected("one value in quotes")),
        }
    }

    fn integer<T: TryFrom<i128> + Display>(&self, least: T, most: T) -> Result<T, Error> {
        let number = match &self.value {
            Value::Integer(number, _) => Some(i128::from(*number)),
            Value::Text(text) => text.trim().replace('_', "").parse().ok(),
            _ => None,
        };
        let number = number.ok_or_else(|| self.expected("a whole number"))?;
        T::try_from(number).map_err(|_| self.expected(format!("a whole number from {least} to {most}")))
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident $type:ty),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.integer(<$type>::MIN, <$type>::MAX)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for &Node {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &self.value {
            Value::Text(text) => visitor.visit_str(text),
            Value::Integer(number, _) => visitor.visit_i64(*number),
            Value::Boolean(value) => visitor.visit_bool(*value),
            Value::List(_) => self.deserialize_seq(visitor),
            Value::Table(entries) => visitor
                .visit_map(MapDeserializer::new(entries.iter().map(|(key, node)| (key.as_str(), node)))),
        }
    }

    integers!(
        deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32, deserialize_u64 visit_u64 u64,
        deserialize_i32 visit_i32 i32, deserialize_i64 visit_i64 i64
    );

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.text().map(canonical).as_deref() {
            Ok("true" | "yes" | "on" | "1") => visitor.visit_bool(true),
            Ok("false" | "no" | "off" | "0") => visitor.visit_bool(false),
            _ => Err(self.expected("true or false")),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.text()?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let items = match &self.value {
            Value::List(items) => items.as_slice(),
            _ => std::slice::from_ref(self),
        };
        visitor.visit_seq(SeqDeserializer::new(items.iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if let Value::List(items) = &self.value
            && let [only] = items.as_slice()
        {
            return only.deserialize_struct(name, fields, visitor);
        }

        self.locate(visitor.visit_map(Fields { rest: match_keys(self, fields)?.into_iter(), current: self }))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let word = self.text().map(canonical).unwrap_or_default();
        match variants.iter().find(|variant| canonical(variant) == word) {
            Some(variant) => visitor.visit_enum((*variant).into_deserializer()),
            None => Err(self.expected(format!("one of {}", variants.join(", ")))),
        }
    }

    serde::forward_to_deserialize_any! {
        i8 i16 u8 f32 f64 char bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for &Node {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The fields of a struct. Unlike serde's own map access, it locates the errors of `deserialize_with`
/// functions.
struct Fields<'a> {
    rest: std::vec::IntoIter<(&'static str, &'a Node)>,
    current: &'a Node,
}

impl<'de> de::MapAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<K: de::DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Some((key, node)) = self.rest.next() else { return Ok(None) };
        self.current = node;
        seed.deserialize(key.into_deserializer()).map(Some)
    }

    fn next_value_seed<V: de::DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        self.current.locate(seed.deserialize(self.current))
    }
}
