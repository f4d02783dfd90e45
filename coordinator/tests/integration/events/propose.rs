//! `PaxosEvent::Propose`: entries of this server's clients.

use super::fixture::*;

#[test]
fn a_leader_sends_before_it_writes() {
    let mut server = Server::leader();
    assert_eq!(server.step(PaxosEvent::Propose(vec!["a".into()])), proposal(batch("a")));
}

#[test]
fn entries_are_batched_while_the_disk_is_busy() {
    let mut server = Server::leader();
    server.step(PaxosEvent::Propose(vec!["a".into()]));
    assert_eq!(server.step(PaxosEvent::Propose(vec!["b".into()])), []);
    assert_eq!(server.step(PaxosEvent::Propose(vec!["c".into()])), []);
    let both = SlotValue::batch(WALL, vec!["b".into(), "c".into()]);
    let write = persist(4, None, vec![vote(OURS, 3, both.clone())], 1);
    assert_eq!(server.persisted(3), [broadcast(accept(OURS, 3, both, 1)), vec![write]].concat());
}

#[test]
fn a_follower_forwards() {
    let mut server = Server::follower();
    assert_eq!(
        server.step(PaxosEvent::Propose(vec!["a".into()])),
        [send(2, PaxosMessage::Forward { entries: vec!["a".into()] })]
    );
}

#[test]
fn entries_are_dropped_without_a_leader() {
    let mut server = Server::leaderless();
    assert_eq!(server.step(PaxosEvent::Propose(vec!["a".into()])), []);
}
