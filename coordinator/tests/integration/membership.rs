//! Memberships, witnesses, snapshots and leadership transfers on a scripted network, one situation per test.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use loggos_coordinator::paxos::ballot::{ServerId, Slot};
use loggos_coordinator::paxos::event::{
    ChangeError, MembershipChangeId, PaxosAction, PaxosEvent, PaxosOptions, ReadId,
};
use loggos_coordinator::paxos::membership::{ConfigHistory, EnsembleConfig, EnsembleRole, MembershipChange};
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;

use crate::support::hand::{Ensemble, Node, entry, id, member};

const LONG: Duration = Duration::from_secs(2);

pub fn voters(ensemble: &Ensemble, server: ServerId) -> Vec<u16> {
    ensemble.status(server).config.voters().iter().map(|voter| voter.raw()).collect()
}

fn outcome(node: &Node, request: u64) -> Option<Result<(), ChangeError>> {
    node.other_actions.iter().find_map(|action| match action {
        PaxosAction::Reconfigured { id, outcome } if *id == MembershipChangeId(request) => {
            Some(outcome.clone())
        }
        _ => None,
    })
}

/// Requests a change from the leader, and waits for the outcome.
pub fn change(ensemble: &mut Ensemble, request: u64, change: MembershipChange) -> Result<(), ChangeError> {
    let leader = ensemble.elect();
    ensemble.feed(leader, PaxosEvent::Reconfigure { id: MembershipChangeId(request), change });
    ensemble.until("an outcome", |ensemble| outcome(&ensemble.nodes[&leader], request).is_some());
    outcome(&ensemble.nodes[&leader], request).unwrap()
}

/// A new server joins as a learner, and is started under its assigned id.
pub fn join(ensemble: &mut Ensemble, request: u64, host: u16) -> ServerId {
    let mut new = member(host, EnsembleRole::Learner);
    new.token = request + 1000;
    change(ensemble, request, MembershipChange::Join { member: new.clone() }).unwrap();
    let leader = ensemble.elect();
    let config = ensemble.status(leader).config;
    let given = config.members.iter().find(|known| known.token == new.token).unwrap().id;
    ensemble.add(given, ConfigHistory::founding(config, ensemble.options.alpha));
    ensemble.start(given);
    given
}

pub fn manual() -> PaxosOptions {
    PaxosOptions { auto_promote: false, ..PaxosOptions::default() }
}

pub fn full(n: u16) -> Vec<loggos_coordinator::paxos::membership::EnsembleMember> {
    (1..=n).map(|n| member(n, EnsembleRole::Voter)).collect()
}

#[test]
fn one_grows_to_three_and_to_five_by_itself_and_shrinks_on_request() {
    let mut ensemble = Ensemble::of(1);
    ensemble.elect();
    ensemble.propose(id(1), "a");
    let mut all = vec![id(1)];
    for step in 0..4 {
        all.push(join(&mut ensemble, step, step as u16 + 2));
        ensemble.run(LONG);
        let expected = [1, 3, 3, 5][step as usize];
        let leader = ensemble.elect();
        assert_eq!(voters(&ensemble, leader).len(), expected);
    }
    ensemble.propose(id(1), "b");
    ensemble.run(LONG);
    for server in &all {
        assert_eq!(ensemble.entries(*server), ["a", "b"]);
        assert_eq!(voters(&ensemble, *server), [1, 2, 3, 4, 5]);
    }
    ensemble.options.auto_promote = false;
    let three = MembershipChange::Voters([id(2), id(3), id(4)].into());
    change(&mut ensemble, 10, three).unwrap();
    ensemble.until("a leader that remains", |ensemble| {
        ensemble.leader().is_some_and(|leader| leader != id(1) && leader != id(5))
    });
    let leader = ensemble.leader().unwrap();
    ensemble.crash(id(1));
    ensemble.crash(id(5));
    ensemble.propose(leader, "c");
    ensemble.run(LONG);
    for server in 2..=4 {
        assert_eq!(ensemble.entries(id(server)), ["a", "b", "c"]);
        assert_eq!(voters(&ensemble, id(server)), [2, 3, 4]);
    }
    ensemble.check();
}

