//! `PaxosEvent::Received`: messages of peers.

use std::time::Duration;

use loggos_coordinator::paxos::message::EXTENDS_GRANT;

use super::fixture::*;

const HIGHER: Ballot = Ballot::of(2, id(3));

fn reject(ballot: Ballot, promised: Ballot, lease_left: Duration) -> PaxosMessage {
    PaxosMessage::Reject { ballot, promised, lease_left, chosen_upto: Slot::ZERO }
}

#[test]
fn a_message_of_another_ensemble_is_ignored() {
    let mut server = Server::leaderless();
    let foreign = Envelope { ensemble: EnsembleId::new(8), ..envelope(2, 1, prepare(THEIRS)) };
    assert_eq!(server.step(PaxosEvent::Received(foreign)), []);
}

#[test]
fn a_pre_vote_is_granted_only_after_the_lease() {
    let mut server = Server::follower();
    let canvass = PaxosMessage::Canvass { ballot: HIGHER, chosen_upto: Slot::ZERO };
    let no = PaxosMessage::CanvassNo { ballot: HIGHER, promised: THEIRS, chosen_upto: Slot::ZERO };
    assert_eq!(server.receive(3, canvass.clone()), [send(3, no)]);
    server.advance(300);
    assert_eq!(server.receive(3, canvass), [send(3, PaxosMessage::CanvassOk { ballot: HIGHER })]);
}

#[test]
fn a_majority_of_pre_votes_persists_the_own_promise() {
    let mut server = Server::leaderless();
    server.tick();
    assert_eq!(
        server.receive(2, PaxosMessage::CanvassOk { ballot: OURS }),
        [persist(1, Some(OURS), vec![], 0)]
    );
}

#[test]
fn a_pre_vote_rejected_by_a_peer_that_is_ahead_starts_a_catch_up() {
    let mut server = Server::leaderless();
    server.tick();
    let no = PaxosMessage::CanvassNo { ballot: OURS, promised: THEIRS, chosen_upto: slot(5) };
    assert_eq!(server.receive(2, no), [send(2, PaxosMessage::FetchChosen { from: slot(1) })]);
}

#[test]
fn a_prepare_is_rejected_during_a_lease() {
    let mut server = Server::follower();
    assert_eq!(
        server.receive(3, prepare(HIGHER)),
        [send(3, reject(HIGHER, THEIRS, PaxosOptions::default().lease))]
    );
}

#[test]
fn a_promise_reports_earlier_votes() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    server.persisted(2);
    server.advance(300);
    assert_eq!(
        server.receive(3, prepare(HIGHER)),
        [leader_is(Ballot::NONE), persist(3, Some(HIGHER), vec![], 0)]
    );
    let report = SlotReport::Accepted { ballot: THEIRS, value: batch("a") };
    assert_eq!(server.persisted(3), [send(3, promise(HIGHER, vec![(slot(1), report)]))]);
}

#[test]
fn a_new_leader_fills_gaps_and_proposes_reported_values_before_its_own() {
    let mut server = Server::candidate();
    server.persisted(1);
    let report = SlotReport::Accepted { ballot: Ballot::of(0, id(3)), value: batch("old") };
    let start = SlotValue::LeaderStart { ballot: OURS, time: WALL };
    let votes =
        vec![vote(OURS, 1, SlotValue::Noop), vote(OURS, 2, batch("old")), vote(OURS, 3, start.clone())];
    let expected = [
        vec![leader_is(OURS)],
        broadcast(PaxosMessage::Heartbeat(server.heartbeat(OURS, 1, 0, 0))),
        broadcast(accept(OURS, 1, SlotValue::Noop, 0)),
        broadcast(accept(OURS, 2, batch("old"), 0)),
        broadcast(accept(OURS, 3, start, 0)),
        vec![persist(2, None, votes, 0)],
    ];
    assert_eq!(server.receive(2, promise(OURS, vec![(slot(2), report)])), expected.concat());
}

#[test]
fn an_accept_above_the_promise_persists_promise_and_vote() {
    let mut server = Server::follower();
    let write = persist(2, Some(HIGHER), vec![vote(HIGHER, 1, batch("a"))], 0);
    assert_eq!(server.receive(3, accept(HIGHER, 1, batch("a"), 0)), [leader_is(HIGHER), write]);
}

#[test]
fn an_accept_below_the_promise_is_rejected() {
    let mut server = Server::leaderless();
    server.receive(3, prepare(HIGHER));
    assert_eq!(
        server.receive(2, accept(THEIRS, 1, batch("a"), 0)),
        [send(2, reject(THEIRS, HIGHER, Duration::ZERO))]
    );
}

#[test]
fn two_values_at_one_ballot_stop_the_engine() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    let violation = SafetyViolation::TwoValues { ballot: THEIRS, slot: slot(1) };
    assert_eq!(server.receive(2, accept(THEIRS, 1, batch("b"), 0)), [PaxosAction::Stop(violation)]);
    assert_eq!(server.persisted(2), []);
}

