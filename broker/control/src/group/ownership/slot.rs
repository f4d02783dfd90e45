//! The lock of one group. If any task panics while it holds the lock, the group is dropped from memory, and
//! the panic counts towards the group's [quarantine](crate::quarantine). So nobody sees or stores a
//! half-changed group.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::GroupId;
use tokio::sync::{Mutex, OwnedMutexGuard, TryLockError};

use crate::quarantine::{Quarantine, QuarantineSubject};

/// The lockable table entry of a group: empty until the group is claimed, and again once the group is
/// unloaded. The slot stays in the table while any task holds it, so a broker never claims a group twice at a
/// time.
pub(super) struct GroupSlot<G>(Arc<Mutex<Contents<G>>>);

impl<G> Clone for GroupSlot<G> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

struct Contents<G> {
    id: GroupId,
    group: Option<G>,
    quarantine: Arc<Quarantine>,
}

impl<G> GroupSlot<G> {
    pub fn new(id: GroupId, quarantine: Arc<Quarantine>) -> Self {
        Self(Arc::new(Mutex::new(Contents { id, group: None, quarantine })))
    }

    pub async fn lock(self) -> SlotGuard<G> {
        SlotGuard(self.0.lock_owned().await)
    }

    pub fn try_lock(&self) -> Result<SlotGuard<G>, TryLockError> {
        Arc::clone(&self.0).try_lock_owned().map(SlotGuard)
    }
}

pub(super) struct SlotGuard<G>(OwnedMutexGuard<Contents<G>>);

impl<G> SlotGuard<G> {
    /// Whether anything but the table and this guard holds the slot.
    pub fn is_contended(&self) -> bool {
        Arc::strong_count(OwnedMutexGuard::mutex(&self.0)) > 2
    }
}

impl<G> Deref for SlotGuard<G> {
    type Target = Option<G>;

    fn deref(&self) -> &Option<G> {
        &self.0.group
    }
}

impl<G> DerefMut for SlotGuard<G> {
    fn deref_mut(&mut self) -> &mut Option<G> {
        &mut self.0.group
    }
}

impl<G> Drop for SlotGuard<G> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Contents { id, group, quarantine } = &mut *self.0;
            quarantine.record_panic(&QuarantineSubject::Group(id.clone()), Instant::now());
            // Dropping the group fails its waiting requests and unwritten commits, with retriable errors.
            *group = None;
        }
    }
}
