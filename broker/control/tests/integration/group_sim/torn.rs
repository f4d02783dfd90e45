//! A change that takes several writes, whose broker was lost before the group's own node was written.

use std::collections::BTreeSet;
use std::time::Instant;

use loggos_control::group::event::{ConsumerHeartbeat, GroupAction, GroupEvent, GroupReply, GroupRequestId};
use loggos_control::group::machine::GroupStateMachine;
use loggos_control::group::record::GroupRecordChange;
use loggos_protocol::ids::{MemberId, Timestamp, TopicName};

use super::world::config;

fn join() -> GroupEvent {
    let beat = ConsumerHeartbeat {
        authorized: None,
        member: MemberId::new("m"),
        epoch: 0,
        instance: None,
        rack: None,
        rebalance_timeout: Some(std::time::Duration::from_secs(10)),
        names: Some(BTreeSet::from([TopicName::new("t")])),
        regex: None,
        assignor: None,
        owned: Some(BTreeSet::new()),
        client_id: "sim".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        at: Timestamp::NONE,
    };
    GroupEvent::ConsumerHeartbeat(beat, GroupRequestId(1))
}

/// The persisted change, and whether the member is admitted.
fn joined(machine: &mut GroupStateMachine) -> (Option<GroupRecordChange>, bool) {
    let (mut written, mut admitted) = (None, false);
    let mut actions = Vec::new();
    let now = Instant::now();
    machine.step(now, &config(5), join(), &mut actions);
    let due = machine.new_members_due().expect("a new member waits for others");
    machine.step(due, &config(5), GroupEvent::Tick, &mut actions);
    for action in actions {
        match action {
            GroupAction::Persist(change) => written = Some(change),
            GroupAction::Reply(_, reply) => admitted = matches!(reply, GroupReply::ConsumerHeartbeat(Ok(_))),
        }
    }
    (written, admitted)
}

#[test]
fn a_group_whose_first_member_was_half_written_lets_it_in_again() {
    let mut machine = GroupStateMachine::new(&config(5));
    let head = machine.head();
    let (written, admitted) = joined(&mut machine);
    assert!(admitted);
    // Its members come first, the group's own node last.
    let members = written.expect("written").members.into_values().flatten().collect();
    let mut next = GroupStateMachine::restore(&config(5), head, members, Instant::now());
    let (written, admitted) = joined(&mut next);
    assert!(admitted, "it is not taken for a classic member");
    assert_eq!(written.expect("written").members.len(), 1);
}
