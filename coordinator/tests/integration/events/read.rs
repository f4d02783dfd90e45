//! `PaxosEvent::Read`: read barriers.

use loggos_coordinator::paxos::message::EXTENDS_GRANT;

use super::fixture::*;

const READ: ReadId = ReadId(7);
const FIRST_REQUEST: u64 = EXTENDS_GRANT | 1;

#[test]
fn a_leader_waits_for_a_later_round_with_or_without_a_lease() {
    for mut server in [Server::leader(), Server::new_leader()] {
        let round = broadcast(PaxosMessage::Heartbeat(server.heartbeat(OURS, 2, 1, 1)));
        assert_eq!(server.step(PaxosEvent::Read(READ)), round);

        assert_eq!(server.receive(2, PaxosMessage::HeartbeatAck(server.ack(OURS, 1, 1))), []);
        let actions = server.receive(2, PaxosMessage::HeartbeatAck(server.ack(OURS, 2, 1)));
        assert_eq!(actions, [PaxosAction::ReadReady(READ)]);
    }
}

#[test]
fn a_follower_waits_until_it_has_applied_the_read_index() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    assert_eq!(server.step(PaxosEvent::Read(READ)), [send(2, PaxosMessage::ReadIndex { id: FIRST_REQUEST })]);
    assert_eq!(server.receive(2, PaxosMessage::ReadIndexOk { id: FIRST_REQUEST, slot: slot(1) }), []);
    assert_eq!(
        server.receive(2, chosen(1, batch("a"))),
        [apply(1, batch("a")), PaxosAction::ReadReady(READ)]
    );
}

#[test]
fn a_rejection_by_the_leader_is_passed_on() {
    let mut server = Server::follower();
    server.step(PaxosEvent::Read(READ));
    assert_eq!(
        server.receive(2, PaxosMessage::ReadIndexNo { id: FIRST_REQUEST }),
        [PaxosAction::ReadRejected(READ)]
    );
}

#[test]
fn a_read_is_rejected_without_a_leader() {
    let mut server = Server::leaderless();
    assert_eq!(server.step(PaxosEvent::Read(READ)), [PaxosAction::ReadRejected(READ)]);
}
