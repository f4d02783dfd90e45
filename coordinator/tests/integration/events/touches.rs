//! `PaxosEvent::Touches`: session keep-alives.

use super::fixture::*;

fn touches() -> PaxosEvent {
    PaxosEvent::Touches { batch: 1, payload: "sessions".into() }
}

#[test]
fn a_leader_registers_touches_only_under_a_lease() {
    let touched = PaxosAction::Touched { from: id(1), payload: "sessions".into() };
    assert_eq!(
        Server::leader().step(touches()),
        [touched.clone(), PaxosAction::TouchesRegistered { batch: 1 }]
    );
    assert_eq!(Server::new_leader().step(touches()), [touched]);
}

#[test]
fn a_follower_sends_touches_and_waits_for_their_registration() {
    let mut server = Server::follower();
    let ack = HeartbeatAck { touches: 1, payload: "sessions".into(), ..server.ack(THEIRS, 1, 0) };
    assert_eq!(server.step(touches()), [send(2, PaxosMessage::HeartbeatAck(ack))]);
    let heartbeat = Heartbeat { touches: 1, ..server.heartbeat(THEIRS, 1, 0, 0) };
    assert_eq!(
        server.receive(2, PaxosMessage::Heartbeat(heartbeat)),
        [PaxosAction::TouchesRegistered { batch: 1 }]
    );
}

#[test]
fn touches_wait_for_a_leader() {
    let mut server = Server::leaderless();
    assert_eq!(server.step(touches()), []);
}
