//! The shape of a schema's decoded values.

use std::ptr;

use super::model::{Kind, Logical, Type, Types};
use crate::limits::{SCHEMA_DEPTH, SHAPE_FIELDS};
use crate::shape::{Field, Shape};

pub fn shape(types: &Types) -> Shape {
    Walk { types, enclosing: Vec::new(), fields: 0 }.shape(&types.root)
}

struct Walk<'a> {
    types: &'a Types,
    enclosing: Vec<&'a Type>,
    fields: usize,
}

impl<'a> Walk<'a> {
    fn shape(&mut self, of: &'a Type) -> Shape {
        let of = self.types.resolve(of);
        if self.enclosing.len() > SCHEMA_DEPTH || self.enclosing.iter().any(|outer| ptr::eq(*outer, of)) {
            return Shape::Json;
        }

        self.enclosing.push(of);
        let shape = match (of.logical, &of.kind) {
            (Some(Logical::Decimal { precision, scale }), _) => Shape::Decimal { precision, scale },
            // Each has its own scale, so no column type holds them all.
            (Some(Logical::VariableDecimal), _) => Shape::Json,
            (Some(Logical::Date), _) => Shape::Date,
            (Some(Logical::Time { .. }), _) => Shape::Time,
            (Some(Logical::Timestamp { utc, .. }), _) => Shape::Timestamp { utc },
            (Some(Logical::Uuid), _) | (_, Kind::String | Kind::Enum { .. }) => Shape::Text,
            (_, Kind::Boolean) => Shape::Bool,
            (_, Kind::Int | Kind::Long) => Shape::Int,
            (_, Kind::Float | Kind::Double) => Shape::Float,
            (_, Kind::Bytes | Kind::Fixed(_)) => Shape::Bytes,
            (_, Kind::Array(items)) => Shape::List(Box::new(self.shape(items))),
            (_, Kind::Map(values)) => Shape::Map(Box::new(self.shape(values))),
            (_, Kind::Record { fields, .. }) if self.fields < SHAPE_FIELDS => {
                self.record(fields.iter().map(|field| (&*field.name, &*field.notes.aliases, &field.of)))
            }
            (_, Kind::Union(branches)) => {
                let types = self.types;
                let present = branches.iter().filter(|of| !of.is_null()).map(|of| types.resolve(of));
                match present.clone().take(2).collect::<Vec<_>>()[..] {
                    [only] => self.shape(only),
                    [_, _] if self.fields < SHAPE_FIELDS => self.record(present.map(|of| {
                        (of.full_name(), of.name.as_ref().map_or(&[][..], |name| &name.notes.aliases), of)
                    })),
                    _ => Shape::Json,
                }
            }
            _ => Shape::Json,
        };
        self.enclosing.pop();
        shape
    }

    fn record(&mut self, fields: impl Iterator<Item = (&'a str, &'a [String], &'a Type)>) -> Shape {
        let fields: Vec<_> = fields.collect();
        for (name, aliases, _) in &fields {
            // Names are copied each time that their type is used, so long ones count for more.
            self.fields +=
                1 + (name.len() + aliases.iter().map(|alias| 8 + alias.len()).sum::<usize>()) / 256;
        }

        let field = |(name, aliases, of): (&str, &[String], _)| Field {
            aliases: aliases.to_vec(),
            ..Field::new(name, self.shape(of))
        };
        Shape::Record { fields: fields.into_iter().map(field).collect(), open: false }
    }
}
