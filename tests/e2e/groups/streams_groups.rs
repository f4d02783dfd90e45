//! Streams groups (KIP-1071) with bare members: topics, offsets, tools, ACLs and a lost coordinator.

use loggos_harness::brokers::Brokers;
use loggos_harness::streams::{Member, subtopology};
use loggos_harness::wire::{Client, name, text};
use loggos_harness::{Server, combined, eventually, http_get, loggos, loggos_ok, until};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;
use tempfile::TempDir;

const GROUP: &str = "app";
const NO_DELAY: [&str; 2] = ["--set", "group.streams.initial.rebalance.delay.ms=0"];

fn member(id: &str) -> Member {
    Member::new(GROUP, id, vec![subtopology("0", "shared", Some("app-changelog"))])
}

/// Sends heartbeats until each member has `tasks` and has acknowledged them. No member may be fenced.
fn settle(brokers: &Brokers, members: &mut [&mut Member], tasks: usize) {
    eventually("the members have their tasks", || {
        let Some(mut coordinator) = brokers.try_coordinator(GROUP) else { return false };
        let unsettled = members.iter_mut().filter_map(|member| {
            let Ok(response) = member.heartbeat(&mut coordinator) else { return Some(()) };
            let code = ErrorCode::new(response.error_code);
            assert!(code.is_none() || code.retriable(), "{response:?}");
            (!code.is_none() || member.tasks() != tasks || response.active_tasks.is_some()).then_some(())
        });
        unsettled.count() == 0
    });
}

fn commit(coordinator: &mut Client, member: &Member, epoch: i32, partition: i32) -> ErrorCode {
    use offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
    let offset =
        OffsetCommitRequestPartition::default().with_partition_index(partition).with_committed_offset(0);
    let topic = OffsetCommitRequestTopic::default().with_name(name("shared")).with_partitions(vec![offset]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(GROUP)))
        .with_member_id(member.request.member_id.clone())
        .with_generation_id_or_member_epoch(epoch)
        .with_topics(vec![topic]);
    ErrorCode::new(coordinator.call(9, &request).topics[0].partitions[0].error_code)
}

fn classic_join(coordinator: &mut Client) -> JoinGroupResponse {
    let protocol = join_group_request::JoinGroupRequestProtocol::default().with_name(text("range"));
    let request = JoinGroupRequest::default()
        .with_group_id(GroupId(text(GROUP)))
        .with_session_timeout_ms(60_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    coordinator.call(0, &request)
}

#[test]
fn a_streams_group_takes_over_offsets_and_works_with_the_tools() {
    let server = Server::start(&NO_DELAY);
    let (bootstrap, mut client) = (server.bootstrap(), Client::connect(&server));
    let cli = |line: &str| loggos(&format!("{line} --bootstrap {bootstrap}").split(' ').collect::<Vec<_>>());
    let output =
        |line: &str| loggos_ok(&format!("{line} --bootstrap {bootstrap}").split(' ').collect::<Vec<_>>());
    let brokers = Brokers::new(&bootstrap);
    brokers.create("shared", 2, 1, &[]);
    assert_eq!(client.commit(GROUP, &[1]), [0]);

    let mut first = member("first");
    settle(&brokers, &mut [&mut first], 2);
    assert_eq!(brokers.topic("app-changelog").expect("it was created").leaders.len(), 2);
    let listed = output("group list");
    assert!(listed.contains("streams") && listed.contains("Stable"), "{listed}");
    let described = output("group describe app");
    let has_row =
        |line: &str| line.split_whitespace().take(3).eq(["shared", "1", "5"]) && line.contains("first");
    assert!(described.contains("protocol streams") && described.lines().any(has_row), "{described}");
    eventually("the console shows the group", || {
        let (status, page) = http_get(server.addresses().http, "/ui/groups/app");
        status == 200 && page.contains("streams") && page.contains("first")
    });
    assert!(!cli("group delete app").status.success());
    assert_eq!(classic_join(&mut client).error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL.raw());
    assert_eq!(first.leave(&mut client), ErrorCode::NONE);
    output("group reset-offsets app --topic shared --to-earliest --execute");

    // Back to the classic protocol, and forth again.
    let joined = classic_join(&mut client);
    let mut second = member("second");
    assert_eq!(second.heartbeat(&mut client).unwrap().error_code, ErrorCode::GROUP_ID_NOT_FOUND.raw());
    let leave =
        LeaveGroupRequest::default().with_group_id(GroupId(text(GROUP))).with_member_id(joined.member_id);
    assert_eq!(client.call(0, &leave).error_code, 0);
    settle(&brokers, &mut [&mut second], 2);
    assert_eq!(second.leave(&mut client), ErrorCode::NONE);
    output("group delete app");
    assert!(!output("group list").contains("streams"));

    let mut unlucky = member("unlucky");
    let subtopology = &mut unlucky.request.topology.as_mut().unwrap().subtopologies[0];
    let changelog = &mut subtopology.state_changelog_topics[0];
    (changelog.name, changelog.replication_factor) = (name("thrice"), 3);
    let status = unlucky.heartbeat(&mut client).unwrap().status.unwrap();
    assert!(status[0].status_detail.contains("creating thrice failed"), "{status:?}");
}

#[test]
fn members_keep_their_tasks_and_commit_when_the_coordinator_is_killed() {
    let dir = TempDir::with_prefix("loggos-").unwrap();
    let mut servers = combined::cluster(&dir, &[&NO_DELAY[..], &["--session-timeout-ms", "4000"]].concat());
    let brokers = Brokers::new(&servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(","));
    brokers.create("shared", 2, 3, &[]);
    let (mut first, mut second) = (member("first"), member("second"));
    settle(&brokers, &mut [&mut first], 2);
    let old_epoch = first.request.member_epoch;
    settle(&brokers, &mut [&mut first, &mut second], 1);
    let before = [&first, &second].map(|member| (member.request.member_epoch, member.active.clone()));

    let port = brokers.call_any(3, &FindCoordinatorRequest::default().with_key(text(GROUP))).unwrap().port;
    servers.iter_mut().find(|server| i32::from(server.addresses().kafka.port()) == port).unwrap().kill();
    settle(&brokers, &mut [&mut first, &mut second], 1);
    assert_eq!([&first, &second].map(|member| (member.request.member_epoch, member.active.clone())), before);
    let kept = first.active[0].partitions[0];
    let codes = [kept, 1 - kept].map(|partition| {
        until("the commit gets a response", || {
            Some(commit(&mut brokers.try_coordinator(GROUP)?, &first, old_epoch, partition))
                .filter(|code| !code.retriable())
        })
    });
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::STALE_MEMBER_EPOCH]);
}
