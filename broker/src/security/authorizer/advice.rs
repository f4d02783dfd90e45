//! What logs and tools tell people about ACLs.

use std::net::IpAddr;

use loggos_protocol::acl::{Acl, Operation, PatternType, Resource, ResourceType, WILDCARD};
use loggos_protocol::ids::TopicName;

use super::USER_TYPE;

/// The command that allows a user an operation, quoted for a shell: clients choose the names in it.
pub fn allow_command(user: &str, operation: Operation, resource: Resource<'_>) -> String {
    let quoted = |name: &str| {
        let is_plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-@/".contains(letter));
        if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) }
    };
    let resource = Resource { name: &quoted(resource.name), ..resource };
    format!("loggos acl allow {} {} {resource}", quoted(user), operation.word())
}

/// Why an ACL that Kafka accepts matches no request.
pub fn why_ineffective(Acl { pattern, entry }: &Acl) -> Option<&'static str> {
    let is_wildcard = pattern.pattern_type == PatternType::Literal && pattern.name == WILDCARD;
    let has_operation = entry.operation == Operation::All
        || pattern.resource_type.operations().contains(&entry.operation)
        || (pattern.resource_type, entry.operation) == (ResourceType::Cluster, Operation::Delete);
    if !entry.principal.starts_with(USER_TYPE) {
        Some("every principal begins with User:, in this letter case")
    } else if entry.host != WILDCARD && entry.host.parse::<IpAddr>().is_err() {
        Some("a host is one IP address or *, not a name or a network")
    } else if pattern.resource_type == ResourceType::Topic
        && !is_wildcard
        && !TopicName::is_valid(&pattern.name)
    {
        Some("no topic has such a name; a pattern is a name, a prefix, or the literal * alone")
    } else {
        (!has_operation).then_some("this type of resource has no such operation")
    }
}
