//! How many round trips a write and a read barrier take at each kind of member, in virtual time.

use std::time::Duration;

use loggos_coordinator::paxos::event::{PaxosEvent, PaxosOptions, ReadId};
use loggos_coordinator::paxos::membership::{EnsembleRole, MembershipChange};
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;

use crate::support::hand::{Ensemble, entry, id, member};

const ONE_WAY: Duration = Duration::from_millis(10);
const THREE: [EnsembleRole; 3] = [EnsembleRole::Voter; 3];

/// Members with these roles, of which server 1 leads.
fn led(roles: &[EnsembleRole], options: PaxosOptions) -> Ensemble {
    let members = (1..).zip(roles).map(|(n, role)| member(n, *role)).collect();
    let mut ensemble =
        Ensemble::with(members, PaxosOptions { auto_promote: false, ..options }, PlantedBugs::NONE);
    ensemble.elect_this(id(1));
    ensemble.delay = ONE_WAY;
    ensemble.run(Duration::from_millis(200));
    ensemble.trace.clear();
    ensemble
}

/// Runs until `done`, and returns the whole round trips that this took.
fn round_trips(ensemble: &mut Ensemble, done: impl Fn(&Ensemble) -> bool) -> u128 {
    let before = ensemble.at;
    ensemble.until("a response", done);
    ensemble.at.since(before).as_millis() / (ONE_WAY * 2).as_millis()
}

fn write(ensemble: &mut Ensemble, server: u16) -> u128 {
    let text = format!("{:?}", ensemble.at);
    ensemble.propose(id(server), &text);
    round_trips(ensemble, |ensemble| ensemble.entries(id(server)).contains(&text))
}

fn read(ensemble: &mut Ensemble, server: u16) -> u128 {
    let read = ReadId(ensemble.at.as_micros());
    ensemble.feed(id(server), PaxosEvent::Read(read));
    round_trips(ensemble, |ensemble| ensemble.nodes[&id(server)].reads.get(&read) == Some(&true))
}

/// The round trips of a write and of a read at `server`, each in an idle ensemble.
fn write_and_read(ensemble: &mut Ensemble, server: u16) -> (u128, u128) {
    ensemble.run(ONE_WAY * 10);
    let written = write(ensemble, server);
    ensemble.run(ONE_WAY * 10);
    (written, read(ensemble, server))
}

/// The number of votes that the leader has sent.
fn shared_votes(ensemble: &Ensemble) -> usize {
    ensemble.trace.iter().filter(|(_, sent)| sent.from == id(1) && sent.message.name() == "Accepted").count()
}

#[test]
fn every_one_of_three_voters_takes_one_round_trip() {
    let mut ensemble = led(&THREE, PaxosOptions::default());
    for server in 1..=3 {
        assert_eq!(write_and_read(&mut ensemble, server), (1, 1), "server {server}");
    }

    ensemble.crash(id(3));
    assert_eq!(write_and_read(&mut ensemble, 2), (1, 1));
    ensemble.check();
}

#[test]
fn two_full_voters_beside_a_witness_take_one_round_trip() {
    let mut ensemble =
        led(&[EnsembleRole::Voter, EnsembleRole::Voter, EnsembleRole::Witness], PaxosOptions::default());
    assert_eq!(write_and_read(&mut ensemble, 2), (1, 1));
}

#[test]
fn a_learner_and_a_follower_among_five_voters_wait_for_the_leader() {
    let mut ensemble = led(&[EnsembleRole::Voter; 5], PaxosOptions::default());
    assert_eq!(write_and_read(&mut ensemble, 2), (2, 2));
    assert_eq!(shared_votes(&ensemble), 0);

    // A learner also fetches the value.
    let mut ensemble = led(
        &[EnsembleRole::Voter, EnsembleRole::Voter, EnsembleRole::Voter, EnsembleRole::Learner],
        PaxosOptions::default(),
    );
    assert_eq!(write_and_read(&mut ensemble, 4), (3, 2));
    assert_eq!(shared_votes(&ensemble), 0);
}

#[test]
fn the_round_trips_follow_a_change_of_the_voters() {
    let roles = [
        EnsembleRole::Voter,
        EnsembleRole::Voter,
        EnsembleRole::Voter,
        EnsembleRole::Learner,
        EnsembleRole::Learner,
    ];
    let mut ensemble = led(&roles, PaxosOptions::default());
    let change_to = |ensemble: &mut Ensemble, voters: &[u16]| {
        let change = MembershipChange::Voters(voters.iter().copied().map(id).collect());
        ensemble.feed(id(1), PaxosEvent::Reconfigure { id: Default::default(), change });
        ensemble.until("the change is chosen", |ensemble| {
            let leader = ensemble.nodes[&id(1)].engine.as_ref().expect("it runs");
            leader.configs().latest().1.voters().len() == voters.len()
        });
        assert_eq!(read(ensemble, 2), 2, "five voters govern some of the open slots");
        ensemble.run(Duration::from_secs(2));
    };

    change_to(&mut ensemble, &[1, 2, 3, 4, 5]);
    assert_eq!(write_and_read(&mut ensemble, 2), (2, 2));

    change_to(&mut ensemble, &[1, 2, 5]);
    assert_eq!(write_and_read(&mut ensemble, 5), (1, 1));
    ensemble.check();
}

