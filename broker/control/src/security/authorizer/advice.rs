//! Advice about ACLs, for logs and tools: the command that would allow a denied operation, and why an ACL can
//! never match.

use loggos_protocol::acl::{Acl, HostPattern, Operation, PatternType, Resource, ResourceType, WILDCARD};
use loggos_protocol::ids::TopicName;
use loggos_protocol::printable::{self, shell_word};

use super::USER_TYPE;

/// The longest user or resource name, in bytes, for which a `loggos acl allow` command is suggested.
const NAME_BYTES_MAX: usize = 400;

/// The `loggos acl allow` command that grants exactly this user this operation on this resource. The names
/// are quoted for a shell, since clients choose them. `None` if no ACL is that exact, as for a group named
/// `*`, or if a name can't be printed as it is.
pub fn allow_command(user: &str, operation: Operation, resource: Resource<'_>) -> Option<String> {
    let Resource { resource_type, name } = resource;
    let fits = |name: &str| {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name != WILDCARD
            && !name.contains(printable::is_control)
    };
    if !fits(user) || !fits(name) || (resource_type == ResourceType::Topic && !TopicName::is_valid(name)) {
        return None;
    }

    // Prefix `User:` if `loggos acl allow` would otherwise misread the name: one with a colon as `Type:name`,
    // and one with a leading dash as an option.
    let user_type = if user.contains(':') || user.starts_with('-') { USER_TYPE } else { "" };
    let literal = if name.ends_with(WILDCARD) { "--literal " } else { "" };
    let end_of_options = if name.starts_with('-') { "-- " } else { "" };
    let resource =
        Resource { name: &format!("{literal}{end_of_options}{}", shell_word(name)), resource_type };
    Some(format!("loggos acl allow {user_type}{} {} {resource}", shell_word(user), operation.word()))
}

/// Why an ACL that Kafka accepts can never match a request; `None` if the ACL is effective.
pub fn why_ineffective(Acl { pattern, entry }: &Acl) -> Option<String> {
    let is_wildcard = pattern.pattern_type == PatternType::Literal && pattern.name == WILDCARD;
    let has_operation = entry.operation == Operation::All
        || pattern.resource_type.operations().contains(&entry.operation)
        || (pattern.resource_type, entry.operation) == (ResourceType::Cluster, Operation::Delete);

    if !entry.principal.starts_with(USER_TYPE) {
        Some("every principal begins with User:, in this letter case".to_owned())
    } else if let Err(error) = entry.host.parse::<HostPattern>() {
        Some(error.to_string())
    } else if pattern.resource_type == ResourceType::Topic
        && !is_wildcard
        && !TopicName::is_valid(&pattern.name)
    {
        Some("no topic has such a name; a pattern is a name, a prefix, or the literal * alone".to_owned())
    } else if !has_operation {
        Some("this type of resource has no such operation".to_owned())
    } else {
        None
    }
}
