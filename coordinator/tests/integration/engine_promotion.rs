//! Learners that catch up and get a vote under load, on a scripted network.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use loggos_coordinator::paxos::engine::PromotionBlocker;
use loggos_coordinator::paxos::event::{PaxosEvent, PaxosOptions, ReadId};
use loggos_coordinator::paxos::membership::{ChangeError, EnsembleMember, EnsembleRole};
use loggos_coordinator::paxos::message::PaxosMessage;
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;

use crate::support::hand::{Ensemble, entry, id, member};

/// Voter 1 is dead, 2 leads, and learner 4 has 1's address but is not running yet.
fn replacing(options: PaxosOptions) -> Ensemble {
    let mut members: Vec<_> = (1..=3).map(|n| member(n, EnsembleRole::Voter)).collect();
    members.push(EnsembleMember { peer: members[0].peer.clone(), ..member(4, EnsembleRole::Learner) });
    let mut ensemble = Ensemble::with(members, options, PlantedBugs::NONE);
    // Fast enough for each entry to get a slot of its own.
    (ensemble.delay, ensemble.write_time) = (Duration::from_micros(100), Duration::from_micros(100));
    ensemble.crash(id(1));
    ensemble.crash(id(4));
    ensemble.elect_this(id(2));
    ensemble
}

/// Proposes `slots` entries at the leader, with a pause after each.
fn load(ensemble: &mut Ensemble, slots: u32, pause: Duration) {
    let leader = ensemble.leader().unwrap();
    for step in 0..slots {
        ensemble.propose(leader, &step.to_string());
        ensemble.run(pause);
    }
}

fn votes(ensemble: &Ensemble, server: u16) -> bool {
    ensemble.status(ensemble.leader().unwrap()).config.is_voter(id(server))
}

/// A learner's clients make the leader announce every slot to it, and each announcement overtakes the
/// response to the fetch before it.
#[test]
fn a_fetch_continues_at_once_if_an_announcement_overtook_its_response() {
    let mut ensemble = replacing(PaxosOptions { auto_promote: false, ..PaxosOptions::default() });
    ensemble.bulk_delay = Duration::from_millis(3);
    ensemble.start(id(4));
    ensemble.run(Duration::from_millis(200));
    for step in 0..300 {
        ensemble.propose(id(4), &step.to_string());
        ensemble.run(Duration::from_millis(2));
        let lag = ensemble.status(id(2)).chosen_upto.since(ensemble.status(id(4)).chosen_upto);
        assert!(lag <= 16, "{lag} slots behind in step {step}");
    }
    ensemble.check();
}

/// Its sessions' keep-alives make it report its progress many times between two heartbeats.
#[test]
fn a_replaced_server_with_clients_gets_its_vote_under_load() {
    let mut ensemble = replacing(PaxosOptions::default());
    ensemble.bulk_delay = Duration::from_millis(3);
    load(&mut ensemble, 200, Duration::from_millis(1));
    ensemble.start(id(4));
    for step in 0..2000 {
        ensemble.propose(id(2), &step.to_string());
        ensemble.propose(id(4), &step.to_string());
        if step % 10 == 0 {
            ensemble.feed(id(4), PaxosEvent::Touches { batch: step + 1, payload: entry("session") });
        }
        ensemble.run(Duration::from_millis(1));
    }
    assert!(votes(&ensemble, 4));
    ensemble.check();
}

#[test]
fn a_learner_far_behind_fetches_from_a_follower_that_responds() {
    let mut ensemble = replacing(PaxosOptions { auto_promote: false, ..PaxosOptions::default() });
    ensemble.start(id(4));
    // More than alpha slots pass between two heartbeats.
    for _ in 0..20 {
        load(&mut ensemble, 100, Duration::from_micros(500));
        let lag = ensemble.status(id(2)).chosen_upto.since(ensemble.status(id(4)).chosen_upto);
        assert!(lag <= 200, "{lag} slots behind");
    }
    let mut responses = ensemble.trace.iter().map(|(_, envelope)| envelope).filter(|sent| sent.to == id(4));
    let has_values =
        |message: &PaxosMessage| matches!(message, PaxosMessage::Chosen { values, .. } if values.len() > 64);
    assert!(responses.any(|sent| sent.from == id(3) && has_values(&sent.message)), "the leader is spared");
    ensemble.check();
}

