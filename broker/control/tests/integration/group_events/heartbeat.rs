//! Heartbeat of the classic protocol.

use loggos_control::group::event::{Caller, Event};

use super::group::*;

#[test]
fn a_heartbeat_writes_nothing_and_announces_a_rebalance() {
    let mut group = Group::classic(join("a"));
    assert_eq!(group.request(Event::Heartbeat, caller("a", 1)), ["#1 NONE"]);
    assert_eq!(group.request(Event::Heartbeat, caller("b", 1)), ["#2 UNKNOWN_MEMBER_ID"]);
    group.request(Event::Join, join("b"));
    assert_eq!(group.request(Event::Heartbeat, caller("a", 1)), ["#4 REBALANCE_IN_PROGRESS"]);
}

#[test]
fn a_replaced_static_member_is_fenced() {
    let mut group = Group::classic(static_join("a"));
    group.request(Event::Join, static_join("b"));
    assert_eq!(
        group.request(Event::Heartbeat, Caller { instance: Some("i".to_owned()), ..caller("a", 1) }),
        ["#2 FENCED_INSTANCE_ID"]
    );
}

#[test]
fn a_classic_member_of_an_upgraded_group_must_rejoin() {
    let mut group = Group::classic(join("a"));
    group.admit(heartbeat("b", 0, &[]));
    assert_eq!(group.request(Event::Heartbeat, caller("a", 1)), ["#2 REBALANCE_IN_PROGRESS"]);
}
