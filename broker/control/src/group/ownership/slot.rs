//! The lock of one group. A panic while it is held drops the group from memory and counts towards its
//! [quarantine](crate::quarantine), whichever task holds it. So nobody sees or stores a half-changed group.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::GroupId;
use tokio::sync::{Mutex, OwnedMutexGuard, TryLockError};

use super::table::Group;
use crate::quarantine::{Quarantine, Subject};

/// A group's slot: empty until the group is claimed, and again once it is unloaded. It stays in the table
/// while any task holds it, so a broker never claims a group twice at a time.
#[derive(Clone)]
pub(super) struct Slot(Arc<Mutex<Contents>>);

struct Contents {
    id: GroupId,
    group: Option<Group>,
    quarantine: Arc<Quarantine>,
}

impl Slot {
    pub fn new(id: GroupId, quarantine: Arc<Quarantine>) -> Self {
        Self(Arc::new(Mutex::new(Contents { id, group: None, quarantine })))
    }

    pub async fn lock(self) -> SlotGuard {
        SlotGuard(self.0.lock_owned().await)
    }

    pub fn try_lock(&self) -> Result<SlotGuard, TryLockError> {
        Arc::clone(&self.0).try_lock_owned().map(SlotGuard)
    }
}

pub(super) struct SlotGuard(OwnedMutexGuard<Contents>);

impl SlotGuard {
    /// Whether anything but the table and this guard holds the slot.
    pub fn is_contended(&self) -> bool {
        Arc::strong_count(OwnedMutexGuard::mutex(&self.0)) > 2
    }
}

impl Deref for SlotGuard {
    type Target = Option<Group>;

    fn deref(&self) -> &Option<Group> {
        &self.0.group
    }
}

impl DerefMut for SlotGuard {
    fn deref_mut(&mut self) -> &mut Option<Group> {
        &mut self.0.group
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Contents { id, group, quarantine } = &mut *self.0;
            quarantine.record_panic(&Subject::Group(id.clone()), Instant::now());
            // This fails the group's waiting requests and unwritten commits, with retriable errors.
            *group = None;
        }
    }
}
