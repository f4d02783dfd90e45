//! The ACLs and client configs in memory, built from the registry's nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use loggos_protocol::acl::{ANY_USER, AclEntry, Operation, Permission, WILDCARD};
use loggos_protocol::quota::{ClientEntity, EntityName, QuotaType};
use loggos_protocol::registry::access::{self, AclRecord};
use loggos_protocol::registry::policy_path::{FORMER_REGISTRY_USERS, REGISTRY_USERS};
use loggos_protocol::registry::record::{ConfigRecord, Record};
use loggos_registry::Znode;

use crate::security::authorizer::{Authorizer, AuthorizerConfig};
use loggos_config::Configs;

/// Registry paths, each with its node, or with `None` if the node was deleted.
pub(super) type SecurityNodes = Vec<(String, Option<Znode>)>;

pub struct SecurityState {
    pub authorizer: Authorizer,
    /// The quotas of each user, client id, pair of both, or IP address that has any.
    pub quotas: BTreeMap<ClientEntity, BTreeMap<QuotaType, f64>>,
    /// The SCRAM credentials and quotas of each user that has any, by user name.
    pub(super) users: BTreeMap<String, Configs>,
    /// The encrypted accounts for the server's ZooKeeper-protocol port, by user name.
    pub(crate) registry_users: BTreeMap<String, Vec<u8>>,
    /// The deleted or replaced accounts for the ZooKeeper-protocol port whose certificate didn't state its
    /// kind of user, by name. Each has the certificate's time, so that the certificate can't pass as that of
    /// a Kafka user with the same name.
    pub(crate) former_registry_users: BTreeMap<String, Vec<u8>>,
}

impl SecurityState {
    pub(super) fn new(policy: AuthorizerConfig, nodes: SecurityNodes) -> Self {
        let authorizer = Authorizer::new(policy, Vec::new());
        let mut state = Self {
            authorizer,
            quotas: BTreeMap::new(),
            users: BTreeMap::new(),
            registry_users: BTreeMap::new(),
            former_registry_users: BTreeMap::new(),
        };
        state.apply(nodes);
        state
    }

    pub(super) fn apply(&mut self, nodes: SecurityNodes) {
        for (path, node) in nodes {
            let data = node.map(|node| node.data).filter(|data| !data.is_empty());
            if let Some(pattern) = access::pattern_at(&path) {
                self.authorizer.set(pattern, data.map(|data| acl_entries(&path, &data)).unwrap_or_default());
            } else if let Some(entity) = access::entity_at(&path) {
                self.set_configs(entity, data.map(|data| configs(&path, &data)).unwrap_or_default());
            } else if let Some((parent, name)) = path.rsplit_once('/') {
                let users = match parent {
                    REGISTRY_USERS => &mut self.registry_users,
                    FORMER_REGISTRY_USERS => &mut self.former_registry_users,
                    _ => continue,
                };
                if let Some(data) = data {
                    users.insert(name.to_owned(), data);
                } else {
                    users.remove(name);
                }
            }
        }
    }

    fn set_configs(&mut self, entity: ClientEntity, configs: Configs) {
        let quota = |(key, value): (&String, &String)| {
            let limit = value.trim().parse().ok().filter(|limit: &f64| limit.is_finite() && *limit >= 0.0);
            QuotaType::from_key(key).zip(limit)
        };
        let quotas: BTreeMap<QuotaType, f64> = configs.iter().filter_map(quota).collect();

        if let ClientEntity::User(EntityName::Named(user)) = &entity {
            if configs.is_empty() {
                self.users.remove(user);
            } else {
                self.users.insert(user.clone(), configs);
            }
        }

        if quotas.is_empty() {
            self.quotas.remove(&entity);
        } else {
            self.quotas.insert(entity, quotas);
        }
    }

    pub(super) fn connection_creation_rate(&self, address: IpAddr) -> Option<f64> {
        let is_address =
            |name: &str| name.parse().is_ok_and(|ip: IpAddr| ip.to_canonical() == address.to_canonical());
        // Find the quota for this address, or else the default IP quota. In the map's order, the `Ip`
        // entities come last, and begin with the default. So a backward search tries all specific addresses
        // before the default.
        let mut addresses = self.quotas.range(ClientEntity::Ip(EntityName::Default)..).rev();
        let (_, quotas) = addresses
            .find(|(entity, _)| matches!(entity, ClientEntity::Ip(ip) if ip.name().is_none_or(is_address)))?;
        quotas.get(&QuotaType::Connection).copied()
    }
}

/// Parses a node's ACL entries. An unreadable node denies everything, since it may have held an ACL that
/// denies.
pub(crate) fn acl_entries(path: &str, data: &[u8]) -> Vec<AclEntry> {
    AclRecord::from_bytes(data).map(|record| record.acls).unwrap_or_else(|error| {
        tracing::error!(
            path,
            %error,
            "unreadable ACLs deny everybody; correct or delete the node with `loggos registry`"
        );
        let principal = ANY_USER.to_owned();
        let host = WILDCARD.to_owned();
        vec![AclEntry { principal, permission: Permission::Deny, operation: Operation::All, host }]
    })
}

fn configs(path: &str, data: &[u8]) -> Configs {
    // Don't log the parser's error, which could quote a credential.
    ConfigRecord::from_bytes(data).map(|record| record.config).unwrap_or_else(|_| {
        tracing::error!(
            path,
            "unreadable credentials and quotas are ignored; correct or delete the node with `loggos registry`"
        );
        Configs::new()
    })
}