#[test]
fn a_vote_is_shared_only_with_a_follower_that_waits_for_it() {
    let mut ensemble = led(&THREE, PaxosOptions::default());
    write_and_read(&mut ensemble, 2);
    assert_eq!(shared_votes(&ensemble), 1);

    write_and_read(&mut ensemble, 1);
    ensemble.run(Duration::from_secs(1));
    assert_eq!(shared_votes(&ensemble), 1);
}

#[test]
fn a_follower_does_not_count_a_vote_that_is_not_durable() {
    for stalled in [1, 2] {
        let mut ensemble = led(&THREE, PaxosOptions::default());
        ensemble.crash(id(3));
        ensemble.nodes.get_mut(&id(stalled)).expect("a member").stalled = true;
        ensemble.propose(id(2), "a");
        ensemble.run(ONE_WAY * 10);
        assert!(ensemble.entries(id(2)).is_empty());

        ensemble.unstall(id(stalled));
        ensemble.until("applied", |ensemble| ensemble.entries(id(2)) == ["a"]);
    }
}

#[test]
fn a_write_that_only_a_follower_has_applied_is_read_everywhere() {
    for reader in [1, 3] {
        let mut ensemble = led(&THREE, PaxosOptions::default());
        write(&mut ensemble, 2);
        assert!(ensemble.entries(id(reader)).is_empty());

        // The leader hears no vote, but its rounds are acknowledged.
        ensemble.lost.insert("Accepted");
        ensemble.feed(id(reader), PaxosEvent::Read(ReadId(1)));
        ensemble.run(ONE_WAY * 10);
        assert!(ensemble.nodes[&id(reader)].reads.is_empty());

        let lag = |ensemble: &Ensemble| {
            ensemble.nodes[&id(1)].engine.as_ref().expect("it runs").lag_behind_followers(ensemble.at)
        };
        assert!(lag(&ensemble) >= ONE_WAY * 10);

        ensemble.heal();
        ensemble.until("read", |ensemble| ensemble.nodes[&id(reader)].reads.get(&ReadId(1)) == Some(&true));
        assert_eq!(ensemble.entries(id(reader)).len(), 1);
        assert_eq!(lag(&ensemble), Duration::ZERO);
    }
}

#[test]
fn a_write_that_only_a_follower_has_applied_survives_that_follower() {
    let mut ensemble = led(&THREE, PaxosOptions::default());
    ensemble.isolate(id(3));
    write(&mut ensemble, 2);
    assert!(ensemble.entries(id(1)).is_empty());

    ensemble.crash(id(1));
    ensemble.crash(id(2));
    ensemble.run(ONE_WAY * 10);
    ensemble.heal();
    ensemble.start(id(1));
    ensemble.until("recovered", |ensemble| ensemble.entries(id(3)).len() == 1);
    ensemble.check();
}

/// The successor of a silent leader deducts a lease from the sessions of that leader's process, which may be
/// connected to a follower.
#[test]
fn a_majority_that_confirms_a_read_elects_no_successor_for_a_lease() {
    let mut ensemble = led(&THREE, PaxosOptions::default());
    let ballot = ensemble.status(id(1)).promised;
    ensemble.lost.insert("Heartbeat");
    ensemble.run(Duration::from_millis(200));

    let began = ensemble.at;
    assert_eq!(read(&mut ensemble, 2), 1);
    ensemble.isolate(id(1));
    ensemble.until("a promise to a successor", |ensemble| ensemble.status(id(2)).promised > ballot);

    assert!(ensemble.at.since(began) >= ensemble.options.lease);
}

/// One slot further, a membership that the leader has not applied could elect its successor.
#[test]
fn the_first_open_slot_of_a_follower_stays_within_alpha_of_the_leader() {
    let mut ensemble =
        led(&THREE, PaxosOptions { alpha: 4, window: 4, batch_entries: 1, ..PaxosOptions::default() });
    ensemble.feed(id(2), PaxosEvent::Propose(vec![entry("a"); 10]));
    ensemble.run(ONE_WAY);
    ensemble.blocked.extend([(id(2), id(1)), (id(3), id(1))]);
    ensemble.run(ONE_WAY * 10);

    let first_open = ensemble.status(id(2)).chosen_upto.next();
    assert_eq!(first_open.since(ensemble.status(id(1)).chosen_upto), 4);
}
