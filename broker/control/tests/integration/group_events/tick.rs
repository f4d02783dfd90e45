//! The passing of time.

use std::time::Duration;

use loggos_control::group::event::{GroupEvent, JoinGroupParams};

use super::group::*;

#[test]
fn a_member_is_removed_when_its_session_expires() {
    let (mut classic, mut consumer) = (Group::classic(join("a")), Group::consumer(heartbeat("a", 0, &[])));
    assert_eq!(classic.after(SESSION / 2), NOTHING);
    assert_eq!(classic.after(SESSION / 2), ["persist Classic 2 -a"]);
    assert_eq!(consumer.after(SESSION / 2), NOTHING);
    assert_eq!(consumer.after(SESSION / 2), ["persist Consumer 3 -a"]);
}

#[test]
fn a_rebalance_goes_on_without_a_member_that_does_not_join() {
    let mut group = Group::classic(join("a"));
    group.request(GroupEvent::Join, join("b"));
    assert_eq!(
        group.after(REBALANCE),
        ["persist Classic 2 rebalancing", "#1 b joined consumer 2, leader 'b', assigns 1"]
    );
}

#[test]
fn an_abandoned_member_id_delays_a_rebalance_by_three_seconds() {
    let mut group = Group::new();
    group.request(GroupEvent::Join, JoinGroupParams { require_known_member_id: true, ..join("a") });
    assert_eq!(group.request(GroupEvent::Join, join("b")), NOTHING);
    assert_eq!(
        group.after(Duration::from_secs(3)),
        ["persist Classic 1 rebalancing", "#2 b joined consumer 1, leader 'b', assigns 1"]
    );
}
