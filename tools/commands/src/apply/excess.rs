//! What is said of an ACL that allows a user more than the declaration does, and that no run deletes. Pure.

use loggos_protocol::acl::{Acl, PatternType, Resource, WILDCARD};
use loggos_protocol::printable::shell_word;

/// The ACL and its remedies, in a line.
pub fn describe(acl: &Acl) -> String {
    // The wildcard is no user that could be declared.
    let user = acl.entry.principal.trim_prefix("User:");
    let by_declaring =
        if user == WILDCARD { String::new() } else { format!(", or by declaring {user} under users") };

    format!(
        "\"{acl}\" is in force, but not declared. Declare it, or revoke it with `{}`{by_declaring}",
        delete_command(acl)
    )
}

/// The command that deletes exactly this allowance, quoted for a shell.
fn delete_command(Acl { pattern, entry }: &Acl) -> String {
    let mut command =
        format!("loggos acl delete allow {} {}", shell_word(&entry.principal), entry.operation.word());
    if entry.host != WILDCARD {
        command += &format!(" --host {}", shell_word(&entry.host));
    }

    let mut name = pattern.name.clone();
    if pattern.pattern_type == PatternType::Prefixed {
        name += WILDCARD;
    } else if name != WILDCARD && name.ends_with(WILDCARD) {
        command += " --literal";
    }
    if name.starts_with('-') {
        command += " --";
    }

    format!("{command} {}", Resource { resource_type: pattern.resource_type, name: &shell_word(&name) })
}

#[cfg(test)]
mod tests {
    use loggos_protocol::acl::{Operation, ResourcePattern, ResourceType};

    use super::*;

    #[test]
    fn the_command_names_exactly_its_acl() {
        let group = |name| ResourcePattern::parse(ResourceType::Group, name);
        let literal = ResourcePattern { name: "a*".to_owned(), ..group("a") };

        for (principal, host, pattern, arguments) in [
            ("User:shop", "*", group("a"), "User:shop all group a"),
            ("User:*", "*", group("*"), "'User:*' all group '*'"),
            ("User:CN=a b", "::1", group("-a*"), "'User:CN=a b' all --host ::1 -- group '-a*'"),
            ("User:shop", "*", literal, "User:shop all --literal group 'a*'"),
            ("User:shop", "*", ResourcePattern::cluster(), "User:shop all cluster"),
        ] {
            let mut acl = Acl::allow(principal, Operation::All, pattern);
            acl.entry.host = host.to_owned();
            assert_eq!(delete_command(&acl), format!("loggos acl delete allow {arguments}"));
        }
    }
}
