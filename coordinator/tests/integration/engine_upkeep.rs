//! Digests, repair and stalls on a scripted network, one situation per test.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::digests::StateDigest;
use loggos_coordinator::paxos::event::{
    LedgerRecord, PaxosAction, PaxosEvent, PaxosOptions, ReadId, SafetyViolation,
};
use loggos_coordinator::paxos::membership::EnsembleRole;
use loggos_coordinator::paxos::message::PaxosMessage;
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;

use crate::support::hand::{Ensemble, id, member};

const LONG: Duration = Duration::from_secs(2);

fn has_emitted(ensemble: &Ensemble, server: ServerId, matches: impl Fn(&PaxosAction) -> bool) -> bool {
    ensemble.nodes[&server].other_actions.iter().any(matches)
}

fn differs(ensemble: &Ensemble, server: ServerId) -> bool {
    has_emitted(
        ensemble,
        server,
        |action| matches!(action, PaxosAction::Stop(SafetyViolation::StateDiffers { slot }) if slot.raw() == 8),
    )
}

fn digest(ensemble: &mut Ensemble, server: u16, value: u64) {
    ensemble.feed(id(server), PaxosEvent::Digest(StateDigest { slot: Slot::new(8), value }));
}

#[test]
fn a_server_that_differs_from_the_majority_stops_and_the_others_go_on() {
    for wrong in 1..=3 {
        let mut ensemble = Ensemble::of(3);
        ensemble.may_stop = true;
        ensemble.elect_this(id(1));
        for n in 0..10 {
            ensemble.propose(id(1), &n.to_string());
        }
        ensemble.run(LONG);
        for server in 1..=3 {
            digest(&mut ensemble, server, if server == wrong { 6 } else { 5 });
        }
        ensemble.run(LONG);
        for server in 1..=3 {
            assert_eq!(
                differs(&ensemble, id(server)),
                server == wrong,
                "server {server} where {wrong} is wrong"
            );
        }
        let leader = ensemble.elect();
        assert_ne!(leader, id(wrong));
        ensemble.propose(leader, "on");
        ensemble.run(LONG);
        assert_eq!(ensemble.entries(leader).last().map(String::as_str), Some("on"));
    }
}

#[test]
fn of_two_that_differ_neither_stops_and_it_is_reported() {
    let members = vec![
        member(1, EnsembleRole::Voter),
        member(2, EnsembleRole::Voter),
        member(3, EnsembleRole::Witness),
    ];
    let mut ensemble = Ensemble::with(members, PaxosOptions::default(), PlantedBugs::NONE);
    ensemble.elect_this(id(1));
    ensemble.run(LONG);
    digest(&mut ensemble, 1, 5);
    digest(&mut ensemble, 2, 6);
    ensemble.run(LONG);
    let is_dispute = |action: &PaxosAction| *action == PaxosAction::StatesDiffer { slot: Slot::new(8) };
    assert_eq!(
        ensemble.nodes[&id(1)].other_actions.iter().filter(|action| is_dispute(action)).count(),
        1,
        "once"
    );
}

#[test]
fn corrupt_records_are_rewritten_from_memory() {
    let mut ensemble = Ensemble::of(3);
    ensemble.elect_this(id(1));
    for n in 0..20 {
        ensemble.propose(id(1), &n.to_string());
        ensemble.run(Duration::from_millis(5));
    }
    ensemble.run(LONG);
    // An open vote: proposed but not chosen, because the leader is isolated.
    ensemble.isolate(id(1));
    ensemble.propose(id(1), "open");
    ensemble.run(Duration::from_millis(20));
    let open = ensemble.status(id(1)).chosen_upto.next();
    let node = ensemble.nodes.get_mut(&id(1)).unwrap();
    assert!(node.disk.records.iter().any(|record| record.slot() == open));
    // All records become corrupt, and a scrub finds that.
    node.disk.records.clear();
    ensemble.feed(id(1), PaxosEvent::CorruptionFound);
    let repaired = |action: &PaxosAction| matches!(action, PaxosAction::Repaired { .. });
    ensemble.until("the repair", |ensemble| has_emitted(ensemble, id(1), repaired));
    let disk = &ensemble.nodes[&id(1)].disk;
    let snapshot = disk.snapshot.as_ref().unwrap().0;
    assert_eq!(snapshot, open.minus(1), "a snapshot stands for the prefix");
    assert_eq!(disk.records.iter().map(|record| record.slot()).collect::<Vec<_>>(), [open]);
    // A restart recovers everything.
    ensemble.crash(id(1));
    ensemble.start(id(1));
    assert_eq!(ensemble.status(id(1)).chosen_upto, snapshot);
    assert_eq!(ensemble.status(id(1)).votes_kept, 1);
    ensemble.heal();
    ensemble.run(LONG);
    ensemble.check();
}

