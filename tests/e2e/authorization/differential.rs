//! 10,000 seeded random cases, decided by our authorizer and by both of Kafka's. Kafka's decisions are
//! recorded.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::PathBuf;

use loggos_broker::security::authorizer::{AclAction, Authorizer, AuthorizerConfig};
use loggos_harness::{Coordinator, root};
use loggos_protocol::acl::Operation::*;
use loggos_protocol::acl::Permission::{Allow, Deny};
use loggos_protocol::acl::{Acl, AclEntry, Operation, PatternType, Resource, ResourcePattern, ResourceType};

use super::apache_kafka::java;
use crate::support::scratch::Scratch;

const ACL_SETS: usize = 100;
const QUESTIONS: usize = 100;
const TYPES: &[ResourceType] = &[ResourceType::Topic, ResourceType::Topic, ResourceType::Group];
const NAMES: &[&str] = &["a", "ab", "abc", "abd", "ac", "b", "ba", "A", "a*", "*", "aü"];
const OPERATIONS: &[Operation] =
    &[All, All, All, Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];

/// A generator whose sequence no library update can change.
struct Random(u64);

impl Random {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        from[(self.0 >> 33) as usize % from.len()]
    }

    fn acl(&mut self) -> Acl {
        let pattern = ResourcePattern {
            resource_type: self.pick(TYPES),
            name: self.pick(NAMES).to_owned(),
            pattern_type: self.pick(PatternType::VALUES),
        };
        let entry = AclEntry {
            principal: self
                .pick(&["User:x", "User:x", "User:y", "User:*", "User:*", "User:root", "Group:x"])
                .to_owned(),
            permission: self.pick(&[Allow, Allow, Deny]),
            operation: self.pick(OPERATIONS),
            host: self.pick(&["*", "*", "*", "127.0.0.1", "0:0:0:0:0:0:0:1"]).to_owned(),
        };
        Acl { pattern, entry }
    }
}

/// The input of Decide.java, and each case with our decision.
fn cases() -> (String, Vec<(String, bool)>) {
    let (mut random, mut script, mut decisions) = (Random(21), String::new(), Vec::new());
    for set in 0..ACL_SETS {
        let acls: Vec<Acl> = (0..set / 2).map(|_| random.acl()).collect();
        for Acl { pattern, entry } in &acls {
            let (resource_type, pattern_type) = (pattern.resource_type.code(), pattern.pattern_type.code());
            let (operation, permission) = (entry.operation.code(), entry.permission.code());
            let (name, principal, host) = (&pattern.name, &entry.principal, &entry.host);
            let _ = writeln!(
                script,
                "acl {resource_type} {name} {pattern_type} {principal} {host} {operation} {permission}"
            );
        }
        let _ = writeln!(script, "load {}", set % 3 == 0);
        let authorizer =
            Authorizer::new(AuthorizerConfig::new("User:root", set % 3 == 0).expect("valid"), acls);
        for number in 0..QUESTIONS {
            let user = random.pick(&["x", "x", "x", "x", "x", "y", "y", "y", "z", "root"]);
            let host = random.pick(&["127.0.0.1", "::1"]).parse().expect("an address");
            let resource = Resource { resource_type: random.pick(TYPES), name: random.pick(NAMES) };
            let is_any = number % 10 == 0;
            let action = AclAction {
                user,
                host,
                operation: if is_any { Write } else { random.pick(&OPERATIONS[3..]) },
            };
            let requested =
                format!("{user} {host} {} {}", action.operation.code(), resource.resource_type.code());
            let (question, response) = if is_any {
                (format!("any {requested}"), authorizer.allows_any(action, resource.resource_type))
            } else {
                (
                    format!("one {requested} {}", resource.name),
                    authorizer.decide(action, resource).is_allowed(),
                )
            };
            let _ = writeln!(script, "{question}");
            decisions.push((format!("{question} (set {set})"), response));
        }
    }
    (script, decisions)
}

/// One letter per case: both say `y` or `n`, or only `S`tandardAuthorizer or only `A`clAuthorizer allows it.
fn recording() -> PathBuf {
    root().join("tests/interop/authorizer/answers.txt")
}

#[test]
fn decisions_are_those_of_kafkas_authorizers() {
    let recorded = fs::read_to_string(recording()).expect("the recording").replace('\n', "");
    assert_eq!(recorded.len(), ACL_SETS * QUESTIONS);
    for ((question, ours), theirs) in cases().1.into_iter().zip(recorded.chars()) {
        assert_eq!(ours, "yS".contains(theirs), "{question}: {theirs}");
        assert!(
            "yn".contains(theirs) || question.starts_with("any"),
            "Kafka's authorizers differ on {question}"
        );
    }
}

#[test]
#[ignore = "needs Kafka 4.3 and 3.9: make interop"]
fn apache_kafka_authorizers_decide_as_recorded() {
    let (scratch, coordinator) = (Scratch::new(), Coordinator::start());
    scratch.write("script", cases().0);
    let decide_with = |jars: &str, arguments: &[String]| {
        let script = File::open(scratch.path("script")).expect("the script");
        let output = java(jars)
            .arg(root().join("tests/interop/authorizer/Decide.java"))
            .args(arguments)
            .stdin(script)
            .output()
            .expect("Java starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout)
            .lines()
            .filter_map(|line| line.parse().ok())
            .collect::<Vec<bool>>()
    };
    let both = decide_with("kafka-tools", &[])
        .into_iter()
        .zip(decide_with("kafka-on-zookeeper", &[coordinator.address()]));
    let letters: Vec<char> = both
        .map(|(standard, acl)| [['n', 'A'], ['S', 'y']][usize::from(standard)][usize::from(acl)])
        .collect();
    let text: String = letters.chunks(QUESTIONS).flat_map(|line| line.iter().chain(&['\n'])).collect();
    match fs::read_to_string(recording()) {
        Ok(recorded) => {
            assert!(recorded == text, "Kafka decides differently; delete the recording to renew it")
        }
        Err(_) => fs::write(recording(), text).expect("writable"),
    }
}
