//! ACLs at work: the commands, revocation, filtered lists, two brokers, and open mode.

use futures::future::join_all;
use loggos_client::admin::Admin;
use loggos_client::{Cluster, ClusterConfig, Sasl, Security};
use loggos_harness::wire::{Client, set_password, text};
use loggos_harness::{DEADLINE, STEADY, Server, eventually, http_get, loggos, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use super::fixture::{Fixture, acls, call, connect};
use super::requests::{commit, fetch, metadata};
use crate::support::requests::{code, write, written};

pub const AUTHORIZER: &str = "authorizer.class.name=kafka.security.authorizer.AclAuthorizer";

#[tokio::test]
async fn the_commands_create_explain_and_delete_acls_that_survive_a_restart() {
    let mut fixture = Fixture::new(Server::secured(&[
        "--set",
        "super.users=User:root",
        "--set",
        "allow.everyone.if.no.acl.found=true",
    ]));
    fixture.run("why other write orders", 0, &["yes: it has no ACLs"]);
    fixture.run(
        "acl allow shop read,write topic orders*",
        0,
        &["created: allow User:shop write topic orders*", "now it is closed"],
    );
    fixture.output("acl deny * write topic orders-eu --host ::1");
    fixture.output("acl allow CN=app read group team/a");
    fixture.server.kill();
    fixture.server.restart();
    fixture.run(
        "why other write orders",
        0,
        &["no: no ACL allows it", "loggos acl allow other write topic orders"],
    );
    fixture.run("why shop write orders-eu", 0, &["yes: ACL", "counts only with --host ::1"]);
    fixture.run("why shop write orders-eu --host 0:0:0:0:0:0:0:1", 0, &["no: ACL \"deny User:* write"]);
    fixture.run("why CN=app,O=x read group team/a", 0, &["no:", "another principal"]);
    assert_eq!(fixture.json("why root delete orders")["allowed"], true);
    assert_eq!(fixture.json("acl list --group team/a")[0]["principal"], "User:CN=app");
    for useless in [
        "user:a read topic t",
        "a read topic a*b",
        "a read topic **",
        "a write group g",
        "a read topic t --host 10.0.0.0/33",
    ] {
        fixture.run(&format!("acl allow {useless}"), 2, &["would never match"]);
    }
    fixture.run("acl allow a alter cluster mine", 1, &["kafka-cluster"]);
    fixture.run("acl delete allow shop write topic orders", 1, &["nothing was deleted"]);
    fixture.output("acl delete allow shop write topic orders*");
    assert_eq!(fixture.output("acl list shop"), "allow User:shop read topic orders*\n");
}

#[tokio::test]
async fn an_acl_for_a_network_allows_and_denies_its_clients() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.output("topic create orders");
    fixture.output("acl allow shop describe topic orders --host 127.0.0.0/8");
    fixture.output("acl deny shop all topic orders --host 10.0.0.0/8");
    let shop = fixture.login("shop").await;
    let described = async || call(&shop, 12, &metadata("orders")).await.topics[0].error_code;
    assert_eq!(described().await, 0);
    fixture.run("why shop describe orders", 0, &["no:", "counts only with --host in 127.0.0.0/8"]);
    fixture.run("why shop describe orders --host 127.1.2.3", 0, &["yes:"]);

    fixture.output("acl deny shop all topic orders --host 127.0.0.0/30");
    assert_eq!(described().await, ErrorCode::TOPIC_AUTHORIZATION_FAILED.raw());

    let mut malformed = acls("shop", "read topic orders");
    malformed[0].entry.host = "10.0.0.0/33".to_owned();
    let refusal = fixture.admin.create_acls(&malformed).await.expect_err("no network");
    assert_eq!(refusal.code(), Some(ErrorCode::INVALID_REQUEST));
}

