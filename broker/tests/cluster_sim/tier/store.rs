//! The object store. A PUT is an event, so that it can take effect long after its broker has given up.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use loggos_store_sim::MemoryStore;
use loggos_tier::History;
use loggos_tier::snapshot::SNAPSHOTS;
use loggos_tier::store::{Object, Store, StoreError};
use parking_lot::Mutex;
use rand::RngExt;

use crate::world::{Event, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreFault {
    Slow,
    Throttled,
    /// A PUT gets no response, and may be applied later.
    Hung,
    /// A PUT reports a failure, and is applied at once or later.
    Unreliable,
    /// Reads have a flipped bit.
    Corrupt,
}

#[derive(Debug, Default)]
pub struct FaultyStore {
    pub intact: Arc<MemoryStore>,
    fault: Mutex<Option<StoreFault>>,
}

impl FaultyStore {
    /// For the oracle: without faults or a cache.
    pub fn history(&self) -> History {
        History::new(self.intact.clone())
    }

    fn reach(&self) -> Result<&MemoryStore, StoreError> {
        match *self.fault.lock() {
            Some(StoreFault::Throttled) => Err(StoreError::Throttled("503".to_owned())),
            Some(StoreFault::Hung) => Err(StoreError::Unavailable("timeout".to_owned())),
            _ => Ok(&self.intact),
        }
    }
}

impl Store for FaultyStore {
    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.reach()?.put(name, content)
    }

    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.reach()?.create(name, content)
    }

    fn read(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        sink: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut content = self.reach()?.get(name, range)?.to_vec();
        let middle = content.len() / 2;
        if let Some(byte) = content.get_mut(middle) {
            *byte ^= u8::from(*self.fault.lock() == Some(StoreFault::Corrupt));
        }
        let _ = sink(&content);
        Ok(())
    }

    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        self.reach()?.list(directory, visit)
    }

    fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        self.reach()?.delete(names)
    }
}

impl World {
    /// Begins or ends a fault of the store, whatever the other faults are.
    pub fn change_store_fault(&mut self) {
        use StoreFault::{Corrupt, Hung, Slow, Throttled, Unreliable};
        let fault = self.any(&[Slow, Throttled, Hung, Unreliable, Corrupt]);
        let fault = (!self.is_healing && self.rng.random_bool(0.35)).then_some(fault);
        self.trace(format_args!("the store's fault is {fault:?}"));
        *self.tier.store.fault.lock() = fault;
        let is_long = self.rng.random_bool(0.1);
        let delay = self.rng.random_range(if is_long { 2_000..3_000 } else { 50..600 });
        self.after(delay, Event::StoreFault);
    }

    /// Begins a PUT; returns when it ends, and whether it reports success.
    pub(super) fn put(&mut self, name: String, content: Bytes) -> (i64, bool) {
        let fault = *self.tier.store.fault.lock();
        let (soon, late) = (self.rng.random_range(1..20), self.rng.random_range(100..600));
        let (applied, ended, is_stored) = match fault {
            None | Some(StoreFault::Corrupt) => (Some(soon), soon + 1, true),
            Some(StoreFault::Slow) => (Some(late), late + 1, true),
            Some(StoreFault::Throttled) => (None, soon, false),
            Some(StoreFault::Hung) => (self.any(&[None, Some(late * 4)]), 1 << 30, false),
            Some(StoreFault::Unreliable) => (Some(self.any(&[0, late * 4])), soon, false),
        };
        if let Some(delay) = applied {
            self.after(delay, Event::Put(name, content));
        }
        (self.now + ended, is_stored)
    }

    pub fn apply_put(&self, name: &str, content: Bytes) {
        let is_created = self.tier.store.intact.create(name, content).is_ok();
        // Only snapshots are written conditionally.
        assert!(is_created || name.starts_with(SNAPSHOTS), "{name} gets two contents");
    }
}
