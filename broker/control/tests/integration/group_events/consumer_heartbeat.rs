//! ConsumerGroupHeartbeat.

use std::time::Duration;

use loggos_control::group::event::{ConsumerHeartbeat, GroupAction, GroupEvent, GroupReply, GroupRequestId};

use super::group::*;

#[test]
fn a_partition_is_given_only_after_its_owner_has_released_it() {
    let mut group = Group::consumer(heartbeat("a", 0, &[]));
    assert_eq!(group.admit(heartbeat("b", 0, &[])), ["persist Consumer 3 +a +b", "#1 b epoch 3 []"]);
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("a", 2, &[0, 1])),
        ["persist Consumer 3 +a", "#2 a epoch 2 [0]"]
    );
    assert_eq!(group.request(GroupEvent::ConsumerHeartbeat, heartbeat("b", 3, &[])), ["#3 b epoch 3"]);
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("a", 2, &[0])),
        ["persist Consumer 3 +a", "#4 a epoch 3"]
    );
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("b", 3, &[])),
        ["persist Consumer 3 +b", "#5 b epoch 3 [1]"]
    );
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("b", -1, &[])),
        ["persist Consumer 4 -b", "#6 b epoch -1"]
    );
}

#[test]
fn a_static_member_that_stops_releases_what_it_was_revoking() {
    let mut group = Group::consumer(static_heartbeat("a", 0, &[]));
    group.admit(heartbeat("b", 0, &[]));
    group.request(GroupEvent::ConsumerHeartbeat, static_heartbeat("a", 2, &[0, 1]));
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, static_heartbeat("c", 0, &[])),
        ["#3 UNRELEASED_INSTANCE_ID"]
    );
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, static_heartbeat("a", -2, &[])),
        ["persist Consumer 3 +a", "#4 a epoch -2"]
    );
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("b", 3, &[])),
        ["persist Consumer 3 +b", "#5 b epoch 3 [1]"]
    );
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, static_heartbeat("c", 0, &[])),
        ["persist Consumer 3 -a +c", "#6 c epoch 3 [0]"]
    );
}

#[test]
fn a_pattern_may_be_quoted() {
    let mut group = Group::new();
    let quoted =
        ConsumerHeartbeat { names: None, regex: Some(r"\Qt\E.*".to_owned()), ..heartbeat("a", 0, &[]) };
    assert_eq!(group.admit(quoted), ["persist Consumer 2 +a", "#1 a epoch 2 [0, 1]"]);
}

#[test]
fn a_first_member_without_topics_gets_an_epoch_in_which_it_can_subscribe() {
    for regex in [None, Some("later-.*".to_owned())] {
        let mut group = Group::new();
        let first = ConsumerHeartbeat { names: Some([].into()), regex, ..heartbeat("a", 0, &[]) };
        assert_eq!(
            group.request(GroupEvent::ConsumerHeartbeat, first),
            ["persist Consumer 1 +a", "#1 a epoch 1 []"]
        );
        assert_eq!(
            group.request(GroupEvent::ConsumerHeartbeat, heartbeat("a", 1, &[])),
            ["persist Consumer 2 +a", "#2 a epoch 2 [0, 1]"]
        );
    }
}

#[test]
fn a_group_is_not_upgraded_if_its_assignor_s_data_would_be_lost() {
    let (without_data, with_data) = ("\0\0\0\0\0\0\0\0\0\0", "\0\0\0\0\0\0\0\0\0\x01x");
    for (strategy, assignment, outcome) in [
        ("custom", with_data, "#3 NotUpgraded(CustomAssignor)"),
        ("custom", without_data, "persist Consumer 2 +a"),
        ("cooperative-sticky", with_data, "persist Consumer 2 +a"),
    ] {
        let (mut group, mut first) = (Group::new(), join("a"));
        strategy.clone_into(&mut first.info.protocols[0].name);
        group.request(GroupEvent::Join, first);
        group.request(GroupEvent::Sync, sync("a", 1, &[("a", assignment)]));
        assert_eq!(group.request(GroupEvent::ConsumerHeartbeat, heartbeat("b", 0, &[])), [outcome]);
    }
}

#[test]
fn the_assignment_interval_delays_a_rebalance_and_an_owner_returns_after_it() {
    let (mut group, mut actions) = (Group::consumer(heartbeat("a", 0, &[])), Vec::new());
    group.config.assignment_interval = Duration::from_secs(1);
    assert_eq!(group.admit(heartbeat("b", 0, &[])), ["persist Consumer 3 +b", "#1 b epoch 2 []"]);
    assert_eq!(group.machine.phase(), "Assigning");
    let event = GroupEvent::ConsumerHeartbeat(heartbeat("a", 2, &[0, 1]), GroupRequestId(0));
    group.machine.step(group.now, &group.config, event, &mut actions);
    let [GroupAction::Reply(_, GroupReply::ConsumerHeartbeat(Ok(reply)))] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!(reply.interval, group.config.assignment_interval);
    group.after(reply.interval);
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("a", 2, &[0, 1])),
        ["persist Consumer 3 +a +b", "#2 a epoch 2 [0]"]
    );
}

#[test]
fn the_assignment_interval_delays_neither_a_free_partition_nor_an_unsubscribed_one() {
    let mut group = Group::consumer(heartbeat("a", 0, &[]));
    group.config.assignment_interval = Duration::from_secs(1);
    group.admit(heartbeat("b", 0, &[]));
    group.request(GroupEvent::ConsumerHeartbeat, heartbeat("a", -1, &[]));
    assert_eq!(
        group.request(GroupEvent::ConsumerHeartbeat, heartbeat("b", 2, &[]))[1],
        "#3 b epoch 4 [0, 1]"
    );
    let unsubscribed = ConsumerHeartbeat { names: Some([].into()), ..heartbeat("b", 4, &[0, 1]) };
    assert_eq!(group.request(GroupEvent::ConsumerHeartbeat, unsubscribed)[1], "#4 b epoch 4 []");
}
