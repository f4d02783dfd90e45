//! `PaxosEvent::Transfer`: leadership transfer.

use super::fixture::*;

fn release_lease(server: &Server) -> Vec<PaxosAction> {
    broadcast(PaxosMessage::Heartbeat(Heartbeat { released: true, ..server.heartbeat(OURS, 2, 1, 1) }))
}

#[test]
fn a_leader_releases_its_lease_and_picks_a_current_follower() {
    let mut server = Server::leader();
    let expected = [release_lease(&server), vec![send(2, PaxosMessage::TransferNow { ballot: OURS })]];
    assert_eq!(server.step(PaxosEvent::Transfer(None)), expected.concat());
}

#[test]
fn the_target_must_catch_up_first() {
    let mut server = Server::leader();
    assert_eq!(server.step(PaxosEvent::Transfer(Some(id(3)))), release_lease(&server));
    assert_eq!(
        server.receive(3, PaxosMessage::HeartbeatAck(server.ack(OURS, 2, 1))),
        [send(3, PaxosMessage::TransferNow { ballot: OURS })]
    );
}

#[test]
fn a_transfer_needs_a_leader_and_an_eligible_target() {
    assert_eq!(Server::follower().step(PaxosEvent::Transfer(Some(id(3)))), []);
    assert_eq!(Server::leader().step(PaxosEvent::Transfer(Some(id(9)))), []);
}
