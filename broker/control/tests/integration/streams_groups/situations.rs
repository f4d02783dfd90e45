//! Topologies, statuses and bad requests, one situation each.

use std::time::Duration;

use loggos_control::group::streams::StreamsReply;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::streams_group_heartbeat_request::{
    CopartitionGroup, Endpoint, KeyValue, Subtopology,
};

use super::group::{Group, SESSION, Tasks, beat, internal, join, report, subtopology, tasks, text};

fn statuses(reply: &StreamsReply) -> Vec<i8> {
    reply.response.status.iter().flatten().map(|status| status.status_code).collect()
}

fn active(reply: &StreamsReply) -> Tasks {
    tasks(reply.response.active_tasks.as_ref().expect("an assignment"))
}

/// The statuses of a first join, and the topics to create as `name:partitions`.
fn sized(topics: &[(&str, i32)], topology: &[Subtopology]) -> (Vec<i8>, String) {
    let reply = Group::new(topics).heartbeat(join("a", topology)).expect("it joins");
    let missing = reply.missing_topics.iter().map(|topic| format!("{}:{}", topic.name.0, topic.partitions));
    (statuses(&reply), missing.collect::<Vec<_>>().join(" "))
}

fn copartitioned(subtopology: Subtopology, sources: &[i16], repartitions: &[i16]) -> Subtopology {
    let group = CopartitionGroup::default()
        .with_source_topics(sources.to_vec())
        .with_repartition_source_topics(repartitions.to_vec());
    subtopology.with_copartition_groups(vec![group])
}

#[test]
fn internal_topics_keep_the_first_count_that_a_writer_gives_them() {
    let chain = [
        subtopology("0", "<second +log"),
        subtopology("1", "<first small >second"),
        subtopology("2", "small large >first"),
        subtopology("3", "small >first"),
    ];
    assert_eq!(sized(&[("small", 2), ("large", 7)], &chain), (vec![3], "first:7 log:2 second:2".to_owned()));
    assert_eq!(sized(&[("small", 2)], &chain), (vec![1], String::new()));
    assert_eq!(sized(&[("small", 2), ("large", 7), ("log", 7)], &chain).0, [2]);
    assert_eq!(sized(&[("small", 2), ("large", 10_000)], &chain).0, [2], "too many tasks");
}

#[test]
fn an_existing_repartition_topic_keeps_its_count_where_copartitioning_allows_it() {
    let (topics, writer) = ([("a", 2), ("b", 7), ("r", 3)], subtopology("0", "b >r >s"));
    let joined =
        |sources| [writer.clone(), copartitioned(subtopology("1", "a <r <s +log"), sources, &[0, 1])];
    assert_eq!(sized(&topics, &joined(&[])).1, "log:3 s:3");
    assert_eq!(sized(&topics, &joined(&[0])).0, [2]);
}

/// tests/conformance/TopicSizes.java writes the file, and has its format.
#[test]
fn random_topologies_get_the_sizes_that_kafka_gives_them() {
    let lines = Vec::from_iter(include_str!("kafka_sizes.txt").lines());
    assert_eq!(lines.len(), 500);
    for line in lines {
        let (topology, expected) = line.split_once(" = ").expect("a result");
        let parse = |(id, words): (usize, &str)| {
            let mut made = subtopology(&id.to_string(), words.trim_start_matches('&'));
            for topic in &mut made.repartition_source_topics {
                topic.partitions = if topic.name.starts_with('f') { 4 } else { 0 };
            }
            let [sources, others] = [made.source_topics.len(), made.repartition_source_topics.len()]
                .map(|len| Vec::from_iter(0..len as i16));
            if words.starts_with('&') { copartitioned(made, &sources, &others) } else { made }
        };
        let topology = Vec::from_iter(topology.split('|').enumerate().map(parse));
        let (statuses, sizes) =
            sized(&[("1", 1), ("2", 2), ("3", 3), ("4", 4), ("5", 5), ("6", 6)], &topology);
        assert_eq!(format!("{statuses:?} {sizes}").trim_end(), expected, "{line}");
    }
}

