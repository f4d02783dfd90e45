//! SyncGroup.

use loggos_control::group::event::GroupEvent;

use super::group::*;

#[test]
fn assignments_are_persisted_and_then_given_to_all_that_wait() {
    let mut group = Group::classic(join("a"));
    group.request(GroupEvent::Join, join("b"));
    group.request(GroupEvent::Join, rejoin("a"));
    assert_eq!(group.request(GroupEvent::Sync, sync("b", 2, &[])), NOTHING);
    assert_eq!(
        group.request(GroupEvent::Sync, sync("a", 2, &[("a", "left"), ("b", "right")])),
        ["persist Classic 2 +a +b", "#4 synced left", "#3 synced right"]
    );
    assert_eq!(group.request(GroupEvent::Sync, sync("b", 2, &[])), ["#5 synced right"]);
}

#[test]
fn a_sync_outside_its_generation_is_rejected() {
    let mut group = Group::classic(join("a"));
    assert_eq!(group.request(GroupEvent::Sync, sync("a", 0, &[])), ["#1 ILLEGAL_GENERATION"]);
    group.request(GroupEvent::Join, join("b"));
    assert_eq!(group.request(GroupEvent::Sync, sync("a", 1, &[])), ["#3 REBALANCE_IN_PROGRESS"]);
}
