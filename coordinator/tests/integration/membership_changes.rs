//! What an operator may rely on after a change of the voters, on a scripted network.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use loggos_coordinator::paxos::event::{PaxosEvent, PaxosOptions};
use loggos_coordinator::paxos::membership::MembershipChange;
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;

use crate::membership::{change, full, join, manual, voters};
use crate::support::hand::{Ensemble, id};

const SECOND: Duration = Duration::from_secs(1);

fn amend(add: &[u16], remove: &[u16]) -> MembershipChange {
    MembershipChange::Amend {
        add: add.iter().copied().map(id).collect(),
        remove: remove.iter().copied().map(id).collect(),
    }
}

/// Three voters, of which the first leads.
fn three(options: PaxosOptions) -> Ensemble {
    let mut ensemble = Ensemble::with(full(3), options, PlantedBugs::NONE);
    ensemble.peers_only = true;
    ensemble.elect_this(id(1));
    ensemble.run(SECOND);
    ensemble
}

#[test]
fn a_difference_keeps_the_voters_that_it_does_not_name() {
    let mut ensemble = three(manual());
    for host in 4..=7 {
        join(&mut ensemble, host.into(), host);
    }
    ensemble.run(SECOND);

    change(&mut ensemble, 10, amend(&[4, 5], &[])).unwrap();
    change(&mut ensemble, 11, amend(&[6, 7], &[])).unwrap();
    assert_eq!(voters(&ensemble, id(1)), [1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn the_new_voters_need_no_former_one_once_a_change_is_done() {
    let mut ensemble = three(manual());
    change(&mut ensemble, 1, amend(&[], &[1, 2])).unwrap();

    (1..=3).for_each(|server| ensemble.crash(id(server)));
    ensemble.run(SECOND);
    ensemble.start(id(3));
    assert_eq!(ensemble.elect(), id(3));
}

#[test]
fn a_voter_that_missed_a_replacement_makes_a_majority_with_the_new_voter() {
    let mut ensemble = three(manual());
    ensemble.crash(id(3));
    join(&mut ensemble, 1, 4);
    ensemble.run(SECOND);
    change(&mut ensemble, 2, amend(&[4], &[2])).unwrap();

    ensemble.crash(id(1));
    ensemble.crash(id(2));
    ensemble.run(SECOND);
    ensemble.start(id(3));
    ensemble.elect();
    ensemble.check();
}

#[test]
fn a_dead_voter_is_replaced_although_every_leadership_is_short() {
    let mut ensemble = three(PaxosOptions { replace_after: 5 * SECOND, ..PaxosOptions::default() });
    join(&mut ensemble, 1, 4);
    ensemble.crash(id(3));

    for (leader, successor) in [(1, 2), (2, 1)] {
        ensemble.run(2 * SECOND);
        let node = &ensemble.nodes[&id(leader)];
        let report = PaxosEvent::Silences {
            ballot: node.view.ballot,
            silences: node.engine.as_ref().unwrap().silences(),
        };
        ensemble.feed(id(successor), report);
        ensemble.elect_this(id(successor));
    }
    assert_eq!(voters(&ensemble, id(1)), [1, 2, 3]);

    ensemble.run(2 * SECOND);
    assert_eq!(voters(&ensemble, id(1)), [1, 2, 4]);
}

#[test]
fn an_outdated_report_costs_no_live_voter_its_vote() {
    let mut ensemble = three(PaxosOptions::default());
    join(&mut ensemble, 1, 4);
    let ballot = ensemble.nodes[&id(1)].view.ballot;
    ensemble.feed(id(2), PaxosEvent::Silences { ballot, silences: [(id(3), Duration::MAX)].into() });

    ensemble.blocked.insert((id(3), id(2)));
    ensemble.elect_this(id(2));
    ensemble.run(SECOND / 5);
    ensemble.heal();
    ensemble.run(SECOND);
    assert_eq!(voters(&ensemble, id(2)), [1, 2, 3]);
}
