//! The arguments of parsing, comparing and encoding.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::ParseError;

/// A schema language. It is written and read as Confluent's `schemaType`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    #[default]
    Avro,
    Protobuf,
    Json,
}

impl Format {
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.name())
    }
}

impl FromStr for Format {
    type Err = ParseError;

    fn from_str(name: &str) -> Result<Self, ParseError> {
        let mut all = [Self::Avro, Self::Protobuf, Self::Json].into_iter();
        all.find(|format| format.name().eq_ignore_ascii_case(name))
            .ok_or_else(|| ParseError::UnknownFormat(name.to_owned()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// For new schemas.
    Strict,
    /// For stored and imported schemas: names, defaults and the size of the one text are not checked.
    Lenient,
}

/// A schema that another refers to, under the name of the reference.
#[derive(Clone, Copy, Debug)]
pub struct Referenced<'a> {
    pub name: &'a str,
    /// Its stored text.
    pub text: &'a str,
}

/// Confluent's `compatibilityPolicy`. Only JSON Schema has two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Policy {
    #[default]
    Strict,
    Lenient,
}

/// How JSON spells Avro data. The other formats have one spelling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonEncoding {
    /// As a [`Value`](crate::Value) prints.
    Plain,
    /// As Avro's specification and Confluent's REST API v2: unions are wrapped, bytes are Latin-1, and
    /// logical types are their underlying types.
    Avro,
}
