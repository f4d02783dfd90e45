//! A schema's messages and all that they use, as a table. It is much smaller and faster than descriptors.

use std::collections::BTreeMap;

use prost::encoding::WireType;
use prost_reflect::{
    DescriptorPool, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor, Syntax,
};
use prost_types::field_descriptor_proto::{Label, Type};

use super::link::Linked;
use crate::limits::{ENTRY_BYTES, MAP_BYTES, SCHEMA_DEPTH, SHAPE_FIELDS};
use crate::shape::{self, Shape};

#[derive(Debug, Default)]
pub struct Types {
    pub package: String,
    /// The file's outermost messages.
    pub roots: Vec<usize>,
    pub messages: Vec<Message>,
    pub enums: Vec<Enum>,
    /// The messages that an `Any` can hold, by name; empty if the schema has no `Any`.
    pub packable: BTreeMap<String, usize>,
}

#[derive(Debug)]
pub struct Message {
    /// The message's name with its package.
    pub name: String,
    /// The message's name without its package.
    pub local_name: String,
    pub role: Role,
    /// The fields in the order of their numbers, with the extensions, whose names are in brackets.
    pub fields: Vec<Field>,
    /// The positions in `fields`, by declared name and by name in JSON.
    pub by_name: BTreeMap<String, usize>,
    /// The positions of the fields that count even when they are absent.
    pub implicit: Vec<usize>,
    /// The messages within that an index can name.
    pub nested: Vec<usize>,
    /// The messages of `nested`, with the map entries between them.
    compiled: Vec<usize>,
}

/// How a serializer counts nested messages.
#[derive(Clone, Copy)]
pub enum Counting {
    /// It counts the messages of the stored text.
    Text,
    /// It counts the messages of protoc's descriptor, in which each map is a message too.
    Compiled,
}

impl Message {
    fn children(&self, counting: Counting) -> &[usize] {
        match counting {
            Counting::Text => &self.nested,
            Counting::Compiled => &self.compiled,
        }
    }
}

/// How a message appears in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Plain,
    MapEntry,
    Any,
    Timestamp,
    Duration,
    Decimal,
    /// It stands for its only field, as `StringValue`, `Struct` and `ListValue` do.
    Wrapper,
    /// `google.protobuf.Value`.
    Json,
}

#[derive(Debug)]
pub struct Field {
    pub name: String,
    pub number: u32,
    pub kind: Type,
    /// The position of its message or enum.
    pub target: usize,
    /// The label as the text has it.
    pub label: Option<Label>,
    pub oneof: Option<String>,
    /// Whether being absent differs from being zero.
    pub has_presence: bool,
    pub is_packed: bool,
}

#[derive(Debug)]
pub struct Enum {
    /// The first name of each number.
    pub names: BTreeMap<i32, String>,
    pub numbers: BTreeMap<String, i32>,
}

impl Field {
    pub fn is_repeated(&self) -> bool {
        self.label == Some(Label::Repeated)
    }

    pub fn is_message(&self) -> bool {
        matches!(self.kind, Type::Message | Type::Group)
    }

    pub fn wire_type(&self) -> WireType {
        match self.kind {
            Type::Double | Type::Fixed64 | Type::Sfixed64 => WireType::SixtyFourBit,
            Type::Float | Type::Fixed32 | Type::Sfixed32 => WireType::ThirtyTwoBit,
            Type::String | Type::Bytes | Type::Message => WireType::LengthDelimited,
            Type::Group => WireType::StartGroup,
            _ => WireType::Varint,
        }
    }
}