#[test]
fn a_revocation_names_the_groups_whose_dead_letters_still_arrive() {
    let fixture = Fixture::new(Server::secured(&[]));
    for team in ["shop", "billing"] {
        fixture.output(&format!("acl allow {team} read group {team}.*"));
        fixture.output(&format!("acl allow {team} write topic dlq.shared"));
        fixture.output(&format!("group configure {team}.queue --dead-letter=dlq.shared"));
    }

    let remedy = |group| format!("loggos group configure {group} --unset errors.deadletterqueue.topic.name");
    fixture.run("acl delete allow shop write topic dlq.shared", 0, &[&remedy("shop.queue")]);
    fixture.run("acl deny billing all topic dlq.*", 0, &[&remedy("billing.queue")]);
    fixture.run("user delete billing", 0, &[&remedy("billing.queue")]);

    fixture.output("acl allow shop write topic dlq.shared");
    let denial =
        "user = 'shop'\npermission = 'deny'\noperations = 'write'\nresource = 'topic'\nname = 'dlq.*'";
    fixture.output("acl delete allow shop read group shop.*");
    fixture
        .scratch
        .write("file.toml", format!("[users.shop]\npassword-file = 'password'\n[[acls]]\n{denial}"));
    fixture.scratch.write("password", "a long enough password");
    fixture.run("apply file.toml", 0, &[&remedy("shop.queue")]);
}

#[tokio::test]
async fn a_user_sees_and_changes_only_its_own_topics() {
    let fixture = Fixture::new(Server::secured(&[]));
    let server = fixture.admin.cluster().any().await.expect("a connection");
    for topic in ["mine", "secret"] {
        fixture.output(&format!("topic create {topic}"));
        call(&server, 8, &commit("mine", topic)).await;
        call(&server, 8, &commit("secret", topic)).await;
    }
    let shop = fixture.login("shop").await;
    let idempotent = InitProducerIdRequest::default().with_transactional_id(None);
    assert_eq!(call(&shop, 4, &idempotent).await.error_code, 31);
    fixture.allow("shop", "write topic mine*, read group mine").await;
    assert_eq!(call(&shop, 4, &idempotent).await.error_code, 0);

    let mut both = write("mine", -1);
    both.topic_data.extend(write("secret", -1).topic_data);
    let results = call(&shop, 9, &both).await.responses;
    assert_eq!([0, 1].map(|at| results[at].partition_responses[0].error_code), [0, 29]);
    fixture
        .server
        .logs(&["User:shop may not write topic secret", "loggos acl allow shop write topic secret"]);
    let transactional = write("mine", -1).with_transactional_id(Some(TransactionalId(text("t"))));
    assert_eq!(code(&call(&shop, 9, &transactional).await).raw(), 53);
    assert_eq!(
        call(&shop, 12, &metadata("mine-new")).await.topics[0].error_code,
        29,
        "auto-creation needs create"
    );
    assert_eq!(call(&shop, 0, &metadata("secret")).await.topics.len(), 1);

    let all = call(
        &shop,
        12,
        &MetadataRequest::default().with_topics(None).with_include_topic_authorized_operations(true),
    )
    .await;
    assert_eq!(all.topics[0].topic_authorized_operations, (1 << 4) | (1 << 8), "write and describe");
    let page =
        call(&shop, 0, &DescribeTopicPartitionsRequest::default().with_response_partition_limit(1)).await;
    let groups = call(&shop, 5, &ListGroupsRequest::default()).await;
    let offsets =
        call(&shop, 7, &OffsetFetchRequest::default().with_group_id(GroupId(text("mine"))).with_topics(None))
            .await;
    for list in [format!("{all:?}"), format!("{page:?}"), format!("{groups:?}"), format!("{offsets:?}")] {
        assert!(list.contains("mine") && !list.contains("secret"), "{list}");
    }

    shop.call_at(&write("secret", 0), 9, DEADLINE)
        .await
        .expect_err("a denial with acks=0 closes the connection");
    assert_eq!(fixture.output("consume secret --from beginning --stop-at-end"), "");
}

