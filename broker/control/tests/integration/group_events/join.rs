//! JoinGroup.

use loggos_control::group::event::{GroupEvent, JoinGroupParams};

use super::group::*;

#[test]
fn a_generation_is_persisted_before_its_responses() {
    let mut group = Group::new();
    assert_eq!(
        group.request(GroupEvent::Join, JoinGroupParams { require_known_member_id: true, ..join("a") }),
        ["#1 MEMBER_ID_REQUIRED"]
    );
    assert_eq!(
        group.request(GroupEvent::Join, rejoin("a")),
        ["persist Classic 1 rebalancing", "#2 a joined consumer 1, leader 'a', assigns 1"]
    );
}

#[test]
fn a_new_member_waits_until_all_have_rejoined() {
    let mut group = Group::classic(join("a"));
    assert_eq!(group.request(GroupEvent::Join, join("b")), NOTHING);
    assert_eq!(
        group.request(GroupEvent::Join, rejoin("a")),
        [
            "persist Classic 2 rebalancing",
            "#2 a joined consumer 2, leader 'a', assigns 2",
            "#1 b joined consumer 2, leader 'a', assigns 0"
        ]
    );
}

#[test]
fn a_static_member_restarts_without_a_rebalance_unless_it_reads_other_topics() {
    let mut group = Group::classic(static_join("a"));
    let (mut same, mut other) = (static_join("b"), static_join("c"));
    (same.info.protocols, other.info.protocols) = (subscription(b't', 1), subscription(b'u', 1));
    assert_eq!(
        group.request(GroupEvent::Join, same),
        ["persist Classic 1 -a +b", "#1 b joined consumer 1, leader 'b', keeps 1"]
    );
    assert_eq!(
        group.request(GroupEvent::Join, other),
        ["persist Classic 2 rebalancing", "#2 c joined consumer 2, leader 'c', assigns 1"]
    );
}

#[test]
fn only_an_empty_group_takes_another_protocol_type() {
    let mut group = Group::classic(JoinGroupParams { protocol_type: "connect".to_owned(), ..join("a") });
    assert_eq!(group.request(GroupEvent::Join, join("b")), ["#1 INCONSISTENT_GROUP_PROTOCOL"]);
    group.after(SESSION);
    assert_eq!(
        group.request(GroupEvent::Join, join("b")),
        ["persist Classic 3 rebalancing", "#2 b joined consumer 3, leader 'b', assigns 1"]
    );
}

#[test]
fn a_classic_member_takes_the_instance_id_of_a_crashed_member_of_the_consumer_protocol() {
    let mut group = Group::consumer(static_heartbeat("a", 0, &[]));
    assert_eq!(
        group.request(GroupEvent::Join, static_join("b")),
        ["persist Classic 2 rebalancing -a +b", "#1 b joined consumer 2, leader '', assigns 0"]
    );
}

#[test]
fn a_consumer_group_admits_a_classic_member_with_a_shared_strategy_while_migration_is_on() {
    let (mut group, mut other) = (Group::consumer(heartbeat("a", 0, &[])), join("c"));
    group.request(GroupEvent::Join, join("b"));
    "other".clone_into(&mut other.info.protocols[0].name);
    assert_eq!(group.request(GroupEvent::Join, other), ["#2 INCONSISTENT_GROUP_PROTOCOL"]);
    (group.config.migration.upgrade, group.config.migration.downgrade) = (false, false);
    assert_eq!(group.request(GroupEvent::Join, join("c")), ["#3 INCONSISTENT_GROUP_PROTOCOL"]);
    assert_eq!(
        group.request(GroupEvent::Join, rejoin("b"))[1],
        "#4 b joined consumer 3, leader '', assigns 0"
    );
}
