//! `PaxosEvent::Reconfigure`: membership changes.

use super::fixture::*;

fn join() -> PaxosEvent {
    PaxosEvent::Reconfigure {
        id: MembershipChangeId(1),
        change: MembershipChange::Join { member: member(0, EnsembleRole::Voter) },
    }
}

fn outcome_action(outcome: Result<(), ChangeError>) -> [PaxosAction; 1] {
    [PaxosAction::Reconfigured { id: MembershipChangeId(1), outcome }]
}

#[test]
fn a_leader_proposes_one_change_at_a_time() {
    let mut server = Server::leader();
    let config =
        EnsembleConfig::founding([config(3).members, vec![member(4, EnsembleRole::Learner)]].concat());
    assert_eq!(server.step(join()), proposal(SlotValue::Config { config: config.into(), time: WALL }));
    assert_eq!(server.step(join()), outcome_action(Err(ChangeError::InProgress)));
}

#[test]
fn a_change_without_effect_succeeds_at_once() {
    let mut server = Server::leader();
    let change = MembershipChange::Voters(config(3).voters());
    assert_eq!(
        server.step(PaxosEvent::Reconfigure { id: MembershipChangeId(1), change }),
        outcome_action(Ok(()))
    );
}

#[test]
fn a_change_needs_a_live_majority() {
    let mut server = Server::new_leader();
    assert_eq!(server.step(join()), outcome_action(Err(ChangeError::NoQuorum)));
}

#[test]
fn a_follower_names_the_leader() {
    let mut server = Server::follower();
    assert_eq!(server.step(join()), outcome_action(Err(ChangeError::NotLeader { leader: id(2) })));
}
