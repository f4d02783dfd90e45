//! A few engines on a scripted network: elections, choosing, recovery, catching up, reads, membership.
//!
//! Each test stages one situation. The simulator covers random faults, and the model checker exhaustive
//! interleavings.

use std::time::Duration;

use loggos_coordinator::paxos::ballot::Slot;
use loggos_coordinator::paxos::event::{PaxosEvent, PaxosOptions, ReadId};
use loggos_coordinator::paxos::membership::EnsembleRole;
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;
use loggos_coordinator::paxos::value::SlotValue;

use crate::support::hand::{Ensemble, entry, id, member};

const LONG: Duration = Duration::from_secs(2);

#[test]
fn an_ensemble_of_one_chooses_without_any_network() {
    let mut ensemble = Ensemble::of(1);
    ensemble.elect();
    ensemble.propose(id(1), "a");
    ensemble.run(Duration::from_millis(10));
    assert_eq!(ensemble.entries(id(1)), ["a"]);
    assert!(ensemble.trace.is_empty());
    ensemble.crash(id(1));
    ensemble.start(id(1));
    ensemble.elect();
    assert_eq!(ensemble.entries(id(1)), ["a"]);
    ensemble.feed(id(1), PaxosEvent::Read(ReadId(1)));
    assert!(ensemble.nodes[&id(1)].reads[&ReadId(1)]);
}

#[test]
fn three_elect_a_leader_and_apply_the_same_in_the_same_order() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    for n in 0..200 {
        let server = id(n % 3 + 1);
        ensemble.propose(server, &n.to_string());
        ensemble.run(Duration::from_micros(300));
    }
    ensemble.run(LONG);
    ensemble.check();
    for server in 1..=3 {
        let mut entries = ensemble.entries(id(server));
        assert_eq!(entries.len(), 200);
        entries.sort_by_key(|entry| entry.parse::<u32>().unwrap());
        assert_eq!(entries, (0..200).map(|n| n.to_string()).collect::<Vec<_>>());
    }
    assert_eq!(ensemble.leader(), Some(leader), "a healthy leader stays");
}

/// Servers on two continents: 150 ms each way, heartbeat and lease raised as `--heartbeat-ms 200 --lease-ms
/// 1200` does.
#[test]
fn a_distant_ensemble_keeps_its_leader_and_replaces_a_lost_one() {
    let lease = Duration::from_millis(1200);
    let options = PaxosOptions {
        heartbeat: Duration::from_millis(200),
        resend: Duration::from_millis(400),
        lease,
        election_min: lease,
        election_max: lease * 5 / 3,
        ..PaxosOptions::default()
    };
    let members = (1..=3).map(|n| member(n, EnsembleRole::Voter)).collect();
    let mut ensemble = Ensemble::with(members, options, PlantedBugs::NONE);
    ensemble.delay = Duration::from_millis(150);
    let first = ensemble.elect();
    ensemble.run(LONG);
    ensemble.trace.clear();
    for n in 0..60 {
        ensemble.propose(id(n % 3 + 1), &n.to_string());
        ensemble.run(Duration::from_millis(500));
    }
    assert_eq!(ensemble.leader(), Some(first), "a healthy leader stays");
    assert_eq!(ensemble.entries(first).len(), 60, "each was chosen before the next one came");
    let accepts = ensemble.trace.iter().filter(|(_, envelope)| envelope.message.name() == "Accept");
    assert_eq!(accepts.count(), 2 * 60, "nothing was sent twice");
    ensemble.crash(first);
    let second = ensemble.elect();
    ensemble.propose(second, "more");
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(second).len(), 61);
    ensemble.check();
}

#[test]
fn a_dead_leader_is_followed_by_one_that_keeps_what_was_chosen() {
    let mut ensemble = Ensemble::of(3);
    let first = ensemble.elect();
    ensemble.propose(first, "kept");
    ensemble.run(Duration::from_millis(20));
    ensemble.crash(first);
    ensemble.until("another leader", |ensemble| ensemble.leader().is_some_and(|leader| leader != first));
    let second = ensemble.leader().unwrap();
    ensemble.propose(second, "next");
    ensemble.run(Duration::from_millis(20));
    assert_eq!(ensemble.entries(second), ["kept", "next"]);
    ensemble.start(first);
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(first), ["kept", "next"]);
    ensemble.check();
}