#[test]
fn one_change_at_a_time_and_only_to_a_live_majority() {
    let mut ensemble = Ensemble::with(full(3), manual(), PlantedBugs::NONE);
    let leader = ensemble.elect();
    ensemble.run(Duration::from_millis(200));
    let follower = id(leader.raw() % 3 + 1);
    ensemble.feed(
        follower,
        PaxosEvent::Reconfigure {
            id: MembershipChangeId(1),
            change: MembershipChange::Remove([id(9)].into()),
        },
    );
    assert_eq!(outcome(&ensemble.nodes[&follower], 1), Some(Err(ChangeError::NotLeader { leader })));

    let (mut one, mut two) = (member(4, EnsembleRole::Learner), member(5, EnsembleRole::Learner));
    (one.token, two.token) = (40, 50);
    ensemble.feed(
        leader,
        PaxosEvent::Reconfigure {
            id: MembershipChangeId(2),
            change: MembershipChange::Join { member: one.clone() },
        },
    );
    ensemble.feed(
        leader,
        PaxosEvent::Reconfigure {
            id: MembershipChangeId(3),
            change: MembershipChange::Join { member: two.clone() },
        },
    );
    assert_eq!(outcome(&ensemble.nodes[&leader], 3), Some(Err(ChangeError::InProgress)));
    ensemble.until("the first change", |ensemble| outcome(&ensemble.nodes[&leader], 2) == Some(Ok(())));
    // A repeated join is the same server.
    assert_eq!(change(&mut ensemble, 4, MembershipChange::Join { member: one }), Ok(()));
    assert_eq!(change(&mut ensemble, 5, MembershipChange::Join { member: two }), Ok(()));
    assert_eq!(ensemble.status(leader).config.members.len(), 5);

    // Neither has ever been started, so the ensemble would have no majority.
    let five = MembershipChange::Voters([leader, id(4), id(5)].into());
    assert_eq!(change(&mut ensemble, 6, five), Err(ChangeError::NoQuorum));
    let even = MembershipChange::Voters([id(1), id(2)].into());
    assert!(matches!(change(&mut ensemble, 7, even), Err(ChangeError::Invalid(_))));
    ensemble.propose(leader, "a");
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(leader), ["a"]);
}

#[test]
fn a_server_that_lost_its_disk_comes_back_under_a_new_id_and_replaces_itself() {
    let mut ensemble = Ensemble::of(3);
    ensemble.elect_this(id(1));
    ensemble.propose(id(1), "a");
    ensemble.run(LONG);
    ensemble.crash(id(3));
    // The same address with an empty disk gets a new id.
    let new = join(&mut ensemble, 1, 3);
    assert_eq!(new, id(4));
    ensemble.run(LONG);
    let leader = ensemble.elect();
    assert_eq!(voters(&ensemble, leader), [1, 2, 4]);
    ensemble.crash(id(2));
    let leader = ensemble.elect();
    ensemble.propose(leader, "b");
    ensemble.run(LONG);
    ensemble.run(LONG);
    let leader = ensemble.elect();
    assert_eq!(ensemble.entries(leader).first().unwrap(), "a");
    ensemble.check();
}

#[test]
fn a_new_server_catches_up_though_all_servers_of_the_beginning_are_gone() {
    let mut ensemble = Ensemble::of(3);
    ensemble.peers_only = true;
    ensemble.elect();
    // Each fetch response holds only a part of the log, which ends among the old memberships.
    let long = "x".repeat(600 << 10);
    for round in 0..4 {
        let leader = ensemble.elect();
        ensemble.propose(leader, &long);
        ensemble.run(LONG);
        let lost = *voters(&ensemble, leader).first().unwrap();
        let host = (round % 3) as u16 + 1;
        ensemble.crash(id(lost));
        ensemble.run(LONG);
        join(&mut ensemble, round, host);
        ensemble.run(LONG);
        let leader = ensemble.elect();
        assert!(!voters(&ensemble, leader).contains(&lost), "round {round}: a new server has replaced it");
    }
    ensemble.check();
}