#[test]
fn copartitioned_topics_get_one_partition_count() {
    let (topics, writer) = ([("a", 2), ("b", 7)], subtopology("0", "b >r"));
    let joined = copartitioned(subtopology("1", "a <r +log"), &[0], &[0]);
    assert_eq!(sized(&topics, &[writer.clone(), joined.clone()]).1, "log:2 r:2");
    let fixed = joined.with_repartition_source_topics(vec![internal("r", 3)]);
    assert_eq!(sized(&topics, &[writer, fixed]).0, [2]);
    assert_eq!(sized(&topics, &[copartitioned(subtopology("0", "a b"), &[0, 1], &[])]).0, [2]);
}

#[test]
fn invalid_topologies_and_requests_are_rejected_and_store_nothing() {
    let (mut group, plain) = (Group::new(&[("t", 1)]), subtopology("0", "t"));
    for topology in [
        vec![subtopology("0", "<r >r")],
        vec![subtopology("0", "t <never-written")],
        vec![subtopology("0", "+log")],
        vec![subtopology("0", "a/b")],
        vec![plain.clone(), plain.clone()],
        vec![copartitioned(plain.clone(), &[-1], &[])],
        vec![copartitioned(plain.clone(), &[0], &[0])],
        vec![plain.clone().with_state_changelog_topics(vec![internal("log", 1)])],
        (0..1001).map(|id| subtopology(&id.to_string(), "t")).collect(),
    ] {
        assert_eq!(group.heartbeat(join("a", &topology)), Err(ErrorCode::STREAMS_INVALID_TOPOLOGY));
    }
    let valid = join("a", std::slice::from_ref(&plain));
    for request in [
        join("a", &[plain.with_source_topic_regex(vec![text(".*")])]),
        valid.clone().with_member_id(text(" ")),
        valid.clone().with_instance_id(Some(text(" "))),
        valid.clone().with_task_offsets(Some(Vec::new())),
        valid.clone().with_warmup_tasks(None),
        valid.clone().with_rebalance_timeout_ms(-1),
        valid.clone().with_topology(None),
        valid.clone().with_member_epoch(1),
        valid.with_client_tags(Some(vec![KeyValue::default().with_key(text(&"k".repeat(20_000)))])),
        beat("a", -2),
    ] {
        assert_eq!(group.heartbeat(request), Err(ErrorCode::INVALID_REQUEST));
    }
    assert_eq!(group.heartbeat(beat("a", 1)), Err(ErrorCode::GROUP_ID_NOT_FOUND));
    assert!(group.machine.is_untouched());
}

#[test]
fn the_topology_changes_only_in_an_empty_group() {
    let mut group = Group::new(&[("t", 1), ("u", 3)]);
    let version = |member, topic, epoch| {
        let mut request = join(member, &[subtopology("0", topic)]);
        request.topology.as_mut().expect("a topology").epoch = epoch;
        request
    };
    group.heartbeat(version("a", "t", 1)).expect("it joins");
    assert_eq!(group.heartbeat(version("b", "u", 1)), Err(ErrorCode::INVALID_REQUEST));
    assert_eq!(statuses(&group.heartbeat(version("b", "u", 0)).expect("it joins")), [0]);
    group.advance(SESSION);
    assert_eq!(active(&group.heartbeat(version("b", "u", 0)).expect("it joins")).len(), 3);
    group.fail_over();
    assert_eq!(group.machine.phase(), "Stable");
}

#[test]
fn members_return_just_when_the_initial_delay_ends() {
    let (mut group, topology) = (Group::new(&[("t", 4)]), [subtopology("0", "t")]);
    group.config.streams.initial_delay = Duration::from_secs(3);
    let first = group.heartbeat(join("a", &topology)).expect("it joins");
    assert_eq!((statuses(&first), active(&first).len()), (vec![5], 0));
    group.advance(Duration::from_secs(1));
    assert_eq!(group.heartbeat(join("b", &topology)).expect("it joins").response.heartbeat_interval_ms, 2001);
    group.advance(Duration::from_secs(2));
    let second = group.heartbeat(beat("a", first.response.member_epoch)).expect("a member");
    assert_eq!((statuses(&second), active(&second).len()), (vec![], 2));
    assert_eq!(second.response.heartbeat_interval_ms, 5000);
}

