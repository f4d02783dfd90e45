//! LeaveGroup.

use loggos_control::group::event::{CallingMember, GroupEvent, MemberIdentity};
use loggos_protocol::kafka::ErrorCode;

use super::group::*;

#[test]
fn a_leave_completes_the_rebalance_that_waited_for_the_member() {
    let mut group = Group::classic(join("a"));
    group.request(GroupEvent::Join, join("b"));
    let members = ["a", "x"].map(|id| MemberIdentity { member: id.to_owned(), instance: None });
    assert_eq!(
        group.request(GroupEvent::Leave, members.to_vec()),
        [
            "#2 NONE UNKNOWN_MEMBER_ID",
            "persist Classic 2 rebalancing",
            "#1 b joined consumer 2, leader 'b', assigns 1"
        ]
    );
}

#[test]
fn after_the_last_member_a_consumer_without_a_generation_may_commit_under_any_instance_id() {
    let mut group = Group::classic(static_join("a"));
    let instance = Some("i".to_owned());
    assert_eq!(
        group.request(
            GroupEvent::Leave,
            vec![MemberIdentity { member: String::new(), instance: instance.clone() }]
        ),
        ["#1 NONE", "persist Classic 2 -a"]
    );
    assert_eq!(
        group.machine.may_commit(group.now, &CallingMember { instance, ..caller("", -1) }),
        ErrorCode::NONE
    );
}
