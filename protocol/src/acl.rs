//! Kafka's ACLs: resources, patterns, entries and filters, with their wire codes and names.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

/// The name that matches every resource, or every host.
pub const WILDCARD: &str = "*";
/// The principal that matches every principal.
pub const ANY_USER: &str = "User:*";
/// The only name of the cluster resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// The wire code of "any" in each enumerated field of a filter.
pub const ANY_CODE: i8 = 1;

/// A code or name that an enumerated field of an ACL doesn't have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what} {given}: expected one of {}", expected.join(", "))]
pub struct InvalidValue {
    what: &'static str,
    given: String,
    expected: Vec<String>,
}

/// An enum with Kafka's wire codes. It prints as the variant's name, and parses in any case, with `-` or `_`.
macro_rules! coded_enum {
    ($(#[$doc:meta])* $name:ident, $what:literal, { $($variant:ident = $code:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String")]
        #[non_exhaustive]
        pub enum $name {
            $(#[doc = concat!("Kafka's `", stringify!($variant), "`.")] $variant = $code),+
        }

        impl $name {
            /// Every value.
            pub const VALUES: &[Self] = &[$(Self::$variant),+];

            /// The value's code on the wire.
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// The value with that code.
            ///
            /// # Errors
            /// A message that lists the values.
            pub fn from_code(code: i8) -> Result<Self, String> {
                Self::decode(code).map_err(|error| error.to_string())
            }

            /// As `from_code`, with a typed error.
            pub fn decode(code: i8) -> Result<Self, InvalidValue> {
                let found = Self::VALUES.iter().find(|value| value.code() == code);
                found.copied().ok_or_else(|| Self::invalid(&code.to_string()))
            }

            /// The value's name on the command line, such as `describe-configs`.
            pub fn word(self) -> String {
                kebab_case(&self.to_string())
            }

            fn invalid(given: &str) -> InvalidValue {
                let expected = Self::VALUES.iter().map(|value| value.word()).collect();
                InvalidValue { what: $what, given: given.to_owned(), expected }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                let bare = text.trim().replace(['-', '_'], "");
                $(if bare.eq_ignore_ascii_case(stringify!($variant)) {
                    return Ok(Self::$variant);
                })+
                Err(Self::invalid(text).to_string())
            }
        }

        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }
    };
}

fn kebab_case(name: &str) -> String {
    let mut word = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !word.is_empty() {
            word.push('-');
        }
        word.push(letter.to_ascii_lowercase());
    }
    word
}

coded_enum! {
    /// The kind of thing that an ACL protects.
    ResourceType, "resource type",
    { Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7 }
}

coded_enum! {
    /// How a pattern's name is compared with a resource's.
    PatternType, "pattern type", { Literal = 3, Prefixed = 4 }
}

coded_enum! {
    /// Which patterns a filter selects. `Match` selects all that apply to the resource of the filter's name.
    PatternFilter, "pattern type", { Match = 2, Literal = 3, Prefixed = 4 }
}

coded_enum! {
    /// What a principal does to a resource.
    Operation, "operation", {
        All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8, ClusterAction = 9,
        DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12, CreateTokens = 13, DescribeTokens = 14,
        TwoPhaseCommit = 15,
    }
}

coded_enum! {
    /// Whether an ACL allows or denies.
    Permission, "permission", { Deny = 2, Allow = 3 }
}

impl ResourceType {
    /// The operations that requests can need on this type.
    pub const fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => {
                &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite]
            }
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }
}

/// One resource that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Resource<'a> {
    /// The resource's type.
    pub resource_type: ResourceType,
    /// The resource's name.
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    /// The cluster.
    pub const CLUSTER: Self = Self { resource_type: ResourceType::Cluster, name: CLUSTER_NAME };

    /// A topic.
    pub const fn topic(name: &'a str) -> Self {
        Self { resource_type: ResourceType::Topic, name }
    }

    /// A consumer group.
    pub const fn group(name: &'a str) -> Self {
        Self { resource_type: ResourceType::Group, name }
    }

    /// A transactional id.
    pub const fn transactional_id(name: &'a str) -> Self {
        Self { resource_type: ResourceType::TransactionalId, name }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::CLUSTER {
            return f.write_str("cluster");
        }
        write!(f, "{} {}", self.resource_type.word(), self.name)
    }
}

/// The resources that an ACL applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResourcePattern {
    /// The type of the resources.
    pub resource_type: ResourceType,
    /// A name, a prefix, or the literal `*`.
    pub name: String,
    /// How the name is compared.
    pub pattern_type: PatternType,
}

impl ResourcePattern {
    /// From the fields of a message.
    ///
    /// # Errors
    /// A message, for a code that is unknown or only for filters.
    pub fn from_wire(resource_type: i8, name: &str, pattern_type: i8) -> Result<Self, String> {
        Ok(Self {
            resource_type: ResourceType::from_code(resource_type)?,
            name: name.to_owned(),
            pattern_type: PatternType::from_code(pattern_type)?,
        })
    }

