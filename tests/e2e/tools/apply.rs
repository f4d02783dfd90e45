//! `loggos apply`, `loggos serve --apply` and `loggos kubernetes apply`.

use std::fs;

use loggos_harness::combined::form_with;
use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server, eventually, loggos, loggos_ok, root};
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{MetadataRequest, TopicName};
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use serde_json::{Value, json};

use crate::support::scratch::Scratch;

const PASSWORD: &str = "hunter2-of-the-shop";
const PORTS: &str = "--listen 127.0.0.1:0 --coordinator-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";
const MATCHES: &str = "the cluster matches the file";

/// A directory with the guide's example as `cluster.toml`, and its password file.
fn guides_example() -> (Scratch, String) {
    let guide = fs::read_to_string(root().join("docs/guides/apply.md")).expect("the guide");
    let (_, rest) = guide.split_once("```toml\n").expect("an example");
    let (example, _) = rest.split_once("```").expect("its end");

    let dir = Scratch::new();
    dir.write("cluster.toml", example);
    dir.write("shop.password", format!("{PASSWORD}\n"));
    (dir, example.to_owned())
}

/// The options with which a command acts as this server.
fn as_server(server: &Server) -> String {
    format!("--data-dir {}", server.data_dir().display())
}

fn output_of(line: &str) -> String {
    loggos_ok(&Vec::from_iter(line.split(' ')))
}

/// The error that a producer gets when it looks up `topic`.
fn auto_create(server: &Server, topic: &'static str) -> ErrorCode {
    let requested =
        MetadataRequestTopic::default().with_name(Some(TopicName(StrBytes::from_static_str(topic))));
    let request =
        MetadataRequest::default().with_topics(Some(vec![requested])).with_allow_auto_topic_creation(true);
    ErrorCode::new(Client::connect(server).call(9, &request).topics[0].error_code)
}

#[test]
fn a_file_is_applied_once_and_its_edits_follow() {
    let server = Server::start(&[&STEADY[..], &["--secure"]].concat());
    let (dir, example) = guides_example();
    let at = as_server(&server);
    let apply = format!("apply {} {at}", dir.path("cluster.toml").display());

    dir.run(&format!("{apply} --check"), 3, &["+ topic orders: retention.ms = 2592000000", "+ user shop"]);
    dir.run(&format!("{apply} --dry-run"), 0, &["+ user shop", "nothing was changed"]);
    assert_eq!(output_of(&format!("topic list {at}")), "");
    assert!(!output_of(&apply).contains(PASSWORD));
    assert_eq!(output_of(&apply).trim_end(), MATCHES);
    dir.run(&format!("{apply} --check"), 0, &[MATCHES]);

    // A config, an operation and the quota are removed, and so is a whole topic.
    let (edited, _) = example.split_once("[[quotas]]").expect("a quota");
    let edited = edited
        .replace("config.retention.bytes = \"50GB\"\n", "")
        .replace("[\"read\", \"write\"]", "[\"read\"]")
        .replace("[topics.\"dlq.billing\"]", "[topics.other]")
        .replace("partitions = 12", "partitions = 13");
    dir.write("cluster.toml", edited);
    dir.write("shop.password", "another");

    let report: Value = serde_json::from_str(&output_of(&format!("{apply} --json"))).expect("JSON");
    let differences = report["differences"].as_array().expect("a list").iter();
    let summary = differences.map(|one| json!([one["action"], one["name"], one["key"], one["applied"]]));
    assert_eq!(
        Value::from_iter(summary),
        json!([
            ["remove", "allow User:shop write topic orders*", null, true],
            ["remove", "user shop", "producer_byte_rate", true],
            ["remove", "orders", "retention.bytes", true],
            ["change", "orders", "partitions", true],
            ["add", "other", null, true],
            ["add", "other", "errors.deadletterqueue.group.enable", true],
            ["change", "shop", "password", true],
        ])
    );
    assert_eq!(output_of(&apply).trim_end(), MATCHES);
    assert!(output_of(&format!("topic list {at}")).contains("dlq.billing"));

    // A user that changes its own password loses its connection, and still learns that it has worked.
    dir.ok(&format!("user create ci --admin {at}"));
    dir.write("ci.toml", "[users.ci]");
    dir.run("apply ci.toml --client-config ci.properties", 2, &["ci runs this command"]);
    let acl = "[[acls]]\nuser = 'ci'\noperations = 'all'\nresource = 'cluster'";
    dir.write("ci.toml", format!("[users.ci]\npassword-file = 'shop.password'\n{acl}"));
    dir.run(
        "apply ci.toml --client-config ci.properties",
        0,
        &["~ user ci: password", "not in the file", ": shop"],
    );

    dir.write("cluster.toml", "");
    dir.run(&format!("{apply} --check"), 0, &["declares nothing", ": ci, shop"]);
    assert!(!output_of(&apply).contains(MATCHES));
}