impl Types {
    pub fn new(linked: &Linked) -> Self {
        let mut found = Found::default();
        let roots = linked.file.messages().map(|message| found.message(message)).collect();
        let mut messages = Vec::new();
        let mut packable = BTreeMap::new();
        while let Some(message) = found.messages.get(messages.len()).cloned() {
            let mut fields: Vec<_> = message.fields().map(|field| found.field(&field)).collect();
            fields.extend(message.extensions().map(|field| found.extension(&field)));
            fields.sort_by_key(|field| field.number);
            fields.dedup_by_key(|field| field.number);

            let mut by_name = BTreeMap::new();
            for (position, field) in fields.iter().enumerate() {
                if let Some(declared) = message.get_field(field.number) {
                    by_name.entry(declared.json_name().to_owned()).or_insert(position);
                }
                by_name.insert(field.name.clone(), position);
            }

            if role(&message) == Role::Any {
                let all = message.parent_pool().all_messages().filter(|one| !one.is_map_entry());
                packable = all.map(|one| (one.full_name().to_owned(), found.message(one))).collect();
            }

            let is_implicit = |field: &Field| !field.has_presence || field.label == Some(Label::Required);
            let mut nested = Vec::new();
            let mut compiled = Vec::new();
            for inner in message.child_messages() {
                let index = linked.implied.get(inner.full_name());
                let at = found.message(inner);
                if index.is_none() {
                    nested.push(at);
                }
                compiled.insert(index.map_or(compiled.len(), |&index| index.min(compiled.len())), at);
            }

            messages.push(Message {
                name: message.full_name().to_owned(),
                local_name: message.full_name()[message.package_name().len()..]
                    .trim_start_matches('.')
                    .into(),
                role: role(&message),
                implicit: (0..fields.len()).filter(|&at| is_implicit(&fields[at])).collect(),
                nested,
                compiled,
                fields,
                by_name,
            });
        }

        Self { package: linked.file.package_name().to_owned(), roots, messages, enums: found.enums, packable }
    }

    /// The position of the message that indexes name.
    pub fn find(&self, indexes: &[u32], counting: Counting) -> Option<usize> {
        let (first, rest) = indexes.split_first()?;
        let root = *self.roots.get(*first as usize)?;
        rest.iter()
            .try_fold(root, |at, &index| self.messages[at].children(counting).get(index as usize).copied())
            .filter(|&at| self.messages[at].role != Role::MapEntry)
    }

    /// Every message of the file with its indexes, in the order of the text.
    pub fn indexed(&self, counting: Counting) -> Vec<(Vec<u32>, &Message)> {
        let within = |path: &[u32], list: &[usize]| -> Vec<_> {
            list.iter().enumerate().rev().map(|(index, &at)| ([path, &[index as u32]].concat(), at)).collect()
        };

        let mut all = Vec::new();
        let mut left = within(&[], &self.roots);
        while let Some((path, at)) = left.pop() {
            left.extend(within(&path, self.messages[at].children(counting)));
            if self.messages[at].role != Role::MapEntry {
                all.push((path, &self.messages[at]));
            }
        }
        all
    }

    /// The message that the URL of an `Any` names.
    pub fn packed(&self, url: &str) -> Option<usize> {
        self.packable.get(url.rsplit('/').next()?).copied()
    }

    /// Roughly, its bytes in memory.
    pub fn memory(&self) -> usize {
        let field = |field: &Field| {
            size_of::<Field>()
                + 3 * (ENTRY_BYTES + field.name.len())
                + field.oneof.as_ref().map_or(0, String::len)
        };
        let messages = self.messages.iter().map(|message| {
            size_of::<Message>()
                + MAP_BYTES
                + 3 * (ENTRY_BYTES + message.name.len())
                + message.fields.iter().map(field).sum::<usize>()
        });
        let symbols =
            self.enums.iter().flat_map(|one| one.numbers.keys()).map(|name| 2 * (ENTRY_BYTES + name.len()));
        messages.chain(symbols).sum::<usize>() + 2 * MAP_BYTES * self.enums.len()
    }

    /// The key and the value, if `field` is a map.
    pub fn entry(&self, field: &Field) -> Option<&[Field; 2]> {
        if field.kind != Type::Message || !field.is_repeated() {
            return None;
        }

        let entry = &self.messages[field.target];
        if entry.role == Role::MapEntry { entry.fields[..].try_into().ok() } else { None }
    }

    pub fn shape(&self, at: usize) -> Shape {
        self.message_shape(at, &mut Vec::new(), &mut 0)
    }

    fn message_shape(&self, at: usize, within: &mut Vec<usize>, count: &mut usize) -> Shape {
        let message = &self.messages[at];
        match message.role {
            Role::Timestamp => Shape::Timestamp { utc: true },
            Role::Duration => Shape::Text,
            Role::Wrapper if !message.fields[0].is_repeated() => {
                self.field_shape(&message.fields[0], within, count)
            }
            // Each decimal has its own scale, so no column type holds them all.
            Role::Wrapper | Role::Json | Role::Decimal | Role::Any => Shape::Json,
            _ if within.contains(&at) || within.len() >= SCHEMA_DEPTH || *count >= SHAPE_FIELDS => {
                Shape::Json
            }
            Role::Plain | Role::MapEntry => {
                *count += message.fields.len();
                within.push(at);
                let fields = message.fields.iter().map(|field| shape::Field {
                    number: Some(field.number),
                    ..shape::Field::new(&field.name, self.field_shape(field, within, count))
                });
                let fields = fields.collect();
                within.pop();
                Shape::Record { fields, open: false }
            }
        }
    }

