//! Paths and values of ACLs, users and quotas, as Kafka 3.9 has them, and of the brokers' client reports.
//!
//! ```text
//! /kafka-acl/<Type>/<name>                        ACLs of a literal pattern
//! /kafka-acl-extended/prefixed/<Type>/<name>      ACLs of a prefix
//! /kafka-acl{,-extended}-changes/acl_changes_<n>  notifications for Kafka's brokers
//! /config/users/<user>[/clients/<client>]         SCRAM credentials and quotas
//! /config/{clients,ips}/<name>                    quotas
//! /cluster/client_reports/<broker>                clients that would be rejected (ours)
//! ```

use std::fmt;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use super::path::{ESCAPED, decoded};
use super::record::Record;
use crate::acl::{AclEntry, PatternType, ResourcePattern, ResourceType};
use crate::quota::{ClientEntity, DEFAULT, EntityName};

const LITERAL_ACLS: &str = "/kafka-acl";
const PREFIXED_ACLS: &str = "/kafka-acl-extended/prefixed";
const USERS: &str = "/config/users";
const CLIENTS: &str = "/config/clients";
const IPS: &str = "/config/ips";
/// The subtrees with ACLs, users and quotas.
pub const ROOTS: [&str; 5] = [LITERAL_ACLS, PREFIXED_ACLS, USERS, CLIENTS, IPS];
/// The parent of notifications about literal patterns.
pub const LITERAL_CHANGES: &str = "/kafka-acl-changes";
/// The parent of notifications about prefixes.
pub const PREFIXED_CHANGES: &str = "/kafka-acl-extended-changes";
/// The parent of the brokers' client reports.
pub const CLIENT_REPORTS: &str = "/cluster/client_reports";

/// Marks a resource name that is percent-encoded because ZooKeeper doesn't take it. Kafka can't store such
/// ACLs.
const ENCODED: &str = "%encoded%";

/// The node with a pattern's ACLs.
pub fn acl_path(pattern: &ResourcePattern) -> String {
    let ResourcePattern { resource_type, name, pattern_type } = pattern;
    let root = if *pattern_type == PatternType::Literal { LITERAL_ACLS } else { PREFIXED_ACLS };
    let is_illegal =
        |letter: char| letter.is_control() || matches!(letter, '/' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    if name.contains(is_illegal) || is_relative(name) || name.starts_with(ENCODED) {
        format!("{root}/{resource_type}/{ENCODED}{}", sanitize(name))
    } else {
        format!("{root}/{resource_type}/{name}")
    }
}

/// The pattern whose ACLs are at `path`.
pub fn pattern_at(path: &str) -> Option<ResourcePattern> {
    let (parent, name) = path.rsplit_once('/')?;
    let (pattern_type, type_name) = match parent.rsplit_once('/')? {
        (LITERAL_ACLS, type_name) => (PatternType::Literal, type_name),
        (PREFIXED_ACLS, type_name) => (PatternType::Prefixed, type_name),
        _ => return None,
    };

    let resource_type = *ResourceType::VALUES.iter().find(|known| known.to_string() == type_name)?;
    let name = name.strip_prefix(ENCODED).and_then(decoded).unwrap_or_else(|| name.to_owned());
    Some(ResourcePattern { resource_type, name, pattern_type })
}

/// The parent and the value of the node that makes Kafka's brokers reload a pattern's ACLs.
pub fn acl_notification(pattern: &ResourcePattern) -> (&'static str, String) {
    let resource_type = pattern.resource_type.word().replace('-', "_").to_uppercase();
    let path = acl_path(pattern);
    let name = path.rsplit('/').next().unwrap_or_default();
    if pattern.pattern_type == PatternType::Literal {
        return (LITERAL_CHANGES, format!("{resource_type}:{name}"));
    }

    let change = serde_json::json!({"version": 1, "resourceType": resource_type, "name": name, "patternType": "PREFIXED"});
    (PREFIXED_CHANGES, change.to_string())
}

/// The node with an entity's configs.
pub fn entity_path(entity: &ClientEntity) -> String {
    let node = |name: &EntityName| name.name().map_or_else(|| DEFAULT.to_owned(), sanitize);
    match entity {
        ClientEntity::User(user) => format!("{USERS}/{}", node(user)),
        ClientEntity::UserClient(user, client) => format!("{USERS}/{}/clients/{}", node(user), node(client)),
        ClientEntity::Client(client) => format!("{CLIENTS}/{}", node(client)),
        ClientEntity::Ip(ip) => format!("{IPS}/{}", node(ip)),
    }
}

/// The entity whose configs are at `path`.
pub fn entity_at(path: &str) -> Option<ClientEntity> {
    let name = |node: &str| {
        if node == DEFAULT { Some(EntityName::Default) } else { decoded(node).map(EntityName::Named) }
    };
    let parts: Vec<&str> = path.strip_prefix("/config/")?.split('/').collect();
    Some(match parts[..] {
        ["users", user] => ClientEntity::User(name(user)?),
        ["users", user, "clients", client] => ClientEntity::UserClient(name(user)?, name(client)?),
        ["clients", client] => ClientEntity::Client(name(client)?),
        ["ips", ip] => ClientEntity::Ip(name(ip)?),
        _ => return None,
    })
}

fn is_relative(name: &str) -> bool {
    matches!(name, "." | "..")
}

/// Percent-encodes a name as Kafka's `Sanitizer` does.
pub fn sanitize(name: &str) -> String {
    utf8_percent_encode(name, if is_relative(name) { NON_ALPHANUMERIC } else { ESCAPED }).to_string()
}

/// A pattern's ACLs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclRecord {
    version: i32,
    /// The entries.
    pub acls: Vec<AclEntry>,
}

