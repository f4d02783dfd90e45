//! The group coordinator's side of share groups: assignments, start offsets, and the other kinds of groups.

use loggos_harness::brokers::{Brokers, batch_of, group_configs_request};
use loggos_harness::kafka::Kafka;
use loggos_harness::share::{ACCEPT, Membership, Progress, RELEASE, ack, progress, reset};
use loggos_harness::wire::{Client, name, text};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{Coordinator, STEADY, Server, cluster, eventually, loggos_ok, until};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use super::fixture::{PEER, Queue, attempt};
use crate::authorization::requests::commit;

pub fn join_request(group: &str, topic: &str) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest::default()
        .with_group_id(text(group).into())
        .with_member_id(text("member"))
        .with_subscribed_topic_names(Some(vec![name(topic)]))
}

pub fn alter_request(group: &str, topic: &str) -> AlterShareGroupOffsetsRequest {
    let topic = alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(name(topic))
        .with_partitions(vec![Default::default()]);
    AlterShareGroupOffsetsRequest::default().with_group_id(text(group).into()).with_topics(vec![topic])
}

pub fn delete_request(group: &str, topic: &str) -> DeleteShareGroupOffsetsRequest {
    let topic = delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic::default()
        .with_topic_name(name(topic));
    DeleteShareGroupOffsetsRequest::default().with_group_id(text(group).into()).with_topics(vec![topic])
}

/// For partition 0 of `topic`, or for all that the group has.
pub fn offsets_request(group: &str, topic: Option<&str>) -> DescribeShareGroupOffsetsRequest {
    use describe_share_group_offsets_request::{
        DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
    };
    let topic = topic.map(|topic| {
        DescribeShareGroupOffsetsRequestTopic::default().with_topic_name(name(topic)).with_partitions(vec![0])
    });
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(text(group).into());
    DescribeShareGroupOffsetsRequest::default()
        .with_groups(vec![group.with_topics(topic.map(|topic| vec![topic]))])
}

/// Calls the coordinator's keys in each version.
pub fn sweep(client: &mut Client, topic: &str) {
    const GROUP: &str = "swept-members";
    client.sweep(
        |_| alter_request(GROUP, topic),
        |_, response| assert_eq!(response.responses[0].partitions[0].error_code, 0),
    );
    client.sweep(
        |_| offsets_request(GROUP, None),
        |version, response| {
            let partition = &response.groups[0].topics[0].partitions[0];
            assert_eq!((partition.start_offset, partition.lag > 0), (0, version > 0), "{partition:?}");
        },
    );
    client.sweep(
        |_| delete_request(GROUP, topic),
        |_, response| assert_eq!(response.responses[0].error_code, 0),
    );
    client.sweep(
        |_| join_request(GROUP, topic),
        |_, response| assert_eq!(response.assignment.expect("at once").topic_partitions[0].partitions, [0]),
    );
    client.sweep(
        |_| ShareGroupDescribeRequest::default().with_group_ids(vec![text(GROUP).into()]),
        |_, response| {
            assert_eq!(response.groups[0].members[0].assignment.topic_partitions[0].topic_name, name(topic))
        },
    );
}

fn coordinator(queue: &Queue) -> Client {
    until("the group has a coordinator", || queue.brokers.try_coordinator(&queue.name))
}

fn joined(brokers: &Brokers, group: &str, topic: &str) -> Membership {
    let mut member = Membership::new(brokers, group, topic);
    assert_eq!(member.settled_heartbeat(), ErrorCode::NONE);
    member
}

fn delete_group(queue: &Queue) -> ErrorCode {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![text(&queue.name).into()]);
    ErrorCode::new(coordinator(queue).call(2, &request).results[0].error_code)
}