#[test]
fn a_majority_of_votes_applies_the_value_once() {
    let mut server = Server::leader();
    server.step(PaxosEvent::Propose(vec!["a".into()]));
    server.persisted(3);
    assert_eq!(server.receive(2, accepted(OURS, 2)), [apply(2, batch("a"))]);
    assert_eq!(server.receive(3, accepted(OURS, 2)), []);
}

#[test]
fn a_reject_with_a_higher_promise_ends_the_leadership() {
    let mut server = Server::leader();
    assert_eq!(server.receive(2, reject(OURS, HIGHER, Duration::ZERO)), [leader_is(Ballot::NONE)]);
}

#[test]
fn the_commit_index_applies_a_vote_of_the_same_ballot() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    server.persisted(2);
    let ack = send(2, PaxosMessage::HeartbeatAck(server.ack(THEIRS, 2, 1)));
    assert_eq!(
        server.receive(2, PaxosMessage::Heartbeat(server.heartbeat(THEIRS, 2, 1, 1))),
        [apply(1, batch("a")), ack]
    );
}

#[test]
fn the_commit_index_of_another_ballot_fetches_the_value() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    let fetch = send(3, PaxosMessage::FetchChosen { from: slot(1) });
    assert_eq!(
        server.receive(3, PaxosMessage::Heartbeat(server.heartbeat(HIGHER, 1, 1, 1))),
        [leader_is(HIGHER), fetch, persist(3, Some(HIGHER), vec![], 0)]
    );
}

#[test]
fn a_fetched_value_is_applied_stored_and_served() {
    let mut server = Server::follower();
    let write = persist(2, None, vec![LedgerRecord::Learned { slot: slot(1), value: batch("a") }], 1);
    assert_eq!(server.receive(2, chosen(1, batch("a"))), [apply(1, batch("a")), write]);
    assert_eq!(
        server.receive(3, PaxosMessage::FetchChosen { from: slot(1) }),
        [send(3, chosen(1, batch("a")))]
    );
}

#[test]
fn an_offered_snapshot_is_fetched_and_stored() {
    let mut server = Server::follower();
    let (slot, offset, total) = (OFFERED, 0, 8);
    assert_eq!(
        server.receive(2, PaxosMessage::SnapOffer { slot, bytes: total }),
        [send(2, PaxosMessage::SnapFetch { slot, offset })]
    );
    assert_eq!(
        server.receive(2, PaxosMessage::SnapChunk { slot, offset, total, bytes: "half".into() }),
        [PaxosAction::StoreSnapshotChunk { slot, offset, total, bytes: "half".into() }]
    );
}

#[test]
fn only_a_leader_takes_forwarded_entries() {
    let forward = PaxosMessage::Forward { entries: vec!["a".into()] };
    assert_eq!(Server::follower().receive(3, forward.clone()), []);
    assert_eq!(Server::leader().receive(3, forward), proposal(batch("a")));
}

#[test]
fn only_a_leader_gives_a_read_index() {
    let id = EXTENDS_GRANT | 4;
    let request = PaxosMessage::ReadIndex { id };
    assert_eq!(Server::follower().receive(3, request.clone()), [send(3, PaxosMessage::ReadIndexNo { id })]);

    let response = PaxosMessage::ReadIndexOk { id, slot: slot(1) };
    assert_eq!(Server::leader().receive(3, request), [send(3, response)]);
}

#[test]
fn a_follower_of_a_released_version_gets_its_read_index_after_a_round() {
    let mut server = Server::leader();
    let round = broadcast(PaxosMessage::Heartbeat(server.heartbeat(OURS, 2, 1, 1)));
    assert_eq!(server.receive(3, PaxosMessage::ReadIndex { id: 4 }), round);

    let actions = server.receive(2, PaxosMessage::HeartbeatAck(server.ack(OURS, 2, 1)));
    assert_eq!(actions, [send(3, PaxosMessage::ReadIndexOk { id: 4, slot: slot(1) })]);
}

#[test]
fn the_vote_of_the_leader_applies_a_durable_vote_of_the_same_ballot() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    assert_eq!(server.receive(2, accepted(THEIRS, 1)), []);
    assert_eq!(server.persisted(2), [send(2, accepted(THEIRS, 1)), apply(1, batch("a"))]);
}

#[test]
fn the_vote_of_a_leader_at_another_ballot_applies_nothing() {
    let mut server = Server::follower();
    server.receive(2, accept(THEIRS, 1, batch("a"), 0));
    server.receive(3, PaxosMessage::Heartbeat(server.heartbeat(HIGHER, 1, 0, 1)));
    server.persisted(3);
    assert_eq!(server.receive(3, accepted(HIGHER, 1)), []);
}

#[test]
fn the_target_of_a_transfer_skips_pre_vote_and_lease() {
    let mut server = Server::follower();
    let ballot = Ballot::of(2, id(1));
    assert_eq!(
        server.receive(2, PaxosMessage::TransferNow { ballot: THEIRS }),
        [leader_is(Ballot::NONE), persist(2, Some(ballot), vec![], 0)]
    );
    assert_eq!(
        server.persisted(2),
        broadcast(PaxosMessage::Prepare { ballot, from_slot: slot(1), released: THEIRS })
    );
}