#[tokio::test]
async fn a_revoked_acl_stops_a_waiting_fetch_session_and_a_reader_is_no_replica() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.output("topic create t");
    fixture.allow("shop", "read topic t, write topic t").await;
    let (reader, writer) = (fixture.login("shop").await, fixture.login("shop").await);
    let session = call(&reader, 12, &fetch("t").with_session_epoch(0)).await.session_id;
    let replica =
        fixture.login("shop").await.call_at(&fetch("t").with_replica_id(BrokerId(7)), 12, DEADLINE).await;
    assert!(
        replica.is_err()
            || format!("{replica:?}").contains("error_code: 29")
            || format!("{replica:?}").contains("error_code: 31"),
        "{replica:?}"
    );
    let next = FetchRequest::default()
        .with_session_id(session)
        .with_session_epoch(1)
        .with_min_bytes(1)
        .with_max_wait_ms(50_000);
    let (fetched, _) = tokio::join!(call(&reader, 12, &next), async {
        call(&writer, 12, &metadata("t")).await;
        fixture.output("acl delete allow shop read topic t");
        call(&writer, 9, &write("t", -1)).await
    });
    let partition = &fetched.responses[0].partitions[0];
    assert_eq!((partition.error_code, partition.records.clone().unwrap_or_default().len()), (29, 0));
}

#[tokio::test]
async fn a_pattern_subscription_follows_the_members_acls() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.output("topic create a");
    fixture.output("topic create b");
    fixture.allow("shop", "read group g, read topic a").await;
    let shop = fixture.login("shop").await;
    let beat =
        ConsumerGroupHeartbeatRequest::default().with_group_id(GroupId(text("g"))).with_member_id(text("m"));
    let join = beat
        .clone()
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_regex(Some(text(".*")))
        .with_topic_partitions(Some(Vec::new()));
    let mut response = call(&shop, 1, &join).await;
    for (count, change) in [(1, "allow shop read topic *"), (2, "deny shop all topic a"), (1, "list")] {
        assert_eq!(response.assignment.expect("a new assignment").topic_partitions.len(), count);
        fixture.output(&format!("acl {change}"));
        response = call(&shop, 1, &beat.clone().with_member_epoch(response.member_epoch)).await;
    }
}

#[tokio::test]
async fn an_acl_works_on_another_broker_at_once_and_concurrent_ones_are_all_kept() {
    let fixture = Fixture::new(Server::secured(&[]));
    let second = fixture.add_broker();
    let shop = connect(&second, &fixture.security(Some("shop"))).await;
    assert_eq!(call(&shop, 12, &metadata("t0")).await.topics[0].error_code, 29);
    for round in 0..10 {
        // The request and the ACL's notification reach the broker at the same time.
        second.pause();
        fixture.allow("shop", &format!("describe topic t{round}")).await;
        let request = metadata(&format!("t{round}")).with_allow_auto_topic_creation(false);
        let pending = shop.begin(&request, DEADLINE).await.expect("it is sent");
        tokio::task::yield_now().await;
        second.resume();
        assert_eq!(
            pending.answer().await.expect("a response").topics[0].error_code,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.raw()
        );
    }
    let config = ClusterConfig { bootstrap: vec![second.bootstrap()], ..ClusterConfig::default() };
    let admins = [
        fixture.admin.clone(),
        Admin::new(Cluster::with_security(config, fixture.admin.cluster().security().clone())),
    ];
    join_all((0..20).map(async |user: usize| {
        admins[user % 2].create_acls(&acls(&user.to_string(), "read topic shared")).await.expect("created")
    }))
    .await;
    assert_eq!(fixture.output("acl list --topic shared").lines().count(), 20);
}

