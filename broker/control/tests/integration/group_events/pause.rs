//! A pause, and its end.

use bytes::{BufMut, Bytes, BytesMut};
use loggos_control::group::event::{GroupEvent, JoinGroupParams, LEAVING_STATIC};
use loggos_protocol::kafka::messages::consumer_protocol_subscription::TopicPartition;
use loggos_protocol::kafka::messages::{ConsumerProtocolSubscription, TopicName};
use loggos_protocol::kafka::{Encodable, ErrorCode};

use super::group::{Group, caller, heartbeat, join, rejoin, static_heartbeat, sync};

/// The JoinGroup of a cooperative member that has kept a partition.
fn claiming(mut join: JoinGroupParams) -> JoinGroupParams {
    let owned = TopicPartition::default().with_topic(TopicName("t".into())).with_partitions(vec![0]);
    let subscription = ConsumerProtocolSubscription::default()
        .with_topics(vec!["t".into()])
        .with_owned_partitions(vec![owned]);

    let mut metadata = BytesMut::new();
    metadata.put_i16(1);
    subscription.encode(&mut metadata, 1).expect("written");
    join.info.protocols[0].metadata = metadata.freeze();
    join
}

/// Member `a` joins, and assigns everything to itself. Returns whether it gets that.
fn rebalance(group: &mut Group, join: JoinGroupParams, generation: i32) -> bool {
    group.request(GroupEvent::Join, join);
    let actions = group.request(GroupEvent::Sync, sync("a", generation, &[("a", "all")]));
    let response = actions.last().expect("a response");
    assert!(response.contains("synced"), "{actions:?}");
    response.ends_with("all")
}

fn is_told_to_rejoin(group: &mut Group, generation: i32) -> bool {
    let actions = group.request(GroupEvent::Heartbeat, caller("a", generation));
    actions[0].ends_with(&ErrorCode::REBALANCE_IN_PROGRESS.to_string())
}

fn may_commit(group: &Group, generation: i32) -> bool {
    !group.machine.is_withheld(&caller("a", generation).member)
}

#[test]
fn a_cooperative_member_commits_until_it_has_given_up_its_partitions_and_not_before_it_has_them_again() {
    let mut group = Group::classic(join("a"));
    group.config.is_paused = true;
    assert!(is_told_to_rejoin(&mut group, 1));
    assert!(!rebalance(&mut group, claiming(rejoin("a")), 2));
    assert!(!group.machine.has_released() && may_commit(&group, 2));

    assert!(is_told_to_rejoin(&mut group, 2), "it must confirm the revocation");
    assert!(!rebalance(&mut group, rejoin("a"), 3));
    assert!(group.machine.has_released() && !may_commit(&group, 3));
    assert!(!is_told_to_rejoin(&mut group, 3));

    // A later claim is one from before the pause.
    assert!(!rebalance(&mut group, claiming(rejoin("a")), 4));
    assert!(group.machine.has_released() && !may_commit(&group, 4));

    group.config.is_paused = false;
    assert!(is_told_to_rejoin(&mut group, 4));
    assert!(!may_commit(&group, 4));
    assert!(rebalance(&mut group, rejoin("a"), 5));
    assert!(may_commit(&group, 5));
}

#[test]
fn connect_workers_and_streams_applications_ignore_a_pause_that_is_older_than_they() {
    let mut streams = join("a");
    streams.info.protocols[0].name = "stream".to_owned();

    for first in [JoinGroupParams { protocol_type: "connect".to_owned(), ..join("a") }, streams] {
        let mut group = Group::new();
        group.config.is_paused = true;
        assert!(rebalance(&mut group, first, 1));
        assert!(!is_told_to_rejoin(&mut group, 1) && may_commit(&group, 1));
    }
}

#[test]
fn an_assignor_with_data_of_its_own_ignores_a_pause_unless_it_is_sticky() {
    // Version 0, no partitions, and three bytes of user data.
    const WITH_DATA: &[u8] = b"\0\0\0\0\0\0\0\0\0\x03own";
    const WITHOUT: &[u8] = b"\0\0\0\0\0\0\0\0\0\0";

    for (strategy, assignment, is_paused) in [
        ("faust", WITHOUT, false),
        ("tenants", WITH_DATA, false),
        ("tenants", WITHOUT, true),
        ("sticky", WITH_DATA, true),
        ("cooperative-sticky", WITH_DATA, true),
    ] {
        let mut first = join("a");
        first.info.protocols[0].name = strategy.to_owned();
        let mut assigning = sync("a", 1, &[("a", "")]);
        assigning.assignments =
            [(caller("a", 1).member, Bytes::from_static(assignment))].into_iter().collect();

        let mut group = Group::new();
        group.config.is_paused = true;
        group.request(GroupEvent::Join, first);
        group.request(GroupEvent::Sync, assigning);
        assert_eq!(group.machine.has_released(), is_paused, "{strategy}");
        assert!(!is_told_to_rejoin(&mut group, 1), "{strategy}");
    }
}

#[test]
fn a_kip_848_member_commits_only_while_it_holds_a_partition() {
    let mut group = Group::consumer(heartbeat("a", 0, &[]));
    let beat = |group: &mut Group, epoch, owned: &[i32]| {
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("a", epoch, owned)).pop().expect("a response")
    };

    group.config.is_paused = true;
    assert_eq!(beat(&mut group, 2, &[0, 1]), "#1 a epoch 2 []");
    assert!(!group.machine.has_released() && may_commit(&group, 2));
    assert_eq!(beat(&mut group, 2, &[]), "#2 a epoch 3");
    assert!(group.machine.has_released() && !may_commit(&group, 3));

    group.config.is_paused = false;
    group.step(GroupEvent::Tick);
    assert!(!group.machine.has_released() && !may_commit(&group, 3));
    assert_eq!(beat(&mut group, 3, &[]), "#3 a epoch 4 [0, 1]");
    assert!(may_commit(&group, 4));
}

#[test]
fn a_pause_repeats_a_revocation_whose_response_may_be_lost() {
    let mut group = Group::consumer(heartbeat("a", 0, &[]));
    group.config.is_paused = true;
    for _ in 0..2 {
        let mut beat = heartbeat("a", 2, &[]);
        beat.owned = None;
        let response = group.request(GroupEvent::ConsumerHeartbeat, beat).pop().expect("a response");
        assert!(response.ends_with("a epoch 2 []"), "{response}");
    }
}

#[test]
fn a_static_member_that_is_away_does_not_hold_up_a_pause() {
    for leaves_first in [true, false] {
        let mut group = Group::consumer(static_heartbeat("a", 0, &[]));
        group.config.is_paused = !leaves_first;
        group.request(GroupEvent::ConsumerHeartbeat, static_heartbeat("a", LEAVING_STATIC, &[]));

        group.config.is_paused = true;
        group.step(GroupEvent::Tick);
        assert!(!group.machine.is_empty() && group.machine.has_released());
    }
}
