//! `PaxosEvent::CorruptionFound`: a scrub has found corruption.

use super::fixture::*;

#[test]
fn open_votes_are_written_again() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    server.persisted(2);
    assert_eq!(
        server.step(PaxosEvent::CorruptionFound),
        [persist(3, None, vec![vote(THEIRS, 1, batch("a"))], 0)]
    );
    assert_eq!(server.persisted(3), [PaxosAction::Repaired { upto: Slot::ZERO }]);
}

#[test]
fn a_snapshot_replaces_the_chosen_prefix() {
    let mut server = Server::leader();
    assert_eq!(server.step(PaxosEvent::CorruptionFound), [take_snapshot(1)]);
    assert_eq!(
        server.step(PaxosEvent::SnapshotStored { slot: slot(1), bytes: 8 }),
        [PaxosAction::Release { upto: slot(1) }, PaxosAction::Repaired { upto: slot(1) }]
    );
}

#[test]
fn a_repair_does_not_wait_for_later_votes() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    server.persisted(2);
    server.step(PaxosEvent::CorruptionFound);
    server.receive(2, accept(THEIRS, 2, batch("b"), 0));
    assert_eq!(server.persisted(3), [PaxosAction::Repaired { upto: Slot::ZERO }]);
}