#[test]
fn nodes_that_others_write_count_and_unreadable_ones_deny() {
    let server = Server::start(
        &[&STEADY[..], &["--set", AUTHORIZER, "--set", "allow.everyone.if.no.acl.found=true"]].concat(),
    );
    let coordinator = server.addresses().coordinator.expect("a combined server").to_string();
    let set = |value: &str| {
        loggos_ok(&[
            "registry",
            "set",
            "/kafka-acl/Topic/t",
            value,
            "--create",
            "--coordinator",
            &coordinator,
        ])
    };
    let mut client = Client::connect(&server);
    assert_eq!(client.call(12, &metadata("t")).topics[0].error_code, 0);
    set("{");
    eventually("the topic is closed", || client.call(12, &metadata("t")).topics[0].error_code == 29);
    server.logs(&["unreadable ACLs", "/kafka-acl/Topic/t"]);
    set(
        r#"{"version":1,"acls":[{"principal":"User:ANONYMOUS","permissionType":"ALLOW","operation":"Write","host":"127.0.0.1"}]}"#,
    );
    written(&mut client, "t", -1);
}

#[tokio::test]
async fn open_mode_serves_all_clients_and_reports_who_would_be_denied() {
    let fixture = Fixture::new(Server::start(&[&STEADY[..], &["--names", "broker.test"]].concat()));
    fixture.output("topic create t");
    fixture.run("acl allow good write topic t", 0, &["not enforced"]);
    for user in ["good", "lacking"] {
        assert_eq!(code(&call(&fixture.login(user).await, 9, &write("t", -1)).await), ErrorCode::NONE);
    }
    written(&mut Client::connect(&fixture.server), "t", -1);
    let scram = Security::plaintext().with_sasl(Sasl::scram_sha_512("good", "password"));
    Client::connect(&fixture.server).call(0, &set_password("good", "password"));
    call(&connect(&fixture.server, &scram).await, 9, &write("t", -1)).await;
    let data_dir = fixture.server.data_dir().display().to_string();
    let preview = || {
        String::from_utf8_lossy(&loggos(&["security", "required", "--data-dir", &data_dir]).stdout)
            .into_owned()
    };
    eventually("the last client is reported", || preview().contains("logs in without TLS"));
    let listed = preview();
    assert!(
        listed.contains("neither TLS nor a login")
            && listed.contains("loggos acl allow lacking write topic t"),
        "{listed}"
    );
    assert!(!listed.contains("allow good"), "{listed}");
    assert!(
        http_get(fixture.server.addresses().http, "/metrics")
            .1
            .contains("loggos_authorization_unenforced_denials_total")
    );
}

#[tokio::test]
async fn the_offsets_topic_needs_its_own_acl_and_a_denied_read_does_not_create_it() {
    const TOPIC: &str = "__consumer_offsets";
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.allow("shop", "read group, read topic orders").await;
    fixture.allow("monitor", "read topic __consumer_offsets").await;
    for (user, code) in [("shop", 29), ("monitor", 0)] {
        let connection = fixture.login(user).await;
        let listed = call(&connection, 12, &MetadataRequest::default().with_topics(None)).await;
        assert_eq!(listed.topics.len(), usize::from(code == 0), "{user}");
        let fetched = call(&connection, 12, &super::requests::fetch(TOPIC)).await;
        assert_eq!(fetched.responses[0].partitions[0].error_code, code, "{user}");
        assert_eq!(fixture.output("topic list --internal").contains(TOPIC), code == 0, "{user}");
    }
}

#[tokio::test]
async fn aborting_in_one_partition_needs_the_right_to_describe_all_transactional_ids() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.output("topic create t");
    fixture.allow("ops", "read topic t, alter cluster").await;
    // This writes ops.properties.
    let _security = fixture.security(Some("ops"));

    let abort = "transaction abort --topic t --partition 0 --start-offset 0";
    let as_ops = format!("{abort} -F ops.properties --bootstrap {}", fixture.server.bootstrap());
    fixture.scratch.run(&as_ops, 1, &["may not describe all transactional ids"]);
    fixture.run(abort, 1, &["no hanging transaction"]);
}