#[test]
fn an_allowance_that_the_file_lacks_and_does_not_delete_fails_the_run() {
    let mut server = Server::start(&STEADY);
    let dir = Scratch::new();
    let at = as_server(&server);
    let apply = format!("apply cluster.toml {at}");
    let acl = |topic| {
        format!("[[acls]]\nuser = 'shop'\noperations = 'read'\nresource = 'topic'\nname = '{topic}'\n")
    };
    dir.write("cluster.toml", acl("orders") + &acl("payments"));
    dir.ok(&apply);

    dir.write("cluster.toml", acl("orders") + "[topics.new]");
    let remedy = "acl delete allow User:shop read topic payments";
    dir.run(&apply, 1, &["made 1 change", remedy]);
    assert_eq!(output_of(&format!("topic list {at}")), "new\n");
    dir.run(
        &format!("{apply} --check"),
        3,
        &["! acl allow User:shop read topic payments", "1 difference", remedy],
    );
    dir.run(&format!("{apply} --dry-run"), 0, &["1 difference"]);
    dir.run(&format!("{apply} --json"), 1, &["\"remove\""]);
    dir.write("quotas.toml", "[[quotas]]\nuser = 'shop'\nproduce = '1MB/s'");
    dir.run(&format!("apply quotas.toml --check {at}"), 3, &[remedy]);

    let file = dir.path("cluster.toml").display().to_string();
    server.stop();
    server.restart_with(&[&STEADY[..], &["--apply", &file]].concat());
    server.logs(&["--apply", remedy]);

    dir.ok(&format!("{remedy} {at}"));
    dir.run(&apply, 0, &[MATCHES]);
}

#[test]
fn a_file_that_cannot_be_applied_whole_changes_nothing() {
    let mut server = Server::start(&STEADY);
    let dir = Scratch::new();
    let at = format!("--bootstrap {}", server.bootstrap());
    dir.ok(&format!("topic create old --partitions 2 --config retention.ms=-1 {at}"));
    dir.produce(&format!("old {at}"), "a record\n");
    dir.ok(&format!("group configure workers loggos.share.retention.hold.topics=old {at}"));

    let kept = "[topics.old]\nconfig.retention.ms = -1";
    for (rest, expected) in [
        ("[topics.z]\nreplication-factor = 2".to_owned(), "line 3: creating topic 'z'"),
        ("[groups.g.config]\nshare.record.lock.duration.ms = '1h'".to_owned(), "line 3: changing"),
        (format!("{kept}\npartitions = 1"), "line 4: topic old has 2 partitions"),
        (format!("{kept}\nreplication-factor = 3"), "line 4: topic old has the replication factor 1"),
        ("[groups.workers]".to_owned(), "line 2: group workers no longer keeps its unfinished records"),
        ("[topics.old]".to_owned(), "line 2: topic old deletes records sooner"),
    ] {
        dir.write("cluster.toml", format!("[topics.a]\n{rest}"));
        dir.run(&format!("apply cluster.toml {at}"), 2, &["nothing was changed", expected]);
        assert_eq!(output_of(&format!("topic list {at}")), "old\n");
    }

    // A restart has nobody to accept the loss, so it applies only the rest.
    let file = dir.path("cluster.toml").display().to_string();
    server.stop();
    server.restart_with(&[&STEADY[..], &["--apply", &file]].concat());
    server.logs(&["--apply", "topic old deletes records sooner"]);
    assert_eq!(output_of(&format!("topic list {at}")), "a\nold\n");
    dir.run(&format!("apply cluster.toml --check {at}"), 3, &["- topic old: retention.ms = -1"]);
    dir.run(&format!("apply cluster.toml --allow-data-loss {at}"), 0, &["made 1 change"]);

    dir.write("cluster.toml", "[topics._schemas]");
    dir.run(&format!("apply cluster.toml {at}"), 2, &["line 1", "manages this topic itself"]);

    // A change that the cluster has come to reject doesn't keep a server from restarting. The harness would
    // remove the file by which the server knows that it restarts.
    dir.ok(&format!("topic create b_c {at}"));
    dir.write("cluster.toml", "[topics.'b.c']\n[topics.d]");
    server.stop();
    let line = format!("serve {} {PORTS} --http-listen 127.0.0.1:0 {}", as_server(&server), STEADY.join(" "));
    let restarted = dir.start_with_variable(&line, "LOGGOS_APPLY", "cluster.toml");
    eventually("the rest of the file is applied", || {
        let listed = loggos(&["topic", "list", "--data-dir", &server.data_dir().display().to_string()]);
        listed.stdout == b"a\nb_c\nd\nold\n"
    });
    drop(restarted);
}

