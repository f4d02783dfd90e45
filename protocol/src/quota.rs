//! Kafka's client quotas: what can be limited, and for whom.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::kafka::PrivateTag;

/// The entity type of users.
pub const USER: &str = "user";
/// The entity type of client ids.
pub const CLIENT_ID: &str = "client-id";
/// The entity type of addresses.
pub const IP: &str = "ip";
/// How Kafka writes the default entity.
pub const DEFAULT: &str = "<default>";

/// What a quota limits, per broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum QuotaType {
    /// Produced bytes per second.
    Produce,
    /// Fetched bytes per second.
    Fetch,
    /// Time spent in requests, in percent of one core.
    Request,
    /// Partitions created or deleted per second.
    Mutation,
    /// New connections per second from an address.
    Connection,
}

impl QuotaType {
    /// Every type.
    pub const VALUES: &[Self] =
        &[Self::Produce, Self::Fetch, Self::Request, Self::Mutation, Self::Connection];

    /// Kafka's config name.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
            Self::Request => "request_percentage",
            Self::Mutation => "controller_mutation_rate",
            Self::Connection => "connection_creation_rate",
        }
    }

    /// The type with that config name.
    pub fn from_key(key: &str) -> Option<Self> {
        Self::VALUES.iter().copied().find(|quota| quota.key() == key)
    }
}

/// One user, client id or address, or the default for each that has no quota of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntityName {
    /// The default.
    Default,
    /// The user, client id or address with this name.
    Named(String),
}

impl EntityName {
    /// From the wire, where null is the default.
    pub fn new(name: Option<&str>) -> Self {
        name.map_or(Self::Default, |name| Self::Named(name.to_owned()))
    }

    /// The name for the wire, where null is the default.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Named(name) => Some(name),
        }
    }
}

/// Whom a quota or a credential belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientEntity {
    /// All clients of a user.
    User(EntityName),
    /// A user with a client id.
    UserClient(EntityName, EntityName),
    /// A client id, across users.
    Client(EntityName),
    /// An address.
    Ip(EntityName),
}

/// Why components make no [`ClientEntity`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidEntity {
    /// The component of this entity type has an empty name.
    #[error("an empty {0} is not supported")]
    EmptyName(String),
    /// Kafka has no entity with these types.
    #[error("a quota is for a user, a client-id, both of them, or an ip alone")]
    Combination,
}

impl ClientEntity {
    /// One user.
    pub fn user(name: &str) -> Self {
        Self::User(EntityName::new(Some(name)))
    }

    /// From pairs of entity type and name, in any order.
    ///
    /// # Errors
    /// A message, for an empty name or a combination that Kafka doesn't have.
    pub fn from_components(components: &[(&str, Option<&str>)]) -> Result<Self, String> {
        Self::decode(components).map_err(|error| error.to_string())
    }

    /// As [`from_components`](Self::from_components), with a typed error.
    pub fn decode(components: &[(&str, Option<&str>)]) -> Result<Self, InvalidEntity> {
        if let Some((entity_type, _)) = components.iter().find(|(_, name)| *name == Some("")) {
            return Err(InvalidEntity::EmptyName((*entity_type).to_owned()));
        }

        Ok(match *components {
            [(USER, user)] => Self::User(EntityName::new(user)),
            [(CLIENT_ID, client)] => Self::Client(EntityName::new(client)),
            [(IP, ip)] => Self::Ip(EntityName::new(ip)),
            [(USER, user), (CLIENT_ID, client)] | [(CLIENT_ID, client), (USER, user)] => {
                Self::UserClient(EntityName::new(user), EntityName::new(client))
            }
            _ => return Err(InvalidEntity::Combination),
        })
    }

    /// The entity's pairs of entity type and name.
    pub fn components(&self) -> Vec<(&'static str, Option<&str>)> {
        match self {
            Self::User(user) => vec![(USER, user.name())],
            Self::UserClient(user, client) => vec![(USER, user.name()), (CLIENT_ID, client.name())],
            Self::Client(client) => vec![(CLIENT_ID, client.name())],
            Self::Ip(ip) => vec![(IP, ip.name())],
        }
    }
}

impl fmt::Display for ClientEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self
            .components()
            .into_iter()
            .map(|(entity_type, name)| format!("{entity_type} {}", name.unwrap_or(DEFAULT)));
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

/// Clients that have exceeded the quota that they share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Throttled {
    /// The user, the client id, or both.
    pub client: String,
    /// The quota's config name.
    pub quota: String,
    /// The quota's value.
    pub limit: f64,
    /// The entity that it is set for.
    pub set_for: String,
    /// The sum of the throttle times.
    pub throttle_ms: u64,
    /// When the clients were last throttled.
    pub last_seen_ms: i64,
}

impl Throttled {
    /// Our own tagged field in DescribeClientQuotas, which requests and returns a list of these.
    pub const TAG: i32 = PrivateTag::Throttled as i32;

    /// The field's bytes: JSON.
    pub fn encode(list: &[Self]) -> Vec<u8> {
        serde_json::to_vec(list).unwrap_or_default()
    }

    /// Reads the field.
    pub fn decode(bytes: &[u8]) -> Option<Vec<Self>> {
        serde_json::from_slice(bytes).ok()
    }
}