#[test]
fn the_tasks_of_members_that_leave_are_assigned_at_the_next_heartbeat() {
    let (mut group, topology) = (Group::new(&[("t", 8)]), [subtopology("0", "t")]);
    group.config.streams.initial_delay = Duration::from_secs(3);
    let joined = ["a", "b", "c", "d"].map(|id| (id, group.heartbeat(join(id, &topology)).expect("it joins")));
    group.advance(Duration::from_secs(3));
    let settled = joined
        .map(|(id, reply)| (id, group.heartbeat(beat(id, reply.response.member_epoch)).expect("a member")));
    for id in ["c", "d"] {
        group.heartbeat(beat(id, -1)).expect("it leaves");
    }
    for (id, before) in settled.into_iter().take(2) {
        let after = group.heartbeat(beat(id, before.response.member_epoch)).expect("a member");
        assert_eq!((active(&before).len(), active(&after).len()), (2, 4));
    }
    assert_eq!(group.machine.phase(), "Stable");
}

#[test]
fn a_member_that_never_revokes_is_removed_at_its_rebalance_timeout() {
    let (mut group, topology) = (Group::new(&[("t", 2)]), [subtopology("0", "t")]);
    let all = active(&group.heartbeat(join("a", &topology)).expect("it joins"));
    assert_eq!(group.heartbeat(join("b", &topology)).expect("it joins").response.heartbeat_interval_ms, 500);
    for _ in 0..2 {
        assert_eq!(active(&group.heartbeat(report("a", 2, &all, &Tasks::new())).expect("a member")).len(), 1);
        assert_eq!(group.heartbeat(beat("b", 3)).expect("a member").response.active_tasks, None);
        group.advance(Duration::from_secs(30));
    }
    assert_eq!(group.heartbeat(beat("a", 2)), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(active(&group.heartbeat(beat("b", 3)).expect("a member")), all);
    assert_eq!(group.heartbeat(beat("b", 9)), Err(ErrorCode::FENCED_MEMBER_EPOCH));
}

#[test]
fn a_shutdown_is_relayed_until_the_group_is_empty() {
    let (mut group, topology) = (Group::new(&[("t", 1)]), [subtopology("0", "t")]);
    for member in ["a", "b"] {
        group.heartbeat(join(member, &topology)).expect("it joins");
    }
    group.heartbeat(beat("a", -1).with_shutdown_application(true)).expect("it leaves");
    assert_eq!(statuses(&group.heartbeat(beat("b", 3)).expect("a member")), [4]);
    group.heartbeat(beat("b", -1).with_shutdown_application(true)).expect("it leaves");
    assert!(statuses(&group.heartbeat(join("c", &topology)).expect("it joins")).is_empty());
}

#[test]
fn endpoints_are_sent_when_they_change_and_not_after_a_failover() {
    let mut group = Group::new(&[("t", 3), ("u", 1)]);
    let endpoint = Endpoint::default().with_host(text("h")).with_port(65_000);
    let request = join("a", &[subtopology("0", "t u")]).with_user_endpoint(Some(endpoint.clone()));
    let first = group.heartbeat(request).expect("it joins").response;
    let map = first.partitions_by_user_endpoint.clone().expect("endpoints");
    let partitions: Vec<_> = map[0].active_partitions.iter().map(|topic| topic.partitions.clone()).collect();
    assert_eq!((&map[0].user_endpoint.host, map[0].user_endpoint.port), (&endpoint.host, endpoint.port));
    assert_eq!(partitions, [vec![0, 1, 2], vec![0]]);
    let again = beat("a", 2).with_endpoint_information_epoch(first.endpoint_information_epoch);
    group.fail_over();
    assert_eq!(group.heartbeat(again.clone()).expect("a member").response.partitions_by_user_endpoint, None);
    group.set_topics(&[("t", 4), ("u", 1)]);
    assert!(group.heartbeat(again).expect("a member").response.partitions_by_user_endpoint.is_some());
}