#[test]
fn an_isolated_leader_steps_down_and_loses_what_was_never_chosen() {
    let mut ensemble = Ensemble::of(3);
    let old = ensemble.elect();
    ensemble.run(Duration::from_millis(200));
    ensemble.isolate(old);
    ensemble.propose(old, "lost");
    ensemble.until("another leader", |ensemble| ensemble.leader().is_some_and(|leader| leader != old));
    let new = ensemble.leader().unwrap();
    ensemble.propose(new, "won");
    ensemble.run(LONG);
    assert!(!ensemble.nodes[&old].view.leading, "a leader that hears no majority gives up");
    ensemble.heal();
    ensemble.run(LONG);
    for server in 1..=3 {
        assert_eq!(ensemble.entries(id(server)), ["won"]);
    }
    ensemble.check();
}

#[test]
fn a_gap_is_filled_with_a_noop_and_a_vote_beyond_it_survives() {
    let mut ensemble = Ensemble::of(3);
    ensemble.elect_this(id(1));
    ensemble.run(Duration::from_millis(200));
    // "gone" reaches no other server; "seen" reaches server 2's disk, but no vote comes back.
    ensemble.isolate(id(1));
    ensemble.propose(id(1), "gone");
    ensemble.run(Duration::from_millis(5));
    ensemble.heal();
    ensemble.blocked.extend([(id(2), id(1)), (id(3), id(1)), (id(1), id(3))]);
    ensemble.propose(id(1), "seen");
    ensemble.run(Duration::from_millis(5));
    ensemble.crash(id(1));
    ensemble.heal();
    ensemble.until("another leader", |ensemble| ensemble.leader().is_some());
    ensemble.run(LONG);
    let leader = ensemble.leader().unwrap();
    assert_eq!(ensemble.entries(leader), ["seen"]);
    let noops = ensemble.nodes[&leader].applied.iter().filter(|(_, value)| *value == SlotValue::Noop).count();
    assert_eq!(noops, 1);
    ensemble.start(id(1));
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(id(1)), ["seen"]);
    ensemble.check();
}

#[test]
fn nothing_is_chosen_while_the_disks_are_stalled() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    for node in ensemble.nodes.values_mut() {
        node.stalled = true;
    }
    ensemble.propose(leader, "a");
    ensemble.run(Duration::from_millis(100));
    for server in 1..=3 {
        assert!(ensemble.entries(id(server)).is_empty());
    }
    for server in 1..=3 {
        ensemble.unstall(id(server));
    }
    ensemble.run(LONG);
    for server in 1..=3 {
        assert_eq!(ensemble.entries(id(server)), ["a"]);
    }
}

#[test]
fn a_server_that_slept_fetches_what_it_missed() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    let sleeper = id(leader.raw() % 3 + 1);
    ensemble.crash(sleeper);
    for n in 0..500 {
        ensemble.propose(leader, &n.to_string());
        ensemble.run(Duration::from_millis(1));
    }
    ensemble.start(sleeper);
    ensemble.run(LONG);
    assert_eq!(ensemble.entries(sleeper).len(), 500);
    ensemble.check();
}

#[test]
fn reads_anywhere_see_all_that_was_chosen_before() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    ensemble.run(Duration::from_millis(200));
    ensemble.propose(leader, "a");
    ensemble.until("chosen", |ensemble| ensemble.entries(leader) == ["a"]);

    for server in 1..=3 {
        ensemble.feed(id(server), PaxosEvent::Read(ReadId(1)));
        ensemble.feed(id(server), PaxosEvent::Read(ReadId(2)));
        ensemble.until("read", |ensemble| ensemble.nodes[&id(server)].reads.len() == 2);
        assert!(ensemble.nodes[&id(server)].reads.values().all(|ready| *ready));
        assert_eq!(ensemble.entries(id(server)), ["a"]);
    }
}

#[test]
fn an_isolated_leader_serves_no_read_even_under_its_lease() {
    let mut ensemble = Ensemble::of(3);
    let old = ensemble.elect();
    ensemble.run(Duration::from_millis(200));
    ensemble.isolate(old);
    let mut read = 0;
    while ensemble.leader().is_none_or(|leader| leader == old) {
        ensemble.run(Duration::from_millis(5));
        read += 1;
        ensemble.feed(old, PaxosEvent::Read(ReadId(read)));
    }
    let new = ensemble.leader().unwrap();
    ensemble.propose(new, "a");
    ensemble.run(Duration::from_millis(20));
    assert_eq!(ensemble.entries(new), ["a"]);
    ensemble.feed(old, PaxosEvent::Read(ReadId(9999)));
    ensemble.run(LONG);
    let reads = &ensemble.nodes[&old].reads;
    assert_eq!(reads.len() as u64, read + 1, "every read gets a response");
    assert!(reads.values().all(|ready| !ready), "{reads:?}");
}