#[test]
fn a_spare_replaces_a_voter_that_is_dead_for_good() {
    let options = PaxosOptions { replace_after: Duration::from_secs(3), ..PaxosOptions::default() };
    let mut ensemble = Ensemble::with(full(3), options, PlantedBugs::NONE);
    ensemble.elect_this(id(1));
    let spare = join(&mut ensemble, 1, 4);
    ensemble.run(LONG);
    assert_eq!(voters(&ensemble, id(1)), [1, 2, 3], "a learner alone makes no even number");
    ensemble.crash(id(2));
    ensemble.run(Duration::from_secs(2));
    assert_eq!(voters(&ensemble, id(1)), [1, 2, 3], "too early");
    ensemble.run(Duration::from_secs(4));
    assert_eq!(voters(&ensemble, id(1)), [1, 3, spare.raw()]);
    // The dead server returns, learns of its removal, and does not disturb the others.
    let leader = ensemble.elect();
    let ballot = ensemble.nodes[&leader].view.ballot;
    ensemble.start(id(2));
    ensemble.run(Duration::from_secs(5));
    let leader = ensemble.elect();
    assert_eq!(ensemble.nodes[&leader].view.ballot, ballot);
    assert_eq!(voters(&ensemble, id(2)), [1, 3, spare.raw()]);
    ensemble.check();
}

#[test]
fn a_change_begun_by_a_leader_that_dies_is_carried_through_by_the_next() {
    let mut ensemble = Ensemble::with(full(3), manual(), PlantedBugs::NONE);
    ensemble.elect_this(id(1));
    let new = [join(&mut ensemble, 1, 4), join(&mut ensemble, 2, 5)];
    ensemble.run(LONG);
    let five = MembershipChange::Voters([id(1), id(2), id(3), new[0], new[1]].into());
    ensemble.feed(id(1), PaxosEvent::Reconfigure { id: MembershipChangeId(3), change: five });
    // The membership is chosen, the no-ops after it are not.
    ensemble.run(Duration::from_micros(2500));
    ensemble.crash(id(1));
    ensemble.until("another leader", |ensemble| ensemble.leader().is_some());
    ensemble.run(LONG);
    let leader = ensemble.elect();
    assert_eq!(voters(&ensemble, leader), [1, 2, 3, 4, 5]);
    ensemble.crash(leader);
    ensemble.until("a third leader", |ensemble| ensemble.leader().is_some_and(|third| third != leader));
    let third = ensemble.leader().unwrap();
    ensemble.propose(third, "three of five live");
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(third), ["three of five live"]);
    ensemble.check();
}

#[test]
fn leadership_is_transferred_without_waiting_for_the_lease() {
    let mut ensemble = Ensemble::of(3);
    let old = ensemble.elect();
    ensemble.propose(old, "a");
    ensemble.run(LONG);
    let new = id(old.raw() % 3 + 1);
    let before = ensemble.at;
    ensemble.feed(old, PaxosEvent::Transfer(Some(new)));
    assert_eq!(ensemble.status(old).lease_until, Some(Default::default()), "the lease is not used any more");
    ensemble.until("the new leader", |ensemble| ensemble.leader() == Some(new));
    assert!(ensemble.at.since(before) < Duration::from_millis(50), "{:?}", ensemble.at.since(before));
    ensemble.propose(new, "b");
    ensemble.run(LONG);
    for server in 1..=3 {
        assert_eq!(ensemble.entries(id(server)), ["a", "b"]);
    }
    assert_eq!(ensemble.leader(), Some(new));
}

#[test]
fn a_transfer_to_an_unreachable_server_is_aborted() {
    let mut ensemble = Ensemble::of(3);
    let old = ensemble.elect();
    ensemble.run(LONG);
    let deaf = id(old.raw() % 3 + 1);
    ensemble.lost.insert("TransferNow");
    ensemble.feed(old, PaxosEvent::Transfer(Some(deaf)));
    ensemble.run(Duration::from_secs(3));
    let leader = ensemble.elect();
    ensemble.propose(leader, "a");
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(leader), ["a"]);
    assert!(ensemble.status(leader).lease_until > Some(ensemble.at), "and has a lease again");
}

#[test]
fn a_leader_with_a_stalled_disk_transfers_its_leadership() {
    let mut ensemble = Ensemble::of(3);
    let old = ensemble.elect();
    ensemble.run(LONG);
    ensemble.nodes.get_mut(&old).unwrap().stalled = true;
    ensemble.propose(old, "a");
    ensemble.until("another leader", |ensemble| ensemble.leader().is_some_and(|leader| leader != old));
    let new = ensemble.leader().unwrap();
    ensemble.propose(new, "b");
    ensemble.run(Duration::from_millis(100));
    assert_eq!(ensemble.entries(new), ["a", "b"]);
    ensemble.unstall(old);
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(old), ["a", "b"]);
    ensemble.check();
}

