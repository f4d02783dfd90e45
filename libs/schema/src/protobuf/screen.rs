//! Rejects what would make protox or prost-reflect overflow its stack, panic, or take quadratic memory.

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};

use crate::error::ParseError;
use crate::limits::SCHEMA_DEPTH;

/// The limit of protoc and protox.
const MESSAGE_DEPTH: usize = 31;
pub const TOO_DEEP: &str = "messages are declared more than 31 levels deep";
/// The parts of an option's name. With its value's depth, they stay below the recursion limit of prost.
const OPTION_PARTS: usize = 16;
/// Statements, weighted by their depth, because the parser stores a path for each.
const TEXT_WEIGHT: usize = 2_000_000;
/// A qualified name, and all of them, which the library stores several times.
const NAME_BYTES: usize = 1024;
const ALL_NAMES_BYTES: usize = 16 << 20;
/// The fields of a message or the values of an enum, and its ranges, which each of them is compared with.
const MEMBERS: usize = 10_000;
const RANGES: usize = 1_000;

fn require(holds: bool, problem: impl FnOnce() -> String) -> Result<(), ParseError> {
    if holds { Ok(()) } else { Err(ParseError::Invalid(problem())) }
}

/// Checks the nesting of a text. Whatever the parser might split into other tokens is an error here.
pub fn text(text: &str) -> Result<(), ParseError> {
    let bytes = text.as_bytes();
    let mut at = 0;
    // The closing bracket that each open one expects.
    let mut open = Vec::new();
    let mut weight = 0;
    // The parts so far of a name like `(custom).a.b`, each of which nests a message; 0 outside such a name.
    // Only a custom option, in parentheses, can have a recursive type, so the count begins at a `)`.
    let mut option_parts = 0;
    while let Some(&byte) = bytes.get(at) {
        let error = |problem: &str| {
            let line = bytes[..at].iter().filter(|&&byte| byte == b'\n').count() + 1;
            ParseError::Invalid(format!("line {line}: {problem}"))
        };
        let rest = &bytes[at + 1..];
        let mut skipped = 0;
        match (byte, rest.first()) {
            (b'/', Some(b'/')) | (b'#', _) => {
                skipped = rest.iter().take_while(|&&next| next != b'\n').count()
            }
            (b'/', Some(b'*')) => {
                let mark = rest[1..].windows(2).position(|pair| pair == b"*/" || pair == b"/*");
                let end = mark.filter(|&mark| rest[1 + mark] == b'*');
                skipped = end.ok_or_else(|| error("a comment does not end, or contains another"))? + 3;
            }
            (b'"' | b'\'', _) => {
                skipped = string_len(byte, rest).ok_or_else(|| error("a string does not end"))?
            }
            // In ASCII, each of these closing brackets comes two after its opening one.
            (b'{' | b'[' | b'<', _) => open.push(byte + 2),
            (b'(', _) => open.push(b')'),
            // The guard pops for every closing bracket. One that matches goes on to the arms below.
            (b'}' | b']' | b'>' | b')', _) if open.pop() != Some(byte) => {
                return Err(error(&format!("'{}' closes nothing", char::from(byte))));
            }
            (b')', _) => option_parts = option_parts.max(1),
            // Dots within parentheses qualify one name, and nest nothing.
            (b'.', _) if option_parts > 0 && open.last() != Some(&b')') => option_parts += 1,
            _ => {}
        }

        // Each of these ends a name, and costs a fixed weight plus the depth of its path.
        if b";,={".contains(&byte) {
            weight = weight + 8 + open.len();
            option_parts = 0;
        }
        if open.len() > SCHEMA_DEPTH || option_parts > OPTION_PARTS {
            return Err(ParseError::TooDeep);
        }
        require(weight <= TEXT_WEIGHT, || "the schema has too many declarations".into())?;
        at += 1 + skipped;
    }
    Ok(())
}

/// The length of a string after its opening quote.
pub fn string_len(quote: u8, bytes: &[u8]) -> Option<usize> {
    let mut is_escaped = false;
    let last = bytes.iter().take_while(|&&byte| byte != b'\n').position(|&byte| {
        let ends = byte == quote && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        ends
    });
    last.map(|last| last + 1)
}

/// Checks the declarations of a schema and of its imports.
#[derive(Default)]
pub struct Declarations {
    name_bytes: usize,
}

