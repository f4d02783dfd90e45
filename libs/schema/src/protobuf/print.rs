//! Prints a linked file as text, with qualified type names and without comments.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor,
    ServiceDescriptor, Syntax, Value,
};
use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::{Label, Type};

use super::link::Linked;
use crate::error::ParseError;
use crate::limits::REFERENCED_BYTES;

/// The greatest field number.
const FIELD_MAX: i64 = (1 << 29) - 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// Keeps the order of declarations and every message index.
    Faithful,
    /// Sorts all but the messages, and prints every map as `map<…>`.
    Normal,
}

/// Qualified names can make the text much longer than its source, so it has a limit.
pub fn print(linked: &Linked, style: Style) -> Result<String, ParseError> {
    let file = &linked.file;
    let proto = linked.file.file_descriptor_proto();
    let is_proto3 = file.syntax() == Syntax::Proto3;
    let mut out = Printer { text: String::new(), depth: 0, style, is_proto3 };
    out.line(format!("syntax = \"proto{}\";", if is_proto3 { 3 } else { 2 }));
    if !file.package_name().is_empty() {
        out.line(format!("package {};", file.package_name()));
    }

    let imports = proto.dependency.iter().take(linked.imports).zip(0..).map(|(name, index)| {
        let is_public = proto.public_dependency.contains(&index);
        format!("import {}{};", if is_public { "public " } else { "" }, quoted(name.as_bytes()))
    });
    for import in out.sorted(imports, String::clone) {
        out.line(import);
    }

    out.options(&file.options());
    out.types(file.messages().collect(), file.enums(), file.extensions().collect(), &[]);
    for service in file.services() {
        out.service(&service);
    }

    if out.text.len() > REFERENCED_BYTES { Err(ParseError::TooLarge) } else { Ok(out.text) }
}

struct Printer {
    text: String,
    depth: usize,
    style: Style,
    is_proto3: bool,
}

impl Printer {
    fn line(&mut self, line: String) {
        if self.text.len() <= REFERENCED_BYTES {
            self.text.extend(std::iter::repeat_n("  ", self.depth).chain([&*line, "\n"]));
        }
    }