    fn field_shape(&self, field: &Field, within: &mut Vec<usize>, count: &mut usize) -> Shape {
        if let Some([_, value]) = self.entry(field) {
            return Shape::Map(Box::new(self.field_shape(value, within, count)));
        }

        let shape = match field.kind {
            Type::Bool => Shape::Bool,
            Type::Double | Type::Float => Shape::Float,
            Type::Uint64 | Type::Fixed64 => Shape::Unsigned,
            Type::Uint32 | Type::Fixed32 => Shape::Unsigned32,
            Type::String | Type::Enum => Shape::Text,
            Type::Bytes => Shape::Bytes,
            Type::Message | Type::Group => self.message_shape(field.target, within, count),
            _ => Shape::Int,
        };
        if field.is_repeated() { Shape::List(Box::new(shape)) } else { shape }
    }
}

fn role(message: &MessageDescriptor) -> Role {
    // Only the built-in files are known to have the expected fields.
    let is_built_in = || DescriptorPool::global().get_file_by_name(message.parent_file().name()).is_some();
    let well_known = match message.full_name().strip_prefix("google.protobuf.") {
        Some(_) if !is_built_in() => None,
        name => name,
    };

    match well_known {
        _ if message.is_map_entry() => Role::MapEntry,
        Some("Any") => Role::Any,
        Some("Timestamp") => Role::Timestamp,
        Some("Duration") => Role::Duration,
        Some("Value") => Role::Json,
        Some("Struct" | "ListValue") => Role::Wrapper,
        Some(_) if message.parent_file().name().ends_with("/wrappers.proto") => Role::Wrapper,
        _ if message.full_name() == "confluent.type.Decimal" => Role::Decimal,
        _ => Role::Plain,
    }
}

/// The types that have a position.
#[derive(Default)]
struct Found {
    positions: BTreeMap<String, usize>,
    messages: Vec<MessageDescriptor>,
    enums: Vec<Enum>,
}

impl Found {
    fn message(&mut self, message: MessageDescriptor) -> usize {
        *self.positions.entry(message.full_name().to_owned()).or_insert_with(|| {
            self.messages.push(message);
            self.messages.len() - 1
        })
    }

    fn enumeration(&mut self, inner: &EnumDescriptor) -> usize {
        *self.positions.entry(inner.full_name().to_owned()).or_insert_with(|| {
            let values = inner.enum_descriptor_proto().value.iter();
            let values = values.map(|value| (value.name().to_owned(), value.number()));
            let names = values.clone().rev().map(|(name, number)| (number, name)).collect();
            self.enums.push(Enum { names, numbers: values.collect() });
            self.enums.len() - 1
        })
    }

    fn kind(&mut self, kind: Kind, declared: Type) -> (Type, usize) {
        match kind {
            Kind::Message(inner) => {
                (if declared == Type::Group { declared } else { Type::Message }, self.message(inner))
            }
            Kind::Enum(inner) => (Type::Enum, self.enumeration(&inner)),
            _ => (declared, 0),
        }
    }

    fn extension(&mut self, field: &ExtensionDescriptor) -> Field {
        let (kind, target) = self.kind(field.kind(), field.field_descriptor_proto().r#type());
        Field {
            name: format!("[{}]", field.full_name()),
            number: field.number(),
            kind,
            target,
            label: Some(if field.is_list() { Label::Repeated } else { Label::Optional }),
            oneof: None,
            has_presence: true,
            is_packed: field.is_packed(),
        }
    }

    fn field(&mut self, field: &FieldDescriptor) -> Field {
        let proto = field.field_descriptor_proto();
        let (kind, target) = self.kind(field.kind(), proto.r#type());
        let oneof = field.containing_oneof().filter(|oneof| !oneof.is_synthetic());
        let is_in_entry = field.parent_message().is_map_entry();
        let is_proto2 = field.parent_file().syntax() == Syntax::Proto2;
        let has_label =
            proto.label() != Label::Optional || proto.proto3_optional() || (is_proto2 && oneof.is_none());
        Field {
            name: field.name().to_owned(),
            number: field.number(),
            kind,
            target,
            label: (has_label && !is_in_entry).then(|| proto.label()),
            oneof: oneof.map(|oneof| oneof.name().to_owned()),
            has_presence: field.supports_presence() && !is_in_entry,
            is_packed: field.is_packed(),
        }
    }
}
