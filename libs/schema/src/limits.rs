//! Bounds on the memory and time that a schema or a record can take.

use serde_json::Value;

use crate::error::{DecodeError, TooComplex};

/// The text of one new schema.
pub const SCHEMA_BYTES: usize = 1_000_000;
/// Types within types.
pub const SCHEMA_DEPTH: usize = 64;
/// A schema with all that it refers to.
pub const REFERENCED_BYTES: usize = 8 << 20;
pub const REFERENCED_SCHEMAS: usize = 1_000;
/// References of references; checked by whoever collects them.
pub const REFERENCE_DEPTH: usize = 32;
/// One comparison of two schemas.
pub const CHECK_STEPS: usize = 1_000_000;
pub const RECORD_DEPTH: usize = 100;
/// An Avro array of nulls takes no bytes, so a record's size bounds neither of these.
pub const RECORD_VALUES: usize = 1_000_000;
pub const RECORD_OUTPUT_BYTES: usize = 16 << 20;
/// The fields of a [`Shape`](crate::Shape), after which further records are JSON text. A type that is used
/// twice at each level would otherwise double them with each.
pub const SHAPE_FIELDS: usize = 2_000;

/// For estimates of memory: an entry of a map with the allocation of its key, and a map's first node.
pub(crate) const ENTRY_BYTES: usize = 96;
pub(crate) const MAP_BYTES: usize = 384;

/// Roughly, a value's bytes in memory.
pub fn json_memory(value: &Value) -> usize {
    /// The first node of a map, however few entries it has.
    const OBJECT_BYTES: usize = 640;
    let own = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(json_memory).sum(),
        Value::Object(entries) => {
            OBJECT_BYTES + entries.iter().map(|(key, value)| key.len() + json_memory(value)).sum::<usize>()
        }
        _ => 0,
    };
    own + 2 * size_of::<Value>()
}

/// What one comparison has spent.
#[derive(Default)]
pub(crate) struct Steps(usize);

impl Steps {
    pub fn spend(&mut self, steps: usize) -> Result<(), TooComplex> {
        self.0 = self.0.saturating_add(steps);
        if self.0 > CHECK_STEPS { Err(TooComplex) } else { Ok(()) }
    }
}

/// What one record has spent.
#[derive(Default)]
pub(crate) struct Budget {
    values: usize,
    bytes: usize,
}

impl Budget {
    /// Counts one value at `depth`, the root being 0.
    #[inline]
    pub fn value(&mut self, depth: usize) -> Result<(), DecodeError> {
        self.values += 1;
        if depth > RECORD_DEPTH {
            return Err(DecodeError::TooDeep);
        }
        if self.values > RECORD_VALUES {
            return Err(DecodeError::TooManyValues);
        }
        Ok(())
    }

    /// Counts output: text, bytes, and the names of fields and symbols.
    #[inline]
    pub fn bytes(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > RECORD_OUTPUT_BYTES { Err(DecodeError::TooLarge) } else { Ok(()) }
    }
}
