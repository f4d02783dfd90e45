//! Parses a text or a descriptor, and resolves its imports among the references and the built-in files. No
//! file is opened.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor, ReflectMessage, Value};
use prost_types::{DescriptorProto, FileDescriptorProto, UninterpretedOption};

use super::builtin;
use super::screen::{self, Declarations};
use crate::error::ParseError;
use crate::limits::REFERENCE_DEPTH;
use crate::options::{Referenced, Strictness};

/// Each error searches all positions, so only the errors of a shorter text get a line number.
const POSITIONS_BYTES: usize = 32 << 10;
const META: &str = "confluent/meta.proto";

pub struct Linked {
    pub file: FileDescriptor,
    /// How many of the file's imports it declares. The others are the public imports of those.
    pub imports: usize,
    /// The map entries that `map<…>` implies, by qualified name, with their indexes in protoc's descriptor.
    /// Here they come after all other messages.
    pub implied: BTreeMap<String, usize>,
    /// Whether the file has custom options that were dropped.
    pub lacks_options: bool,
}

pub fn text(text: &str, references: &[Referenced<'_>], strictness: Strictness) -> Result<Linked, ParseError> {
    let attempt = |drops_options: bool| {
        let mut linker = Linker::new(references, drops_options);
        let mut file = parse(&linker.root, text)?;
        let mut implied = BTreeMap::new();
        let mut lacks_options = false;
        let package = file.package().to_owned();
        Declarations::default().file(&file)?;

        if move_entries_last(&package, &mut file.message_type, &mut implied) {
            file.source_code_info = None;
        }
        if drops_options && strictness == Strictness::Lenient {
            let bytes = file.encoded_len();
            file = without_options(&file, true)?;
            lacks_options = file.encoded_len() != bytes;
        }

        let imports = file.dependency.len();
        linker.add(file, 0)?;
        Ok(Linked { file: linker.root_file()?, imports, implied, lacks_options })
    };

    // Other schema registries store options that nothing declares, and no record depends on them.
    match attempt(false) {
        Err(_) if strictness == Strictness::Lenient || !references.is_empty() => attempt(true),
        outcome => outcome,
    }
}

pub fn descriptor(mut bytes: Vec<u8>, references: &[Referenced<'_>]) -> Result<Linked, ParseError> {
    let mut file = FileDescriptorProto::decode(&bytes[..]).map_err(invalid)?;
    let mut linker = Linker::new(references, false);
    linker.declarations.file(&file)?;
    // Such an option would be parsed as text that was not screened.
    if without_options(&file, false)?.encoded_len() != file.encoded_len() {
        return Err(invalid("the descriptor has options that are not interpreted"));
    }

    let imports = file.dependency.len();
    linker.import(&mut file, 0)?;
    // Appended fields override or extend the others. Encoding `file` would lose the custom options.
    let name = Some(linker.root.clone());
    let dependency = file.dependency.split_off(imports);
    bytes.extend(FileDescriptorProto { name, dependency, ..Default::default() }.encode_to_vec());
    linker.pool.decode_file_descriptor_proto(&bytes[..]).map_err(invalid)?;

    // Text can only declare a group's message in its one field.
    let members = linker.pool.all_messages().flat_map(|message| message.fields().collect::<Vec<_>>());
    let members =
        members.filter(|field| field.is_group()).map(|field| (field.full_name().to_owned(), field.kind()));
    let extensions = linker.pool.all_extensions().filter(|field| field.is_group());
    for (name, kind) in members.chain(extensions.map(|field| (field.full_name().to_owned(), field.kind()))) {
        let declared = kind.as_message().map(|group| {
            group.full_name().strip_suffix(group.name()).unwrap_or_default().to_owned()
                + &group.name().to_lowercase()
        });
        if declared.as_ref() != Some(&name) {
            return Err(invalid(format!("the group {name} does not declare its own message")));
        }
    }
    Ok(Linked { file: linker.root_file()?, imports, implied: BTreeMap::new(), lacks_options: false })
}

fn invalid(error: impl ToString) -> ParseError {
    ParseError::Invalid(error.to_string())
}

fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, ParseError> {
    screen::text(text)?;
    // Only `Debug` prints the line and the column.
    let file = protox::file::File::from_source(name, text).map_err(|error| match format!("{error:?}") {
        error if error.ends_with("found 'edition'") => {
            invalid("only proto2 and proto3 are supported, and no editions")
        }
        error if error.ends_with("for nested messages") => invalid(screen::TOO_DEEP),
        // The library has the wrong words for this.
        error => invalid(error.replace(": invalid group name", ": invalid path of an import")),
    });

    let mut file = FileDescriptorProto::from(file?);
    if text.len() > POSITIONS_BYTES {
        file.source_code_info = None;
    }
    // Confluent's clients use these options without importing them.
    if text.contains("(confluent.") && !file.dependency.iter().any(|name| name == META) {
        file.dependency.push(META.into());
    }
    Ok(file)
}

/// Message indexes count what the text calls a message. Returns whether any message has moved.
fn move_entries_last(
    scope: &str,
    messages: &mut [DescriptorProto],
    implied: &mut BTreeMap<String, usize>,
) -> bool {
    let is_implied = |message: &DescriptorProto| message.options.as_ref().is_some_and(|own| own.map_entry());
    let mut has_moved = !messages.is_sorted_by_key(is_implied);
    for (index, message) in messages.iter_mut().enumerate() {
        let name = format!("{scope}.{}", message.name()).trim_start_matches('.').to_owned();
        has_moved |= move_entries_last(&name, &mut message.nested_type, implied);
        if is_implied(message) {
            implied.insert(name, index);
        }
    }
    messages.sort_by_key(is_implied);
    has_moved
}

/// Removes the options that are still text: all of them, or only the custom ones.
fn without_options(file: &FileDescriptorProto, only_custom: bool) -> Result<FileDescriptorProto, ParseError> {
    fn clear(message: &mut DynamicMessage, is_kept: &dyn Fn(&Value) -> bool) {
        for (field, value) in message.fields_mut() {
            match value {
                Value::List(options) if field.name() == "uninterpreted_option" => options.retain(is_kept),
                Value::List(items) => {
                    items.iter_mut().filter_map(Value::as_message_mut).for_each(|item| clear(item, is_kept));
                }
                Value::Message(inner) => clear(inner, is_kept),
                _ => {}
            }
        }
    }

    let mut dynamic = DynamicMessage::new(file.descriptor());
    dynamic.transcode_from(file).map_err(invalid)?;
    clear(&mut dynamic, &|option| {
        let option = option.as_message().and_then(|option| option.transcode_to().ok());
        let is_standard = |option: UninterpretedOption| option.name.iter().all(|part| !part.is_extension);
        only_custom && option.is_some_and(is_standard)
    });
    dynamic.transcode_to().map_err(invalid)
}

struct Linker<'a> {
    references: BTreeMap<&'a str, &'a str>,
    /// The name of the schema's own file.
    root: String,
    /// Whether the custom options of references are dropped.
    drops_options: bool,
    pool: DescriptorPool,
    declarations: Declarations,
    /// What each file in the pool imports publicly, directly or not.
    public: BTreeMap<String, BTreeSet<String>>,
}

impl<'a> Linker<'a> {
    fn new(references: &[Referenced<'a>], drops_options: bool) -> Self {
        let references: BTreeMap<_, _> = references.iter().map(|one| (one.name, one.text)).collect();
        let mut root = "schema".to_owned();
        while references.contains_key(&*root) {
            root.push('_');
        }

        Self {
            references,
            root,
            drops_options,
            pool: DescriptorPool::default(),
            declarations: Declarations::default(),
            public: BTreeMap::new(),
        }
    }

    fn root_file(&self) -> Result<FileDescriptor, ParseError> {
        self.pool.get_file_by_name(&self.root).ok_or_else(|| ParseError::Unresolved(self.root.clone()))
    }

    fn add(&mut self, mut file: FileDescriptorProto, depth: usize) -> Result<(), ParseError> {
        self.declarations.file(&file)?;
        let public = self.import(&mut file, depth)?;
        if depth > 0 {
            file.public_dependency.clear();
            self.public.insert(file.name().to_owned(), public);
        }
        self.pool.add_file_descriptor_proto(file).map_err(|error| invalid(format!("{error:?}")))
    }

    /// Adds what `file` imports, and returns its public imports. These become direct imports of their users,
    /// because the library misses a chain of them and takes exponential time for diamonds.
    fn import(
        &mut self,
        file: &mut FileDescriptorProto,
        depth: usize,
    ) -> Result<BTreeSet<String>, ParseError> {
        let mut direct = BTreeSet::new();
        let mut indirect = BTreeSet::new();
        let mut public = BTreeSet::new();
        for (name, index) in file.dependency.iter().zip(0..) {
            if !direct.insert(name.clone()) {
                return Err(invalid(format!("'{name}' is imported twice")));
            }
            if !self.public.contains_key(name) {
                // This also ends a cycle. Built-in files may add two levels.
                if depth >= REFERENCE_DEPTH + 2 {
                    return Err(ParseError::TooManyReferences);
                }
                let imported = self.open(name)?;
                self.add(imported, depth + 1)?;
            }

            let passed_on = self.public.get(name).into_iter().flatten();
            indirect.extend(passed_on.clone().cloned());
            if file.public_dependency.contains(&index) {
                public.extend(passed_on.chain([name]).cloned());
            }
        }

        file.dependency.extend(indirect.difference(&direct).cloned());
        Ok(public)
    }

    fn open(&self, name: &str) -> Result<FileDescriptorProto, ParseError> {
        if let Some(file) = DescriptorPool::global().get_file_by_name(name) {
            return Ok(FileDescriptorProto {
                source_code_info: None,
                ..file.file_descriptor_proto().clone()
            });
        }

        let text = self.references.get(name).map(|text| (*text).to_owned()).or_else(|| builtin::source(name));
        let file = parse(name, &text.ok_or_else(|| ParseError::Unresolved(name.to_owned()))?)?;
        if self.drops_options { without_options(&file, true) } else { Ok(file) }
    }
}