#[test]
fn with_all_disks_slow_the_leader_stays_and_a_lost_one_is_replaced() {
    for write_ms in [300, 800, 2_000] {
        let mut ensemble = Ensemble::of(3);
        let old = ensemble.elect();
        ensemble.run(LONG);
        let ballot = ensemble.nodes[&old].view.ballot;
        ensemble.write_time = Duration::from_millis(write_ms);
        for _ in 0..10 {
            ensemble.propose(old, "a");
            ensemble.run(ensemble.write_time * 2 / 3);
        }
        ensemble.run(ensemble.write_time * 3);
        assert_eq!((ensemble.nodes[&old].view.ballot, ensemble.entries(old).len()), (ballot, 10));
        ensemble.crash(old);
        ensemble.until("another leader", |ensemble| ensemble.leader().is_some());
        ensemble.check();
    }
}

#[test]
fn a_server_below_every_log_gets_a_snapshot_and_then_the_tail() {
    let options = PaxosOptions { snapshot_entries: 100, keep_slots: 20, ..PaxosOptions::default() };
    let mut ensemble = Ensemble::with(full(3), options, PlantedBugs::NONE);
    let leader = ensemble.elect();
    let sleeper = id(leader.raw() % 3 + 1);
    ensemble.crash(sleeper);
    for n in 0..400 {
        ensemble.propose(leader, &n.to_string());
        ensemble.run(Duration::from_millis(2));
    }
    assert!(ensemble.status(leader).floor > Slot::new(100));
    ensemble.start(sleeper);
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(sleeper).len(), 400);
    assert!(
        ensemble.nodes[&sleeper]
            .other_actions
            .iter()
            .any(|action| matches!(action, PaxosAction::Restore { .. }))
    );
    // All of them start from their snapshots.
    for server in 1..=3 {
        ensemble.crash(id(server));
        ensemble.start(id(server));
    }
    let leader = ensemble.elect();
    ensemble.propose(leader, "after");
    ensemble.run(LONG);
    for server in 1..=3 {
        assert_eq!(ensemble.entries(id(server)).len(), 401);
    }
    ensemble.check();
}

fn two_and_a_witness() -> Ensemble {
    let mut members = full(2);
    members.push(member(3, EnsembleRole::Witness));
    Ensemble::with(members, manual(), PlantedBugs::NONE)
}

#[test]
fn a_witness_is_left_alone_while_both_full_voters_respond() {
    let mut ensemble = two_and_a_witness();
    let leader = ensemble.elect();
    assert_ne!(leader, id(3));
    ensemble.run(LONG);
    ensemble.trace.clear();
    for n in 0..20 {
        ensemble.propose(leader, &n.to_string());
        ensemble.run(Duration::from_millis(5));
    }
    ensemble.run(LONG);
    let to_witness = ensemble.trace.iter().filter(|(_, e)| e.to == id(3) && e.message.name() == "Accept");
    assert_eq!(to_witness.count(), 0);
    assert!(ensemble.nodes[&id(3)].applied.is_empty());
    assert_eq!(ensemble.entries(id(1)).len(), 20);
    assert_eq!(ensemble.entries(id(2)).len(), 20);
}

