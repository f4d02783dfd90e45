//! `PaxosEvent::Tick`: timeouts.

use super::fixture::*;

#[test]
fn an_early_tick_does_nothing() {
    let mut server = Server::follower();
    assert_eq!(server.step(PaxosEvent::Tick), []);
}

#[test]
fn a_follower_without_heartbeats_starts_a_pre_vote() {
    let mut server = Server::follower();
    assert_eq!(server.tick(), election());
}

#[test]
fn a_candidate_repeats_its_prepare_only_after_its_promise_is_durable() {
    let mut server = Server::candidate();
    assert_eq!(server.tick(), []);
    server.persisted(1);
    assert_eq!(server.tick(), broadcast(prepare(OURS)));
}

#[test]
fn a_leader_sends_heartbeats() {
    let mut server = Server::leader();
    assert_eq!(server.tick(), broadcast(PaxosMessage::Heartbeat(server.heartbeat(OURS, 2, 1, 1))));
}

#[test]
fn a_leader_without_a_majority_steps_down() {
    let mut server = Server::leader();
    server.advance(500);
    assert_eq!(server.tick(), [leader_is(Ballot::NONE)]);
}
