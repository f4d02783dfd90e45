//! A record on its way into a file, with what `--decode` has found out about its key and its value.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::Record;
use loggos_runtime::record_json::Decoded;
use loggos_schema::{DecodeError, Schema, Value};
use loggos_schema_registry::Part;
use serde_json::value::RawValue;

use crate::column_tree::Plan;
use crate::typed::Typed;

pub const BOTH: [Part; 2] = [Part::Key, Part::Value];

pub struct Row {
    pub record: Record,
    /// Of the key and the value; absent without `--decode`.
    pub parts: Option<[Found; 2]>,
}

/// A plan for each top-level column of a part in the open file.
pub type Plans = Arc<[Plan]>;

pub enum Found {
    /// Null, or a key without a schema id that is not text.
    Untyped,
    /// A key without a schema id that is text.
    Text(Plans),
    Schema {
        id: i32,
        schema: Arc<Schema>,
        plans: Plans,
    },
    Failed(String),
}

impl Found {
    fn value<'a>(schema: &'a Schema, part: Part, record: &'a Record) -> Result<Value<'a>, DecodeError> {
        schema.decode(&part.frame(record).ok_or(DecodeError::NoSchemaId)??.payload(schema.format())?)
    }

    /// For JSON lines; `None` if the part stays as it is.
    pub fn to_json(&self, part: Part, record: &Record) -> Option<Decoded> {
        match self {
            Self::Untyped | Self::Text(_) => None,
            Self::Failed(reason) => Some(Decoded::Failed(reason.clone())),
            Self::Schema { id, schema, .. } => Some(
                match Self::value(schema, part, record).map(|value| RawValue::from_string(value.to_string()))
                {
                    Ok(Ok(json)) => Decoded::Json { schema_id: *id, json },
                    Ok(Err(error)) => Decoded::Failed(error.to_string()),
                    Err(error) => Decoded::Failed(error.to_string()),
                },
            ),
        }
    }

    /// Adds the part to its columns. Returns the memory that it takes there, and whether it has failed.
    pub fn push(&self, part: Part, record: &Record, columns: &mut Typed) -> (usize, bool) {
        let bytes = data(part, record).map(|bytes| &bytes[..]);
        let (id, pushed) = match self {
            Self::Untyped => return (columns.push_bytes(None, bytes, None), false),
            Self::Failed(reason) => (None, Err(reason.clone())),
            Self::Text(plans) => {
                let text = Value::Text(String::from_utf8_lossy(bytes.unwrap_or_default()));
                (None, columns.push(None, plans, &text).map_err(|error| error.to_string()))
            }
            Self::Schema { id, schema, plans } => {
                let id = Some(*id).filter(|id| *id >= 0);
                let value = Self::value(schema, part, record).map_err(|error| error.to_string());
                (
                    id,
                    value
                        .and_then(|value| columns.push(id, plans, &value).map_err(|error| error.to_string())),
                )
            }
        };
        match pushed {
            Ok(size) => (size, false),
            Err(reason) => (columns.push_bytes(id, bytes, Some(&reason)), true),
        }
    }
}

pub fn data(part: Part, record: &Record) -> Option<&Bytes> {
    if part == Part::Key { record.key.as_ref() } else { record.value.as_ref() }
}
