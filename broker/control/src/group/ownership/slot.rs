//! The lock of one group. If a task panics while it holds the lock, the group is dropped from memory, so
//! nobody sees or stores a half-changed group. The panic is also counted: after repeated panics the group is
//! [quarantined](crate::quarantine), which means that it isn't loaded for a while.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::GroupId;
use tokio::sync::{Mutex, OwnedMutexGuard, TryLockError};

use crate::quarantine::{Quarantine, QuarantineSubject};

/// One group's entry in the coordinator's table of groups: a lock around the group's state, which is `None`
/// while the group isn't loaded. The entry stays in the table while any task refers to it, so a broker never
/// loads the same group twice at once.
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
    /// Whether another task refers to this group's lock, for example to wait for it. The coordinator's table
    /// and this guard account for two references.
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
