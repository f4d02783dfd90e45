//! Limits the searches, tails or streams that run at a time, so that no user can occupy them all.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// A number of slots, of which a user with a login gets half. Anonymous callers can't be distinguished.
pub struct Slots {
    total: usize,
    taken: Mutex<Vec<Weak<Option<String>>>>,
}

/// A slot, which is free again when this is dropped.
pub struct Slot {
    _user: Arc<Option<String>>,
}

impl Slots {
    pub const fn new(total: usize) -> Self {
        Self { total, taken: Mutex::new(Vec::new()) }
    }

    /// `None` if all slots are taken, or the user's share.
    pub fn take(&self, user: Option<String>) -> Option<Slot> {
        let mut taken = self.taken.lock();
        taken.retain(|slot| slot.strong_count() > 0);

        let held_by_user = taken.iter().filter_map(Weak::upgrade).filter(|holder| **holder == user).count();
        let is_share_used_up = user.is_some() && held_by_user >= self.total / 2;
        if taken.len() >= self.total || is_share_used_up {
            return None;
        }

        let user = Arc::new(user);
        taken.push(Arc::downgrade(&user));
        Some(Slot { _user: user })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_half_and_a_dropped_slot_is_free() {
        let slots = Slots::new(4);
        let take_all =
            |user: Option<&str>| Vec::from_iter(std::iter::from_fn(|| slots.take(user.map(Into::into))));
        let taken = [Some("ann"), Some("bob"), Some("eve")].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [2, 2, 0]);
        drop(taken);
        assert_eq!(take_all(None).len(), 4);
    }
}
