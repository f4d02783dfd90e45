//! A cluster's ACLs and quotas, and the changes that bring the source's to the target. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::acl::Acl;
use loggos_protocol::quota::{ClientEntity, QuotaType};

pub type Quotas = BTreeMap<(ClientEntity, QuotaType), f64>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    pub acls: BTreeSet<Acl>,
    pub quotas: Quotas,
}

impl Access {
    /// What `other` lacks, or has with another value.
    pub fn without(&self, other: &Self) -> Self {
        let mut quotas = self.quotas.clone();
        quotas.retain(|key, value| other.quotas.get(key) != Some(&*value));
        Self { acls: &self.acls - &other.acls, quotas }
    }

    /// What the source has deleted since `before`, and the target still has. The target's own entries stay.
    pub fn deleted(before: &Self, source: &Self, target: &Self) -> Self {
        let mut quotas = before.quotas.clone();
        quotas
            .retain(|key, value| !source.quotas.contains_key(key) && target.quotas.get(key) == Some(&*value));
        Self { acls: &(&before.acls - &source.acls) & &target.acls, quotas }
    }

    /// A line for each entry.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let acls = self.acls.iter().map(|acl| format!("ACL {acl}"));
        let quotas = self.quotas.iter();
        acls.chain(
            quotas.map(|((entity, quota), value)| format!("quota {}={value} of {entity}", quota.key())),
        )
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::acl::{Operation, ResourcePattern};

    use super::*;

    fn access(users: &[&str]) -> Access {
        let acl = |user: &&str| Acl::allow(user, Operation::Alter, ResourcePattern::cluster());
        let quota = |user: &&str| ((ClientEntity::user(user), QuotaType::Produce), 1.0);
        Access { acls: users.iter().map(acl).collect(), quotas: users.iter().map(quota).collect() }
    }

    #[test]
    fn deletions_follow_and_the_targets_own_entries_stay() {
        let (before, source) = (access(&["kept", "revoked"]), access(&["kept", "added"]));
        let target = access(&["kept", "revoked", "own"]);
        assert_eq!(source.without(&target), access(&["added"]));
        assert_eq!(Access::deleted(&before, &source, &target), access(&["revoked"]));
    }
}
