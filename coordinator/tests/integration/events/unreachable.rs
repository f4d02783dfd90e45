//! `PaxosEvent::Unreachable`: the connection to a peer has failed.

use super::fixture::*;

#[test]
fn losing_the_leader_brings_the_election_forward_to_the_end_of_the_lease() {
    let mut server = Server::follower();
    assert_eq!(server.step(PaxosEvent::Unreachable(id(2))), []);
    server.advance(299);
    assert_eq!(server.step(PaxosEvent::Tick), []);
    server.advance(51);
    assert_eq!(server.step(PaxosEvent::Tick), election());
}

#[test]
fn losing_another_peer_changes_nothing() {
    let mut server = Server::follower();
    assert_eq!(server.step(PaxosEvent::Unreachable(id(3))), []);
    server.advance(350);
    assert_eq!(server.step(PaxosEvent::Tick), []);
}