    /// Reads the command line's form: `orders`, the prefix `orders*`, or `*`.
    pub fn parse(resource_type: ResourceType, text: &str) -> Self {
        let (name, pattern_type) = match text.strip_suffix(WILDCARD) {
            Some(prefix) if !prefix.is_empty() => (prefix, PatternType::Prefixed),
            _ => (text, PatternType::Literal),
        };
        Self { resource_type, name: name.to_owned(), pattern_type }
    }

    /// The cluster.
    pub fn cluster() -> Self {
        Self::parse(ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Whether it applies to the resource of its type with that name.
    pub fn matches(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }
}

impl fmt::Display for ResourcePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = match self.pattern_type {
            PatternType::Prefixed => WILDCARD,
            PatternType::Literal if self.name.len() > 1 && self.name.ends_with(WILDCARD) => " (literal)",
            PatternType::Literal => "",
        };
        write!(f, "{}{suffix}", Resource { resource_type: self.resource_type, name: &self.name })
    }
}

/// The clients that an ACL applies to: `*`, an IP address, or a network in CIDR notation (KIP-1276).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPattern {
    /// `None` for `*`. An address is a network of one.
    network: Option<IpNet>,
}

/// A text that is no [`HostPattern`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a host is an IP address, a network such as 10.0.0.0/8, or *")]
#[non_exhaustive]
pub struct InvalidHost;

impl HostPattern {
    /// Whether the pattern covers a client's address. An IPv4 client of an IPv6 socket counts as IPv4. The
    /// unspecified address stands for an unknown client, and only `*` covers it.
    pub fn matches(self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        self.network.is_none_or(|network| !client.is_unspecified() && network.contains(&client))
    }
}

impl FromStr for HostPattern {
    type Err = InvalidHost;

    fn from_str(text: &str) -> Result<Self, InvalidHost> {
        if text == WILDCARD {
            return Ok(Self { network: None });
        }

        let network = match text.split_once('/') {
            None => text.parse::<IpAddr>().ok().map(|address| address.to_canonical().into()),
            Some((address, bits)) if address.contains(':') => ipv6_network(address, bits).map(IpNet::V6),
            Some((address, bits)) => ipv4_network(address, bits).map(IpNet::V4),
        };
        Ok(Self { network: Some(network.ok_or(InvalidHost)?) })
    }
}

/// Reads an IPv4 network as Kafka does, which takes a number with leading zeros as decimal.
fn ipv4_network(address: &str, bits: &str) -> Option<Ipv4Net> {
    let mut numbers = address.splitn(4, '.');
    let mut octets = [0_u8; 4];
    for octet in &mut octets {
        *octet = numbers.next()?.parse().ok()?;
    }
    Ipv4Net::new(octets.into(), bits.parse().ok()?).ok()
}

/// Reads an IPv6 network as Kafka does, which accepts brackets, ignores a zone, and rejects a mapped IPv4
/// address.
fn ipv6_network(address: &str, bits: &str) -> Option<Ipv6Net> {
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
    let address: Ipv6Addr = bare.split('%').next()?.parse().ok()?;
    if address.to_ipv4_mapped().is_some() {
        return None;
    }
    Ipv6Net::new(address, bits.parse().ok()?).ok()
}

/// Who may or may not do what, from where. Serializes as Kafka stores it in ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AclEntry {
    /// `User:name`, or [`ANY_USER`].
    pub principal: String,
    /// Allow or deny.
    #[serde(rename = "permissionType")]
    pub permission: Permission,
    /// The operation.
    pub operation: Operation,
    /// The text of a [`HostPattern`]. Any other text matches no client.
    pub host: String,
}

impl AclEntry {
    /// From the fields of a message.
    ///
    /// # Errors
    /// A message, for a code that is unknown or only for filters.
    pub fn from_wire(principal: &str, host: &str, operation: i8, permission: i8) -> Result<Self, String> {
        Ok(Self {
            principal: principal.to_owned(),
            permission: Permission::from_code(permission)?,
            operation: Operation::from_code(operation)?,
            host: host.to_owned(),
        })
    }

    /// Whether the entry's host covers a client's address.
    pub fn matches_host(&self, client: IpAddr) -> bool {
        self.host.parse::<HostPattern>().is_ok_and(|hosts| hosts.matches(client))
    }
}

/// An entry bound to a pattern.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// The resources that the ACL applies to.
    pub pattern: ResourcePattern,
    /// Who may or may not do what with those resources.
    pub entry: AclEntry,
}

impl Acl {
    /// Allows `principal` an operation from any host.
    pub fn allow(principal: &str, operation: Operation, pattern: ResourcePattern) -> Self {
        let principal = principal.to_owned();
        let host = WILDCARD.to_owned();
        Self { pattern, entry: AclEntry { principal, permission: Permission::Allow, operation, host } }
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AclEntry { principal, permission, operation, host } = &self.entry;
        write!(f, "{} {principal} {} {}", permission.word(), operation.word(), self.pattern)?;
        if host == WILDCARD { Ok(()) } else { write!(f, " from {host}") }
    }
}

