//! Finds the changes that make a cluster match a declaration. None of them deletes a topic or a user. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use loggos_client::admin::NewTopic;
use loggos_config::Configs;
use loggos_config::keys::topic as keys;
use loggos_protocol::acl::{Acl, Permission, ResourceType};
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::quota::{ClientEntity, QuotaType};
use loggos_trust::password::Password;

use super::declaration::{Declaration, Quotas, Topic, user_of_quota};

/// Topic configs that stay although no declaration names them: those that a reassignment, the mirror and the
/// schema registry set for their own work, and the protection against deletion.
const KEPT_UNDECLARED: [&str; 5] = [
    keys::follower_replication_throttled_replicas.name,
    keys::leader_replication_throttled_replicas.name,
    keys::loggos_append_offsets.name,
    keys::loggos_protected.name,
    keys::loggos_schemas_writable.name,
];

/// The part of a cluster that a declaration is about.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub topics: BTreeMap<TopicName, TopicState>,
    /// Whether the topics' replication factors may include partitions that are being reassigned.
    pub are_moves_hidden: bool,
    /// Each group's overrides.
    pub groups: BTreeMap<GroupId, Configs>,
    /// The users that have a password, compared with the declared one.
    pub passwords: BTreeMap<String, Comparison>,
    pub acls: BTreeSet<Acl>,
    /// Whether the user may not list the ACLs, which a declaration with only quotas tolerates.
    pub are_acls_hidden: bool,
    pub quotas: BTreeMap<ClientEntity, Quotas>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicState {
    pub partitions: usize,
    /// The replication factors of the partitions that are not being reassigned.
    pub replication_factors: BTreeSet<usize>,
    pub overrides: Configs,
}

/// How a user's stored password compares with the declared one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Same,
    Different,
    /// The listener offers no login by which to find out.
    Unknown,
}

/// A change of one config or quota. `None` stands for the default.
#[derive(Clone, Debug, PartialEq)]
pub struct Edit<K, V> {
    pub key: K,
    pub before: Option<V>,
    pub after: Option<V>,
}

pub type ConfigEdit = Edit<String, String>;

/// One request to the cluster. Each can be repeated, or left for the next run, without harm.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    CreateAcls(Vec<Acl>),
    DeleteAcls(Vec<Acl>),
    AlterQuotas {
        entity: ClientEntity,
        edits: Vec<Edit<QuotaType, f64>>,
    },
    CreateTopic(NewTopic),
    AlterTopic {
        name: TopicName,
        edits: Vec<ConfigEdit>,
    },
    AddPartitions {
        name: TopicName,
        before: usize,
        after: i32,
    },
    AlterGroup {
        id: GroupId,
        edits: Vec<ConfigEdit>,
    },
    /// A new user has no `comparison`.
    SetPassword {
        user: String,
        password: Password,
        comparison: Option<Comparison>,
    },
}

/// A difference that no change removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    FewerPartitions { topic: TopicName, actual: usize, declared: i32 },
    ReplicationFactor { topic: TopicName, actual: usize, declared: i16 },
}

impl fmt::Display for Conflict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FewerPartitions { topic, actual, declared } => {
                write!(out, "topic {topic} has {actual} partitions, and can't shrink to {declared}")
            }
            Self::ReplicationFactor { topic, actual, declared } => write!(
                out,
                "topic {topic} has the replication factor {actual}; change that with `loggos topic reassign \
                 {topic} --replication-factor {declared}`"
            ),
        }
    }
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// In the order in which to make them.
    pub changes: Vec<Change>,
    pub conflicts: Vec<Conflict>,
    /// Undeclared denials of the principals that the declaration names.
    pub kept_denials: Vec<Acl>,
    /// Undeclared allowances of the principals that it names only in an ACL or a quota. They stay, since
    /// another declaration may have made them, but the cluster then grants more than this one.
    pub excess_acls: Vec<Acl>,
}

impl Plan {
    /// ACLs come first: no failure of a topic holds up a revocation, and a new user's denials are in force
    /// before it can log in. Groups follow the topics that they name.
    pub fn new(declaration: &Declaration, state: &State) -> Self {
        let mut plan = Self::default();
        plan.add_acls(declaration, state);
        plan.add_quotas(declaration, state);

        for (name, topic) in &declaration.topics {
            match state.topics.get(name) {
                Some(existing) => plan.add_existing_topic(declaration, name, topic, existing),
                None => plan.changes.push(Change::CreateTopic(NewTopic {
                    name: name.clone(),
                    partitions: topic.partitions,
                    replication_factor: topic.replication_factor,
                    configs: topic.configs.clone(),
                })),
            }
        }

        for (id, configs) in &declaration.groups {
            let edits = edits(declaration, state.groups.get(id), configs);
            if !edits.is_empty() {
                plan.changes.push(Change::AlterGroup { id: id.clone(), edits });
            }
        }

        for (user, password) in &declaration.users {
            let Some(password) = password.clone() else { continue };
            let comparison = state.passwords.get(user).copied();
            if comparison != Some(Comparison::Same) {
                plan.changes.push(Change::SetPassword { user: user.clone(), password, comparison });
            }
        }
        plan
    }

