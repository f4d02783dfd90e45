//! Schemas, versions, configs and modes, in Confluent's JSON. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use loggos_schema::limits::json_memory;
use loggos_schema::{Format, Guid, Identity, ParseError, Policy};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::subject;

/// A schema's use of a version of another subject, under a type's name, a file name or a URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    pub version: i32,
}

/// A schema as requests, responses and the topic's records have it. Only `schema` is always there.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewSchema {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guid: Option<String>,
    /// Avro if it is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_type: Option<String>,
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<Value>,
    #[serde(default, deserialize_with = "or_default")]
    pub schema: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<bool>,
}

/// Clients send `null` for what they leave out.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// What an id stands for.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    /// Where `id` is unique, and where the subjects of `references` are unless they name a context.
    pub context: String,
    pub id: i32,
    pub guid: Guid,
    pub format: Format,
    pub text: String,
    pub references: Vec<Reference>,
    pub metadata: Option<Value>,
    pub rule_set: Option<Value>,
    pub(crate) hashes: Hashes,
}

/// What the first comparison has derived from a stored text, so that no later one parses it.
#[derive(Debug, Default)]
pub(crate) struct Hashes {
    /// `None` if the text can't be parsed.
    pub identity: OnceLock<Option<Identity>>,
    pub outline: OnceLock<[u8; 32]>,
}

/// A clone may get another text.
impl Clone for Hashes {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Hashes {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Stored {
    /// Takes the id and the GUID of `json`, if it has them.
    pub(crate) fn new(context: &str, json: NewSchema) -> Result<Self, ParseError> {
        let NewSchema { id, guid, schema_type, references, metadata, rule_set, schema: text, .. } = json;
        let format =
            schema_type.filter(|name| !name.is_empty()).map_or(Ok(Format::Avro), |name| name.parse())?;
        let context = context.to_owned();
        let id = id.unwrap_or(-1);
        let given = guid.as_deref().and_then(Guid::parse);

        let stored = Self {
            context,
            id,
            guid: Guid([0; 16]),
            format,
            text,
            references,
            metadata,
            rule_set,
            hashes: Hashes::default(),
        };
        Ok(Self { guid: given.unwrap_or_else(|| stored.fingerprint()), ..stored })
    }

    /// The GUID that Confluent gives this content.
    pub(crate) fn fingerprint(&self) -> Guid {
        let mut extra = Vec::new();
        if let Some(metadata) = &self.metadata {
            for name in ["tags", "properties", "sensitive"] {
                flatten(&metadata[name], &mut extra);
            }
        }

        let phases = ["migrationRules", "domainRules", "encodingRules"];
        let rules =
            self.rule_set.iter().flat_map(|set| phases.iter().filter_map(move |phase| set[phase].as_array()));
        for rule in rules.flatten() {
            let fields =
                ["name", "doc", "kind", "mode", "type", "tags", "params", "expr", "onSuccess", "onFailure"];
            for name in fields {
                flatten(&rule[name], &mut extra);
            }
            extra.push(u8::from(rule["disabled"] == true));
        }

        let references =
            self.references.iter().map(|one| (one.name.as_str(), one.subject.as_str(), one.version));
        Guid::of(&self.text, references, &extra)
    }

    /// Whether the two may share an id. The GUID alone doesn't say so, since MD5 has collisions.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (self.guid, self.format, &self.context) == (other.guid, other.format, &other.context)
            && (&self.text, &self.references) == (&other.text, &other.references)
    }

    /// The qualified subject and the version of each reference.
    pub(crate) fn targets(&self) -> impl Iterator<Item = (String, i32)> {
        self.references.iter().map(|one| (subject::qualify(&self.context, &one.subject), one.version))
    }

    /// Roughly the bytes that the schema takes in memory.
    pub(crate) fn size(&self) -> usize {
        let references = self.references.iter().map(|one| one.name.len() + one.subject.len() + 128);
        let extras = self.metadata.iter().chain(&self.rule_set).map(json_memory);
        self.text.len() + references.chain(extras).sum::<usize>()
    }

    pub fn to_json(&self) -> NewSchema {
        NewSchema {
            id: Some(self.id),
            guid: Some(self.guid.to_string()),
            schema_type: Some(self.format.to_string()),
            references: self.references.clone(),
            metadata: self.metadata.clone(),
            rule_set: self.rule_set.clone(),
            schema: self.text.clone(),
            ..NewSchema::default()
        }
    }
}

/// Appends the texts in a value, in the order of Java's sorted maps and sets.
fn flatten(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::String(text) => out.extend(text.bytes()),
        Value::Array(items) => {
            let sorted: BTreeSet<&str> = items.iter().filter_map(Value::as_str).collect();
            out.extend(sorted.into_iter().flat_map(str::bytes));
        }
        Value::Object(entries) => {
            for (key, value) in entries.iter().collect::<BTreeMap<_, _>>() {
                out.extend(key.bytes());
                flatten(value, out);
            }
        }
        Value::Null => {}
        other => out.extend(other.to_string().bytes()),
    }
}

/// A schema in a subject.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    pub subject: String,
    pub version: i32,
    /// Whether it is soft-deleted.
    pub is_deleted: bool,
    pub schema: Arc<Stored>,
}

impl Version {
    pub fn to_json(&self) -> NewSchema {
        let subject = Some(self.subject.clone());
        let version = Some(self.version);
        NewSchema { subject, version, deleted: Some(self.is_deleted), ..self.schema.to_json() }
    }
}

/// Which versions a new schema must be compatible with, and in which direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Level {
    pub(crate) const fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    pub(crate) const fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    pub(crate) const fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// As the global mode, it also overrides those of subjects.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Registrations give their id and version.
    Import,
}

/// The keys of a config that have an effect.
pub const CONFIG_KEYS: [&str; 5] =
    ["compatibility", "compatibilityLevel", "compatibilityPolicy", "normalize", "validateNewSchemas"];

/// The config of a subject, of a context, or the global one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_level: Option<Level>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_policy: Option<Policy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub normalize: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validate_new_schemas: Option<bool>,
    /// What another schema registry has stored besides.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

impl Config {
    /// Takes from `fallback` the settings that this config leaves open.
    pub fn or(self, fallback: &Self) -> Self {
        Self {
            compatibility_level: self.compatibility_level.or(fallback.compatibility_level),
            compatibility_policy: self.compatibility_policy.or(fallback.compatibility_policy),
            validate_new_schemas: self.validate_new_schemas.or(fallback.validate_new_schemas),
            normalize: self.normalize.or(fallback.normalize),
            ..self
        }
    }

    /// The names of the settings that are switched on, but have no effect here.
    pub fn unsupported(&self) -> impl Iterator<Item = &str> {
        let set = self.other.iter().filter(|(_, value)| pruned(Some(value)).is_some_and(|value| value != ""));
        set.map(|(name, _)| name.as_str()).filter(|name| *name != "subject" && !CONFIG_KEYS.contains(name))
    }
}

/// A value without the fields that one client leaves out and another sends empty.
pub fn pruned(value: Option<&Value>) -> Option<Value> {
    let value: Value = match value? {
        Value::Null | Value::Bool(false) => return None,
        Value::Array(items) => items.iter().filter_map(|item| pruned(Some(item))).collect(),
        Value::Object(fields) => {
            fields.iter().filter_map(|(name, field)| Some((name, pruned(Some(field))?))).collect()
        }
        other => other.clone(),
    };

    let is_empty =
        value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(|map| map.is_empty());
    (!is_empty).then_some(value)
}