#[test]
fn followers_forward_entries_and_learn_their_outcome_at_once() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    ensemble.run(Duration::from_millis(220));
    let follower = id(leader.raw() % 3 + 1);
    let before = ensemble.at;
    ensemble.feed(follower, PaxosEvent::Propose(vec![entry("x"), entry("y")]));
    ensemble.until("applied", |ensemble| ensemble.entries(follower) == ["x", "y"]);
    assert!(ensemble.at.since(before) < Duration::from_millis(10), "no heartbeat had to be waited for");
}

#[test]
fn many_entries_share_a_slot_and_slots_share_the_window() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    ensemble.run(Duration::from_millis(200));
    let before = ensemble.status(leader).chosen_upto;
    ensemble.feed(leader, PaxosEvent::Propose((0..100_000).map(|n| entry(&n.to_string())).collect()));
    ensemble.run(LONG);
    let limit = ensemble.options.queue_entries;
    assert_eq!(ensemble.entries(leader).len(), limit, "the queue is bounded");
    let slots = ensemble.status(leader).chosen_upto.since(before);
    assert_eq!(slots, (limit / ensemble.options.batch_entries) as u64);
    ensemble.check();
}

#[test]
fn touches_reach_the_leader_and_are_confirmed() {
    use loggos_coordinator::paxos::event::PaxosAction;
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    ensemble.run(Duration::from_millis(200));
    let follower = id(leader.raw() % 3 + 1);
    for server in [leader, follower] {
        ensemble.feed(server, PaxosEvent::Touches { batch: 1, payload: entry("alive") });
        ensemble.run(Duration::from_millis(200));
        let touched = PaxosAction::Touched { from: server, payload: entry("alive") };
        let heard = ensemble.nodes[&leader].other_actions.iter().filter(|action| **action == touched).count();
        assert_eq!(heard, 1);
        assert!(ensemble.nodes[&server].other_actions.contains(&PaxosAction::TouchesRegistered { batch: 1 }));
    }
    // At once, at any point of a round, because clients wait for it.
    for batch in 2..8 {
        ensemble.feed(follower, PaxosEvent::Touches { batch, payload: entry("alive") });
        ensemble.run(Duration::from_millis(6));
        assert!(
            ensemble.nodes[&follower].other_actions.contains(&PaxosAction::TouchesRegistered { batch }),
            "batch {batch}"
        );
        ensemble.run(Duration::from_millis(3));
    }
}

/// A former leader's session expiries may still be chosen before the new one's `LeaderStart`.
#[test]
fn a_leader_confirms_no_touches_before_its_leader_start_is_chosen() {
    use loggos_coordinator::paxos::event::PaxosAction;
    let mut ensemble = Ensemble::of(3);
    ensemble.lost.insert("Accepted");
    ensemble.until("a server follows a leader", |ensemble| {
        (1..=3).any(|n| ![id(0), id(n)].contains(&ensemble.status(id(n)).leader.leader))
    });
    let follows = |n: &u16| ![id(0), id(*n)].contains(&ensemble.status(id(*n)).leader.leader);
    let follower = id((1..=3).find(follows).unwrap());
    ensemble.feed(follower, PaxosEvent::Touches { batch: 1, payload: entry("alive") });
    ensemble.run(Duration::from_millis(200));
    let registered = PaxosAction::TouchesRegistered { batch: 1 };
    assert!(!ensemble.nodes[&follower].other_actions.contains(&registered));
    ensemble.lost.clear();
    ensemble.run(LONG);
    assert!(ensemble.nodes[&follower].other_actions.contains(&registered));
}