#[test]
fn two_full_voters_and_a_witness_survive_one_loss_after_another() {
    let mut ensemble = two_and_a_witness();
    ensemble.elect_this(id(1));
    ensemble.run(LONG);
    ensemble.crash(id(2));
    for n in 0..30 {
        ensemble.propose(id(1), &n.to_string());
        ensemble.run(Duration::from_millis(100));
    }
    assert_eq!(ensemble.entries(id(1)).len(), 30, "the witness stands in");
    assert!(ensemble.nodes[&id(3)].disk.records.len() >= 30, "and keeps what server 2 lacks");
    // The other full voter is lost while server 2 knows nothing yet: the witness still has it all.
    ensemble.crash(id(1));
    ensemble.start(id(2));
    ensemble.until("server 2 leads", |ensemble| ensemble.leader() == Some(id(2)));
    assert_eq!(ensemble.entries(id(2)).len(), 30);
    ensemble.propose(id(2), "more");
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(id(2)).len(), 31);
    ensemble.start(id(1));
    ensemble.run(LONG);
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(id(1)).len(), 31);
    // The commit index is stored with the next write.
    ensemble.propose(id(2), "next");
    ensemble.run(LONG);
    assert!(
        ensemble.nodes[&id(3)].disk.records.is_empty(),
        "both know everything: the witness has released its votes"
    );
    // After a restart without a leader, the two find each other again.
    for server in 1..=3 {
        ensemble.crash(id(server));
    }
    ensemble.start(id(1));
    ensemble.start(id(3));
    ensemble.elect();
    assert_eq!(ensemble.entries(id(1)).len(), 32);
    ensemble.check();
}

#[test]
fn a_witness_never_leads_and_serves_no_reads() {
    let mut ensemble = two_and_a_witness();
    ensemble.elect();
    ensemble.feed(id(3), PaxosEvent::Read(ReadId(1)));
    assert!(!ensemble.nodes[&id(3)].reads[&ReadId(1)]);
    ensemble.crash(id(1));
    ensemble.crash(id(2));
    ensemble.run(Duration::from_secs(5));
    assert_eq!(ensemble.leader(), None);
}

#[test]
fn a_witness_hears_of_memberships() {
    let mut ensemble = two_and_a_witness();
    ensemble.elect_this(id(1));
    let new = join(&mut ensemble, 1, 4);
    ensemble.run(LONG);
    let swapped = MembershipChange::Voters([id(1), new, id(3)].into());
    change(&mut ensemble, 2, swapped).unwrap();
    ensemble.propose(id(1), "a");
    ensemble.run(LONG);
    assert_eq!(ensemble.status(id(3)).config.voters(), [id(1), id(3), new].into());
    ensemble.crash(id(1));
    ensemble.until("the new one leads", |ensemble| ensemble.leader() == Some(new));
    ensemble.propose(new, "b");
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(new), ["a", "b"]);
}

/// The witness releases what every full voter knows. A server that was removed while it lagged doesn't know
/// that, and must not take the witness's missing reports for free slots.
#[test]
fn a_witness_does_not_help_a_removed_server_to_lead() {
    let mut ensemble = two_and_a_witness();
    ensemble.elect_this(id(1));
    let new = join(&mut ensemble, 1, 4);
    ensemble.run(LONG);
    ensemble.isolate(id(2));
    for n in 0..10 {
        ensemble.propose(id(1), &n.to_string());
        ensemble.run(Duration::from_millis(100));
    }
    change(&mut ensemble, 2, MembershipChange::Voters([id(1), new, id(3)].into())).unwrap();
    for n in 10..13 {
        ensemble.propose(id(1), &n.to_string());
        ensemble.run(LONG);
    }
    assert!(ensemble.nodes[&id(3)].disk.records.is_empty(), "the witness has released its votes");
    ensemble.crash(id(1));
    ensemble.crash(new);
    ensemble.heal();
    ensemble.run(Duration::from_secs(5));
    assert_eq!(ensemble.leader(), None);
    ensemble.start(new);
    ensemble.until("the new one leads", |ensemble| ensemble.leader() == Some(new));
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(id(2)).len(), 13, "it hears what it has missed");
    ensemble.check();
}

#[test]
fn an_uncertain_server_is_not_trusted_when_it_reports_no_vote() {
    let mut ensemble = Ensemble::of(3);
    ensemble.elect_this(id(1));
    ensemble.run(LONG);
    // Chosen by 1 and 2; 3 hears nothing of it.
    ensemble.isolate(id(3));
    ensemble.propose(id(1), "precious");
    ensemble.run(Duration::from_millis(20));
    let slot = ensemble.status(id(1)).chosen_upto;
    assert_eq!(ensemble.entries(id(1)), ["precious"]);
    for server in 1..=3 {
        ensemble.crash(id(server));
    }
    ensemble.heal();
    corrupt_votes(&mut ensemble, id(2), slot.minus(1));
    ensemble.start(id(2));
    ensemble.start(id(3));
    ensemble.run(Duration::from_secs(5));
    assert_eq!(ensemble.leader(), None, "of two, only one is certain");
    assert!(ensemble.status(id(2)).uncertain);
    ensemble.start(id(1));
    ensemble.run(Duration::from_secs(5));
    let leader = ensemble.elect();
    ensemble.propose(leader, "next");
    ensemble.run(LONG);
    for server in 1..=3 {
        assert_eq!(ensemble.entries(id(server)), ["precious", "next"]);
        assert!(!ensemble.status(id(server)).uncertain, "what was lost can't be missed any more");
    }
    ensemble.check();
}

