//! `PaxosEvent::Digest`: the digest of this server's state.

use super::fixture::*;

const OWN: StateDigest = StateDigest { slot: slot(1), value: 1 };

/// The actions of a leader whose followers have reported these digests.
fn compare_with(values: [u64; 2]) -> Vec<PaxosAction> {
    let mut server = Server::leader();
    for (peer, value) in (2..).zip(values) {
        let ack = HeartbeatAck { digest: StateDigest { value, ..OWN }, ..server.ack(OURS, 1, 1) };
        server.receive(peer, PaxosMessage::HeartbeatAck(ack));
    }
    server.step(PaxosEvent::Digest(OWN))
}

#[test]
fn a_leader_in_the_majority_goes_on() {
    assert_eq!(compare_with([1, 2]), []);
}

#[test]
fn a_leader_in_the_minority_stops() {
    assert_eq!(compare_with([2, 2]), [PaxosAction::Stop(SafetyViolation::StateDiffers { slot: slot(1) })]);
}

#[test]
fn a_difference_without_a_majority_is_reported() {
    assert_eq!(compare_with([2, 3]), [PaxosAction::StatesDiffer { slot: slot(1) }]);
}

#[test]
fn a_follower_sends_its_digest_with_the_next_acknowledgement() {
    let mut server = Server::follower();
    assert_eq!(server.step(PaxosEvent::Digest(OWN)), []);
    let ack = PaxosMessage::HeartbeatAck(HeartbeatAck { digest: OWN, ..server.ack(THEIRS, 2, 0) });
    assert_eq!(server.receive(2, PaxosMessage::Heartbeat(server.heartbeat(THEIRS, 2, 0, 0))), [send(2, ack)]);
}
