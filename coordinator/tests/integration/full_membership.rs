//! Servers that join a full membership, on a scripted network.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use loggos_coordinator::paxos::event::{ChangeError, PaxosEvent};
use loggos_coordinator::paxos::membership::{EnsembleMember, EnsembleRole, MEMBERS_LIMIT, MembershipChange};
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;
use loggos_coordinator::paxos::spare_eviction::SILENCE_MIN;

use crate::membership::{change, manual};
use crate::support::hand::{Ensemble, id, member};

const SECOND: Duration = Duration::from_secs(1);

/// A full membership in which server 1 leads. All servers but the `running` ones are dead.
fn full_with(voters: u16, running: &[u16]) -> Ensemble {
    let role = |number| if number <= voters { EnsembleRole::Voter } else { EnsembleRole::Learner };
    let members = (1..=MEMBERS_LIMIT as u16).map(|number| member(number, role(number))).collect();
    let mut ensemble = Ensemble::with(members, manual(), PlantedBugs::NONE);
    for server in (1..=MEMBERS_LIMIT as u16).filter(|server| !running.contains(server)) {
        ensemble.crash(id(server));
    }

    ensemble.elect_this(id(1));
    ensemble.run(SECOND);
    ensemble
}

/// Requests the admission of `host`, and returns the members that have made room.
fn join(ensemble: &mut Ensemble, request: u64, host: u16) -> Result<Vec<u16>, ChangeError> {
    let leader = ensemble.elect();
    let before = ensemble.status(leader).config;
    let member = EnsembleMember { token: host.into(), ..member(host, EnsembleRole::Learner) };
    change(ensemble, request, MembershipChange::Join { member })?;

    let after = ensemble.status(leader).config;
    let gone = before.members.iter().map(|member| member.id).filter(|server| after.has_removed(*server));
    Ok(gone.inspect(|server| assert!(after.has_replaced(*server))).map(|server| server.raw()).collect())
}

#[test]
fn spares_make_room_in_the_order_of_their_silence_and_a_voter_never_does() {
    let mut ensemble = full_with(3, &[1, 2, 4, 5]);
    ensemble.crash(id(5));
    assert_eq!(join(&mut ensemble, 1, 65), Err(ChangeError::Full), "they may only be restarting");

    ensemble.run(SILENCE_MIN);
    assert_eq!(join(&mut ensemble, 2, 65), Ok(vec![6]), "3 votes, 4 runs, and 5 was heard later");
    assert_eq!(join(&mut ensemble, 3, 65), Ok(vec![]), "a repeated request");
    assert_eq!(join(&mut ensemble, 4, 66), Ok(vec![7]));
    ensemble.check();
}

#[test]
fn a_new_leader_listens_first_and_then_goes_on_with_the_count() {
    let mut ensemble = full_with(3, &[1, 2, 3, 10]);

    // Spare 10 has returned since this report.
    let hour = 3600 * SECOND;
    let silences = [(id(10), 3 * hour), (id(40), 2 * hour), (id(20), hour)].into();
    let ballot = ensemble.nodes[&id(1)].view.ballot;
    ensemble.blocked.insert((id(10), id(2)));
    ensemble.feed(id(2), PaxosEvent::Silences { ballot, silences });
    ensemble.elect_this(id(2));
    ensemble.run(2 * SECOND);
    assert_eq!(join(&mut ensemble, 1, 65), Err(ChangeError::Full));

    ensemble.heal();
    ensemble.run(SILENCE_MIN);
    assert_eq!(join(&mut ensemble, 2, 65), Ok(vec![40]));
}

#[test]
fn a_leader_does_not_take_its_own_pause_for_the_silence_of_its_spares() {
    let mut ensemble = full_with(1, &[1, 2]);
    ensemble.run(SILENCE_MIN);

    ensemble.isolate(id(1));
    ensemble.run(SECOND / 10);
    ensemble.nodes.get_mut(&id(1)).unwrap().clock_ahead += 6 * SILENCE_MIN;
    ensemble.run(SECOND);
    assert_eq!(join(&mut ensemble, 1, 65), Err(ChangeError::Full));
}
