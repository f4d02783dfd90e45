//! `Event::CorruptionFound`: a scrub has found corruption.

use super::fixture::*;

#[test]
fn open_votes_are_written_again() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    server.persisted(2);
    assert_eq!(server.step(Event::CorruptionFound), [persist(3, None, vec![vote(THEIRS, 1, batch("a"))], 0)]);
    assert_eq!(server.persisted(3), [Action::Repaired { upto: Slot::ZERO }]);
}

#[test]
fn a_snapshot_replaces_the_chosen_prefix() {
    let mut server = Server::leader();
    assert_eq!(server.step(Event::CorruptionFound), [take_snapshot(1)]);
    assert_eq!(
        server.step(Event::SnapshotStored { slot: slot(1), bytes: 8 }),
        [Action::Release { upto: slot(1) }, Action::Repaired { upto: slot(1) }]
    );
}

#[test]
fn a_repair_does_not_wait_for_later_votes() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    server.persisted(2);
    server.step(Event::CorruptionFound);
    server.receive(2, accept(THEIRS, 2, batch("b"), 0));
    assert_eq!(server.persisted(3), [Action::Repaired { upto: Slot::ZERO }]);
}
