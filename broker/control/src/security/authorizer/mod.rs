//! Decides by ACLs whether a user may do an operation, as Kafka's `StandardAuthorizer` and `AclAuthorizer`
//! do. No I/O, and no result depends on the order of a hash map.
//!
//! A check costs one hash lookup for the name and one for each length of prefix in use, and a binary search
//! for the user in each pattern found.

mod advice;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::net::IpAddr;

use loggos_protocol::acl::{
    Acl, AclEntry, AclFilter, Operation, PatternType, Permission, Resource, ResourcePattern, ResourceType,
    WILDCARD,
};

pub use advice::{allow_command, why_ineffective};

/// The only principal type that clients have.
const USER_TYPE: &str = "User:";

#[derive(Debug, thiserror::Error)]
pub enum SuperUsersError {
    /// This entry of `super.users` can match no principal.
    #[error("super.users has {0:?}: write User:a;User:b, with semicolons")]
    Malformed(String),
    /// `super.users` names the anonymous user, on a server that other machines can reach.
    #[error(
        "super.users has User:ANONYMOUS, which gives everything to every client without a login: \
         remove it, brokers don't need it"
    )]
    Anonymous,
}

/// The broker configs that affect authorization decisions.
#[derive(Clone, Debug, Default)]
pub struct AuthorizerConfig {
    super_users: Vec<String>,
    allow_if_no_acl: bool,
}

impl AuthorizerConfig {
    /// From the values of `super.users` and `allow.everyone.if.no.acl.found`.
    pub fn new(super_users: &str, allow_if_no_acl: bool) -> Result<Self, SuperUsersError> {
        let name = |principal: &str| match principal.strip_prefix(USER_TYPE) {
            Some(name) if !name.replace(' ', "").contains(",User:") => Ok(name.to_owned()),
            _ => Err(SuperUsersError::Malformed(principal.to_owned())),
        };
        let principals = super_users.split(';').map(str::trim).filter(|principal| !principal.is_empty());
        Ok(Self { super_users: principals.map(name).collect::<Result<_, _>>()?, allow_if_no_acl })
    }

    /// Whether ACLs don't apply to this user.
    pub fn is_super_user(&self, user: &str) -> bool {
        self.super_users.iter().any(|name| name == user)
    }
}

/// An operation that a user requests.
#[derive(Clone, Copy, Debug)]
pub struct AclAction<'a> {
    /// The name after `User:`.
    pub user: &'a str,
    pub host: IpAddr,
    pub operation: Operation,
}

/// An authorization decision, with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclDecision<'a> {
    SuperUser,
    /// This ACL allows or denies the action.
    Acl(&'a ResourcePattern, &'a AclEntry),
    /// The resource has no ACLs, and `allow.everyone.if.no.acl.found` is true.
    Unprotected,
    NoMatch,
}

impl AclDecision<'_> {
    pub fn is_allowed(self) -> bool {
        match self {
            Self::SuperUser | Self::Unprotected => true,
            Self::Acl(_, entry) => entry.permission == Permission::Allow,
            Self::NoMatch => false,
        }
    }
}

impl fmt::Display for AclDecision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::SuperUser => f.write_str("the user is in super.users"),
            Self::Acl(pattern, entry) => {
                write!(f, "ACL \"{}\"", Acl { pattern: pattern.clone(), entry: entry.clone() })
            }
            Self::Unprotected => f.write_str("it has no ACLs, and allow.everyone.if.no.acl.found is true"),
            Self::NoMatch => f.write_str("no ACL allows it"),
        }
    }
}

/// The ACL entries of one resource pattern, sorted by user.
#[derive(Debug)]
struct PatternAcls {
    pattern: ResourcePattern,
    entries: Vec<AclEntry>,
}

fn user_of(entry: &AclEntry) -> Option<&str> {
    entry.principal.strip_prefix(USER_TYPE)
}

impl PatternAcls {
    /// The entry of this pattern that decides `action`: an entry that denies, else an entry that allows.
    fn deciding(&self, action: AclAction<'_>) -> Option<&AclEntry> {
        let mut allowing = None;
        for user in [Some(action.user), Some(WILDCARD)] {
            let first = self.entries.partition_point(|entry| user_of(entry) < user);
            let own = self.entries[first..].iter().take_while(|entry| user_of(entry) == user);
            for entry in own.filter(|entry| applies(entry, action)) {
                if entry.permission == Permission::Deny {
                    return Some(entry);
                }
                allowing = allowing.or(Some(entry));
            }
        }
        allowing
    }

    fn decides_as(&self, permission: Permission, action: AclAction<'_>) -> bool {
        self.deciding(action).is_some_and(|entry| entry.permission == permission)
    }
}

/// Whether an ACL entry covers the action's operation and client host. As in Kafka, Allow for Read, Write,
/// Delete or Alter implies Describe, and for AlterConfigs implies DescribeConfigs. Deny implies nothing.
fn applies(entry: &AclEntry, action: AclAction<'_>) -> bool {
    use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    let covers = match (entry.operation, action.operation) {
        (All, _) => true,
        (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs) => {
            entry.permission == Permission::Allow
        }
        (stated, requested) => stated == requested,
    };

    covers && entry.matches_host(action.host)
}

