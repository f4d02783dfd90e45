//! Counts the committed offsets or share partitions in the groups that each user has created. When the broker
//! reaches its limit, new groups of the user who holds most are rejected first.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use loggos_config::offset_usage::OffsetUsage;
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

/// The committed offsets, or the share partitions, of each user that has any. Pure.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageByUser {
    total: OffsetUsage,
    by_user: BTreeMap<GroupCreator, OffsetUsage>,
}

impl UsageByUser {
    pub const fn total(&self) -> OffsetUsage {
        self.total
    }

    pub fn of(&self, user: &GroupCreator) -> OffsetUsage {
        self.by_user.get(user).copied().unwrap_or_default()
    }

    pub fn add(&mut self, user: &GroupCreator, usage: OffsetUsage) {
        if usage != OffsetUsage::default() {
            self.total += usage;
            *self.by_user.entry(user.clone()).or_default() += usage;
        }
    }

    pub fn subtract(&mut self, user: &GroupCreator, usage: OffsetUsage) {
        if usage == OffsetUsage::default() {
            return;
        }

        let held = self.by_user.get_mut(user).expect("only what was added is subtracted");
        *held -= usage;
        if *held == OffsetUsage::default() {
            self.by_user.remove(user);
        }
        self.total -= usage;
    }

    /// Adds two sets of usages, user by user.
    pub fn plus(&self, other: &Self) -> Self {
        let mut sums = self.clone();
        for (user, usage) in &other.by_user {
            sums.add(user, *usage);
        }
        sums
    }

    /// Whether no other user holds more than `user`, by this `measure`.
    pub fn holds_most(&self, user: &GroupCreator, measure: fn(OffsetUsage) -> usize) -> bool {
        let own = measure(self.of(user));
        self.by_user.values().all(|usage| measure(*usage) <= own)
    }
}

/// One group's offsets or share partitions, which are included in a shared [`UsageByUser`] under the group's
/// creator. Dropping this value subtracts them again.
#[derive(Debug, Default)]
pub(crate) struct GroupUsage {
    holdings: Arc<Mutex<UsageByUser>>,
    user: GroupCreator,
    usage: OffsetUsage,
}

impl GroupUsage {
    pub fn new(holdings: &Arc<Mutex<UsageByUser>>, user: GroupCreator) -> Self {
        Self { holdings: Arc::clone(holdings), user, usage: OffsetUsage::default() }
    }

    pub const fn get(&self) -> OffsetUsage {
        self.usage
    }

    /// Takes the shared lock only if the usage changes, which it doesn't in most commits.
    #[inline]
    pub fn set(&mut self, usage: OffsetUsage) {
        if usage != self.usage {
            self.replace(self.user.clone(), usage);
        }
    }

    pub fn set_user(&mut self, user: &GroupCreator) {
        self.replace(user.clone(), self.usage);
    }

    fn replace(&mut self, user: GroupCreator, usage: OffsetUsage) {
        let mut holdings = self.holdings.lock();
        holdings.add(&user, usage);
        holdings.subtract(&self.user, self.usage);
        (self.user, self.usage) = (user, usage);
    }
}

impl Drop for GroupUsage {
    fn drop(&mut self) {
        self.set(OffsetUsage::default());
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
        let usage = OffsetUsage { count: 3, bytes: 30 };
        holding.set(usage + usage);
        holding.set(usage);
        assert_eq!(holdings.lock().of(&shop), usage);

        holding.set_user(&payroll);
        assert_eq!(holdings.lock().of(&shop), OffsetUsage::default());
        assert_eq!(
            [&shop, &payroll].map(|user| holdings.lock().holds_most(user, |usage| usage.count)),
            [false, true]
        );

        drop(holding);
        assert_eq!(format!("{:?}", holdings.lock()), format!("{:?}", UsageByUser::default()));
    }
}
