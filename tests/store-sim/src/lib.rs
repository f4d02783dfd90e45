//! An object store in memory, for tests and simulations.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use loggos_tier::store::{Object, Sink, Store, StoreError};
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct MemoryStore {
    pub objects: Mutex<BTreeMap<String, Bytes>>,
    /// The number of reads so far.
    pub reads: AtomicUsize,
}

impl Store for MemoryStore {
    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.objects.lock().insert(name.to_owned(), content);
        Ok(())
    }

    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        let is_ours = *self.objects.lock().entry(name.to_owned()).or_insert(content.clone()) == content;
        if is_ours { Ok(()) } else { Err(StoreError::Exists(name.to_owned())) }
    }

    fn read(&self, name: &str, range: Option<Range<u64>>, sink: Sink<'_>) -> Result<(), StoreError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let content = self.objects.lock().get(name).cloned();
        let content = content.ok_or_else(|| StoreError::NotFound(name.to_owned()))?;
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        let end = end.min(content.len() as u64);
        let _ = sink(&content[start.min(end) as usize..end as usize]);
        Ok(())
    }

    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        let objects = self.objects.lock().clone();
        let prefix = format!("{directory}/");
        for (name, content) in objects.into_iter().filter(|(name, _)| name.starts_with(&prefix)) {
            visit(Object { name, len: content.len() as u64 });
        }
        Ok(())
    }

    fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        self.objects.lock().retain(|name, _| !names.contains(name));
        Ok(())
    }
}
