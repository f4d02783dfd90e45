//! Group requests that must fail, and Kafka's error codes for them.

use loggos_harness::wire::{Client, name, text};
use loggos_harness::{STEADY, Server, eventually, loggos_ok};
use loggos_protocol::ids::TopicId;
use loggos_protocol::kafka::commit_topic_id;
use loggos_protocol::kafka::messages::*;

pub fn group(id: &str) -> GroupId {
    GroupId(text(id))
}

pub fn join(id: &str, member: &str, protocol: &str) -> JoinGroupRequest {
    let offered = join_group_request::JoinGroupRequestProtocol::default()
        .with_name(text(protocol))
        .with_metadata(vec![0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0].into());
    JoinGroupRequest::default()
        .with_group_id(group(id))
        .with_member_id(text(member))
        .with_session_timeout_ms(10_000)
        .with_rebalance_timeout_ms(10_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![offered])
}

/// Joins and syncs its own assignment. Returns its member id and generation.
pub fn member(client: &mut Client, id: &str) -> (String, i32) {
    let first = client.call(9, &join(id, "", "range"));
    assert_eq!(first.error_code, 79, "come again with an id");
    let joined = client.call(9, &join(id, &first.member_id, "range"));
    assert_eq!((joined.error_code, &joined.leader), (0, &joined.member_id));
    let given = sync_group_request::SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(vec![0, 0, 0, 0, 0, 0, 0, 0, 0, 0].into());
    let sync = SyncGroupRequest::default()
        .with_group_id(group(id))
        .with_member_id(joined.member_id.clone())
        .with_generation_id(joined.generation_id)
        .with_assignments(vec![given]);
    assert_eq!(client.call(5, &sync).error_code, 0);
    (joined.member_id.to_string(), joined.generation_id)
}

fn commit(client: &mut Client, id: &str, who: (&str, i32), note: &str, topic: &str) -> i16 {
    code(&client.call(9, &commit_of(id, who, (1, note), topic)))
}

pub fn code(response: &OffsetCommitResponse) -> i16 {
    response.topics[0].partitions[0].error_code
}

pub fn commit_of(
    id: &str,
    who: (&str, i32),
    (offset, note): (i64, &str),
    topic: &str,
) -> OffsetCommitRequest {
    let partition = offset_commit_request::OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_metadata(Some(text(note)));
    let topic = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(name(topic))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(group(id))
        .with_member_id(text(who.0))
        .with_generation_id_or_member_epoch(who.1)
        .with_topics(vec![topic])
}

pub fn committed(client: &mut Client, id: &str) -> i64 {
    let requested = offset_fetch_request::OffsetFetchRequestGroup::default().with_group_id(group(id));
    let request = OffsetFetchRequest::default().with_groups(vec![requested.with_topics(None)]);
    client.call(8, &request).groups[0].topics[0].partitions[0].committed_offset
}

#[test]
fn an_abandoned_commit_rewinds_no_group() {
    let server = Server::start(&STEADY);
    loggos_ok(&["topic", "create", "there", "--bootstrap", &server.bootstrap()]);
    let (mut before, mut now) = (Client::connect(&server), Client::connect(&server));
    let (id, generation) = member(&mut now, "g");
    let at = |offset| commit_of("g", (&id, generation), (offset, ""), "there");
    assert_eq!(code(&now.call(9, &at(200))), 0);
    // A commit that the same member sent on a connection that it abandoned arrives only now.
    before.send(9, &at(100)).expect("sent");
    before.hang_up();
    assert_eq!(code(&before.receive::<OffsetCommitRequest>(9).expect("a response")), 7, "it comes too late");
    assert_eq!(committed(&mut now, "g"), 200);
    // A client that waits for the response means to rewind.
    assert_eq!(code(&now.call(9, &at(100))), 0);
    assert_eq!(committed(&mut now, "g"), 100);
}

