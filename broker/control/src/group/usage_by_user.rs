//! Counts the committed offsets or share partitions in the groups that each user has created. When the broker
//! reaches its limit, new groups of the user with the highest count are rejected first.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use loggos_trust::principal::Principal;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A user who creates groups. The default stands for all clients without a login, for the cluster's servers,
/// and for the unknown creators of older groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Option<String>", into = "Option<String>")]
pub struct GroupCreator(Option<Arc<str>>);

impl GroupCreator {
    pub fn of(principal: &Principal) -> Self {
        match principal {
            Principal::User(name) if principal.name() != Principal::Guest.name() => {
                Self(Some(Arc::clone(name)))
            }
            _ => Self::default(),
        }
    }

    pub fn is_unnamed(&self) -> bool {
        self.0.is_none()
    }
}

impl From<Option<String>> for GroupCreator {
    fn from(name: Option<String>) -> Self {
        Self(name.map(Arc::from))
    }
}

impl From<GroupCreator> for Option<String> {
    fn from(user: GroupCreator) -> Self {
        user.0.as_deref().map(str::to_owned)
    }
}

impl fmt::Display for GroupCreator {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(name) => write!(formatter, "User:{name}"),
            None => formatter.write_str("unknown"),
        }
    }
}

/// The number of committed offsets, or of share partitions, for each user that has any. Pure.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageByUser {
    total: usize,
    by_user: BTreeMap<GroupCreator, usize>,
}

impl UsageByUser {
    pub const fn total(&self) -> usize {
        self.total
    }

    pub fn of(&self, user: &GroupCreator) -> usize {
        self.by_user.get(user).copied().unwrap_or(0)
    }

    pub fn add(&mut self, user: &GroupCreator, count: usize) {
        if count > 0 {
            self.total += count;
            *self.by_user.entry(user.clone()).or_default() += count;
        }
    }

    pub fn subtract(&mut self, user: &GroupCreator, count: usize) {
        if count == 0 {
            return;
        }

        let held = self.by_user.get_mut(user).expect("only what was added is subtracted");
        *held -= count;
        if *held == 0 {
            self.by_user.remove(user);
        }
        self.total -= count;
    }

    /// Adds two sets of counts, user by user.
    pub fn plus(&self, other: &Self) -> Self {
        let mut sums = self.clone();
        for (user, count) in &other.by_user {
            sums.add(user, *count);
        }
        sums
    }

    /// The user with the highest count. In a tie with `requester`, returns `requester`.
    pub fn largest<'a>(&'a self, requester: &'a GroupCreator) -> &'a GroupCreator {
        match self.by_user.iter().max_by_key(|(_, count)| **count) {
            Some((user, count)) if *count > self.of(requester) => user,
            _ => requester,
        }
    }
}

/// One group's count of offsets or share partitions, which is included in a shared [`UsageByUser`] under the
/// group's creator. Dropping this value subtracts the count again.
#[derive(Debug, Default)]
pub(crate) struct GroupUsage {
    holdings: Arc<Mutex<UsageByUser>>,
    user: GroupCreator,
    count: usize,
}

impl GroupUsage {
    pub fn new(holdings: &Arc<Mutex<UsageByUser>>, user: GroupCreator) -> Self {
        Self { holdings: Arc::clone(holdings), user, count: 0 }
    }

    pub fn add(&mut self, count: usize) {
        self.holdings.lock().add(&self.user, count);
        self.count += count;
    }

    pub fn subtract(&mut self, count: usize) {
        self.holdings.lock().subtract(&self.user, count);
        self.count -= count;
    }

    pub fn set_user(&mut self, user: &GroupCreator) {
        let mut holdings = self.holdings.lock();
        holdings.subtract(&self.user, self.count);
        holdings.add(user, self.count);
        self.user = user.clone();
    }
}

impl Drop for GroupUsage {
    fn drop(&mut self) {
        self.subtract(self.count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_without_a_login_and_servers_are_one_user() {
        for principal in [Principal::Guest, Principal::anonymous(), Principal::Server] {
            assert_eq!(GroupCreator::of(&principal), GroupCreator::default());
        }
        assert!(!GroupCreator::of(&Principal::user("Server")).is_unnamed());
    }

    #[test]
    fn a_holding_counts_for_its_current_user_until_it_is_dropped() {
        let [shop, payroll] = ["shop", "payroll"].map(|name| GroupCreator::of(&Principal::user(name)));
        let holdings = Arc::default();
        let mut holding = GroupUsage::new(&holdings, shop.clone());
        holding.add(5);
        holding.subtract(2);
        assert_eq!(holdings.lock().of(&shop), 3);

        holding.set_user(&payroll);
        assert_eq!(holdings.lock().of(&shop), 0);
        assert_eq!(holdings.lock().largest(&shop), &payroll);

        drop(holding);
        assert_eq!(format!("{:?}", holdings.lock()), format!("{:?}", UsageByUser::default()));
    }
}
