//! One ACL check among 10, 10,000 and 100,000 ACLs, beside Kafka's `StandardAuthorizer`. Prints a Markdown
//! table.
//!
//! Half of the ACLs are prefixes, and half of the checks are denied. Each figure is the fastest pass over
//! 1,000 checks.
//!
//! `cargo bench -p loggos-benches --bench authorizer`

use std::hint::black_box;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use loggos_benches::table::markdown;
use loggos_broker::security::authorizer::{AclAction, Authorizer, AuthorizerConfig};
use loggos_harness::{Java, kafka, root};
use loggos_protocol::acl::{Acl, Operation, Resource, ResourcePattern, ResourceType};

const CHECKS: usize = 1000;
const USERS: usize = 500;
const MEASURED: Duration = Duration::from_secs(3);

/// A user who wants to write a topic.
struct Check {
    user: String,
    topic: String,
}

#[expect(clippy::print_stdout, reason = "a bench reports on stdout")]
fn main() -> io::Result<()> {
    let mut rows = Vec::new();
    for count in [10, 10_000, 100_000] {
        let acls: Vec<Acl> = (0..count).map(acl).collect();
        let check = |number: usize| {
            let team = number / 2 * 7919 % count;
            Check {
                user: format!("app-{}", (team + number % 2) % USERS),
                topic: format!("team-{team}.orders"),
            }
        };
        let checks: Vec<Check> = (0..CHECKS).map(check).collect();
        let theirs = kafka(&acls, &checks)?;
        let figures = [loggos(acls, &checks), theirs].map(|nanoseconds| format!("{nanoseconds:.0}"));
        rows.push((format!("{count} ACLs, ns per check"), figures.into()));
    }
    println!("{}", markdown(&["Loggos", "Kafka 4.4.0"], &rows));
    Ok(())
}

fn acl(team: usize) -> Acl {
    let name = format!("team-{team}.{}", ["orders", "*"][team % 2]);
    Acl::allow(
        &format!("User:app-{}", team % USERS),
        Operation::Write,
        ResourcePattern::parse(ResourceType::Topic, &name),
    )
}

fn loggos(acls: Vec<Acl>, checks: &[Check]) -> f64 {
    // Behind a lock, as in the broker.
    let authorizer = parking_lot::RwLock::new(Authorizer::new(AuthorizerConfig::default(), acls));
    let is_allowed = |Check { user, topic }: &&Check| {
        let action = AclAction { user, host: [127, 0, 0, 1].into(), operation: Operation::Write };
        authorizer.read().decide(action, Resource::topic(topic)).is_allowed()
    };
    let (end, mut best) = (Instant::now() + MEASURED, Duration::MAX);
    while Instant::now() < end {
        let began = Instant::now();
        assert_eq!(black_box(checks).iter().filter(is_allowed).count(), CHECKS / 2);
        best = best.min(began.elapsed());
    }
    best.as_nanos() as f64 / CHECKS as f64
}

fn kafka(acls: &[Acl], checks: &[Check]) -> io::Result<f64> {
    let mut script = Vec::new();
    let (topic_type, write) = (ResourceType::Topic.code(), Operation::Write.code());
    for Acl { pattern, entry } in acls {
        let (pattern_type, allow) = (pattern.pattern_type.code(), entry.permission.code());
        writeln!(
            script,
            "acl {topic_type} {} {pattern_type} {} * {write} {allow}",
            pattern.name, entry.principal
        )?;
    }
    writeln!(script, "load false")?;
    for Check { user, topic } in checks {
        writeln!(script, "one {user} 127.0.0.1 {write} {topic_type} {topic}")?;
    }
    writeln!(script, "time")?;
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(&script)?;
    let output = Java::of(kafka::PEER)
        .command()
        .arg(root().join("tests/interop/authorizer/Decide.java"))
        .stdin(file.reopen()?)
        .output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let time = printed
        .lines()
        .last()
        .and_then(|line| line.parse().ok())
        .filter(|_| printed.matches("true").count() == CHECKS / 2);
    time.ok_or_else(|| io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
}