#[test]
fn a_lost_message_of_any_kind_only_delays() {
    let kinds =
        ["CanvassOk", "Prepare", "Promise", "Accept", "Accepted", "Heartbeat", "HeartbeatAck", "Chosen"];
    for kind in kinds {
        let mut ensemble = Ensemble::of(3);
        ensemble.lost.insert(kind);
        ensemble.run(Duration::from_millis(1500));
        ensemble.heal();
        let leader = ensemble.elect();
        ensemble.lost.insert(kind);
        ensemble.propose(leader, "a");
        ensemble.run(Duration::from_millis(200));
        ensemble.heal();
        ensemble.run(LONG);
        let leader = ensemble.elect();
        if ensemble.entries(leader).is_empty() {
            // The leader was lost meanwhile, and its queue with it.
            ensemble.propose(leader, "a");
            ensemble.run(LONG);
        }
        for server in 1..=3 {
            assert_eq!(ensemble.entries(id(server)), ["a"], "{kind}");
        }
        ensemble.check();
    }
}

#[test]
fn a_leader_trusts_no_lease_of_servers_whose_clocks_were_set() {
    let mut ensemble = Ensemble::of(3);
    for node in ensemble.nodes.values_mut() {
        node.clock_ahead = Duration::from_secs(10);
    }
    let leader = ensemble.elect();
    ensemble.run(LONG);
    assert!(ensemble.status(leader).lease_until > Some(ensemble.at.after(Duration::from_secs(10))));
    for (server, node) in &mut ensemble.nodes {
        if *server != leader {
            node.clock_ahead = Duration::from_secs(5);
        }
    }
    ensemble.run(Duration::from_millis(200));
    assert_eq!(ensemble.leader(), Some(leader));
    assert_eq!(ensemble.status(leader).lease_until, Some(Default::default()));
    ensemble.feed(leader, PaxosEvent::Read(ReadId(1)));
    ensemble.run(Duration::from_millis(10));
    assert!(ensemble.nodes[&leader].reads[&ReadId(1)]);
}

#[test]
fn a_leader_that_restarts_is_replaced_without_waiting_for_its_lease() {
    let mut ensemble = Ensemble::of(3);
    let old = ensemble.elect();
    ensemble.run(LONG);
    ensemble.crash(old);
    ensemble.start(old);
    let before = ensemble.at;
    ensemble.until("another leadership", |ensemble| ensemble.leader().is_some());
    assert!(ensemble.at.since(before) < ensemble.options.lease, "{:?}", ensemble.at.since(before));
}

#[test]
fn the_chosen_prefix_survives_the_loss_of_all_power() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    for n in 0..50 {
        ensemble.propose(leader, &n.to_string());
        ensemble.run(Duration::from_millis(3));
    }
    let chosen = ensemble.status(leader).chosen_upto;
    assert!(chosen > Slot::new(50));
    for server in 1..=3 {
        ensemble.crash(id(server));
    }
    for server in 1..=3 {
        ensemble.start(id(server));
    }
    ensemble.run(LONG);
    for server in 1..=3 {
        assert_eq!(ensemble.entries(id(server)).len(), 50);
    }
    ensemble.check();
}

#[test]
fn a_leader_with_late_heartbeats_stays_while_a_majority_votes() {
    let mut ensemble = Ensemble::of(3);
    let leader = ensemble.elect();
    ensemble.lost.insert("HeartbeatAck");
    for _ in 0..10 {
        ensemble.propose(leader, "a");
        ensemble.run(Duration::from_millis(100));
        assert_eq!(ensemble.leader(), Some(leader));
    }
    assert!(ensemble.status(leader).lease_until < Some(ensemble.at), "votes extend no lease");
}

#[test]
fn no_heartbeat_is_acknowledged_before_the_promise_is_durable() {
    let follower = id(3);
    let has_acknowledged = |ensemble: &Ensemble| {
        ensemble.trace.iter().any(|(_, sent)| sent.from == follower && sent.message.name() == "HeartbeatAck")
    };
    let mut ensemble = Ensemble::of(3);
    ensemble.crash(follower);
    let leader = ensemble.elect();
    ensemble.run(LONG);

    ensemble.start(follower);
    ensemble.nodes.get_mut(&follower).expect("a member").stalled = true;
    ensemble.until("it follows", |ensemble| ensemble.nodes[&follower].view.leader == leader);
    ensemble.feed(follower, PaxosEvent::Touches { batch: 1, payload: entry("alive") });
    ensemble.run(ensemble.options.heartbeat * 3);
    assert!(!has_acknowledged(&ensemble));

    ensemble.unstall(follower);
    ensemble.until("it acknowledges", has_acknowledged);
}
