//! A cluster's ACLs and quotas, and the changes that bring the source's to the target. Pure.
//!
//! Each entry is compared in both clusters and in the record of its last copy, and follows only if the source
//! alone has changed it. A topic is *promoted* once its applications may use the target. Operators may then
//! revoke rights in the source to fence it, and a copy of that would lock the applications out. So an ACL for
//! promoted topics alone no longer follows. If it also concerns topics that await promotion, a restriction is
//! left for the operator to decide.

use std::collections::{BTreeMap, BTreeSet};

use loggos_mirror::{Changed, Copied, reconcile};
use loggos_protocol::acl::{ANY_USER, Acl, Permission, ResourceType};
use loggos_protocol::quota::{ClientEntity, QuotaType};

use crate::model::Names;

/// What was copied of each ACL and quota, by its name. An ACL has an empty value.
pub type Records = BTreeMap<String, Copied<String>>;
pub type Quotas = BTreeMap<(ClientEntity, QuotaType), f64>;

/// How the name of every ACL begins. Names are stored in the target cluster, so this must not change.
const ACL_PREFIX: &str = "ACL ";

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    pub acls: BTreeSet<Acl>,
    pub quotas: Quotas,
}

impl Access {
    /// The ACLs that deny, and those that allow.
    pub fn denials_and_allowances(&self) -> (Vec<Acl>, Vec<Acl>) {
        self.acls.iter().cloned().partition(|acl| acl.entry.permission == Permission::Deny)
    }

    /// What `other` lacks, or has with another value.
    pub fn without(&self, other: &Self) -> Self {
        let mut quotas = self.quotas.clone();
        quotas.retain(|key, value| other.quotas.get(key) != Some(&*value));
        Self { acls: &self.acls - &other.acls, quotas }
    }

    fn values(&self) -> BTreeMap<String, String> {
        let quotas = self.quotas.iter().map(|(key, value)| (quota_name(key), value.to_string()));
        self.acls.iter().map(|acl| (acl_name(acl), String::new())).chain(quotas).collect()
    }

    fn only(&self, is_kept: impl Fn(&str) -> bool) -> Self {
        let mut kept = self.clone();
        kept.acls.retain(|acl| is_kept(&acl_name(acl)));
        kept.quotas.retain(|key, _| is_kept(&quota_name(key)));
        kept
    }

    /// A line for each entry.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let acls = self.acls.iter().map(acl_name);
        let quotas = self.quotas.iter();
        acls.chain(
            quotas.map(|((entity, quota), value)| format!("quota {}={value} of {entity}", quota.key())),
        )
    }
}

fn acl_name(acl: &Acl) -> String {
    format!("{ACL_PREFIX}{acl}")
}

/// Whether a name in [`Records`] is that of an ACL, and not of a quota.
pub fn is_acl_name(name: &str) -> bool {
    name.starts_with(ACL_PREFIX)
}

fn quota_name((entity, quota): &(ClientEntity, QuotaType)) -> String {
    format!("quota {} of {entity}", quota.key())
}

/// All topics of a move, whatever one step selects.
#[derive(Debug, Default)]
pub struct Progress {
    pub promoted: Names,
    pub awaiting: Names,
}

#[derive(Debug, Default)]
pub struct AccessPlan {
    /// The records to store before the changes, and after them.
    pub intents: Records,
    pub settled: Records,
    pub added: Access,
    pub deleted: Access,
    /// What differs because the new cluster has changed it, or has taken over its topics.
    pub kept: Vec<String>,
    /// Restrictions in the old cluster that may be meant for its topics or as a fence, and the grants that
    /// they limit.
    pub ambiguous: Vec<String>,
}

impl AccessPlan {
    /// Takes all ACLs of both clusters, and changes those that are selected.
    pub fn new(
        source: &Access,
        target: &Access,
        records: &Records,
        progress: &Progress,
        is_selected: &dyn Fn(&Acl) -> bool,
    ) -> Self {
        let here = source.values();
        let there = target.values();
        let mut plan = Self::default();
        let acls: BTreeMap<_, _> = source.acls.union(&target.acls).map(|acl| (acl_name(acl), acl)).collect();

        // A grant must not arrive without the denial that limits it in the source. These denials aren't
        // copied, because they concern promoted topics.
        let withheld: Vec<&Acl> = source
            .acls
            .difference(&target.acls)
            .filter(|acl| acl.entry.permission == Permission::Deny && serves(acl, &progress.promoted, target))
            .collect();
        // Those that are reported as ambiguous below, and so stop a promotion until somebody decides.
        let mut undecided = withheld.clone();
        undecided.retain(|denial| {
            let name = acl_name(denial);
            let copied = records.get(&name).cloned().unwrap_or_default();
            let is_new = matches!(reconcile(here.get(&name), None, &copied), (Changed::Source, _));
            is_new && is_selected(denial) && serves(denial, &progress.awaiting, target)
        });

        for name in BTreeSet::from_iter(here.keys().chain(there.keys()).chain(records.keys())) {
            let acl = acls.get(name).copied();
            let wanted = here.get(name);
            if acl.is_some_and(|acl| !is_selected(acl)) {
                continue;
            }

            let copied = records.get(name).cloned().unwrap_or_default();
            let settled = Copied::settled(wanted.cloned());
            let serves = |topics| acl.is_some_and(|acl| serves(acl, topics, target));
            // To add an allowance is a grant, and so is to delete a denial.
            let is_grant =
                acl.is_some_and(|acl| (acl.entry.permission == Permission::Allow) == wanted.is_some());
            let is_limited_by = |denials: &[&Acl]| {
                acl.is_some_and(|acl| denials.iter().any(|denial| share_a_user(acl, denial)))
            };

            match reconcile(wanted, there.get(name), &copied) {
                (Changed::Neither, _) if copied == settled => {}
                (Changed::Neither, _) => {
                    plan.settled.insert(name.clone(), settled);
                }
                (Changed::Target, _) if wanted.is_none() => {}
                (Changed::Target | Changed::Both, _) => plan.kept.push(name.clone()),
                (Changed::Source, intent) => match (serves(&progress.promoted), serves(&progress.awaiting)) {
                    (true, false) => plan.kept.push(name.clone()),
                    (true, true) if !is_grant || is_limited_by(&withheld) => {
                        plan.ambiguous.push(name.clone())
                    }
                    // A copy can be read before its promotion. A later plan has the grant, after the denial.
                    (false, _) if is_grant && is_limited_by(&undecided) => {}
                    _ => {
                        plan.intents.insert(name.clone(), intent);
                        plan.settled.insert(name.clone(), settled);
                    }
                },
            }
        }

        plan.added = source.only(|name| plan.intents.contains_key(name));
        plan.deleted = target.only(|name| plan.intents.contains_key(name) && !here.contains_key(name));
        plan
    }
}