impl AclRecord {
    /// A record of these entries.
    pub const fn new(acls: Vec<AclEntry>) -> Self {
        Self { version: 1, acls }
    }
}

impl Record for AclRecord {
    const WHAT: &'static str = "ACLs";
}

/// What a broker has seen of its clients lately.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientReport {
    /// The clients that it serves in open mode and would reject if security were required.
    pub refusals: Vec<Refusal>,
    /// Whether there were more of them than it keeps.
    pub is_truncated: bool,
}

impl ClientReport {
    /// How long a [`Refusal`] is reported after it was last seen.
    pub const REFUSALS_KEPT_MS: i64 = 60 * 60 * 1000;
}

impl Record for ClientReport {
    const WHAT: &'static str = "a client report";
}

/// A client that would be rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The client's principal.
    pub principal: String,
    /// The client's address.
    pub host: String,
    /// The client's `client.id`.
    pub client_id: String,
    /// Why the client would be rejected.
    pub reason: String,
    /// What to do about it.
    pub remedy: String,
    /// How often the client would have been rejected.
    pub count: u64,
    /// When the client would last have been rejected.
    pub last_seen_ms: i64,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { principal, host, client_id, reason, remedy, .. } = self;
        write!(f, "{principal} at {host} (client {client_id}) {reason}: {remedy}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_has_a_node_of_its_own() {
        for name in ["a", "a/b", "a%2Fb", "..", "%encoded%a", "CN=a b,O=*+", "<default>", "😀\0", "ü*"] {
            let pattern = ResourcePattern::parse(ResourceType::TransactionalId, name);
            assert_eq!(pattern_at(&acl_path(&pattern)), Some(pattern));
            let entity = ClientEntity::UserClient(EntityName::new(Some(name)), EntityName::Default);
            assert_eq!(entity_at(&entity_path(&entity)), Some(entity));
        }
        assert_eq!(entity_path(&ClientEntity::user("CN=a b.*")), "/config/users/CN%3Da%20b.%2A");
    }
}