    fn block(&mut self, head: String, body: impl FnOnce(&mut Self)) {
        if self.depth == 0 {
            self.text.push('\n');
        }
        self.line(head + " {");
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}".into());
    }

    fn sorted<T, K: Ord>(&self, items: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<T> {
        let mut items: Vec<_> = items.collect();
        if self.style == Style::Normal {
            items.sort_by_cached_key(key);
        }
        items
    }

    fn options(&mut self, options: &DynamicMessage) {
        for option in assignments(options) {
            self.line(format!("option {option};"));
        }
    }

    /// A group is declared by its field, so each of `groups` is printed where its message belongs.
    fn types(
        &mut self,
        messages: Vec<MessageDescriptor>,
        enums: impl Iterator<Item = EnumDescriptor>,
        extensions: Vec<ExtensionDescriptor>,
        groups: &[FieldDescriptor],
    ) {
        let groups = groups.iter().map(|group| (group.field_descriptor_proto().type_name(), Some(group)));
        let extending = extensions.iter().filter(|field| field.is_group());
        let extending = extending.map(|field| (field.field_descriptor_proto().type_name(), None));
        let groups: BTreeMap<_, _> = groups.chain(extending).collect();

        for message in messages {
            match groups.get(&*format!(".{}", message.full_name())) {
                Some(Some(group)) if group.containing_oneof().is_none() => {
                    self.member(group, &BTreeSet::new())
                }
                Some(_) => {}
                None => self.block(format!("message {}", message.name()), |out| out.message(&message)),
            }
        }

        for inner in self.sorted(enums, |inner| inner.name().to_owned()) {
            self.enumeration(&inner);
        }
        for field in self.sorted(extensions.into_iter(), |field| field.name().to_owned()) {
            self.block(format!("extend .{}", field.containing_message().full_name()), |out| {
                out.field(field.field_descriptor_proto(), &field.kind(), &field.options(), false);
            });
        }
    }

    fn message(&mut self, message: &MessageDescriptor) {
        self.options(&message.options());
        let proto = message.descriptor_proto();
        let inclusive = |range: std::ops::Range<u32>| (range.start.into(), i64::from(range.end) - 1);
        self.ranges("reserved", message.reserved_ranges().map(inclusive), FIELD_MAX);
        self.reserved_names(&proto.reserved_name);
        self.ranges("extensions", message.extension_ranges().map(inclusive), FIELD_MAX);

        // An entry before another message counts in that message's index, so it must remain a message.
        let mut nested: Vec<_> = message.child_messages().collect();
        let counted = nested.iter().rposition(|inner| !inner.is_map_entry());
        let kept = if self.style == Style::Faithful { counted.map_or(0, |last| last + 1) } else { 0 };
        let is_implied = |field: &FieldDescriptor| {
            let name = camel_case(&format!("_{}", field.name())) + "Entry";
            field.is_map()
                && field.field_descriptor_proto().type_name() == format!(".{}.{name}", message.full_name())
        };
        let entry_name = |field: FieldDescriptor| Some(field.kind().as_message()?.name().to_owned());
        let mut maps: BTreeSet<_> = message.fields().filter(is_implied).filter_map(entry_name).collect();
        for inner in &nested[..kept] {
            maps.remove(inner.name());
        }
        nested.retain(|inner| !maps.contains(inner.name()));

        let declared = proto.field.iter().filter_map(|field| message.get_field_by_name(field.name()));
        let mut fields = self.sorted(declared, FieldDescriptor::number);
        let groups: Vec<_> = fields.iter().filter(|field| field.is_group()).cloned().collect();
        fields.retain(|field| !field.is_group() || field.containing_oneof().is_some());
        let mut printed = BTreeSet::new();
        for field in fields {
            let Some(oneof) = field.containing_oneof().filter(|oneof| !oneof.is_synthetic()) else {
                self.member(&field, &maps);
                continue;
            };
            if printed.insert(oneof.name().to_owned()) {
                self.block(format!("oneof {}", oneof.name()), |out| {
                    out.options(&oneof.options());
                    for member in out.sorted(oneof.fields(), FieldDescriptor::number) {
                        out.member(&member, &maps);
                    }
                });
            }
        }
        self.types(nested, message.child_enums(), message.child_extensions().collect(), &groups);
    }

    fn member(&mut self, field: &FieldDescriptor, maps: &BTreeSet<String>) {
        let is_map = field.is_map() && field.kind().as_message().is_some_and(|own| maps.contains(own.name()));
        self.field(field.field_descriptor_proto(), &field.kind(), &field.options(), is_map);
    }

    fn field(&mut self, field: &FieldDescriptorProto, kind: &Kind, options: &DynamicMessage, is_map: bool) {
        let default = field.default_value.as_ref().map(|default| match kind {
            Kind::String => format!("default = {}", quoted(default.as_bytes())),
            // Descriptors hold these with escapes.
            Kind::Bytes => format!("default = \"{default}\""),
            _ => format!("default = {default}"),
        });
        let json_name = field.json_name.as_ref().filter(|name| **name != camel_case(field.name()));
        let json_name = json_name.map(|name| format!("json_name = {}", quoted(name.as_bytes())));
        let options = bracketed(default.into_iter().chain(json_name).chain(assignments(options)).collect());

        let label = match field.label() {
            _ if is_map => "",
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            _ if field.proto3_optional() || (!self.is_proto3 && field.oneof_index.is_none()) => "optional ",
            Label::Optional => "",
        };
        let name = field.name();
        let number = field.number();
        match kind {
            Kind::Message(group) if field.r#type() == Type::Group => {
                self.block(format!("{label}group {} = {number}{options}", group.name()), |out| {
                    out.message(group)
                });
            }
            Kind::Message(entry) if is_map => {
                let [key, value] = [entry.map_entry_key_field(), entry.map_entry_value_field()]
                    .map(|field| type_name(field.field_descriptor_proto()));
                self.line(format!("map<{key}, {value}> {name} = {number}{options};"));
            }
            _ => self.line(format!("{label}{} {name} = {number}{options};", type_name(field))),
        }
    }

    fn enumeration(&mut self, inner: &EnumDescriptor) {
        self.block(format!("enum {}", inner.name()), |out| {
            out.options(&inner.options());
            let ranges =
                inner.reserved_ranges().map(|range| ((*range.start()).into(), (*range.end()).into()));
            out.ranges("reserved", ranges, i32::MAX.into());
            out.reserved_names(&inner.enum_descriptor_proto().reserved_name);

            let declared = &inner.enum_descriptor_proto().value;
            // The first value is the default, and so stays first.
            let first = declared.first().map(|value| value.number());
            let values = declared.iter().filter_map(|value| inner.get_value_by_name(value.name()));
            for value in out.sorted(values, |value| (Some(value.number()) != first, value.number())) {
                let options = bracketed(assignments(&value.options()));
                out.line(format!("{} = {}{options};", value.name(), value.number()));
            }
        });
    }

    fn ranges(&mut self, keyword: &str, ranges: impl Iterator<Item = (i64, i64)>, max: i64) {
        for (start, end) in self.sorted(ranges, |range| *range) {
            self.line(match end {
                _ if end == start => format!("{keyword} {start};"),
                _ if end >= max => format!("{keyword} {start} to max;"),
                _ => format!("{keyword} {start} to {end};"),
            });
        }
    }

    fn reserved_names(&mut self, names: &[String]) {
        for name in self.sorted(names.iter(), |name| *name) {
            self.line(format!("reserved {};", quoted(name.as_bytes())));
        }
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        self.block(format!("service {}", service.name()), |out| {
            out.options(&service.options());
            for method in service.methods() {
                let sides = [
                    (method.is_client_streaming(), method.input()),
                    (method.is_server_streaming(), method.output()),
                ];
                let [input, output] = sides.map(|(is_stream, message)| {
                    format!("({}.{})", if is_stream { "stream " } else { "" }, message.full_name())
                });
                out.block(format!("rpc {}{input} returns {output}", method.name()), |out| {
                    out.options(&method.options());
                });
            }
        });
    }
}