/// Crashes a server, and corrupts its votes above a slot.
fn corrupt_votes(ensemble: &mut Ensemble, server: ServerId, above: Slot) {
    ensemble.crash(server);
    let disk = &mut ensemble.nodes.get_mut(&server).unwrap().disk;
    disk.records.retain(|record| record.slot() <= above);
    disk.uncertain_above = Some(above);
}

#[test]
fn a_server_that_promised_while_uncertain_is_prepared_again() {
    let mut ensemble = Ensemble::with(full(3), manual(), PlantedBugs::NONE);
    ensemble.elect();
    ensemble.run(LONG);
    for server in 1..=3 {
        let upto = ensemble.status(id(server)).chosen_upto;
        if server == 3 { corrupt_votes(&mut ensemble, id(3), upto) } else { ensemble.crash(id(server)) }
    }
    (1..=3).for_each(|server| ensemble.start(id(server)));
    assert_ne!(ensemble.elect(), id(3));
    ensemble.run(LONG);
    assert!(!ensemble.status(id(3)).uncertain);
    change(&mut ensemble, 1, MembershipChange::Voters([id(3)].into())).unwrap();
    ensemble.until("the one that is left leads", |ensemble| ensemble.leader() == Some(id(3)));
    ensemble.propose(id(3), "a");
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(id(3)), ["a"]);
}

/// Voters 1, 2, 3 become 1, 4, 5, and 1 and 4 choose a value before 2 and 3 learn of their removal. Then 1
/// loses its vote, and the old voters elect a leader, which proposes below that slot.
#[test]
fn a_leader_of_the_old_membership_ends_no_uncertainty_about_the_new_one() {
    let mut ensemble =
        Ensemble::with(full(3), PaxosOptions { alpha: 4, window: 4, ..manual() }, PlantedBugs::NONE);
    ensemble.elect_this(id(1));
    let new = [4, 5].map(|host| join(&mut ensemble, host.into(), host));
    assert_eq!((ensemble.elect(), new), (id(1), [id(4), id(5)]));
    ensemble.run(LONG);
    let before = ensemble.status(id(1)).chosen_upto;
    let change = MembershipChange::Voters([id(1), id(4), id(5)].into());
    ensemble.feed(id(1), PaxosEvent::Reconfigure { id: MembershipChangeId(9), change });
    while ensemble.status(id(1)).chosen_upto == before {
        ensemble.run(Duration::from_micros(100));
    }
    [2, 3, 5].into_iter().for_each(|server| ensemble.isolate(id(server)));
    // As many entries as are in flight, so that the batch doesn't wait.
    let precious = ["a", "b", "c", "d"];
    ensemble.feed(id(1), PaxosEvent::Propose(precious.map(entry).to_vec()));
    ensemble.run(Duration::from_millis(200));
    let slot = before.next().plus(4);
    let votes = |ensemble: &Ensemble, server| {
        ensemble.nodes[&id(server)].disk.records.iter().any(|r| r.slot() == slot)
    };
    assert!(votes(&ensemble, 1) && votes(&ensemble, 4), "both voters of that slot that were there");
    corrupt_votes(&mut ensemble, id(1), slot.minus(1));
    ensemble.crash(id(4));
    // Its messages in flight are lost as well.
    ensemble.run(ensemble.delay);
    ensemble.heal();
    ensemble.elect();
    // It gets a prepare only after it has learned the leader's progress.
    ensemble.lost.insert("Prepare");
    ensemble.start(id(1));
    ensemble.run(Duration::from_millis(300));
    ensemble.lost.clear();
    ensemble.run(LONG);
    ensemble.start(id(4));
    ensemble.run(LONG);
    for server in [1, 4, 5] {
        assert_eq!(ensemble.entries(id(server)), precious);
    }
    ensemble.check();
}