#[test]
fn classic_groups_return_kafka_s_error_codes() {
    let server = Server::start(
        &[&STEADY[..], &["--set", "group.max.size=1", "--set", "offset.metadata.max.bytes=10"]].concat(),
    );
    for topic in ["there", "other"] {
        loggos_ok(&["topic", "create", topic, "--bootstrap", &server.bootstrap()]);
    }
    let mut client = Client::connect(&server);
    let (id, generation) = member(&mut client, "g");
    let mut code = |request: &JoinGroupRequest| client.call(9, request).error_code;
    assert_eq!(code(&join("g", "", "range")), 81, "the group is full");
    assert_eq!(code(&join("g", "stranger", "range")), 25, "nobody of that id");
    assert_eq!(code(&join("", "", "range")), 24, "no name");
    assert_eq!(code(&join("g2", "", "range").with_session_timeout_ms(5)), 26, "too short a session");
    assert_eq!(code(&join("g2", "", "range").with_protocols(Vec::new())), 23, "no protocol");
    assert_eq!(code(&join("g", "", "another")), 23, "no protocol in common");
    server.logs(&["GROUP_MAX_SIZE_REACHED", "group.max.size"]);
    server.logs(&["INVALID_SESSION_TIMEOUT", "\"g2\"", "5ms", "group.min.session.timeout.ms"]);
    let who = (id.as_str(), generation);
    assert_eq!(commit(&mut client, "g", who, "", "there"), 0);
    assert_eq!(
        commit(&mut client, "g", who, "", "other"),
        0,
        "it was given nothing of it: members are fenced, not owners"
    );
    assert_eq!(commit(&mut client, "g", who, "01234567890", "there"), 12, "too long a note");
    assert_eq!(commit(&mut client, "g", who, "", "nowhere"), 3, "no such topic");
    let mut late = commit_of("g", who, (1, ""), "there");
    late.topics[0].unknown_tagged_fields = commit_topic_id::fields(TopicId::from_bytes([8; 16]));
    assert_eq!(self::code(&client.call(9, &late)), 100, "an earlier topic of that name");
    assert_eq!(commit(&mut client, "g", (&id, generation - 1), "", "there"), 22, "an old generation");
    assert_eq!(commit(&mut client, "g", ("stranger", generation), "", "there"), 25, "nobody of that id");
    assert_eq!(commit(&mut client, "g", ("", -1), "", "there"), 25, "others are in it");
    assert_eq!(commit(&mut client, "none", ("stranger", 1), "", "there"), 69, "there is no such group");
    assert_eq!(self::code(&client.call(8, &commit_of("none", ("stranger", 1), (1, ""), "there"))), 22);
    assert_eq!(client.heartbeat("g").error_code, 25);
    // Its topic is deleted: the group goes on, and commits for the topic are rejected.
    loggos_ok(&["topic", "delete", "there", "--bootstrap", &server.bootstrap()]);
    eventually("the topic is gone", || commit(&mut client, "g", who, "", "there") == 3);
    let beat = HeartbeatRequest::default()
        .with_group_id(group("g"))
        .with_generation_id(generation)
        .with_member_id(text(&id));
    assert_eq!(client.call(4, &beat).error_code, 0);
    let deleted = client.call(2, &DeleteGroupsRequest::default().with_groups_names(vec![group("g")]));
    assert_eq!(deleted.results[0].error_code, 68, "it has a member");
}

#[test]
fn the_empty_group_id_has_offsets_and_a_corrupt_group_gets_a_final_error() {
    let mut server = Server::start(&STEADY);
    loggos_ok(&["topic", "create", "shared", "--bootstrap", &server.bootstrap()]);
    for id in ["", "corrupt"] {
        assert_eq!(Client::connect(&server).commit(id, &[0]), [0]);
    }
    let coordinator = server.addresses().coordinator.expect("built in").to_string();
    loggos_ok(&["registry", "set", "/consumers/corrupt", "{", "--coordinator", &coordinator]);
    server.stop();
    server.restart();
    let mut client = Client::connect(&server);
    assert_eq!(committed(&mut client, ""), 5);
    let described = client.call(4, &DescribeGroupsRequest::default().with_groups(vec![group("")]));
    assert_eq!(described.groups[0].group_state.as_str(), "Empty");
    assert_eq!(client.call(0, &OffsetDeleteRequest::default()).error_code, 24);
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group("")]);
    assert_eq!([(); 2].map(|()| client.call(2, &delete).results[0].error_code), [0, 69]);
    assert_eq!(client.commit("corrupt", &[0]), [-1]);
}

fn beat(member: &str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group("c"))
        .with_member_id(text(member))
        .with_member_epoch(epoch)
        .with_instance_id(None)
        .with_rack_id(None)
        .with_rebalance_timeout_ms(if epoch == 0 { 9000 } else { -1 })
        .with_subscribed_topic_names((epoch == 0).then(|| vec![name("there")]))
        .with_subscribed_topic_regex(None)
        .with_server_assignor(None)
        .with_topic_partitions((epoch == 0).then(Vec::new))
}