#[test]
fn a_learner_whose_fetches_take_longer_than_a_heartbeat_gets_its_vote_under_load() {
    let mut ensemble = replacing(PaxosOptions::default());
    ensemble.bulk_delay = Duration::from_millis(60);
    load(&mut ensemble, 200, Duration::from_millis(1));
    ensemble.start(id(4));
    load(&mut ensemble, 2000, Duration::from_millis(1));
    assert!(votes(&ensemble, 4));
    ensemble.check();
}

/// Each read barrier begins a round of heartbeats, and brokers send them more often than heartbeats are due.
#[test]
fn a_replaced_server_gets_its_vote_under_steady_reads() {
    let mut ensemble = replacing(PaxosOptions::default());
    ensemble.start(id(4));
    for read in 0..100 {
        ensemble.feed(id(2), PaxosEvent::Read(ReadId(read)));
        ensemble.run(Duration::from_millis(10));
    }
    assert!(votes(&ensemble, 4));
    ensemble.check();
}

#[test]
fn the_leader_tells_why_a_learner_has_no_vote() {
    let reason = |ensemble: &Ensemble| {
        ensemble.nodes[&id(2)].engine.as_ref().unwrap().not_promoted(ensemble.at).remove(&id(4))
    };
    let [mut ensemble, mut manual] =
        [true, false].map(|auto_promote| replacing(PaxosOptions { auto_promote, ..PaxosOptions::default() }));
    assert_eq!(reason(&ensemble), Some(PromotionBlocker::Silent));

    ensemble.lost.insert("Chosen");
    load(&mut ensemble, 100, Duration::from_millis(1));
    ensemble.start(id(4));
    ensemble.run(Duration::from_secs(1));
    let slots = ensemble.status(id(2)).chosen_upto.raw();
    assert_eq!(reason(&ensemble), Some(PromotionBlocker::Lagging { slots }));

    ensemble.lost = ["Accepted"].into();
    let in_progress = Some(PromotionBlocker::Rejected(ChangeError::InProgress));
    ensemble.until("the change begins", |ensemble| reason(ensemble) == in_progress);
    ensemble.heal();
    ensemble.until("it votes", |ensemble| votes(ensemble, 4));
    assert_eq!(reason(&ensemble), None);

    manual.start(id(4));
    manual.run(Duration::from_secs(1));
    assert_eq!(reason(&manual), Some(PromotionBlocker::Spare));
}

#[test]
fn a_member_that_lacks_a_single_slot_for_long_is_not_in_sync() {
    let state = |ensemble: &Ensemble, server| {
        let leader = ensemble.nodes[&id(2)].engine.as_ref().unwrap();
        leader.member_state(&member(server, EnsembleRole::Learner), ensemble.at).unwrap()
    };
    let mut ensemble = replacing(PaxosOptions { auto_promote: false, ..PaxosOptions::default() });
    ensemble.start(id(4));
    ensemble.until("it is in sync", |ensemble| state(ensemble, 4).in_sync);

    ensemble.lost.insert("Chosen");
    load(&mut ensemble, 1, Duration::from_secs(2));
    assert_eq!(state(&ensemble, 4).lag, Some(1));
    assert_eq!([1, 2, 3, 4].map(|server| state(&ensemble, server).in_sync), [false, true, true, false]);
    assert!(state(&ensemble, 1).silent_for > Duration::from_secs(1));

    ensemble.heal();
    ensemble.until("it is in sync again", |ensemble| state(ensemble, 4).in_sync);
}