#[test]
fn the_first_heartbeat_has_the_assignment_and_each_partition_has_two_members() {
    let queue = Queue::with_topic("pairs", 6, &[], &[]);
    let mut members = [(); 4].map(|()| joined(&queue.brokers, "pairs", "pairs"));
    assert_eq!((members[0].assigned.len(), members[3].assigned.len()), (6, 3));
    members.iter_mut().for_each(|member| assert_eq!(member.heartbeat(), ErrorCode::NONE));
    let mut all: Vec<i32> = members.iter().flat_map(|member| member.assigned.clone()).collect();
    all.sort_unstable();
    assert_eq!(all, [0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5]);

    members[0].epoch += 1;
    assert_eq!(members[0].heartbeat(), ErrorCode::FENCED_MEMBER_EPOCH);
    assert_eq!(delete_group(&queue), ErrorCode::NON_EMPTY_GROUP);
    members.iter_mut().for_each(Membership::leave);
    members[0].epoch = 1;
    assert_eq!(members[0].heartbeat(), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(delete_group(&queue), ErrorCode::NONE);
    assert_eq!(coordinator(&queue).call(1, &offsets_request("pairs", None)).groups[0].topics, []);
}

#[test]
fn a_malformed_heartbeat_creates_no_group() {
    let queue = Queue::new("malformed-heartbeats", &[]);
    let (mut client, good) = (coordinator(&queue), join_request(&queue.name, &queue.name));
    for request in [
        good.clone().with_member_id(text("")),
        good.clone().with_member_id(text(&"m".repeat(37))),
        good.clone().with_group_id(text("").into()),
        good.clone().with_rack_id(Some(text(""))),
        good.clone().with_subscribed_topic_names(Some(Vec::new())),
        good.clone().with_member_epoch(-2),
    ] {
        assert_eq!(
            ErrorCode::new(client.call(1, &request).error_code),
            ErrorCode::INVALID_REQUEST,
            "{request:?}"
        );
    }
    assert_eq!(
        ErrorCode::new(client.call(1, &good.with_member_epoch(1)).error_code),
        ErrorCode::GROUP_ID_NOT_FOUND
    );
    assert_eq!(delete_group(&queue), ErrorCode::GROUP_ID_NOT_FOUND);
}

#[test]
fn a_partition_or_topic_that_is_younger_than_the_subscription_starts_at_zero() {
    let queue = Queue::new("growing", &[("share.auto.offset.reset", "latest")]);
    let start = |topic, partition| progress(&queue.brokers, "growing", topic, partition).start;
    let mut members = ["growing", "growing-later"].map(|topic| joined(&queue.brokers, "growing", topic));
    assert_eq!((start("growing", 0), members[1].assigned.len()), (-1, 0));
    let topic =
        create_partitions_request::CreatePartitionsTopic::default().with_name(name("growing")).with_count(2);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(None)]);
    assert_eq!(coordinator(&queue).call(3, &request.with_timeout_ms(30_000)).results[0].error_code, 0);
    queue.brokers.create("growing-later", 1, -1, &[]);
    members[1].join();
    assert_eq!((members[0].heartbeat(), members[0].assigned.len()), (ErrorCode::NONE, 2));
    assert_eq!([start("growing", 0), start("growing", 1), start("growing-later", 0)], [-1, 0, 0]);
}

/// With kafka#21246 and kafka#23147.
#[test]
fn a_reset_has_a_lag_at_once_and_fences_the_leader_s_older_state() {
    let queue = Queue::new("reset", &[]);
    queue.produce(0..10);
    let reset_to = |start| reset(&queue.brokers, "reset", "reset", 0, start);
    assert_eq!((reset_to(4), queue.progress()), (ErrorCode::NONE, (4, 6)));
    let mut member = queue.join();
    assert_eq!(member.acquire(4), attempt(4..8, 1));
    member.acknowledge(&[ack(4..=4, RELEASE), ack(5..=6, ACCEPT)]);
    assert_eq!((reset_to(0), queue.progress()), (ErrorCode::NON_EMPTY_GROUP, (4, 4)));
    member.membership.leave();
    assert_eq!(reset_to(1), ErrorCode::NONE);
    assert_ne!(member.try_acknowledge(&[ack(7..=7, ACCEPT)]), ErrorCode::NONE);
    assert_eq!(queue.progress(), (1, 9));
    let mut member = queue.join();
    assert_eq!(member.acquire(9), attempt(1..10, 1));
    member.close();
    assert_eq!(reset(&queue.brokers, "reset", "reset", 0, -2), ErrorCode::INVALID_REQUEST);

    let delete = || coordinator(&queue).call(0, &delete_request("reset", "reset")).responses[0].error_code;
    assert_eq!([delete(), delete()], [0, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.raw()]);
    assert_eq!(queue.progress(), (-1, -1));
    assert_eq!(queue.join().acquire(10), attempt(0..10, 1));
}

#[test]
fn a_group_id_belongs_to_one_kind_of_group() {
    const NOT_FOUND: i16 = ErrorCode::GROUP_ID_NOT_FOUND.raw();
    let queue = Queue::new("kinds", &[]);
    joined(&queue.brokers, "kinds", "kinds").leave();
    let (mut client, id) = (coordinator(&queue), GroupId(text("kinds")));
    let listed = client.call(5, &ListGroupsRequest::default().with_types_filter(vec![text("Share")])).groups;
    let listed = listed.iter().find(|group| group.group_id == id).expect("it is listed");
    assert_eq!(
        [&*listed.group_type, &*listed.protocol_type, &*listed.group_state],
        ["share", "share", "Empty"]
    );
    let consumer = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(id.clone())
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(1000)
        .with_topic_partitions(Some(Vec::new()))
        .with_subscribed_topic_names(Some(vec![name("kinds")]));
    let codes = [
        client.call(1, &consumer).error_code,
        client.call(9, &commit("kinds", "kinds")).topics[0].partitions[0].error_code,
        client.call(0, &OffsetDeleteRequest::default().with_group_id(id.clone())).error_code,
        client.call(6, &DescribeGroupsRequest::default().with_groups(vec![id.clone()])).groups[0].error_code,
        client.call(1, &ConsumerGroupDescribeRequest::default().with_group_ids(vec![id.clone()])).groups[0]
            .error_code,
    ];
    assert_eq!(codes, [NOT_FOUND; 5]);
    let classic = JoinGroupRequest::default()
        .with_group_id(id)
        .with_session_timeout_ms(10_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![
            join_group_request::JoinGroupRequestProtocol::default().with_name(text("range")),
        ]);
    assert_eq!(ErrorCode::new(client.call(5, &classic).error_code), ErrorCode::INCONSISTENT_GROUP_PROTOCOL);

    assert_eq!(client.call(9, &commit("kinds-offsets", "kinds")).topics[0].partitions[0].error_code, 0);
    let describe = ShareGroupDescribeRequest::default().with_group_ids(vec![text("kinds-offsets").into()]);
    let codes = [
        client.call(1, &join_request("kinds-offsets", "kinds")).error_code,
        client.call(1, &describe).groups[0].error_code,
        client.call(0, &alter_request("kinds-offsets", "kinds")).error_code,
        client.call(0, &delete_request("kinds-offsets", "kinds")).error_code,
    ];
    assert_eq!(codes, [NOT_FOUND; 4]);
}

