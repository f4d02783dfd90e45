//! A record on its way into a file, with what `--decode` has found out about its key and its value.

use std::sync::Arc;

use loggos_client::ClientError;
use loggos_protocol::batch::{Batch, Record, records};
use loggos_protocol::ids::Offset;
use loggos_runtime::record_json::Decoded;
use loggos_schema::{Partial, Value};
use loggos_schema_registry::{Part, Resolved};

use crate::column_tree::Plan;
use crate::typed::Typed;

pub const BOTH: [Part; 2] = [Part::Key, Part::Value];

/// The records from `offset` on. A batch is decompressed when its turn comes, and a record is decoded then.
pub fn records_from(
    batches: Vec<Batch>,
    offset: Offset,
) -> impl Iterator<Item = Result<Record, ClientError>> + Send {
    let all = batches.into_iter().flat_map(|batch| {
        let (decoded, failure) = match records(&batch) {
            Ok(decoded) => (Some(decoded), None),
            Err(error) => (None, Some(Err(error))),
        };
        decoded.into_iter().flatten().chain(failure)
    });

    let wanted = all.filter(move |record| !record.as_ref().is_ok_and(|record| record.offset < offset));
    wanted.map(|record| record.map_err(ClientError::from))
}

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

    /// Adds the part to its columns. Returns the memory that it takes there, and whether it has failed.
    pub fn push(&self, part: Part, record: &Record, columns: &mut Typed) -> (usize, bool) {
        let bytes = part.data(record);
        match self {
            Self::Untyped => (columns.push_bytes(None, bytes, None), false),
            Self::Failed(reason) => (columns.push_bytes(None, bytes, Some(reason)), true),
            Self::Text(plans) => {
                let value = Value::Text(String::from_utf8_lossy(bytes.unwrap_or_default()));
                columns.push(None, plans, Partial { value, skipped: None }, bytes)
            }
            Self::Schema(resolved, plans) => {
                let id = Some(resolved.id).filter(|id| *id >= 0);
                match resolved.payload(record, part).and_then(|payload| resolved.decode(&payload)) {
                    Ok(decoded) => columns.push(id, plans, decoded, bytes),
                    Err(error) => (columns.push_bytes(id, bytes, Some(&error.to_string())), true),
                }
            }
        }
    }
}