#[test]
fn three_servers_apply_the_same_file_at_their_start() {
    let (dir, example) = guides_example();
    dir.write("cluster.toml", example.replace("partitions = 12", "partitions = 2\nreplication-factor = 3"));
    let file = dir.path("cluster.toml").display().to_string();

    let dirs = ["a", "b", "c"].map(|name| dir.path(name));
    for server in form_with(&dirs, &[&STEADY[..], &["--apply", &file]].concat()) {
        dir.run(&format!("apply cluster.toml --check --bootstrap {}", server.bootstrap()), 0, &[MATCHES]);
    }
}

#[test]
fn a_server_is_not_ready_before_its_file_is_applied() {
    let first = Server::start(&STEADY);
    let coordinator = first.addresses().coordinator.expect("a combined server");
    let dir = Scratch::new();

    dir.write("cluster.toml", "[topics.a]\npartitions = 'many'");
    let alone = format!("serve --apply cluster.toml --data-dir alone {PORTS} --http-listen 127.0.0.1:0");
    dir.run(&alone, 2, &["--apply: cluster.toml: line 2"]);
    assert!(!dir.path("alone").exists());

    dir.write("cluster.toml", "[topics.a]\nreplication-factor = 3");
    dir.run(&alone, 2, &["--apply: cluster.toml: line 2"]);

    // The second broker waits for the third.
    let http = loggos_harness::free_address().to_string();
    let line = format!("serve --coordinator {coordinator} {PORTS} --http-listen {http} {}", STEADY.join(" "));
    let _second = dir.start_with_variable(&line, "LOGGOS_APPLY", "cluster.toml");
    let health = || loggos(&["health", "--http", &http]);
    eventually("it says what it waits for", || String::from_utf8_lossy(&health().stderr).contains("--apply"));
    assert!(!dir.path("loggos-data/addresses.json").exists());

    // The first broker has no file, and still leaves the declared topic to the second.
    eventually("the topic is declared", || {
        let data_dir = first.data_dir().display().to_string();
        !loggos(&["registry", "ls", "/brokers/declared_topics", "--data-dir", &data_dir]).stdout.is_empty()
    });
    assert_eq!(auto_create(&first, "a"), ErrorCode::LEADER_NOT_AVAILABLE);
    auto_create(&first, "b");
    eventually("only the other is there", || {
        output_of(&format!("topic list -b {}", first.bootstrap())) == "b\n"
    });

    let _third = Server::start(&[&STEADY[..], &["--coordinator", &coordinator.to_string()]].concat());
    eventually("it is ready", || health().status.success());
    eventually("the topic is there", || {
        output_of(&format!("topic list -b {}", first.bootstrap())) == "a\nb\n"
    });
}

