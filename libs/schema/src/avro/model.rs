//! The types of an Avro schema. Named types lie in one list, so that they can refer to each other.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{ENTRY_BYTES, MAP_BYTES};
use crate::value::Value;

/// The attributes that Avro does not define, in their order.
pub type Properties = Vec<(std::borrow::Cow<'static, str>, Value<'static>)>;

pub const PRIMITIVES: [(&str, Kind); 8] = [
    ("null", Kind::Null),
    ("boolean", Kind::Boolean),
    ("int", Kind::Int),
    ("long", Kind::Long),
    ("float", Kind::Float),
    ("double", Kind::Double),
    ("bytes", Kind::Bytes),
    ("string", Kind::String),
];

#[derive(Debug)]
pub struct Types {
    pub root: Type,
    pub named: Vec<Type>,
    /// The roots of the referenced schemas, which are printed as names.
    pub referenced: BTreeSet<usize>,
}

impl Types {
    #[inline]
    pub fn resolve<'a>(&'a self, of: &'a Type) -> &'a Type {
        if let Kind::Named(index) = of.kind { &self.named[index] } else { of }
    }
}

/// Equality ignores docs and aliases, as Java does when a name is defined twice.
#[derive(Debug, Default, PartialEq)]
pub struct Type {
    pub kind: Kind,
    pub logical: Option<Logical>,
    pub properties: Properties,
    pub name: Option<Box<Name>>,
}

#[derive(Debug, Default, PartialEq)]
pub enum Kind {
    #[default]
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    Record {
        fields: Vec<Field>,
        positions: BTreeMap<String, usize>,
        is_error: bool,
    },
    Enum {
        symbols: Vec<String>,
        positions: BTreeMap<String, usize>,
        default: Option<String>,
    },
    Fixed(usize),
    /// An index into [`Types::named`].
    Named(usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Logical {
    Decimal {
        precision: u32,
        scale: u32,
    },
    /// Debezium's record of a scale and an unscaled value.
    VariableDecimal,
    Uuid,
    Date,
    Time {
        per_second: i64,
    },
    Timestamp {
        per_second: i64,
        utc: bool,
    },
}

#[derive(Debug, PartialEq)]
pub struct Name {
    pub full: String,
    /// The aliases are full names.
    pub notes: Notes,
}

#[derive(Debug)]
pub struct Notes {
    pub doc: Option<String>,
    pub aliases: Vec<String>,
}

impl PartialEq for Notes {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Debug, PartialEq)]
pub struct Field {
    pub name: String,
    pub of: Type,
    pub default: Option<Value<'static>>,
    /// The field's sort order; `None` if it is ascending.
    pub order: Option<&'static str>,
    pub notes: Notes,
    pub properties: Properties,
}

/// The namespace, which may be empty, and the rest.
pub fn split_name(full: &str) -> (&str, &str) {
    full.rsplit_once('.').unwrap_or(("", full))
}

impl Type {
    pub fn of(kind: Kind) -> Self {
        Self { kind, ..Self::default() }
    }

    /// Roughly, its bytes in memory, without the named types that it uses.
    pub fn memory(&self) -> usize {
        let text = |text: &String| ENTRY_BYTES + text.len();
        let notes = |notes: &Notes| notes.doc.iter().chain(&notes.aliases).map(text).sum::<usize>();
        let properties = |all: &Properties| -> usize {
            all.iter().map(|(key, value)| 2 * ENTRY_BYTES + key.len() + value.memory()).sum()
        };
        let field = |field: &Field| {
            let default = field.default.as_ref().map_or(0, Value::memory);
            size_of::<Field>()
                + 2 * text(&field.name)
                + field.of.memory()
                + default
                + notes(&field.notes)
                + properties(&field.properties)
        };

        let content = match &self.kind {
            Kind::Array(inner) | Kind::Map(inner) => inner.memory(),
            Kind::Union(branches) => branches.iter().map(Self::memory).sum(),
            Kind::Record { fields, .. } => MAP_BYTES + fields.iter().map(field).sum::<usize>(),
            Kind::Enum { symbols, .. } => MAP_BYTES + 2 * symbols.iter().map(text).sum::<usize>(),
            _ => 0,
        };
        let name = self.name.as_ref().map_or(0, |name| text(&name.full) + notes(&name.notes));
        size_of::<Self>() + content + name + properties(&self.properties)
    }

    pub fn is_null(&self) -> bool {
        matches!(self.kind, Kind::Null)
    }

    pub fn keyword(&self) -> &'static str {
        match self.kind {
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Int => "int",
            Kind::Long => "long",
            Kind::Float => "float",
            Kind::Double => "double",
            Kind::Bytes => "bytes",
            Kind::String => "string",
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record { .. } => "record",
            Kind::Enum { .. } => "enum",
            Kind::Fixed(_) => "fixed",
            Kind::Named(_) => "name",
        }
    }

    /// What tells a resolved type from the other branches of a union.
    pub fn full_name(&self) -> &str {
        self.name.as_ref().map_or(self.keyword(), |name| &name.full)
    }
}

/// Whether a union has more than one type besides null, which it has at most once.
pub fn has_several_types(branches: &[Type]) -> bool {
    branches.iter().filter(|branch| !branch.is_null()).nth(1).is_some()
}
