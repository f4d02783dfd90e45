//! Every change of security is in the audit log, with its values before and after.

use loggos_harness::{STEADY, Server};
use serde_json::{Value, json};

use crate::support::faulty_disk::{Fault, FaultyDisk};
use crate::support::scratch::Scratch;

#[test]
fn each_change_has_its_values_and_the_switch_to_open_comes_last() {
    let (scratch, mut server) = (Scratch::new(), Server::secured(&[]));
    let own = server.as_server();
    let admin = |command: &str| scratch.ok(&format!("{command} {own}"));
    let first_secret = server.credentials().secret().clone();
    scratch.write("password", "hunter-two");
    admin("user create shop --password-file password");
    admin("user renew shop");
    admin("acl allow shop read topic orders");
    admin("quota set shop --produce 1KB/s");
    admin("quota set shop --produce 2KB/s");
    admin("user delete shop");
    for (command, action) in [
        ("create solr --path /solr --password-file password", "create registry user solr"),
        ("create solr --read /solr --certificate --replace", "replace registry user solr"),
        ("delete solr", "delete registry user solr"),
    ] {
        admin(&format!("registry user {command}"));
        server.audits(&[action]);
    }
    admin("secret rotate");
    admin("secret rotate --drop-old");
    admin("security open --yes");
    admin("topic create unaudited");
    server.audits(&["security mode"]);
    // A stop writes whatever is pending.
    assert_eq!(server.stop(), Some(0));
    server.restart();

    let text = server.audits(&["security mode"]);
    let entries: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let values = |subject: &str| -> Vec<[Value; 2]> {
        let changes = entries.iter().filter_map(|entry| entry["changes"].as_array()).flatten();
        let changes = changes.filter(|change| change["subject"].as_str().unwrap().starts_with(subject));
        changes.map(|change| [change["before"].clone(), change["after"].clone()]).collect()
    };
    assert_eq!(values("producer_byte_rate"), [[Value::Null, json!("1000")], [json!("1000"), json!("2000")]]);
    let acl = json!("allow User:shop read topic orders");
    assert_eq!(values("ACL"), [[Value::Null, acl.clone()], [acl, Value::Null]]);
    for subject in ["SCRAM-SHA-512", "registry user solr"] {
        let [created, replaced, deleted] = values(subject).try_into().expect(subject);
        assert_eq!(
            [&created[0], &created[1], &replaced[1], &deleted[1]],
            [&Value::Null, &replaced[0], &deleted[0], &Value::Null]
        );
        assert_ne!(replaced[0], replaced[1]);
    }
    let [rotated, dropped] = values("cluster secret").try_into().expect("two steps");
    assert_eq!([&rotated[0], &dropped[0]], [&json!(first_secret.describe()), &rotated[1]]);
    assert_eq!(
        entries.last().unwrap()["changes"],
        json!([{"subject": "security mode", "before": "required", "after": "open"}])
    );
    let key = first_secret.to_text();
    for hidden in ["hunter-two", "stored_key", "salt", key.trim().split_once(':').unwrap().1] {
        assert!(!text.contains(hidden), "{hidden}");
    }
    admin("audit verify");
}

#[test]
fn an_entry_whose_acknowledgement_is_lost_is_written_once() {
    let (scratch, disk) = (Scratch::new(), FaultyDisk::new());
    let mut server = disk.server(&scratch.path("data"), &[], &[&STEADY[..], &["--secure"]].concat());
    server.restart();
    let admin = |command: &str| scratch.ok(&format!("{command} {}", server.as_server()));
    admin("acl allow early read topic orders");
    server.audits(&["User:early"]);
    // The entry of the first step waits for its flush when the second closes the writer's connection.
    disk.inject(Fault::Hung, "/broker/journal/");
    admin("secret rotate");
    admin("secret rotate --drop-old");
    disk.heal();
    admin("acl allow late read topic orders");
    let entries = server.audits(&["User:late"]);
    assert_eq!(entries.matches("rotate the cluster secret").count(), 2, "{entries}");
}
