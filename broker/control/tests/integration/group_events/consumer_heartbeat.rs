//! ConsumerGroupHeartbeat.

use loggos_control::group::event::{ConsumerHeartbeat, Event};

use super::group::*;

#[test]
fn a_partition_is_given_only_after_its_owner_has_released_it() {
    let mut group = Group::consumer(heartbeat("a", 0, &[]));
    assert_eq!(group.admit(heartbeat("b", 0, &[])), ["persist Consumer 2 +a +b", "#1 b epoch 2 []"]);
    assert_eq!(
        group.request(Event::ConsumerHeartbeat, heartbeat("a", 1, &[0, 1])),
        ["persist Consumer 2 +a", "#2 a epoch 1 [0]"]
    );
    assert_eq!(group.request(Event::ConsumerHeartbeat, heartbeat("b", 2, &[])), ["#3 b epoch 2"]);
    assert_eq!(
        group.request(Event::ConsumerHeartbeat, heartbeat("a", 1, &[0])),
        ["persist Consumer 2 +a", "#4 a epoch 2"]
    );
    assert_eq!(
        group.request(Event::ConsumerHeartbeat, heartbeat("b", 2, &[])),
        ["persist Consumer 2 +b", "#5 b epoch 2 [1]"]
    );
    assert_eq!(
        group.request(Event::ConsumerHeartbeat, heartbeat("b", -1, &[])),
        ["persist Consumer 3 +a -b", "#6 b epoch -1"]
    );
}

#[test]
fn a_static_member_that_stops_releases_what_it_was_revoking() {
    let mut group = Group::consumer(static_heartbeat("a", 0, &[]));
    group.admit(heartbeat("b", 0, &[]));
    group.request(Event::ConsumerHeartbeat, static_heartbeat("a", 1, &[0, 1]));
    assert_eq!(
        group.request(Event::ConsumerHeartbeat, static_heartbeat("c", 0, &[])),
        ["#3 UNRELEASED_INSTANCE_ID"]
    );
    assert_eq!(
        group.request(Event::ConsumerHeartbeat, static_heartbeat("a", -2, &[])),
        ["persist Consumer 2 +a", "#4 a epoch -2"]
    );
    assert_eq!(
        group.request(Event::ConsumerHeartbeat, heartbeat("b", 2, &[])),
        ["persist Consumer 2 +b", "#5 b epoch 2 [1]"]
    );
    assert_eq!(
        group.request(Event::ConsumerHeartbeat, static_heartbeat("c", 0, &[])),
        ["persist Consumer 2 -a +c", "#6 c epoch 2 [0]"]
    );
}

#[test]
fn a_pattern_may_be_quoted() {
    let mut group = Group::new();
    let quoted =
        ConsumerHeartbeat { names: None, regex: Some(r"\Qt\E.*".to_owned()), ..heartbeat("a", 0, &[]) };
    assert_eq!(group.admit(quoted), ["persist Consumer 1 +a", "#1 a epoch 1 [0, 1]"]);
}
