//! The [`Shape`] of the values that a schema allows.

use std::collections::BTreeMap;

use super::allowed::Allowed;
use super::graph::{At, types};
use crate::limits::{SCHEMA_DEPTH, SHAPE_FIELDS};
use crate::shape::{Field, Shape};

pub fn shape(root: At<'_>) -> Shape {
    Walk::default().shape(Allowed::new([root]))
}

#[derive(Default)]
struct Walk<'a> {
    within: Vec<Allowed<'a>>,
    fields: usize,
}

impl<'a> Walk<'a> {
    fn shape(&mut self, allowed: Allowed<'a>) -> Shape {
        let mut allowed = allowed.only(!types::NULL);
        // A choice between null and one other schema is that schema.
        for _ in 0..SCHEMA_DEPTH {
            let Some(branches) = allowed.undecided() else { break };
            let mut possible =
                branches.into_iter().map(|one| allowed.and([one])).filter(|one| one.types != 0);
            let Some(only) = possible.next() else { break };
            if possible.next().is_some() {
                break;
            }
            allowed = only;
        }

        // Without the schemas that only lead to others, a recursive one is recognised however it is reached.
        let leads = ["allOf", "anyOf", "oneOf"];
        allowed.parts.retain(|part| part.node().keywords.iter().any(|(name, _)| !leads.contains(name)));

        match allowed.types {
            types::BOOLEAN => Shape::Bool,
            types::INTEGER => Shape::Int,
            types::NUMBER => Shape::Float,
            types::STRING => Shape::Text,
            _ if self.within.contains(&allowed) || self.within.len() >= SCHEMA_DEPTH => Shape::Json,
            types::ARRAY | types::OBJECT if self.fields < SHAPE_FIELDS => {
                self.within.push(allowed.clone());
                let shape = self.container(&allowed);
                self.within.pop();
                shape
            }
            _ => Shape::Json,
        }
    }

    fn container(&mut self, allowed: &Allowed<'a>) -> Shape {
        if allowed.types == types::ARRAY {
            let is_tuple = allowed.each().any(|part| part.get("prefixItems").is_some());
            return Shape::List(Box::new(if is_tuple { Shape::Json } else { self.shape(allowed.item(0)) }));
        }

        // Positions follow the order of the text.
        let declared = allowed.each().flat_map(|part| part.named("properties"));
        let mut names = Vec::from_iter(declared.collect::<BTreeMap<_, _>>());
        names.sort_by_key(|(_, schema)| schema.position);
        let rest = allowed.undeclared(|_| false);
        self.fields += names.len();

        if names.is_empty() {
            return match self.shape(rest) {
                Shape::Json => Shape::Json,
                value => Shape::Map(Box::new(value)),
            };
        }
        if names.len() > SHAPE_FIELDS {
            return Shape::Json;
        }

        let fields = names.into_iter().map(|(name, _)| Field::new(name, self.shape(allowed.property(name))));
        Shape::Record { fields: fields.collect(), open: rest.types != 0 }
    }
}