    /// A declared user is allowed only what is declared. A denial is never lifted, since an operator may have
    /// added it in an emergency.
    fn add_acls(&mut self, declaration: &Declaration, state: &State) {
        // A broker stores each resource pattern apart, and can fail for some. So denials go first, or an
        // allowance could be in force without its exceptions. The cluster's ACLs share one pattern and stay
        // together: under allow.everyone.if.no.acl.found, a lone denial there would lock this run out.
        let missing = declaration.acls.difference(&state.acls).cloned();
        let (denials, others): (Vec<Acl>, Vec<Acl>) = missing.partition(|acl| {
            acl.entry.permission == Permission::Deny && acl.pattern.resource_type != ResourceType::Cluster
        });
        for acls in [denials, others] {
            if !acls.is_empty() {
                self.changes.push(Change::CreateAcls(acls));
            }
        }

        let principals = declaration.principals();
        let undeclared = state.acls.difference(&declaration.acls);
        let mut revoked = Vec::new();
        for acl in undeclared.filter(|acl| principals.contains(&acl.entry.principal)) {
            let user = acl.entry.principal.strip_prefix("User:");
            let is_declared_user = user.is_some_and(|user| declaration.users.contains_key(user));
            if acl.entry.permission == Permission::Deny {
                self.kept_denials.push(acl.clone());
            } else if is_declared_user {
                revoked.push(acl.clone());
            } else {
                self.excess_acls.push(acl.clone());
            }
        }
        if !revoked.is_empty() {
            self.changes.push(Change::DeleteAcls(revoked));
        }
    }

    /// A declared user has only the declared quotas, also together with a client id.
    fn add_quotas(&mut self, declaration: &Declaration, state: &State) {
        let is_of_declared_user = |entity: &&ClientEntity| {
            user_of_quota(entity).is_some_and(|user| declaration.users.contains_key(user))
        };
        let entities = declaration.quotas.keys().chain(state.quotas.keys().filter(is_of_declared_user));

        let none = Quotas::new();
        for entity in BTreeSet::from_iter(entities) {
            let declared = declaration.quotas.get(entity).unwrap_or(&none);
            let edits = edits(declaration, state.quotas.get(entity), declared);
            if !edits.is_empty() {
                self.changes.push(Change::AlterQuotas { entity: entity.clone(), edits });
            }
        }
    }

    fn add_existing_topic(
        &mut self,
        declaration: &Declaration,
        name: &TopicName,
        topic: &Topic,
        existing: &TopicState,
    ) {
        let mut edits = edits(declaration, Some(&existing.overrides), &topic.configs);
        edits.retain(|edit| edit.after.is_some() || !KEPT_UNDECLARED.contains(&edit.key.as_str()));
        if !edits.is_empty() {
            self.changes.push(Change::AlterTopic { name: name.clone(), edits });
        }

        if let Some(declared) = topic.partitions {
            let actual = existing.partitions;
            let wanted = usize::try_from(declared).unwrap_or(0);
            if wanted > actual {
                self.changes.push(Change::AddPartitions {
                    name: name.clone(),
                    before: actual,
                    after: declared,
                });
            } else if wanted < actual {
                self.conflicts.push(Conflict::FewerPartitions { topic: name.clone(), actual, declared });
            }
        }

        if let Some(declared) = topic.replication_factor {
            let wanted = usize::try_from(declared).unwrap_or(0);
            if let Some(&actual) = existing.replication_factors.iter().find(|factor| **factor != wanted) {
                self.conflicts.push(Conflict::ReplicationFactor { topic: name.clone(), actual, declared });
            }
        }
    }
}

