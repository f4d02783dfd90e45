//! The records of `_schemas`, as Confluent writes them. Pure.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::subject;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum KeyType {
    Schema,
    Config,
    Mode,
    /// Soft-deletes a subject's versions up to one.
    DeleteSubject,
    /// Removes soft-deleted versions.
    ClearSubject,
    Context,
    /// Other registries ignore the value. Ours holds the greatest id of a context, or a deleted id's GUID.
    Noop,
}

/// What a key means, however it is spelled.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub keytype: KeyType,
    subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
    #[serde(skip_deserializing)]
    magic: u8,
}

impl Key {
    /// `scope` is a subject, a context, or empty.
    pub fn new(keytype: KeyType, scope: &str) -> Self {
        let subject = Some(subject::qualify("", scope)).filter(|scope| !scope.is_empty());
        Self { keytype, subject, version: None, magic: u8::from(keytype == KeyType::Schema) }
    }

    pub fn of_version(subject: &str, version: i32) -> Self {
        Self { version: Some(version), ..Self::new(KeyType::Schema, subject) }
    }

    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let read: Self = serde_json::from_slice(bytes).ok()?;
        Some(Self { version: read.version, ..Self::new(read.keytype, read.scope()) })
    }

    pub fn scope(&self) -> &str {
        self.subject.as_deref().unwrap_or_default()
    }

    pub fn to_bytes(&self) -> Bytes {
        to_bytes(self)
    }

    pub fn with_value(&self, value: &impl Serialize) -> Entry {
        Entry { key: self.to_bytes(), value: Some(to_bytes(value)) }
    }
}

fn to_bytes(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("its keys are strings").into()
}

/// A record to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: Bytes,
    pub value: Option<Bytes>,
}