#[test]
fn a_witness_writes_again_what_it_keeps() {
    let members = vec![
        member(1, EnsembleRole::Voter),
        member(2, EnsembleRole::Voter),
        member(3, EnsembleRole::Witness),
    ];
    let options = PaxosOptions { auto_promote: false, ..PaxosOptions::default() };
    let mut ensemble = Ensemble::with(members, options, PlantedBugs::NONE);
    ensemble.elect_this(id(1));
    ensemble.run(LONG);
    ensemble.crash(id(2));
    for n in 0..30 {
        ensemble.propose(id(1), &n.to_string());
        ensemble.run(Duration::from_millis(100));
    }
    let kept = ensemble.status(id(3)).votes_kept;
    assert!(kept >= 20);
    ensemble.nodes.get_mut(&id(3)).unwrap().disk.records.clear();
    ensemble.feed(id(3), PaxosEvent::CorruptionFound);
    ensemble.until("the repair", |ensemble| {
        has_emitted(ensemble, id(3), |action| matches!(action, PaxosAction::Repaired { .. }))
    });
    // Its votes are needed: the full server that had them all is lost, and the other one lacks them.
    ensemble.crash(id(3));
    ensemble.start(id(3));
    ensemble.crash(id(1));
    ensemble.start(id(2));
    ensemble.until("server 2 leads", |ensemble| ensemble.leader() == Some(id(2)));
    assert_eq!(ensemble.entries(id(2)).len(), 30);
}

#[test]
fn a_machine_that_stalls_all_the_time_still_runs_for_election() {
    let mut ensemble = Ensemble::of(3);
    ensemble.elect_this(id(1));
    ensemble.run(LONG);
    ensemble.crash(id(1));
    for _ in 0..200 {
        for server in 2..=3 {
            // Before anything that is due.
            ensemble.feed(id(server), PaxosEvent::Stalled(Duration::from_millis(60)));
        }
        ensemble.run(Duration::from_millis(30));
    }
    assert!(ensemble.leader().is_some());
}

#[test]
fn a_machine_that_stalls_again_and_again_is_given_more_time() {
    let longest_silence = |stalls: u32| {
        let mut ensemble = Ensemble::of(3);
        ensemble.elect_this(id(1));
        ensemble.run(LONG);
        for server in 2..=3 {
            for _ in 0..stalls {
                ensemble.feed(id(server), PaxosEvent::Stalled(Duration::from_millis(500)));
                ensemble.run(Duration::from_millis(200));
            }
        }
        ensemble.crash(id(1));
        let lost = ensemble.at;
        ensemble.until("another leader", |ensemble| ensemble.leader().is_some());
        ensemble.at.since(lost)
    };
    let (once, recurring) = (longest_silence(1), longest_silence(8));
    assert!(once < Duration::from_millis(550), "once is an accident: {once:?}");
    assert!(recurring > Duration::from_millis(440), "recurring stalls stretch the timeout: {recurring:?}");
    assert!(recurring < Duration::from_millis(760), "and the fail-over stays short: {recurring:?}");
}

#[test]
fn the_chosen_value_replaces_a_lost_vote_before_a_server_is_certain_again() {
    let mut ensemble = Ensemble::of(3);
    ensemble.elect_this(id(3));
    ensemble.propose(id(3), "a");
    ensemble.run(LONG);
    let slot = ensemble.status(id(2)).chosen_upto;
    ensemble.crash(id(2));
    // Its last vote is gone; an earlier one for the same value is left.
    let disk = &mut ensemble.nodes.get_mut(&id(2)).unwrap().disk;
    for record in &mut disk.records {
        if let LedgerRecord::Accepted { ballot, slot: at, .. } = record
            && *at == slot
        {
            *ballot = Ballot::of(1, id(1));
        }
    }
    (disk.chosen_upto, disk.uncertain_above) = (slot.minus(1), Some(slot.minus(1)));
    ensemble.start(id(2));
    assert!(ensemble.status(id(2)).uncertain);
    ensemble.until("it is certain", |ensemble| !ensemble.status(id(2)).uncertain);
    ensemble.run(LONG);
    let is_learned =
        |record: &LedgerRecord| matches!(record, LedgerRecord::Learned { slot: at, .. } if *at == slot);
    assert!(ensemble.nodes[&id(2)].disk.records.iter().any(is_learned), "nothing replaces the lost vote");
}

#[test]
fn learners_that_keep_up_with_a_steady_load_become_voters() {
    let members = vec![
        member(1, EnsembleRole::Voter),
        member(2, EnsembleRole::Learner),
        member(3, EnsembleRole::Learner),
    ];
    let mut ensemble = Ensemble::with(members, PaxosOptions::default(), PlantedBugs::NONE);
    ensemble.write_time = Duration::from_micros(100);
    ensemble.isolate(id(1));
    ensemble.elect();
    // A hundred slots pass between two heartbeats, and a learner gets them only after the second.
    for step in 0..2000 {
        if step == 200 {
            ensemble.heal();
        }
        ensemble.propose(id(1), &step.to_string());
        ensemble.run(Duration::from_micros(500));
    }
    let mut sent = ensemble.trace.iter().map(|(_, envelope)| &envelope.message);
    assert!(sent.any(|message| matches!(message, PaxosMessage::Accept { .. })), "only voters get proposals");
    ensemble.check();
}

#[test]
fn a_leader_whose_disk_stalls_under_steady_reads_transfers_its_leadership() {
    let members = (1..=3).map(|n| member(n, EnsembleRole::Voter)).collect();
    let mut ensemble = Ensemble::with(members, PaxosOptions::default(), PlantedBugs::NONE);
    ensemble.elect_this(id(1));
    ensemble.nodes.get_mut(&id(1)).unwrap().stalled = true;
    ensemble.propose(id(1), "a");
    for read in 0..200 {
        ensemble.feed(id(1), PaxosEvent::Read(ReadId(read)));
        ensemble.run(Duration::from_millis(10));
    }
    assert!(ensemble.leader().is_some_and(|leader| leader != id(1)));
}
