//! Heartbeat of the classic protocol.

use loggos_control::group::event::{CallingMember, GroupEvent};

use super::group::*;

#[test]
fn a_heartbeat_writes_nothing_and_announces_a_rebalance() {
    let mut group = Group::classic(join("a"));
    assert_eq!(group.request(GroupEvent::Heartbeat, caller("a", 1)), ["#1 NONE"]);
    assert_eq!(group.request(GroupEvent::Heartbeat, caller("b", 1)), ["#2 UNKNOWN_MEMBER_ID"]);
    group.request(GroupEvent::Join, join("b"));
    assert_eq!(group.request(GroupEvent::Heartbeat, caller("a", 1)), ["#4 REBALANCE_IN_PROGRESS"]);
}

#[test]
fn a_replaced_static_member_is_fenced() {
    let mut group = Group::classic(static_join("a"));
    group.request(GroupEvent::Join, static_join("b"));
    assert_eq!(
        group.request(
            GroupEvent::Heartbeat,
            CallingMember { instance: Some("i".to_owned()), ..caller("a", 1) }
        ),
        ["#2 FENCED_INSTANCE_ID"]
    );
}

#[test]
fn a_classic_member_of_an_upgraded_group_must_rejoin() {
    let mut group = Group::classic(join("a"));
    group.admit(heartbeat("b", 0, &[]));
    assert_eq!(group.request(GroupEvent::Heartbeat, caller("a", 1)), ["#2 REBALANCE_IN_PROGRESS"]);
}
