//! An object store. Names are relative to the store's URL, with `/` between their components.

mod memory;

use std::fmt::Debug;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;

pub use memory::MemoryStore;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("object {0} is missing")]
    NotFound(String),
    /// [`Store::create`] found other content under the name.
    #[error("object {0} exists already")]
    Exists(String),
    #[error("the object store throttles requests: {0}")]
    Throttled(String),
    /// After a failed write, the object may exist or appear later.
    #[error("the object store is unavailable: {0}")]
    Unavailable(String),
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    pub name: String,
    pub len: u64,
}

/// Every call blocks until it is done or has timed out, and none retries.
pub trait Store: Debug + Send + Sync {
    /// Writes an object atomically and durably.
    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError>;

    /// As `put`, unless the name is taken. Finding the same content there is a success.
    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError>;

    /// Streams an object, or a range of it, until `sink` breaks. A range beyond the object's end is shortened.
    fn read(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        sink: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Visits the objects below a directory such as `parts`, at any depth and in any order.
    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError>;

    /// Deletes objects; a missing one is no error.
    fn delete(&self, names: &[String]) -> Result<(), StoreError>;

    /// As `read`, into memory.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let mut content = Vec::new();
        self.read(name, range, &mut |chunk| {
            content.extend_from_slice(chunk);
            ControlFlow::Continue(())
        })?;
        Ok(content.into())
    }
}
