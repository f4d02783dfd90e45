//! Names that clients choose stay text in an administrator's terminal, and in the commands that are advised.

use std::process::Command;
use std::time::Duration;

use loggos_harness::{DEADLINE, STEADY, Server, binary, eventually};
use loggos_protocol::printable::is_control;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{BaseProducer, Producer};
use serde_json::{Value, json};

use super::fixture::{Fixture, run_in};
use crate::support::librdkafka;
use crate::support::scratch::Scratch;

const ODD: &str = "x\nROW\r\x1b[35m\u{9b}\u{202e}x";
const ESCAPED: &str = r"x\nROW\r\x1b[35m\u009b\u202ex";

/// Runs a command in which the word part `ODD` stands for that text.
fn run(dir: &Scratch, line: &str) -> String {
    run_in(dir, Command::new(binary()).args(line.split(' ').map(|word| word.replace("ODD", ODD)))).1
}

#[track_caller]
fn assert_is_text(output: &str) {
    assert!(!output.contains("\nROW") && !output.replace('\n', "").contains(is_control), "{output:?}");
}

#[test]
fn control_characters_reach_neither_the_tools_output_nor_the_log() {
    let dir = Scratch::new();
    let flags = [
        &STEADY[..],
        &["--set", "group.initial.rebalance.delay.ms=0", "--log", "info,loggos_control::group=debug"],
    ]
    .concat();
    let server = Server::start(&flags);
    let kafka = format!("--bootstrap {}", server.bootstrap());
    let registry = format!("--coordinator {}", server.addresses().coordinator.unwrap());
    dir.produce(&format!("orders {kafka}"), "\x1b[35m\n");
    let mut config = librdkafka::config(&server.bootstrap(), "");
    config.set("client.id", ODD);
    let producer: BaseProducer = config.clone().set("transactional.id", ODD).create().unwrap();
    producer.init_transactions(DEADLINE).unwrap();
    config.set("group.id", ODD).set("auto.offset.reset", "earliest");
    let consumer: BaseConsumer = config.create().unwrap();
    consumer.subscribe(&["orders"]).unwrap();
    eventually("the record arrives", || matches!(consumer.poll(Duration::from_millis(100)), Some(Ok(_))));
    consumer.commit_consumer_state(CommitMode::Sync).unwrap();
    server.logs(&[ESCAPED]);
    assert_is_text(&server.log());

    for line in [
        "group list",
        "group describe ODD",
        "group delete ODD",
        "transaction list",
        "transaction describe ODD",
        "acl allow ODD read group ODD",
        "acl list",
        "user list",
        "why ODD read group ODD",
        "quota set --client-id ODD --produce 1MB/s",
        "quota list",
        "topic alter orders --config message.timestamp.type=ODD",
    ] {
        let output = run(&dir, &format!("{line} {kafka}"));
        assert_is_text(&output);
        assert!(output.contains(ESCAPED), "{line}: {output}");
    }
    assert_is_text(&run(&dir, &format!("doctor {kafka}")));
    run(&dir, &format!("registry set /app/a\u{202e}b x --create {registry}"));
    assert_eq!(run(&dir, &format!("registry ls /app {registry}")), "a\\u202eb\n");

    assert!(run(&dir, &format!("group list --json {kafka}")).contains(&json!(ODD).to_string()));
    assert_eq!(run(&dir, &format!("consume orders --from beginning --max 1 {kafka}")), "\x1b[35m\n");
}

#[test]
fn an_advised_command_allows_exactly_what_was_denied() {
    let site = Fixture::start(Scratch::new(), "");
    std::os::unix::fs::symlink(binary(), site.dir.path("loggos")).unwrap();
    let json = |words: &[&str]| -> Value {
        serde_json::from_str(&run_in(&site.dir, Command::new(binary()).args(words)).1).expect("JSON")
    };
    for (user, group) in [
        ("shop", "s*"),
        ("User:admin", "--host=::1"),
        ("-h", "-*"),
        ("CN=a b,O=c", r#"it's \' $(touch a) `touch b` "; !"#),
    ] {
        let principal = format!("User:{user}");
        let why = json(&["why", "--json", "--", &principal, "read", "group", group]);
        let command = format!("./{}", why["remedy"].as_str().expect("advice"));
        let (is_ok, output) = run_in(&site.dir, Command::new("sh").args(["-c", &command]));
        assert!(is_ok, "{command}: {output}");
        let expected = json!([{
            "permission": "allow", "principal": principal, "operation": "read", "resource_type": "group",
            "name": group, "pattern_type": "literal", "host": "*",
        }]);
        assert_eq!(json(&["acl", "list", "--json", &principal]), expected, "{command}");
    }
    assert_eq!(json(&["why", "--json", "shop", "read", "group", "*"])["remedy"], Value::Null);
    site.dir.ok("user create app --consume orders");
    site.run_as("app.properties", "consume orders --group a* --stop-at-end", 1, "GROUP_AUTHORIZATION_FAILED");
    site.server.logs(&["loggos acl allow app", "group --literal 'a*'"]);
}