/// The edits from the `current` settings of one topic, group or quota entity to the `declared` ones.
fn edits<K: Clone + Ord, V: Clone + PartialEq>(
    declaration: &Declaration,
    current: Option<&BTreeMap<K, V>>,
    declared: &BTreeMap<K, V>,
) -> Vec<Edit<K, V>> {
    let mut keys = BTreeSet::from_iter(declared.keys());
    if !declaration.keeps_other_settings {
        keys.extend(current.into_iter().flat_map(BTreeMap::keys));
    }

    let edits = keys.into_iter().map(|key| Edit {
        key: key.clone(),
        before: current.and_then(|current| current.get(key)).cloned(),
        after: declared.get(key).cloned(),
    });
    edits.filter(|edit| edit.before != edit.after).collect()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::acl::{Operation, ResourcePattern};
    use proptest::collection::{btree_map, btree_set};
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::declaration;
    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    fn acl(user: &str, permission: Permission, operation: Operation) -> Acl {
        declaration::acl(user, permission, operation, &ResourcePattern::parse(ResourceType::Topic, "t*"))
    }

    fn edit<K: Clone + Ord, V: Clone>(settings: &mut BTreeMap<K, V>, edits: &[Edit<K, V>]) {
        for Edit { key, after, .. } in edits {
            match after {
                Some(value) => settings.insert(key.clone(), value.clone()),
                None => settings.remove(key),
            };
        }
    }

    /// What a broker does.
    fn make(state: &mut State, change: &Change) {
        match change {
            Change::CreateAcls(acls) => state.acls.extend(acls.iter().cloned()),
            Change::DeleteAcls(acls) => state.acls.retain(|acl| !acls.contains(acl)),
            Change::AlterQuotas { entity, edits } => {
                edit(state.quotas.entry(entity.clone()).or_default(), edits)
            }
            Change::CreateTopic(new) => {
                let topic = TopicState {
                    partitions: new.partitions.unwrap_or(1) as usize,
                    replication_factors: [new.replication_factor.unwrap_or(1) as usize].into(),
                    overrides: new.configs.clone(),
                };
                assert_eq!(state.topics.insert(new.name.clone(), topic), None);
            }
            Change::AlterTopic { name, edits } => {
                edit(&mut state.topics.get_mut(name).unwrap().overrides, edits)
            }
            Change::AddPartitions { name, after, .. } => {
                let topic = state.topics.get_mut(name).unwrap();
                assert!(topic.partitions < *after as usize);
                topic.partitions = *after as usize;
            }
            Change::AlterGroup { id, edits } => edit(state.groups.entry(id.clone()).or_default(), edits),
            Change::SetPassword { user, .. } => drop(state.passwords.insert(user.clone(), Comparison::Same)),
        }
    }

    fn names<T: From<&'static str> + fmt::Debug>() -> impl Strategy<Value = T> {
        select(&NAMES[..]).prop_map(T::from)
    }

    fn configs() -> impl Strategy<Value = Configs> {
        let keys = select(vec!["retention.ms", "segment.ms", KEPT_UNDECLARED[0]]).prop_map(String::from);
        btree_map(keys, names::<String>(), 0..3)
    }

    fn acls() -> impl Strategy<Value = BTreeSet<Acl>> {
        let fields =
            (select(&NAMES[..]), select(Permission::VALUES), select(vec![Operation::Read, Operation::Write]));
        btree_set(fields.prop_map(|(user, permission, operation)| acl(user, permission, operation)), 0..6)
    }

    fn quotas() -> impl Strategy<Value = BTreeMap<ClientEntity, Quotas>> {
        let limits = btree_map(select(QuotaType::VALUES), select(vec![1.0, 2.5]), 0..3);
        btree_map(select(&NAMES[..]).prop_map(ClientEntity::user), limits, 0..3)
    }

    prop_compose! {
        fn declarations()(
            topics in btree_map(names(), (option::of(1..4), option::of(1..3_i16), configs()), 0..3),
            groups in btree_map(names(), configs(), 0..3),
            users in btree_map(names(), option::of(names()), 0..3),
            acls in acls(),
            quotas in quotas(),
            keeps_other_settings in any::<bool>(),
        ) -> Declaration {
            let topics = topics.into_iter().map(|(name, (partitions, replication_factor, configs))| {
                (name, Topic { partitions, replication_factor, configs })
            });
            Declaration { topics: topics.collect(), groups, users, acls, quotas, keeps_other_settings }
        }
    }

    prop_compose! {
        fn states()(
            topics in btree_map(names(), (1..4_usize, btree_set(1..3_usize, 0..2), configs()), 0..3),
            groups in btree_map(names(), configs(), 0..3),
            passwords in btree_map(names(), select(vec![Comparison::Same, Comparison::Different]), 0..3),
            acls in acls(),
            quotas in quotas(),
        ) -> State {
            let topics = topics.into_iter().map(|(name, (partitions, replication_factors, overrides))| {
                (name, TopicState { partitions, replication_factors, overrides })
            });
            State { topics: topics.collect(), groups, passwords, acls, quotas, ..State::default() }
        }
    }

    proptest! {
        #[test]
        fn a_run_that_stops_anywhere_leaves_exactly_the_rest_for_the_next(
            declaration in declarations(),
            mut state in states(),
        ) {
            let first = Plan::new(&declaration, &state);
            for (index, change) in first.changes.iter().enumerate() {
                make(&mut state, change);
                let next = Plan::new(&declaration, &state);
                prop_assert_eq!(&next.changes[..], &first.changes[index + 1..]);
                prop_assert_eq!(&next.conflicts, &first.conflicts);
            }
        }

        #[test]
        fn an_undeclared_allowance_of_a_named_user_is_either_deleted_or_reported(
            declaration in declarations(),
            before in states(),
        ) {
            let plan = Plan::new(&declaration, &before);
            let mut after = before.clone();
            plan.changes.iter().for_each(|change| make(&mut after, change));

            for acl in before.acls.difference(&declaration.acls) {
                let user = acl.entry.principal.trim_prefix("User:");
                let is_allowance = acl.entry.permission == Permission::Allow;
                let is_deleted = is_allowance && declaration.users.contains_key(user);
                let is_named = declaration.quotas.contains_key(&ClientEntity::user(user))
                    || declaration.acls.iter().any(|other| other.entry.principal == acl.entry.principal);

                prop_assert_eq!(after.acls.contains(acl), !is_deleted);
                prop_assert_eq!(plan.excess_acls.contains(acl), is_allowance && is_named && !is_deleted);
            }
        }

        #[test]
        fn what_a_declaration_does_not_name_stays(declaration in declarations(), before in states()) {
            let mut after = before.clone();
            Plan::new(&declaration, &before).changes.iter().for_each(|change| make(&mut after, change));

            for (name, topic) in &before.topics {
                let declared = declaration.topics.get(name);
                prop_assert!(declared.is_some() || after.topics[name] == *topic);
                for key in topic.overrides.keys() {
                    let must_stay = declaration.keeps_other_settings || key == KEPT_UNDECLARED[0];
                    let is_dropped = declared.is_some_and(|declared| !declared.configs.contains_key(key));
                    prop_assert_eq!(after.topics[name].overrides.contains_key(key), must_stay || !is_dropped);
                }
            }
            for (id, configs) in &before.groups {
                prop_assert!(declaration.groups.contains_key(id) || after.groups[id] == *configs);
            }
            for name in NAMES.into_iter().filter(|name| !declaration.users.contains_key(*name)) {
                let entity = ClientEntity::user(name);
                let is_unchanged = after.quotas.get(&entity) == before.quotas.get(&entity);
                prop_assert!(declaration.quotas.contains_key(&entity) || is_unchanged);
                prop_assert_eq!(after.passwords.get(name), before.passwords.get(name));
            }
        }
    }

    #[test]
    fn only_declared_users_lose_acls_and_never_one_that_denies() {
        let read = acl("a", Permission::Allow, Operation::Read);
        let write = acl("a", Permission::Allow, Operation::Write);
        let denial = acl("a", Permission::Deny, Operation::Write);
        let of_another = acl("b", Permission::Allow, Operation::Write);

        let users = [("a".to_owned(), None)].into();
        let declaration = Declaration { users, acls: [read.clone()].into(), ..Declaration::default() };
        let state = State { acls: [write.clone(), denial.clone(), of_another].into(), ..State::default() };

        let plan = Plan::new(&declaration, &state);
        assert_eq!(plan.changes, [Change::CreateAcls(vec![read]), Change::DeleteAcls(vec![write])]);
        assert_eq!(plan.kept_denials, [denial]);
        assert_eq!(plan.excess_acls, []);
    }

    #[test]
    fn a_denial_is_stored_before_the_allowance_that_it_limits() {
        let allowance = acl("a", Permission::Allow, Operation::Read);
        let secret = ResourcePattern::parse(ResourceType::Topic, "t-secret");
        let denial = declaration::acl("a", Permission::Deny, Operation::Read, &secret);
        let acls = [allowance.clone(), denial.clone()].into();

        let plan = Plan::new(&Declaration { acls, ..Declaration::default() }, &State::default());
        assert_eq!(plan.changes, [Change::CreateAcls(vec![denial]), Change::CreateAcls(vec![allowance])]);
    }

    #[test]
    fn fewer_partitions_and_another_replication_factor_are_conflicts() {
        let topic = TopicName::from("t");
        let declared = Topic { partitions: Some(2), replication_factor: Some(3), ..Topic::default() };
        let existing =
            TopicState { partitions: 4, replication_factors: [1, 3].into(), ..TopicState::default() };

        let plan = Plan::new(
            &Declaration { topics: [(topic.clone(), declared)].into(), ..Declaration::default() },
            &State { topics: [(topic.clone(), existing)].into(), ..State::default() },
        );
        assert_eq!(plan.changes, []);
        assert_eq!(
            plan.conflicts,
            [
                Conflict::FewerPartitions { topic: topic.clone(), actual: 4, declared: 2 },
                Conflict::ReplicationFactor { topic, actual: 1, declared: 3 },
            ]
        );
    }
}
