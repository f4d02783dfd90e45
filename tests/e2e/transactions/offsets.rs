//! Offsets that are committed in a transaction.

use loggos_harness::wire::{Client, name, text};
use loggos_harness::{eventually, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use super::raw::{ABORT, COMMIT, OK, RawProducer, TOPIC, abandon, offset, server};

const UNSTABLE: Result<i64, ErrorCode> = Err(ErrorCode::UNSTABLE_OFFSET_COMMIT);

#[test]
fn offsets_count_from_the_moment_of_the_commit_and_survive_a_kill() {
    let mut server = server(&[]);
    let mut raw = RawProducer::start(&server, "a");
    assert_eq!(
        [raw.commit_offset(3, "g", 1), raw.commit_offset(4, "g", 1)],
        [ErrorCode::INVALID_TXN_STATE, ErrorCode::TRANSACTION_ABORTABLE]
    );
    for (value, outcome, before, after) in [(10, ABORT, -1, -1), (20, COMMIT, -1, 20), (30, ABORT, 20, 20)] {
        assert_eq!(
            [raw.add_group(3, "g"), raw.commit_offset(3, "g", value - 1), raw.commit_offset(3, "g", value)],
            [OK; 3]
        );
        if outcome == COMMIT {
            server.kill();
            server.restart();
            raw.client = Client::connect(&server);
        }
        assert_eq!([offset(&server, "g", true), offset(&server, "g", false)], [UNSTABLE, Ok(before)]);
        assert_eq!((raw.end(3, outcome), offset(&server, "g", true)), (OK, Ok(after)));
    }
}

#[test]
fn the_offset_that_arrived_last_wins() {
    let server = server(&[]);
    let [mut a, mut b] = ["a", "b"].map(|id| RawProducer::start(&server, id));
    assert_eq!(
        [a.commit_offset(5, "g", 20), b.commit_offset(5, "g", 10), b.end(5, COMMIT), a.end(5, COMMIT)],
        [OK; 4]
    );
    assert_eq!(offset(&server, "g", true), Ok(10));
    assert_eq!([a.commit_offset(5, "g", 3), b.commit_offset(5, "g", 4), a.end(5, COMMIT)], [OK; 3]);
    assert_eq!([offset(&server, "g", true), offset(&server, "g", false)], [UNSTABLE, Ok(3)]);
    assert_eq!(a.client.commit("g", &[0]), [0]);
    assert_eq!((b.end(5, COMMIT), offset(&server, "g", true)), (OK, Ok(5)));
}

#[test]
fn an_abandoned_request_does_not_take_the_next_transaction_back() {
    let server = server(&[]);
    let mut raw = RawProducer::start(&server, "a");
    assert_eq!([raw.add_group(3, "g"), raw.commit_offset(3, "g", 20)], [OK; 2]);
    abandon(&server, 3, &raw.offset_request("g", 10));
    assert_eq!((raw.end(3, COMMIT), offset(&server, "g", true)), (OK, Ok(20)));
    assert_eq!([raw.add_group(3, "g"), raw.commit_offset(3, "g", 10), raw.end(3, COMMIT)], [OK; 3]);
    assert_eq!(offset(&server, "g", true), Ok(10), "a client that waits may rewind");
}

#[test]
fn an_abandoned_request_of_an_aborted_transaction_does_not_join_the_next() {
    let server = server(&[]);
    let mut raw = RawProducer::start(&server, "a");
    // It arrives after the next transaction's own offset, or that has none.
    for own in [Some(40), None] {
        assert_eq!(
            [raw.add_group(3, "g"), raw.commit_offset(3, "g", 100), raw.end(3, ABORT), raw.add_group(3, "g")],
            [OK; 4]
        );
        assert_eq!(own.map_or(OK, |own| raw.commit_offset(3, "g", own)), OK);
        let response = abandon(&server, 3, &raw.offset_request("g", 100));
        assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::REQUEST_TIMED_OUT.raw());
        assert_eq!((raw.end(3, COMMIT), offset(&server, "g", true)), (OK, Ok(40)));
    }
}

#[test]
fn an_abandoned_request_does_not_replace_a_later_offset_of_its_own_transaction() {
    let server = server(&[]);
    let mut raw = RawProducer::start(&server, "a");
    assert_eq!([raw.commit_offset(5, "g", 10), raw.commit_offset(5, "g", 20)], [OK; 2]);
    [10, 30].into_iter().for_each(|late| drop(abandon(&server, 5, &raw.offset_request("g", late))));
    assert_eq!((raw.end(5, COMMIT), offset(&server, "g", true)), (OK, Ok(20)));
}

#[test]
fn a_stable_fetch_waits_for_the_transaction_that_was_pending_and_not_for_later_ones() {
    let server = server(&[]);
    let [mut a, mut b] = ["a", "b"].map(|id| RawProducer::start(&server, id));
    assert_eq!(a.commit_offset(5, "g", 1), OK);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| eventually("a stable offset", || offset(&server, "g", true).is_ok()));
        // The two overlap, so that the partition is never without a pending offset.
        for next in (2..).take_while(|_| !reader.is_finished()) {
            assert_eq!([b.commit_offset(5, "g", next), a.end(5, COMMIT)], [OK; 2]);
            std::mem::swap(&mut a, &mut b);
        }
    });
}

