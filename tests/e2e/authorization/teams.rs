//! Several teams on one cluster: one's mistake costs no other, and the audit log says who did what.

use loggos_client::Connection;
use loggos_harness::streams::{Member, subtopology};
use loggos_harness::wire::{name, text};
use loggos_harness::{Server, eventually};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use loggos_protocol::kafka::messages::offset_commit_request::OffsetCommitRequestPartition;
use loggos_protocol::kafka::messages::{AlterShareGroupOffsetsRequest, GroupId};

use super::fixture::{Fixture, call};
use super::requests::{commit, metadata};

/// Commits an offset in the first `partitions` of topic `t`, and retries while the coordinator loads.
async fn commit_to(client: &Connection, group: &str, partitions: i32) -> ErrorCode {
    let mut request = commit(group, "t").with_generation_id_or_member_epoch(-1);
    let partition = |index| OffsetCommitRequestPartition::default().with_partition_index(index);
    request.topics[0].partitions = (0..partitions).map(partition).collect();

    for _ in 0..600 {
        let code = ErrorCode::new(call(client, 8, &request).await.topics[0].partitions[0].error_code);
        if !code.retriable() {
            return code;
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    panic!("the coordinator of {group} never responds");
}

/// Creates a share group with the first `partitions` of topic `t`.
async fn create_queue(client: &Connection, group: &str, partitions: i32) -> ErrorCode {
    let partition = |index| AlterShareGroupOffsetsRequestPartition::default().with_partition_index(index);
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(name("t"))
        .with_partitions((0..partitions).map(partition).collect());
    let request =
        AlterShareGroupOffsetsRequest::default().with_group_id(GroupId(text(group))).with_topics(vec![topic]);
    ErrorCode::new(call(client, 0, &request).await.error_code)
}

async fn groups(fixture: &Fixture) -> Vec<String> {
    let listed = fixture.admin.list_groups().await.expect("the groups");
    listed.iter().map(|group| group.id.to_string()).collect()
}

#[track_caller]
fn run_as(fixture: &Fixture, user: &str, line: &str, code: i32, words: &[&str]) {
    fixture.security(Some(user));
    let bootstrap = fixture.server.bootstrap();
    fixture.scratch.run(
        &format!("{line} --bootstrap {bootstrap} --client-config {user}.properties"),
        code,
        words,
    );
}

/// All entries of the audit log so far.
fn audit_entries(fixture: &Fixture) -> String {
    fixture.output("topic create last");

    let read = || fixture.output("consume __loggos_audit --from beginning --stop-at-end");
    eventually("the last entry is written", || read().contains("create topic last"));
    read()
}

#[tokio::test]
async fn the_user_who_fills_a_limit_is_refused_also_after_a_restart() {
    let settings = ["--set", "loggos.group.offsets.max=20", "--set", "super.users=User:shop;User:payroll"];
    let mut fixture = Fixture::new(Server::secured(&settings));
    fixture.output("topic create t --partitions 20");
    assert_eq!(commit_to(&fixture.login("payroll").await, "nightly", 2).await, ErrorCode::NONE);
    let shop = fixture.login("shop").await;
    for job in ["job-1", "job-2", "job-3"] {
        assert_eq!(commit_to(&shop, job, 6).await, ErrorCode::NONE);
    }

    fixture.server.stop();
    fixture.server.restart();
    let (shop, payroll) = (fixture.login("shop").await, fixture.login("payroll").await);
    // A description waits until its group is loaded, and so counted.
    for group in ["nightly", "job-1", "job-2", "job-3"] {
        fixture.output(&format!("group describe {group}"));
    }
    assert_eq!(commit_to(&shop, "job-4", 1).await, ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
    assert_eq!(commit_to(&payroll, "weekly", 2).await, ErrorCode::NONE);
    assert_eq!(commit_to(&payroll, "monthly", 1).await, ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
    assert_eq!(groups(&fixture).await, ["job-1", "job-2", "job-3", "nightly", "weekly"]);

    assert_eq!(create_queue(&shop, "queue-1", 20).await, ErrorCode::NONE);
    assert_eq!(create_queue(&shop, "queue-2", 1).await, ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert_eq!(create_queue(&payroll, "slips-1", 2).await, ErrorCode::NONE);
    assert_eq!(create_queue(&payroll, "slips-2", 1).await, ErrorCode::GROUP_MAX_SIZE_REACHED);
}

#[tokio::test]
async fn automatic_and_internal_topics_wait_for_the_mutation_quota() {
    let fixture = Fixture::new(Server::secured(&["--set", "super.users=User:a"]));
    fixture.output("topic create input");
    fixture.output("quota set a --mutations 0.01");
    let client = fixture.login("a").await;

    assert_eq!(call(&client, 9, &metadata("first")).await.topics[0].error_code, 0);
    let throttled = call(&client, 9, &metadata("second")).await;
    assert_eq!(ErrorCode::new(throttled.topics[0].error_code), ErrorCode::LEADER_NOT_AVAILABLE);
    assert_eq!(throttled.throttle_time_ms, 0, "the producer goes on with its other topics");

    let join = Member::new("app", "a", vec![subtopology("0", "input", Some("app-changelog"))]).request;
    assert_eq!(call(&client, 0, &join).await.error_code, 0);
    let topics = fixture.output("topic list");
    assert!(!topics.contains("second") && !topics.contains("app-changelog"), "{topics}");

    fixture.output("quota delete a");
    assert_eq!(call(&client, 0, &join).await.error_code, 0);
    assert!(fixture.output("topic list").contains("app-changelog"));
}

#[tokio::test]
async fn the_manuals_rights_suffice_and_leave_changes_but_no_denials_in_the_audit_log() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.output("topic create t");
    fixture.output("topic create dlq.queue -c errors.deadletterqueue.group.enable=true");
    fixture.scratch.write("team.toml", "[topics.t]\npartitions = 1\n");
    fixture.scratch.write("letter", "x\n");
    let tasks = [
        ("topic create fresh -c retention.ms=777777777", "create topic fresh"),
        ("topic describe t", "describe topic t, describe-configs topic t"),
        ("group reset-offsets app --topic t --to-earliest --execute", "read group app, read topic t"),
        ("consume t --group app --stop-at-end", "read group app, read topic t"),
        ("group describe app", "describe group app, describe topic t"),
        ("group pause app", "describe group app, alter-configs group app"),
        ("group resume app", "alter-configs group app"),
        ("group configure queue --dead-letter", "alter-configs group queue, write topic dlq.queue"),
        (
            "group reset-offsets queue --share --topic t --to-earliest --execute",
            "read group queue, read topic t",
        ),
        ("produce dlq.queue letter", "write topic dlq.queue"),
        ("group describe queue", "describe group queue, describe topic t, describe topic dlq.queue"),
        ("apply team.toml --check", "describe topic t, describe-configs topic t"),
        ("broker list", "describe topic t"),
        ("topic delete fresh", "delete topic fresh"),
    ];
    for (number, (line, rights)) in tasks.into_iter().enumerate() {
        let user = format!("user{number}");
        fixture.allow(&user, rights).await;
        run_as(&fixture, &user, line, 0, &[]);
    }

    fixture.allow("team", "describe topic t").await;
    run_as(&fixture, "team", "doctor", 1, &["not all could be checked"]);

    let entries = audit_entries(&fixture);
    let has = |words: &[&str]| entries.lines().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(!has(&["\"denied\""]), "{entries}");
    assert!(has(&["User:user0", "set configs of new topic fresh: retention.ms=777777777"]), "{entries}");
    assert!(has(&["User:user2", "reset offsets of group app in topic t: 0=0", "\"errors\":[]"]), "{entries}");
    assert!(!has(&["User:user3", "OffsetCommit"]), "{entries}");
    assert!(has(&["User:user5", "loggos.group.paused.until=9223372036854775807"]), "{entries}");
    assert!(has(&["User:user6", "loggos.group.paused.until (deleted)"]), "{entries}");
}

#[tokio::test]
async fn refusals_name_the_right_and_a_deleted_user_its_quotas() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.output("topic create t");
    fixture.output("group reset-offsets app --topic t --to-earliest --execute");
    fixture.allow("shop", "read topic t, read group app").await;
    fixture.scratch.write("input", "x\n");
    for (line, right) in [
        ("group delete app", "may not delete group app"),
        ("group delete app --topic t", "may not delete group app"),
        ("group pause app", "may not alter-configs group app"),
        ("group pause other", "may not describe group other"),
        ("group resume other", "may not alter-configs group other"),
        ("consume t --group other --stop-at-end", "group other"),
        ("consume hidden --stop-at-end", "may not describe topic hidden"),
        ("produce t input", "may not write"),
    ] {
        run_as(&fixture, "shop", line, 1, &[right]);
    }

    fixture.allow("blind", "alter-configs group app").await;
    run_as(&fixture, "blind", "group pause app", 1, &["may not describe group app", "nothing was paused"]);
    fixture.run("group resume app", 0, &["is not paused"]);

    // This user could not give the empty partition the commit that keeps a pause from skipping records.
    fixture.output("topic alter t --partitions 2");
    fixture.allow("watcher", "describe group app, alter-configs group app, describe topic t").await;
    run_as(&fixture, "watcher", "group pause app", 1, &["t-1", "may not commit", "--allow-data-loss"]);

    fixture.output("quota set shop --produce 1MB/s");
    fixture.output("quota set shop --client-id app --consume 1MB/s");
    let notes =
        ["producer_byte_rate", "`loggos quota delete shop`", "`loggos quota delete shop --client-id app`"];
    fixture.run("user delete shop", 0, &notes);
}