/// The patterns of one resource type.
#[derive(Debug, Default)]
struct Index {
    wildcard: Option<PatternAcls>,
    literals: HashMap<String, PatternAcls>,
    /// The prefixed patterns, grouped by the length of the prefix.
    prefixes: BTreeMap<usize, HashMap<String, PatternAcls>>,
}

impl Index {
    fn prefixes_of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a PatternAcls> {
        let short_enough = self.prefixes.iter().take_while(move |(length, _)| **length <= name.len());
        short_enough.filter_map(move |(length, prefixes)| prefixes.get(name.get(..*length)?))
    }

    fn all(&self) -> impl Iterator<Item = &PatternAcls> {
        self.wildcard
            .iter()
            .chain(self.prefixes.values().flat_map(HashMap::values))
            .chain(self.literals.values())
    }
}

/// All ACLs, indexed for checks.
#[derive(Debug, Default)]
pub struct Authorizer {
    policy: AuthorizerConfig,
    types: BTreeMap<ResourceType, Index>,
}

impl Authorizer {
    pub fn new(policy: AuthorizerConfig, acls: Vec<Acl>) -> Self {
        let mut patterns: BTreeMap<ResourcePattern, Vec<AclEntry>> = BTreeMap::new();
        for Acl { pattern, entry } in acls {
            patterns.entry(pattern).or_default().push(entry);
        }

        let mut authorizer = Self { policy, types: BTreeMap::new() };
        for (pattern, entries) in patterns {
            authorizer.set(pattern, entries);
        }
        authorizer
    }

    pub const fn policy(&self) -> &AuthorizerConfig {
        &self.policy
    }

    /// Replaces the entries of a pattern.
    pub fn set(&mut self, pattern: ResourcePattern, mut entries: Vec<AclEntry>) {
        entries.sort_by(|a, b| (user_of(a), a).cmp(&(user_of(b), b)));
        entries.dedup();

        let index = self.types.entry(pattern.resource_type).or_default();
        let name = pattern.name.clone();
        let pattern_type = pattern.pattern_type;
        let acls = (!entries.is_empty()).then_some(PatternAcls { pattern, entries });

        let names = match pattern_type {
            PatternType::Prefixed => index.prefixes.entry(name.len()).or_default(),
            _ if name == WILDCARD => {
                index.wildcard = acls;
                return;
            }
            _ => &mut index.literals,
        };

        if let Some(acls) = acls {
            names.insert(name, acls);
        } else {
            names.remove(&name);
            index.prefixes.retain(|_, prefixes| !prefixes.is_empty());
        }
    }

    /// Decides an action on a resource. An ACL that denies wins over all that allow.
    pub fn decide(&self, action: AclAction<'_>, resource: Resource<'_>) -> AclDecision<'_> {
        if self.policy.is_super_user(action.user) {
            return AclDecision::SuperUser;
        }

        let mut default =
            if self.policy.allow_if_no_acl { AclDecision::Unprotected } else { AclDecision::NoMatch };
        let Some(index) = self.types.get(&resource.resource_type) else { return default };

        let mut allowed = None;
        let literal = index.literals.get(resource.name).into_iter();
        for acls in literal.chain(index.prefixes_of(resource.name)).chain(&index.wildcard) {
            // The resource has ACLs, even if only for other users, so `allow.everyone.if.no.acl.found`
            // doesn't apply.
            default = AclDecision::NoMatch;
            match acls.deciding(action).map(|entry| AclDecision::Acl(&acls.pattern, entry)) {
                Some(decision) if !decision.is_allowed() => return decision,
                decision => allowed = allowed.or(decision),
            }
        }
        allowed.unwrap_or(default)
    }

    /// Whether the action is allowed on some resource of a type (KIP-679). Takes time linear in the patterns.
    pub fn allows_any(&self, action: AclAction<'_>, resource_type: ResourceType) -> bool {
        // First decide for the empty name, which only the wildcard pattern `*` matches. If that gives a
        // decision, it is the answer, and no other pattern needs checking.
        match self.decide(action, Resource { resource_type, name: "" }) {
            AclDecision::NoMatch => {}
            decision => return decision.is_allowed(),
        }

        let Some(index) = self.types.get(&resource_type) else { return false };
        let is_denied =
            |name: &str| index.prefixes_of(name).any(|acls| acls.decides_as(Permission::Deny, action));
        index.all().any(|acls| acls.decides_as(Permission::Allow, action) && !is_denied(&acls.pattern.name))
    }

    /// The ACLs that a filter selects, sorted.
    pub fn acls(&self, filter: &AclFilter) -> Vec<Acl> {
        let mut found = Vec::new();
        for PatternAcls { pattern, entries } in self.types.values().flat_map(Index::all) {
            if filter.matches_pattern(pattern) {
                let entries = entries.iter().filter(|entry| filter.matches_entry(entry));
                found.extend(entries.map(|entry| Acl { pattern: pattern.clone(), entry: entry.clone() }));
            }
        }
        found.sort();
        found
    }
}