#[test]
fn consumer_groups_return_kafka_s_error_codes() {
    let server = Server::start(&[&STEADY[..], &["--set", "group.consumer.max.size=1"]].concat());
    loggos_ok(&["topic", "create", "there", "--partitions", "3", "--bootstrap", &server.bootstrap()]);
    let mut client = Client::connect(&server);
    let joined = client.call(1, &beat("me", 0));
    assert_eq!((joined.error_code, joined.member_epoch), (0, 2));
    assert_eq!(joined.assignment.expect("given").topic_partitions[0].partitions, vec![0, 1, 2]);
    let mut code = |request: ConsumerGroupHeartbeatRequest| client.call(1, &request).error_code;
    assert_eq!(code(beat("you", 0)), 81, "the group is full");
    assert_eq!(code(beat("you", 1)), 25, "nobody of that id");
    assert_eq!(code(beat("me", 7)), 110, "an epoch that never was");
    assert_eq!(code(beat("me", -5)), 42, "no epoch at all");
    assert_eq!(code(beat("", 0)), 42, "no id");
    assert_eq!(code(beat("me", 0).with_server_assignor(Some(text("best")))), 112, "no such assignor");
    assert_eq!(code(beat("me", 0).with_subscribed_topic_regex(Some(text("(")))), 128, "not an expression");
    assert_eq!(code(beat("me", 0).with_topic_partitions(None)), 42, "it doesn't say that it has nothing");
    assert_eq!(commit(&mut client, "c", ("me", 2), "", "there"), 0);
    assert_eq!(commit(&mut client, "c", ("me", 2), &"0".repeat(5000), "there"), 12, "too long a note");
    assert_eq!(commit(&mut client, "c", ("me", 2), "", "nowhere"), 3, "no such topic");
    assert_eq!(commit(&mut client, "c", ("me", 0), "", "there"), 113, "an old epoch");
    assert_eq!(commit(&mut client, "c", ("you", 1), "", "there"), 25, "nobody of that id");
    // Its topic is deleted: the member gets an empty assignment, and the group goes on.
    loggos_ok(&["topic", "delete", "there", "--bootstrap", &server.bootstrap()]);
    let mut epoch = 2;
    eventually("it has nothing to read", || {
        let response = client.call(1, &beat("me", epoch));
        assert_eq!(response.error_code, 0);
        epoch = response.member_epoch;
        response.assignment.is_some_and(|given| given.topic_partitions.is_empty())
    });
    let nothing = beat("me", epoch).with_topic_partitions(Some(Vec::new()));
    assert_eq!(client.call(1, &nothing).error_code, 0);
    assert_eq!(commit(&mut client, "c", ("me", epoch), "", "there"), 3, "it is gone");
    loggos_ok(&["topic", "create", "there", "--bootstrap", &server.bootstrap()]);
    eventually("it is there again", || commit(&mut client, "c", ("me", epoch), "", "there") != 3);
    assert_eq!(client.call(1, &beat("me", -1)).member_epoch, -1, "it leaves");
    assert_eq!(commit(&mut client, "c", ("", -1), "", "there"), 0, "nobody is in it");
}

#[test]
fn the_log_names_the_member_that_a_rebalance_waits_for() {
    let server = Server::start(&STEADY);
    let (idle, _) = member(&mut Client::connect(&server), "g");
    member(&mut Client::connect(&server), "g");
    server.logs(&["waits for", &idle, "max.poll.interval.ms"]);
    server.logs(&["goes on without", &idle, "no heartbeat"]);
}

#[test]
fn a_commit_that_crosses_a_heartbeat_counts_for_the_partitions_held_since() {
    let server = Server::start(&STEADY);
    for topic in ["there", "later"] {
        loggos_ok(&["topic", "create", topic, "--bootstrap", &server.bootstrap()]);
    }
    let mut client = Client::connect(&server);
    assert_eq!(client.call(1, &beat("me", 0)).member_epoch, 2);
    let both = beat("me", 2).with_subscribed_topic_names(Some(vec![name("there"), name("later")]));
    assert_eq!(client.call(1, &both).member_epoch, 3);
    let mut request = commit_of("c", ("me", 2), (7, ""), "there");
    request.topics.extend(commit_of("c", ("me", 2), (9, ""), "later").topics);
    let response = client.call(9, &request);
    assert_eq!((code(&response), response.topics[1].partitions[0].error_code), (0, 113));
    assert_eq!(committed(&mut client, "c"), 7);
    assert_eq!(code(&client.call(8, &request)), 35, "a version without member epochs");
    assert_eq!(commit(&mut client, "c", ("me", 4), "", "there"), 113, "an epoch that is still to come");
}

#[test]
fn the_offsets_of_a_new_group_are_served_while_unused_groups_are_dropped() {
    let server = Server::start(&STEADY);
    let mut client = Client::connect(&server);
    let request = OffsetFetchRequest::default().with_group_id(group("new")).with_topics(None);
    for _ in 0..500 {
        assert_eq!(client.call(7, &request).error_code, 0);
    }
}
