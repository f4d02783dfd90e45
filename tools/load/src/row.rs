//! A record on its way into a file, with what `--decode` has found out about its key and its value.

use std::sync::Arc;

use loggos_protocol::batch::Record;
use loggos_runtime::record_json::Decoded;
use loggos_schema::{Partial, Value};
use loggos_schema_registry::{Part, Resolved};

use crate::column_tree::Plan;
use crate::row_counts::Decoding;
use crate::typed::Typed;

pub const BOTH: [Part; 2] = [Part::Key, Part::Value];

pub struct Row {
    pub record: Record,
    /// The schemas of the key and the value; absent without `--decode`.
    pub parts: Option<[Found; 2]>,
}

/// A plan for each top-level column of a part in the open file.
pub type Plans = Arc<[Plan]>;

pub enum Found {
    /// Null, or a key without a schema id that is not text.
    Untyped,
    /// A key without a schema id that is text.
    Text(Plans),
    Schema(Arc<Resolved>, Plans),
    Failed(String),
}

impl Found {
    /// For JSON lines; `None` if the part stays as it is.
    pub fn to_json(&self, part: Part, record: &Record) -> Option<Decoded> {
        match self {
            Self::Untyped | Self::Text(_) => None,
            Self::Failed(reason) => Some(Decoded::Failed(reason.clone())),
            Self::Schema(resolved, _) => Some(resolved.to_json(record, part)),
        }
    }

    /// What has become of a part that is decoded, with or without an error beside it.
    pub fn decoded(&self, has_error: bool) -> Decoding {
        match self {
            Self::Schema(resolved, _) if resolved.ambiguity.is_some() => Decoding::Ambiguous,
            _ if has_error => Decoding::Partial,
            _ => Decoding::Whole,
        }
    }

    /// Adds the part to its columns. Returns the memory that it takes there, and what has become of it.
    pub fn push(&self, part: Part, record: &Record, columns: &mut Typed) -> (usize, Decoding) {
        let bytes = part.data(record);
        match self {
            Self::Untyped => (columns.push_bytes(None, bytes, None), Decoding::NotNeeded),
            Self::Failed(reason) => (columns.push_bytes(None, bytes, Some(reason)), Decoding::Failed),
            Self::Text(plans) => {
                let value = Value::Text(String::from_utf8_lossy(bytes.unwrap_or_default()));
                let (size, has_error) = columns.push(None, plans, Partial { value, skipped: None }, bytes);
                (size, self.decoded(has_error))
            }
            Self::Schema(resolved, plans) => {
                let id = Some(resolved.id).filter(|id| *id >= 0);
                match resolved.payload(record, part).and_then(|payload| resolved.decode(&payload)) {
                    Ok(decoded) => {
                        let (size, has_error) = columns.push(id, plans, decoded, bytes);
                        (size, self.decoded(has_error))
                    }
                    Err(error) => (columns.push_bytes(id, bytes, Some(&error.to_string())), Decoding::Failed),
                }
            }
        }
    }
}
