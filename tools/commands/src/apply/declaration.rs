//! The topics, group configs, users, ACLs and quotas that should exist. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use loggos_config::Configs;
use loggos_protocol::acl::{Acl, Operation, Permission, ResourcePattern};
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::quota::{ClientEntity, QuotaType};
use loggos_trust::password::Password;

pub type Quotas = BTreeMap<QuotaType, f64>;

/// Config values are in the broker's canonical form, so that equal values have equal text.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Declaration {
    pub topics: BTreeMap<TopicName, Topic>,
    pub groups: BTreeMap<GroupId, Configs>,
    /// A user without a password logs in otherwise, or keeps the one that it has.
    pub users: BTreeMap<String, Option<Password>>,
    pub acls: BTreeSet<Acl>,
    pub quotas: BTreeMap<ClientEntity, Quotas>,
    /// Whether the configs and quotas that it doesn't name stay, also on the topics and users that it names.
    pub keeps_other_settings: bool,
}

impl Declaration {
    /// The principals that it names anywhere: as a user, in an ACL or in a quota.
    pub fn principals(&self) -> BTreeSet<String> {
        let users = self.users.keys().map(String::as_str).chain(self.quotas.keys().filter_map(user_of_quota));
        let of_acls = self.acls.iter().map(|acl| acl.entry.principal.clone());
        users.map(|user| format!("User:{user}")).chain(of_acls).collect()
    }
}

/// The user whom a quota names; none for the default user.
pub fn user_of_quota(entity: &ClientEntity) -> Option<&str> {
    match entity {
        ClientEntity::User(user) | ClientEntity::UserClient(user, _) => user.name(),
        ClientEntity::Client(_) | ClientEntity::Ip(_) => None,
    }
}

/// An absent number is the broker's default for a new topic, and stays as it is in an existing one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    pub partitions: Option<i32>,
    pub replication_factor: Option<i16>,
    pub configs: Configs,
}

/// What a change is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Topic(TopicName),
    Group(GroupId),
    User(String),
    Acl(Acl),
    Quota(ClientEntity),
}

impl Subject {
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Topic(_) => "topic",
            Self::Group(_) => "group",
            Self::User(_) => "user",
            Self::Acl(_) => "acl",
            Self::Quota(_) => "quota",
        }
    }

    pub fn name(&self) -> String {
        match self {
            Self::Topic(name) => name.to_string(),
            Self::Group(id) => id.to_string(),
            Self::User(name) => name.clone(),
            Self::Acl(acl) => acl.to_string(),
            Self::Quota(entity) => entity.to_string(),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.kind(), self.name())
    }
}

/// An ACL of `user`, whose name may begin with `User:`, for clients on any host.
pub fn acl(user: &str, permission: Permission, operation: Operation, pattern: &ResourcePattern) -> Acl {
    let principal = format!("User:{}", user.trim_prefix("User:"));
    let mut acl = Acl::allow(&principal, operation, pattern.clone());
    acl.entry.permission = permission;
    acl
}
