//! Whether one schema can read another's data, by the rules of Confluent's schema registry.

use std::collections::{BTreeMap, BTreeSet};

use prost_types::field_descriptor_proto::{Label, Type};

use super::types::{Field, Message, Role, Types};
use crate::error::{Incompatibility, TooComplex};
use crate::limits::Steps;

/// Further incompatibilities are not listed.
const LISTED_MAX: usize = 100;

pub fn incompatibilities(reader: &Types, writer: &Types) -> Result<Vec<Incompatibility>, TooComplex> {
    let mut check = Check { reader, writer, pending: Vec::new(), found: Vec::new() };
    if reader.package != writer.package {
        let message = format!("the package is '{}' instead of '{}'", reader.package, writer.package);
        check.report("PACKAGE_CHANGED", "", message);
    }
    check.messages(&reader.roots, &writer.roots);

    let mut seen = BTreeSet::new();
    let mut steps = Steps::default();
    while let Some(pair) = check.pending.pop() {
        if seen.insert(pair) {
            let new = &reader.messages[pair.0];
            let old = &writer.messages[pair.1];
            steps.spend([new, old].iter().map(|own| 1 + own.fields.len() + own.nested.len()).sum())?;
            check.message(new, old);
        }
    }
    Ok(check.found)
}

struct Check<'a> {
    reader: &'a Types,
    writer: &'a Types,
    /// Pairs of a reader's and a writer's message.
    pending: Vec<(usize, usize)>,
    found: Vec<Incompatibility>,
}

fn numbered(message: &Message, number: u32) -> Option<&Field> {
    message.fields.binary_search_by_key(&number, |field| field.number).ok().map(|at| &message.fields[at])
}

/// Types of one class have the same wire encoding.
fn class(kind: Type) -> Type {
    match kind {
        Type::Int32 | Type::Uint32 | Type::Uint64 | Type::Bool | Type::Enum => Type::Int64,
        Type::Sint32 => Type::Sint64,
        Type::Sfixed32 => Type::Fixed32,
        Type::Sfixed64 => Type::Fixed64,
        Type::String => Type::Bytes,
        other => other,
    }
}

impl Check<'_> {
    fn report(&mut self, kind: &'static str, path: &str, message: String) {
        if self.found.len() < LISTED_MAX {
            self.found.push(Incompatibility { kind, path: format!("#/{path}"), message });
        }
    }

    fn messages(&mut self, new: &[usize], old: &[usize]) {
        let new: BTreeMap<_, _> = new.iter().map(|&at| (&self.reader.messages[at].local_name, at)).collect();
        for &at in old.iter().rev() {
            let Message { local_name: name, role, .. } = &self.writer.messages[at];
            match new.get(name) {
                _ if *role == Role::MapEntry => {}
                Some(&own) => self.pending.push((own, at)),
                None => self.report("MESSAGE_REMOVED", name, format!("the reader lacks the message {name}")),
            }
        }
    }

    fn message(&mut self, new: &Message, old: &Message) {
        let path = |field: &Field| format!("{}/{}", old.local_name, field.number);
        for field in &new.fields {
            match numbered(old, field.number) {
                Some(written) => self.field(field, written, &path(field)),
                None if field.label == Some(Label::Required) => {
                    let message = format!("only the reader has the required field {}", field.name);
                    self.report("REQUIRED_FIELD_ADDED", &path(field), message);
                }
                None => {}
            }
        }

        // A oneof may go as a whole, with its name and all its members.
        let (kept, removed): (Vec<_>, Vec<_>) =
            old.fields.iter().partition(|field| numbered(new, field.number).is_some());
        let remaining: BTreeSet<_> =
            kept.into_iter().chain(&new.fields).filter_map(|field| field.oneof.as_ref()).collect();
        for field in removed {
            if field.label == Some(Label::Required) {
                let message = format!("only the writer has the required field {}", field.name);
                self.report("REQUIRED_FIELD_REMOVED", &path(field), message);
            } else if let Some(oneof) = field.oneof.as_ref().filter(|oneof| remaining.contains(oneof)) {
                let message = format!("the reader lacks {} of the oneof {oneof}", field.name);
                self.report("ONEOF_FIELD_REMOVED", &path(field), message);
            }
        }

        self.oneofs(new, old);
        self.messages(&new.nested, &old.nested);
    }

    /// The members of a reader's oneof must exclude each other in the writer too, whatever the oneofs are
    /// called.
    fn oneofs(&mut self, new: &Message, old: &Message) {
        let mut origins = BTreeMap::<_, Vec<_>>::new();
        for field in &new.fields {
            if let Some((oneof, written)) = field.oneof.as_ref().zip(numbered(old, field.number)) {
                origins.entry(oneof).or_default().push(&written.oneof);
            }
        }

        for (oneof, origins) in origins {
            let kind = match origins.iter().filter(|origin| origin.is_none()).count() {
                2.. => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
                _ if origins.iter().any(|origin| *origin != origins[0]) => "FIELD_MOVED_TO_EXISTING_ONEOF",
                _ => continue,
            };
            let message = format!("the reader's oneof {oneof} has fields that the writer can set together");
            self.report(kind, &format!("{}/{oneof}", old.local_name), message);
        }
    }

    fn field(&mut self, new: &Field, old: &Field, path: &str) {
        let kind = match (self.reader.entry(new), self.writer.entry(old)) {
            (Some(new), Some(old)) => {
                for (new, old) in new.iter().zip(old) {
                    self.field(new, old, path);
                }
                return;
            }
            (Some(_), None) | (None, Some(_)) => "FIELD_KIND_CHANGED",
            _ if (new.is_message() || old.is_message()) && new.kind != old.kind => "FIELD_KIND_CHANGED",
            _ if new.label == Some(Label::Required) && old.label != new.label => "REQUIRED_FIELD_ADDED",
            _ if new.is_message() => {
                if self.reader.messages[new.target].local_name == self.writer.messages[old.target].local_name
                {
                    self.pending.push((new.target, old.target));
                    return;
                }
                "FIELD_NAMED_TYPE_CHANGED"
            }
            _ if class(new.kind) != class(old.kind) => "FIELD_SCALAR_KIND_CHANGED",
            // Repeated numbers may be packed, which a reader of a single number can't parse. Strings and
            // bytes are never packed.
            _ if class(new.kind) != Type::Bytes
                && (new.label.zip(old.label).is_some_and(|(new, old)| new != old)
                    || (old.is_repeated() && !new.is_repeated())) =>
            {
                "FIELD_NUMERIC_LABEL_CHANGED"
            }
            _ => return,
        };

        let read = declaration(self.reader, new);
        let written = declaration(self.writer, old);
        self.report(kind, path, format!("the reader has '{read}', and the writer '{written}'"));
    }
}

fn declaration(types: &Types, field: &Field) -> String {
    let word = |name: &str| name.split_once('_').unwrap_or_default().1.to_lowercase();
    let label = field.label.map(|label| word(label.as_str_name()) + " ").unwrap_or_default();
    match types.entry(field) {
        Some(_) => format!("map {}", field.name),
        None if field.is_message() => format!("{label}{} {}", types.messages[field.target].name, field.name),
        None => format!("{label}{} {}", word(field.kind.as_str_name()), field.name),
    }
}