#[test]
fn the_chart_resets_no_config_and_only_warns_of_fewer_partitions() {
    let server = Server::start(&[&STEADY[..], &["--secure"]].concat());
    let dir = Scratch::new();
    dir.write("shop", PASSWORD);
    let apply = |topic: Value, operation: &str| {
        let acl = json!({ "user": "shop", "operations": [operation], "resource": "topic", "name": "t" });
        let users = json!({ "shop": dir.path("shop") });
        let values = json!({ "secure": true, "topics": { "t": topic }, "users": users, "acls": [acl] });
        dir.write("declared.json", values.to_string());
        let file = dir.path("declared.json");
        output_of(&format!("kubernetes apply {} --replicas 1 {}", file.display(), as_server(&server)))
    };

    let topic = json!({ "partitions": 2, "config": { "segment.ms": "1d", "retention.bytes": "1GB" } });
    assert_eq!(apply(topic.clone(), "read"), "created ACL: allow User:shop read topic t\ncreated topic t\n");
    assert_eq!(apply(topic, "read"), "");
    assert_eq!(
        apply(json!({ "partitions": 1, "config": { "retention.ms": 5 } }), "write"),
        "created ACL: allow User:shop write topic t\ndeleted ACL: allow User:shop read topic t\n\
         topic t: set retention.ms=5\nwarning: topic t keeps its 2 partitions\n"
    );
    assert!(output_of(&format!("topic describe t {}", as_server(&server))).contains("segment.ms=86400000"));
    assert!(output_of(&format!("user list {}", as_server(&server))).contains("SCRAM-SHA-512"));

    // The ACLs of a user outside `users` stay, with a warning.
    let acl = json!({ "user": "shop", "operations": ["read"], "resource": "topic", "name": "t" });
    dir.write("declared.json", json!({ "secure": true, "acls": [acl] }).to_string());
    let line = format!("kubernetes apply declared.json --replicas 1 {}", as_server(&server));
    dir.run(&line, 0, &["warning: \"allow User:shop write topic t\" is in force"]);
}

#[test]
fn a_check_with_rights_on_its_topics_only_sees_no_difference_in_a_move() {
    let first = Server::secured(&["--broker-id", "1"]);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let (dir, at) = (Scratch::new(), as_server(&first));
    dir.write("cluster.toml", "[topics.moving]\nreplication-factor = 1");
    dir.ok(&format!("apply cluster.toml {at}"));
    for _ in 0..3 {
        dir.produce(&format!("moving {at}"), "record\n".repeat(20_000));
    }
    dir.ok(&format!("user create ci {at}"));
    dir.ok(&format!("acl allow ci describe,describe-configs topic moving {at}"));

    let secret = first.secret_file();
    let joining = ["--broker-id", "2", "--coordinator", &coordinator, "--secret", &secret];
    let _second = Server::start(&[&joining[..], &STEADY].concat());
    eventually("both brokers are known", || output_of(&format!("broker list {at}")).lines().count() == 3);
    let _moving = dir.start(&format!("topic reassign moving --brokers 2 --throttle 1 {at}"));
    eventually("it moves", || output_of(&format!("balance status {at}")).contains("moving-0"));

    let check = "apply cluster.toml --check --client-config ci.properties";
    dir.run(check, 0, &[MATCHES]);

    // A real difference still shows.
    dir.ok(&format!("topic create wide --replication-factor 2 {at}"));
    dir.ok(&format!("acl allow ci describe,describe-configs topic wide {at}"));
    dir.write("cluster.toml", "[topics.wide]\nreplication-factor = 1");
    dir.run(check, 2, &["has the replication factor 2"]);
}

#[test]
fn a_file_with_only_quotas_needs_no_right_to_list_acls() {
    let server = Server::secured(&[]);
    let (dir, at) = (Scratch::new(), as_server(&server));
    dir.ok(&format!("user create ci {at}"));
    dir.ok(&format!("acl allow ci alter-configs cluster {at}"));

    dir.write("quotas.toml", "[[quotas]]\nuser = 'shop'\nproduce = '1MB/s'");
    dir.run(
        "apply quotas.toml --client-config ci.properties",
        0,
        &["made 1 change", "could not check the ACLs"],
    );
}
