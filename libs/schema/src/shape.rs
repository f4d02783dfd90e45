//! The types of decoded data, the same for every format.

use serde::{Deserialize, Serialize};

/// What a schema's [`Value`](crate::Value)s look like. Any of them may also be null or absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shape {
    Bool,
    Int,
    /// Protobuf's `uint64` and `fixed64`.
    Unsigned,
    /// Protobuf's `uint32` and `fixed32`, which fit wherever an `Int` or an `Unsigned` does.
    Unsigned32,
    /// Takes every kind of number.
    Float,
    /// Also enums.
    Text,
    Bytes,
    Decimal {
        precision: u32,
        scale: u32,
    },
    Date,
    Time,
    Timestamp {
        utc: bool,
    },
    /// Recursive or untyped: any value, as JSON text.
    Json,
    List(Box<Shape>),
    /// Keys are text.
    Map(Box<Shape>),
    /// Also a union of several types, with a field for each. An `open` one may have further fields.
    Record {
        fields: Vec<Field>,
        open: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// As in the decoded value.
    pub name: String,
    /// Avro's former names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Protobuf's field number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u32>,
    pub shape: Shape,
}

impl Field {
    pub fn new(name: impl Into<String>, shape: Shape) -> Self {
        Self { name: name.into(), aliases: Vec::new(), number: None, shape }
    }
}