#[test]
#[ignore = "starts Kafka: make interop"]
fn apache_kafka_rejects_the_same_heartbeats_and_kinds() {
    let Some(kafka) = Kafka::start_with("offsets.topic.num.partitions=1\n") else { return };
    PEER.set(Some(kafka.address.to_string()));
    a_group_id_belongs_to_one_kind_of_group();
    a_malformed_heartbeat_creates_no_group();
}

#[test]
fn share_partitions_count_as_offsets_until_their_topic_is_deleted_and_silent_members_expire() {
    let settings =
        ["loggos.group.offsets.max=5", "group.share.max.size=1", "offsets.retention.check.interval.ms=50"];
    let server = Server::start(&[&STEADY[..], &settings.map(|setting| ["--set", setting]).concat()].concat());
    let [first, second] = ["first", "second"].map(|topic| Queue::on(&server.bootstrap(), topic, 3, &[], &[]));
    let mut member = joined(&first.brokers, "first", "first");
    let join = |group| Membership::new(&first.brokers, group, group).settled_heartbeat();
    assert_eq!([join("first"), join("second")], [ErrorCode::GROUP_MAX_SIZE_REACHED; 2]);
    assert_eq!(delete_group(&second), ErrorCode::GROUP_ID_NOT_FOUND);
    first.cli("topic delete first");
    eventually("the deleted topic's partitions don't count", || join("second").is_none());
    assert_eq!((member.heartbeat(), member.assigned.len()), (ErrorCode::NONE, 0));
    let coordinator = server.addresses().coordinator.expect("a combined server").to_string();
    assert_eq!(loggos_ok(&["registry", "ls", "/consumers/first/shares", "--coordinator", &coordinator]), "");

    let mut request = group_configs_request("", &[("group.share.session.timeout.ms", "1")]);
    request.resources[0].resource_type = 4;
    assert_eq!(Client::connect(&server).call(1, &request).responses[0].error_code, 0);
    member.heartbeat();
    eventually("the member's session expires", || delete_group(&first).is_none());
}

/// Stops the coordinator of a group among the brokers of this ensemble.
fn fail_over(ensemble: &str) {
    let mut servers = cluster::brokers(ensemble, 2, &STEADY);
    let brokers = Brokers::new(&format!("{},{}", servers[0].bootstrap(), servers[1].bootstrap()));
    brokers.create("moved", 4, 2, &[]);
    brokers.configure_group("moved", &[("share.heartbeat.interval.ms", "7000")]);
    for partition in 0..4 {
        brokers.produce("moved", partition, &batch_of(["a", "b", "c"]));
        assert_eq!(reset(&brokers, "moved", "moved", partition, 1), ErrorCode::NONE);
        // Half of the end offsets are another broker's.
        assert_eq!(progress(&brokers, "moved", "moved", partition), Progress { start: 1, lag: 2 });
    }
    let mut members = [(); 3].map(|()| joined(&brokers, "moved", "moved"));
    let mut states = || {
        members.each_mut().map(|member| (member.settled_heartbeat(), member.epoch, member.assigned.clone()))
    };
    let before = states();
    let found =
        brokers.call_any(3, &FindCoordinatorRequest::default().with_key(text("moved"))).expect("a response");
    servers.sort_by_key(|server| i32::from(server.addresses().kafka.port()) == found.port);
    assert_eq!(servers[1].stop(), Some(0));
    assert_eq!(states(), before);
    let response = Client::connect(&servers[0]).call(1, &join_request("moved", "moved"));
    assert_eq!(response.heartbeat_interval_ms, 7000);
}

#[test]
fn a_new_coordinator_keeps_the_members_their_epochs_and_their_assignments() {
    let ensemble = Coordinator::start();
    fail_over(&ensemble.address());
}

#[test]
#[ignore = "needs ZooKeeper: make interop"]
fn interop_a_new_coordinator_on_zookeeper_keeps_them_too() {
    let Some(zookeeper) = ZooKeeper::start_pinned() else { return };
    fail_over(&zookeeper.address());
}