impl Declarations {
    pub fn file(&mut self, file: &FileDescriptorProto) -> Result<(), ParseError> {
        let is_known = matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3"));
        require(is_known, || "only proto2 and proto3 are supported, and no editions".into())?;

        let mut parts = file.package().split_terminator('.');
        let scope = parts.try_fold(0, |scope, part| self.name(scope, part))?;
        file.message_type.iter().try_for_each(|message| self.message(scope, message, 1))?;
        file.enum_type.iter().try_for_each(|inner| self.enumeration(scope, inner))?;
        file.extension.iter().try_for_each(|field| self.name(scope, field.name()).map(drop))?;
        file.service.iter().try_for_each(|service| {
            let scope = self.name(scope, service.name())?;
            service.method.iter().try_for_each(|method| self.name(scope, method.name()).map(drop))
        })
    }

    /// Returns the length of the qualified name.
    fn name(&mut self, scope: usize, name: &str) -> Result<usize, ParseError> {
        let len = scope + 1 + name.len();
        // The fixed cost also bounds the number of short names.
        self.name_bytes += len + 64;
        require(len <= NAME_BYTES, || format!("a qualified name is longer than {NAME_BYTES} bytes"))?;
        require(self.name_bytes <= ALL_NAMES_BYTES, || "the schema has too many declarations".into())?;

        let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        require(is_valid, || format!("{name:?} is not a valid name"))?;
        Ok(len)
    }

    fn message(&mut self, scope: usize, message: &DescriptorProto, depth: usize) -> Result<(), ParseError> {
        let name = message.name();
        let scope = self.name(scope, message.name())?;

        let is_map_entry = message.options.as_ref().is_some_and(|options| {
            let mut names = options.uninterpreted_option.iter().flat_map(|option| &option.name);
            options.map_entry() || names.any(|name| name.name_part == "map_entry")
        });
        if is_map_entry {
            require(is_entry(message), || format!("the map entry {name} needs exactly a key and a value"))?;
        } else {
            require(depth <= MESSAGE_DEPTH, || TOO_DEEP.into())?;
        }

        let reserved = message.reserved_range.iter().map(|range| (range.start(), range.end()));
        let extensions = message.extension_range.iter().map(|range| (range.start(), range.end()));
        let ranges = reserved.chain(extensions).map(|(start, end)| (start.into(), i64::from(end) - 1));
        members(name, message.field.len(), ranges.collect())?;

        let fields = message.field.iter().chain(&message.extension).map(FieldDescriptorProto::name);
        let mut names = fields.chain(message.oneof_decl.iter().map(|oneof| oneof.name()));
        names.try_for_each(|name| self.name(scope, name).map(drop))?;
        message.enum_type.iter().try_for_each(|inner| self.enumeration(scope, inner))?;
        message.nested_type.iter().try_for_each(|inner| self.message(scope, inner, depth + 1))
    }

    fn enumeration(&mut self, scope: usize, inner: &EnumDescriptorProto) -> Result<(), ParseError> {
        let scope = self.name(scope, inner.name())?;
        let ranges = inner.reserved_range.iter().map(|range| (range.start().into(), range.end().into()));
        members(inner.name(), inner.value.len(), ranges.collect())?;
        inner.value.iter().try_for_each(|value| self.name(scope, value.name()).map(drop))
    }
}

fn is_entry(message: &DescriptorProto) -> bool {
    let [key, value] = &message.field[..] else { return false };
    let is_single =
        |field: &FieldDescriptorProto| field.label() == Label::Optional && field.oneof_index.is_none();
    (key.number(), value.number()) == (1, 2)
        && is_single(key)
        && is_single(value)
        && key.type_name().is_empty()
        && !matches!(key.r#type(), Type::Double | Type::Float | Type::Bytes)
        && message.nested_type.is_empty()
        && message.enum_type.is_empty()
}

/// `ranges` include their ends.
fn members(name: &str, count: usize, mut ranges: Vec<(i64, i64)>) -> Result<(), ParseError> {
    require(count <= MEMBERS && ranges.len() <= RANGES, || {
        format!("{name} has more than {MEMBERS} members or {RANGES} ranges")
    })?;

    ranges.sort_unstable();
    let is_ordered = ranges.iter().all(|(start, end)| start <= end);
    require(is_ordered && ranges.is_sorted_by(|one, next| one.1 < next.0), || {
        format!("the reserved or extension ranges of {name} overlap or are empty")
    })
}
