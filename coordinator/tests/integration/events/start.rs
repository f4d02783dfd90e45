//! `PaxosEvent::Start`: the first event of an incarnation.

use super::fixture::*;

#[test]
fn events_before_the_start_are_ignored() {
    let mut server = Server::with(empty_disk(3));
    assert_eq!(server.receive(2, prepare(THEIRS)), []);
}

#[test]
fn a_second_start_is_ignored() {
    let mut server = Server::leaderless();
    assert_eq!(server.step(PaxosEvent::Start), []);
}

#[test]
fn a_sole_voter_runs_for_leader_at_once() {
    let mut server = Server::with(empty_disk(1));
    assert_eq!(
        server.step(PaxosEvent::Start),
        [PaxosAction::Peers(config(1)), persist(1, Some(OURS), vec![], 0)]
    );
}

#[test]
fn a_restart_applies_the_chosen_votes_and_fetches_more_from_the_peers() {
    let records = vec![vote(THEIRS, 1, batch("chosen")), vote(THEIRS, 2, batch("open"))];
    let mut server = Server::with(RecoveredPaxosState {
        promised: THEIRS,
        records,
        chosen_upto: slot(1),
        ..empty_disk(3)
    });
    let fetch = |to| {
        let envelope = envelope(1, to, PaxosMessage::FetchChosen { from: slot(2) });
        PaxosAction::Send(Envelope { to_incarnation: Incarnation::UNKNOWN, ..envelope })
    };
    assert_eq!(
        server.step(PaxosEvent::Start),
        [apply(1, batch("chosen")), PaxosAction::Peers(config(3)), fetch(2), fetch(3)]
    );
}
