//! The audit log of two brokers, in the log and in the topic.

use loggos_broker::security::audit::TOPIC;
use loggos_harness::wire::name;
use loggos_harness::{Server, eventually};
use loggos_protocol::kafka::messages::DeleteTopicsRequest;

use super::fixture::{Fixture, call, connect};
use super::requests::{create, fetch};
use crate::support::requests::{code, write};

#[tokio::test]
async fn changes_and_denials_are_chained_and_the_topic_is_protected() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.allow("shop", "all topic").await;
    fixture.allow("boss", "all topic, all cluster").await;
    eventually("the audit topic exists", || fixture.output("topic list --internal").contains(TOPIC));
    let mut second = fixture.add_broker();
    let shop = connect(&second, &fixture.security(Some("shop"))).await;
    for _ in 0..3 {
        call(&shop, 7, &create("t", 1)).await;
        assert_eq!(call(&shop, 12, &fetch(TOPIC)).await.responses[0].partitions[0].error_code, 29);
    }
    second.logs(&["audit", "\"denied\"", "User:shop"]);
    second.stop();
    let boss = fixture.login("boss").await;
    assert_eq!(call(&boss, 12, &fetch(TOPIC)).await.responses[0].partitions[0].error_code, 0);
    assert_eq!(code(&call(&boss, 9, &write(TOPIC, -1)).await).raw(), 29);
    let deletion = DeleteTopicsRequest::default().with_topic_names(vec![name(TOPIC)]);
    assert_eq!(call(&boss, 5, &deletion).await.responses[0].error_code, 29);
    fixture.output("topic alter t --config retention.ms=987654321");

    let read = || fixture.output(&format!("consume {TOPIC} --from beginning --stop-at-end"));
    eventually("the last entry is written", || read().contains("alter configs of topic t: retention.ms"));
    let entries = read();
    let has = |words: &[&str]| entries.lines().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(has(&["Server", "create ACL: allow User:shop all topic *"]), "{entries}");
    assert!(has(&["create topic t", "allow User:shop all topic *", "TOPIC_ALREADY_EXISTS"]), "{entries}");
    assert!(has(&["\"denied\"", "\"count\":2"]) && has(&["retention.ms=987654321"]), "{entries}");
    assert_eq!(fixture.json("audit verify")["chains"].as_array().map(Vec::len), Some(2));

    fixture.scratch.write("copy", format!("\u{feff}{}", entries.replace('\n', "\r\n")));
    fixture.run("audit verify --file copy", 0, &["intact"]);
    fixture.scratch.write("copy", entries.replacen("User:boss", "User:else", 1));
    fixture.run("audit verify --file copy", 1, &["was altered"]);
}
