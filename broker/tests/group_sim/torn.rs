//! A change that is too large for one piece, and whose broker was lost before the group's own node was written.

use std::collections::BTreeSet;
use std::time::Instant;

use loggos_broker::group::event::{Action, ConsumerHeartbeat, Event, Reply, Waiting};
use loggos_broker::group::machine::Machine;
use loggos_broker::group::record::Change;
use loggos_protocol::ids::{MemberId, Timestamp, TopicName};

use crate::world::setting;

fn join() -> Event {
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
    Event::ConsumerHeartbeat(beat, Waiting(1))
}

/// The persisted change, and whether the member is admitted.
fn joined(machine: &mut Machine) -> (Option<Change>, bool) {
    let (mut written, mut let_in) = (None, false);
    let mut actions = Vec::new();
    let now = Instant::now();
    machine.step(now, &setting(5), join(), &mut actions);
    let welcomed = machine.welcomes_at().expect("a newcomer waits for others");
    machine.step(welcomed, &setting(5), Event::Tick, &mut actions);
    for action in actions {
        match action {
            Action::Persist(change) => written = Some(change),
            Action::Reply(_, reply) => let_in = matches!(reply, Reply::ConsumerHeartbeat(Ok(_))),
        }
    }
    (written, let_in)
}

#[test]
fn a_group_whose_first_member_was_half_written_lets_it_in_again() {
    let mut machine = Machine::new(&setting(5));
    let head = machine.head();
    let (written, let_in) = joined(&mut machine);
    assert!(let_in);
    // Its members come first, the group's own node last.
    let members = written.expect("written").members.into_values().flatten().collect();
    let mut next = Machine::restore(&setting(5), head, members, Instant::now());
    let (written, let_in) = joined(&mut next);
    assert!(let_in, "it is not taken for a classic member");
    assert_eq!(written.expect("written").members.len(), 1);
}