fn share_a_user(one: &Acl, other: &Acl) -> bool {
    let users = [one.entry.principal.as_str(), other.entry.principal.as_str()];
    users[0] == users[1] || users.contains(&ANY_USER)
}

/// Whether an ACL concerns one of `topics`. One for a group or transactional id goes with its user's topics.
fn serves(acl: &Acl, topics: &Names, target: &Access) -> bool {
    let names_one = |acl: &Acl| {
        acl.pattern.resource_type == ResourceType::Topic
            && topics.iter().any(|topic| acl.pattern.matches(topic.as_str()))
    };
    match acl.pattern.resource_type {
        _ if topics.is_empty() => false,
        ResourceType::Group | ResourceType::TransactionalId => {
            target.acls.iter().any(|other| other.entry.principal == acl.entry.principal && names_one(other))
        }
        _ => names_one(acl),
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::acl::{Operation, ResourcePattern};

    use super::*;

    /// For each name, an ACL on that topic and a quota of that user.
    fn access(names: &[&str]) -> Access {
        let acl = |name: &&str| {
            Acl::allow("User:a", Operation::Read, ResourcePattern::parse(ResourceType::Topic, name))
        };
        let quota = |user: &&str| ((ClientEntity::user(user), QuotaType::Produce), 1.0);
        Access { acls: names.iter().map(acl).collect(), quotas: names.iter().map(quota).collect() }
    }

    fn plan(copied: &Access, source: &Access, target: &Access) -> AccessPlan {
        let first =
            AccessPlan::new(copied, &Access::default(), &Records::new(), &Progress::default(), &|_| true);
        let progress = Progress { promoted: ["moved".into()].into(), awaiting: ["more".into()].into() };
        AccessPlan::new(source, target, &first.settled, &progress, &|_| true)
    }

    #[test]
    fn the_sources_changes_follow_and_the_targets_stay() {
        let copied = access(&["same", "revoked", "taken"]);
        let source = access(&["same", "added", "taken"]);
        let plan = plan(&copied, &source, &access(&["same", "revoked", "own"]));
        assert_eq!(
            (plan.added, plan.deleted, plan.kept.len()),
            (access(&["added"]), access(&["revoked"]), 2)
        );
    }

    #[test]
    fn a_grant_does_not_follow_without_its_exception() {
        let none = Access::default();
        let mut source = access(&["mo*"]);
        assert_eq!(plan(&none, &source, &none).added, source);
        let mut exception = access(&["moved"]).acls.pop_first().expect("one");
        exception.entry.permission = Permission::Deny;
        source.acls.insert(exception);
        let plan = plan(&none, &source, &none);
        assert_eq!((plan.added.acls.len(), plan.ambiguous.len()), (0, 1));
    }

    #[test]
    fn a_grant_on_a_copy_waits_for_an_ambiguous_denial() {
        let none = Access::default();
        let grant = access(&["more"]);
        let mut denial = access(&["mo*"]).acls.pop_first().expect("one");
        denial.entry.permission = Permission::Deny;
        let mut source = grant.clone();
        source.acls.insert(denial.clone());

        let undecided = plan(&none, &source, &none);
        assert_eq!(undecided.added.acls, none.acls);
        assert_eq!(undecided.ambiguous, [acl_name(&denial)]);

        let decided = Access { acls: [denial].into(), ..Access::default() };
        assert_eq!(plan(&none, &source, &decided).added, grant);
    }

    #[test]
    fn a_fence_in_the_old_cluster_takes_no_right_from_what_has_moved() {
        let mut copied = access(&["moved", "more", "mo*"]);
        let group = ResourcePattern::parse(ResourceType::Group, "g");
        copied.acls.insert(Acl::allow("User:a", Operation::Read, group));
        let plan = plan(&copied, &Access::default(), &copied);
        assert_eq!(
            (plan.deleted.acls, plan.kept.len(), plan.ambiguous.len()),
            (access(&["more"]).acls, 1, 2)
        );
    }
}