fn type_name(field: &FieldDescriptorProto) -> String {
    match field.type_name() {
        "" => field.r#type().as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase(),
        name => name.to_owned(),
    }
}

/// A field's name in JSON, unless an option changes it.
fn camel_case(name: &str) -> String {
    let (first, rest) = name.split_once('_').unwrap_or((name, ""));
    let words = rest.split('_').filter_map(|word| word.split_at_checked(1));
    words.fold(first.to_owned(), |name, (initial, rest)| name + &initial.to_ascii_uppercase() + rest)
}

fn quoted(bytes: &[u8]) -> String {
    let escaped = bytes.utf8_chunks().map(|chunk| {
        let valid = chunk.valid().chars().map(|character| match u8::try_from(character) {
            Ok(byte) if byte.is_ascii() && byte != b'\'' => byte.escape_ascii().to_string(),
            _ => character.to_string(),
        });
        valid.chain([chunk.invalid().escape_ascii().to_string()]).collect::<String>()
    });
    format!("\"{}\"", escaped.collect::<String>())
}

fn bracketed(options: Vec<String>) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

/// `name = value` for each option.
fn assignments(options: &DynamicMessage) -> Vec<String> {
    pairs(options, ["(", ")"], " = ")
}

/// A message's fields by number, then its extensions in `brackets`.
fn pairs(message: &DynamicMessage, brackets: [&str; 2], separator: &str) -> Vec<String> {
    let fields = message.fields().map(|(field, value)| (field.name().to_owned(), field.kind(), value));
    let extensions = message.extensions().map(|(field, value)| {
        (format!("{}{}{}", brackets[0], field.full_name(), brackets[1]), field.kind(), value)
    });
    let each = fields.chain(extensions).flat_map(|(name, kind, value)| {
        literals(value, &kind).into_iter().map(move |literal| format!("{name}{separator}{literal}"))
    });
    each.collect()
}

/// One literal for each element of a list or a map, or else one.
fn literals(value: &Value, kind: &Kind) -> Vec<String> {
    vec![match (value, kind) {
        (Value::List(items), _) => return items.iter().flat_map(|item| literals(item, kind)).collect(),
        (Value::Map(entries), Kind::Message(entry)) => {
            let entry_literal = |(key, value): (&prost_reflect::MapKey, &Value)| {
                let key = literals(&key.clone().into(), &entry.map_entry_key_field().kind()).concat();
                let value = literals(value, &entry.map_entry_value_field().kind()).concat();
                format!("{{ key: {key}, value: {value} }}")
            };
            return Vec::from_iter(entries.iter().map(entry_literal).collect::<BTreeSet<_>>());
        }
        (Value::Message(message), _) => format!("{{ {} }}", pairs(message, ["[", "]"], ": ").join(", ")),
        (Value::EnumNumber(number), Kind::Enum(inner)) => {
            inner.get_value(*number).map_or_else(|| number.to_string(), |value| value.name().to_owned())
        }
        (Value::String(text), _) => quoted(text.as_bytes()),
        (Value::Bytes(bytes), _) => quoted(bytes),
        (Value::F32(number), _) => format!("{number:?}").to_lowercase(),
        (Value::F64(number), _) => format!("{number:?}").to_lowercase(),
        _ => value.to_string(),
    }]
}
