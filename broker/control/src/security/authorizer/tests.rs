//! Property tests of the authorizer, which compare it with a plain scan of all ACLs.

use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const NAMES: &[&str] = &["a", "b", "aa", "aü", "aüb", "*"];

fn any_acl() -> impl Strategy<Value = Acl> {
    let pattern = (select(NAMES), select(PatternType::VALUES)).prop_map(|(name, pattern_type)| {
        ResourcePattern { resource_type: ResourceType::Topic, name: name.to_owned(), pattern_type }
    });
    let principal = select(&["User:me", "User:me2", "User:*", "Group:me", "user:me"][..]);
    let host = select(&["*", "*", "10.0.0.1", "10.0.0.2", "10.0.0.0/31", "10.0.0.2/31"][..]);
    let operation = select(&[Operation::All, Operation::Write, Operation::Describe, Operation::Create][..]);
    (pattern, principal, host, operation, select(Permission::VALUES)).prop_map(
        |(pattern, principal, host, operation, permission)| Acl {
            pattern,
            entry: AclEntry { principal: principal.to_owned(), permission, operation, host: host.to_owned() },
        },
    )
}

fn any_acls() -> impl Strategy<Value = Vec<Acl>> {
    prop::collection::vec(any_acl(), 0..14)
}

fn action(operation: Operation) -> AclAction<'static> {
    AclAction { user: "me", host: IpAddr::from([10, 0, 0, 1]), operation }
}

fn authorizer(acls: &[Acl], allow_if_no_acl: bool) -> Authorizer {
    Authorizer::new(AuthorizerConfig::new("User:root", allow_if_no_acl).unwrap(), acls.to_vec())
}

fn may_describe(authorizer: &Authorizer, name: &str) -> bool {
    authorizer.decide(action(Operation::Describe), Resource::topic(name)).is_allowed()
}

fn scan(acls: &[Acl], allow_if_no_acl: bool, name: &str) -> bool {
    let entries: Vec<_> = acls.iter().filter(|acl| acl.pattern.matches(name)).map(|acl| &acl.entry).collect();
    let has = |permission, operations: &[Operation]| {
        entries.iter().any(|entry| {
            ["User:me", "User:*"].contains(&entry.principal.as_str())
                && !entry.host.starts_with("10.0.0.2")
                && entry.permission == permission
                && operations.contains(&entry.operation)
        })
    };
    entries.is_empty() && allow_if_no_acl
        || !has(Permission::Deny, &[Operation::All, Operation::Describe])
            && has(Permission::Allow, &[Operation::All, Operation::Describe, Operation::Write])
}

proptest! {
    #[test]
    fn the_index_agrees_with_a_scan_also_after_a_removal(mut acls in any_acls(), gone in any_acl(), open: bool) {
        let mut indexed = authorizer(&acls, open);
        indexed.set(gone.pattern.clone(), Vec::new());
        acls.retain(|acl| acl.pattern != gone.pattern);
        for name in NAMES {
            prop_assert_eq!(may_describe(&indexed, name), scan(&acls, open, name));
        }
    }

    #[test]
    fn order_changes_neither_decision_nor_reason(mut acls in any_acls(), name in select(NAMES)) {
        let forward = authorizer(&acls, false);
        acls.reverse();
        let backward = authorizer(&acls, false);
        let (action, topic) = (action(Operation::Describe), Resource::topic(name));
        prop_assert_eq!(forward.decide(action, topic), backward.decide(action, topic));
    }

    #[test]
    fn a_deny_never_allows_and_only_a_first_allow_denies(
        mut acls in any_acls(), added in any_acl(), open: bool, name in select(NAMES),
    ) {
        let before = may_describe(&authorizer(&acls, open), name);
        let is_first = !acls.iter().any(|acl| acl.pattern.matches(name));
        let denies = added.entry.permission == Permission::Deny;
        acls.push(added);
        let after = may_describe(&authorizer(&acls, open), name);
        prop_assert!(before || !after || !denies);
        prop_assert!(!before || after || denies || is_first);
    }

    #[test]
    fn any_topic_is_the_same_as_trying_all_names(acls in any_acls(), open: bool) {
        let (indexed, write) = (authorizer(&acls, open), action(Operation::Write));
        let mut names = NAMES.iter().chain(&["z"]).flat_map(|name| [name.to_string(), format!("{name}z")]);
        let tried = names.any(|name| indexed.decide(write, Resource::topic(&name)).is_allowed());
        prop_assert_eq!(indexed.allows_any(write, ResourceType::Topic), tried);
    }
}

#[test]
fn hosts_are_compared_as_addresses() {
    for (stored, peer) in [
        ("::1", "::1"),
        ("0:0:0:0:0:0:0:1", "::1"),
        ("10.0.0.1", "::ffff:10.0.0.1"),
        ("10.0.0.0/8", "::ffff:10.0.0.1"),
    ] {
        let mut acl = Acl::allow("User:me", Operation::All, ResourcePattern::cluster());
        acl.entry.host = stored.to_owned();
        assert!(applies(&acl.entry, AclAction { host: peer.parse().unwrap(), ..action(Operation::Alter) }));
    }
}

#[test]
fn super_users_that_match_no_principal_are_rejected() {
    assert!(AuthorizerConfig::new(" User:CN=a,O=b ; User:c;", false).unwrap().is_super_user("CN=a,O=b"));
    for wrong in ["admin", "user:admin", "User:a, User:b"] {
        assert!(AuthorizerConfig::new(wrong, false).is_err(), "{wrong}");
    }
}

#[test]
fn a_suggested_command_is_safe_to_paste() {
    let command = allow_command("CN=a b", Operation::Read, Resource::group("it's $HOME"));
    assert_eq!(command.unwrap(), r"loggos acl allow 'CN=a b' read group 'it'\''s $HOME'");
}

#[test]
fn no_command_is_suggested_that_would_allow_something_else() {
    let long = "a".repeat(401);
    for name in ["*", "", "a\nb", "a\u{202e}", &long] {
        assert_eq!(allow_command("shop", Operation::Read, Resource::group(name)), None, "{name:?}");
        assert_eq!(allow_command(name, Operation::Read, Resource::group("shop")), None, "{name:?}");
    }
    assert_eq!(allow_command("shop", Operation::Read, Resource::topic("pay*")), None);
}
