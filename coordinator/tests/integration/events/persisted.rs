//! `PaxosEvent::Persisted`: releases the messages that waited for the disk.

use super::fixture::*;

#[test]
fn prepares_leave_after_the_own_promise() {
    let mut server = Server::candidate();
    assert_eq!(server.persisted(1), broadcast(prepare(OURS)));
}

#[test]
fn each_vote_leaves_with_its_own_ticket() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    server.receive(2, accept(THEIRS, 2, batch("b"), 0));
    assert_eq!(server.persisted(1), []);
    assert_eq!(server.persisted(2), [send(2, accepted(THEIRS, 1))]);
    assert_eq!(server.persisted(3), [send(2, accepted(THEIRS, 2))]);
}

#[test]
fn the_vote_of_the_leader_counts_only_when_durable() {
    let mut server = Server::leader();
    server.step(PaxosEvent::Propose(vec!["a".into()]));
    assert_eq!(server.receive(2, accepted(OURS, 2)), []);
    assert_eq!(server.persisted(3), [apply(2, batch("a"))]);
}