#[test]
fn duelling_candidates_part() {
    // Pre-votes decide nothing here: every server runs when its timeout passes.
    let mut ensemble = Ensemble::of(5);
    for _ in 0..5 {
        let leader = ensemble.elect();
        ensemble.crash(leader);
        ensemble.until("the next one", |ensemble| ensemble.leader().is_some());
        ensemble.start(leader);
        ensemble.run(Duration::from_millis(400));
    }
    let leader = ensemble.elect();
    ensemble.propose(leader, "a");
    ensemble.run(LONG);
    for server in 1..=5 {
        assert_eq!(ensemble.entries(id(server)), ["a"]);
    }
}

#[test]
fn a_lonely_server_does_not_disturb_the_leader_when_it_comes_back() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    ensemble.run(LONG);
    let ballot = ensemble.nodes[&leader].view.ballot;
    ensemble.isolate(id(leader.raw() % 3 + 1));
    ensemble.run(Duration::from_secs(20));
    ensemble.heal();
    ensemble.run(LONG);
    let leader = ensemble.elect();
    assert_eq!(ensemble.nodes[&leader].view.ballot, ballot, "it has canvassed, never prepared");
}

#[test]
fn a_restarted_acceptor_keeps_to_a_lease_that_it_did_not_store() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    ensemble.run(LONG);
    let (one, two) = (id(leader.raw() % 3 + 1), id((leader.raw() + 1) % 3 + 1));
    // The isolated leader's lease still runs while both followers restart.
    ensemble.isolate(leader);
    ensemble.crash(one);
    ensemble.crash(two);
    ensemble.start(one);
    ensemble.start(two);
    ensemble.feed(one, PaxosEvent::Unreachable(leader));
    while ensemble.status(leader).lease_until.is_some_and(|until| until > ensemble.at) {
        assert!(ensemble.nodes.values().filter(|node| node.view.leading).count() == 1);
        ensemble.run(Duration::from_millis(1));
    }
    ensemble.until("another leader", |ensemble| ensemble.leader().is_some_and(|new| new != leader));
}

#[test]
fn a_removal_may_be_repeated_but_names_no_unknown_server() {
    let apply = loggos_coordinator::paxos::membership::apply_change;
    let five = EnsembleConfig::founding(full(5));
    let removal = MembershipChange::Remove([id(4), id(5)].into());

    let three = apply(&five, &removal).expect("an odd number stays");
    assert!(apply(&three, &removal).is_ok());
    assert_eq!(
        apply(&three, &MembershipChange::Remove([id(1004)].into())),
        Err(ChangeError::Invalid("no such server"))
    );
}

#[test]
fn a_voter_whose_address_a_learner_has_taken_counts_as_replaced() {
    let apply = loggos_coordinator::paxos::membership::apply_change;
    let mut before = EnsembleConfig::founding(full(3));
    let mut learner = member(4, EnsembleRole::Learner);
    learner.peer.clone_from(&before.members[2].peer);
    before.members.push(learner);
    before.next_id = id(5);

    let mut after = apply(&before, &MembershipChange::Voters([id(1), id(2), id(4)].into())).expect("a swap");
    after.record_automatic_change(&before);
    assert!(after.has_replaced(id(3)), "no operator has removed it");
}

#[test]
fn an_even_number_needs_a_witness_or_a_zookeeper_reconfig() {
    let apply = loggos_coordinator::paxos::membership::apply_change;
    let three = EnsembleConfig::founding(full(3));
    assert!(apply(&three, &MembershipChange::Remove([id(3)].into())).is_err());
    let roles = vec![(id(1), EnsembleRole::Voter), (id(2), EnsembleRole::Voter)];
    let two = apply(&three, &MembershipChange::Roles(roles)).expect("one at a time, as ZooKeeper's tools go");
    assert_eq!(two.voters(), [id(1), id(2)].into());
    assert!(apply(&two, &MembershipChange::Remove([id(3)].into())).is_ok(), "it is no more even than before");
    let mut ensemble = two_and_a_witness();
    let leader = ensemble.elect();
    ensemble.feed(leader, PaxosEvent::Propose(vec![entry("a")]));
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(leader), ["a"]);
}