/// Selects ACLs. A field that is `None` matches anything; the others must be equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// The pattern's resource type.
    pub resource_type: Option<ResourceType>,
    /// The pattern's name.
    pub name: Option<String>,
    /// The pattern's type.
    pub pattern_type: Option<PatternFilter>,
    /// The entry's principal.
    pub principal: Option<String>,
    /// The entry's host.
    pub host: Option<String>,
    /// The entry's operation.
    pub operation: Option<Operation>,
    /// The entry's permission.
    pub permission: Option<Permission>,
}

impl AclFilter {
    /// All ACLs of one principal.
    pub fn principal(principal: &str) -> Self {
        Self { principal: Some(principal.to_owned()), ..Self::default() }
    }

    /// Whether it selects ACLs of this pattern.
    pub fn matches_pattern(&self, pattern: &ResourcePattern) -> bool {
        let name = self.name.as_deref();
        if self.resource_type.is_some_and(|filter| filter != pattern.resource_type) {
            return false;
        }

        match self.pattern_type {
            Some(PatternFilter::Match) => name.is_none_or(|name| pattern.matches(name)),
            Some(filter) if filter.code() != pattern.pattern_type.code() => false,
            _ => name.is_none_or(|name| name == pattern.name),
        }
    }

    /// Whether it selects this entry.
    pub fn matches_entry(&self, entry: &AclEntry) -> bool {
        self.principal.as_ref().is_none_or(|filter| *filter == entry.principal)
            && self.host.as_ref().is_none_or(|filter| *filter == entry.host)
            && self.operation.is_none_or(|filter| filter == entry.operation)
            && self.permission.is_none_or(|filter| filter == entry.permission)
    }
}

impl fmt::Display for AclFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = [
            ("permission", self.permission.map(Permission::word)),
            ("principal", self.principal.clone()),
            ("operation", self.operation.map(Operation::word)),
            ("type", self.resource_type.map(ResourceType::word)),
            ("name", self.name.clone()),
            ("pattern", self.pattern_type.map(PatternFilter::word)),
            ("host", self.host.clone()),
        ];
        let given: Vec<String> =
            fields.into_iter().filter_map(|(field, value)| Some(format!("{field}={}", value?))).collect();
        if given.is_empty() { f.write_str("all") } else { f.write_str(&given.join(" ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_in_every_spelling() {
        for text in ["DescribeConfigs", "describe-configs", "DESCRIBE_CONFIGS"] {
            assert_eq!(text.parse(), Ok(Operation::DescribeConfigs));
        }
        assert_eq!(
            "x".parse::<Permission>().unwrap_err(),
            "invalid permission x: expected one of deny, allow"
        );
    }

    /// The expectations are the results of `CidrUtils` in Kafka 4.4.0.
    #[test]
    fn networks_are_read_and_matched_as_in_kafka() {
        let clients = [
            "10.0.0.0",
            "10.1.2.3",
            "10.255.255.255",
            "11.0.0.0",
            "0.0.0.0",
            "::1",
            "2001:db8::1",
            "fe80::1",
        ];
        for (network, expected) in [
            ("10.0.0.0/8", "YYY....."),
            ("10.1.2.3/8", "YYY....."),
            ("010.0.0.0/08", "YYY....."),
            ("10.1.2.3/32", ".Y......"),
            ("0.0.0.0/0", "YYYY...."),
            ("::/0", ".....YYY"),
            ("[::1]/128", ".....Y.."),
            ("2001:DB8::5/32", "......Y."),
            ("fe80::%1/10", ".......Y"),
        ] {
            let hosts: HostPattern = network.parse().unwrap();
            let marks = clients.map(|client| if hosts.matches(client.parse().unwrap()) { 'Y' } else { '.' });
            assert_eq!(String::from_iter(marks), expected, "{network}");
        }

        for invalid in [
            "10.0.0.0/33",
            "10/8",
            "10.0.0.0/",
            "10.0.0.0/255.0.0.0",
            "::1/129",
            "::ffff:10.0.0.0/104",
            "*/8",
        ] {
            assert_eq!(invalid.parse::<HostPattern>(), Err(InvalidHost), "{invalid}");
        }
    }

    #[test]
    fn only_a_match_filter_expands_wildcards_and_prefixes() {
        let selected = |pattern_type| {
            let filter = AclFilter { name: Some("ab".to_owned()), pattern_type, ..AclFilter::default() };
            let all = ["ab", "ab*", "a*", "*", "abc*", "a"].into_iter();
            all.filter(|text| filter.matches_pattern(&ResourcePattern::parse(ResourceType::Topic, text)))
                .collect::<Vec<_>>()
        };
        assert_eq!(selected(Some(PatternFilter::Match)), ["ab", "ab*", "a*", "*"]);
        assert_eq!(selected(Some(PatternFilter::Prefixed)), ["ab*"]);
        assert_eq!(selected(None), ["ab", "ab*"]);
    }
}