#[test]
fn a_fetch_may_name_an_unknown_member_of_a_classic_group() {
    let server = server(&[]);
    let mut client = Client::connect(&server);
    eventually("the offset is committed", || client.commit("g", &[0]) == [0]);
    let group = offset_fetch_request::OffsetFetchRequestGroup::default()
        .with_group_id(text("g").into())
        .with_member_id(Some(text("nobody")))
        .with_member_epoch(3)
        .with_topics(None);
    let found = client.call(9, &OffsetFetchRequest::default().with_groups(vec![group])).groups.remove(0);
    assert_eq!((found.error_code, found.topics[0].partitions[0].committed_offset), (0, 5));
}

#[test]
fn deletions_remove_pending_offsets() {
    let server = server(&[]);
    let mut raw = RawProducer::start(&server, "a");
    let groups = ["offset", "group", "topic"];
    assert_eq!(groups.map(|group| raw.commit_offset(5, group, 9)), [OK; 3]);
    let topic = offset_delete_request::OffsetDeleteRequestTopic::default()
        .with_name(name(TOPIC))
        .with_partitions(vec![Default::default()]);
    raw.client.call(
        0,
        &OffsetDeleteRequest::default().with_group_id(text("offset").into()).with_topics(vec![topic]),
    );
    let here = server.bootstrap();
    loggos_ok(&["group", "delete", "group", "--bootstrap", &here]);
    assert_eq!(groups.map(|group| offset(&server, group, true)), [Ok(-1), Ok(-1), UNSTABLE]);
    loggos_ok(&["topic", "delete", TOPIC, "--bootstrap", &here]);
    loggos_ok(&["topic", "create", TOPIC, "--bootstrap", &here]);
    assert_eq!(raw.end(5, COMMIT), OK);
    raw.wait_for_state("CompleteCommit");
    assert_eq!(groups.map(|group| offset(&server, group, true)), [Ok(-1); 3]);
}

#[test]
fn a_group_that_does_not_exist_takes_markers_and_fetches_without_errors() {
    let server = server(&[]);
    let mut raw = RawProducer::start(&server, "a");
    assert_eq!([raw.add_group(3, "unused"), raw.end(3, ABORT)], [OK; 2]);
    raw.wait_for_state("CompleteAbort");
    // Some of these overlap the removal of the unused group from the broker's memory.
    (0..300).for_each(|_| assert_eq!(offset(&server, "unused", true), Ok(-1)));
}

#[test]
fn members_and_partitions_are_checked() {
    let server = server(&["--set", "group.initial.rebalance.delay.ms=0"]);
    let mut raw = RawProducer::start(&server, "a");
    // Without a SyncGroup, this group stays in its rebalance.
    let join = JoinGroupRequest::default()
        .with_group_id(text("classic").into())
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_group_instance_id(Some(text("static")))
        .with_protocol_type(text("test"))
        .with_protocols(vec![join_group_request::JoinGroupRequestProtocol::default().with_name(text("any"))]);
    let joined = raw.client.call(5, &join);
    let heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text("consumer").into())
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![name(TOPIC)]))
        .with_topic_partitions(Some(Vec::new()));
    let assigned_at = raw.client.call(1, &heartbeat).member_epoch;
    let mut next = heartbeat
        .with_member_epoch(assigned_at)
        .with_topic_partitions(None)
        .with_subscribed_topic_names(Some(vec![name(TOPIC), name("more")]));
    eventually("the member's epoch rises", || {
        next.member_epoch = raw.client.call(1, &next).member_epoch;
        next.member_epoch > assigned_at
    });
    let (member, generation) = (joined.member_id.as_str(), joined.generation_id);
    for (group, member, instance, generation, code) in [
        ("classic", member, None, generation, OK),
        ("classic", "", None, -1, OK),
        ("classic", member, None, generation + 1, ErrorCode::ILLEGAL_GENERATION),
        ("classic", "other", None, generation, ErrorCode::UNKNOWN_MEMBER_ID),
        ("classic", "other", Some("static"), generation, ErrorCode::FENCED_INSTANCE_ID),
        ("consumer", "m", None, assigned_at, OK),
        ("consumer", "m", None, next.member_epoch + 1, ErrorCode::ILLEGAL_GENERATION),
        ("unknown", "m", None, 1, ErrorCode::ILLEGAL_GENERATION),
        ("", "", None, -1, ErrorCode::INVALID_GROUP_ID),
    ] {
        let request = raw
            .offset_request(group, 1)
            .with_member_id(text(member))
            .with_group_instance_id(instance.map(text))
            .with_generation_id_or_member_epoch(generation);
        assert_eq!(raw.send_offsets(5, &request), code, "{request:?}");
    }
    let mut request = raw.offset_request("g", 1);
    let good = request.topics[0].partitions[0].clone();
    let long = good.clone().with_partition_index(1).with_committed_metadata(Some(text(&"x".repeat(5000))));
    request.topics[0].partitions.extend([long, good.with_partition_index(7)]);
    let codes: Vec<ErrorCode> =
        raw.client.call(5, &request).topics[0].partitions.iter().map(|one| one.error_code.into()).collect();
    assert_eq!(codes, [OK, ErrorCode::OFFSET_METADATA_TOO_LARGE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
}
