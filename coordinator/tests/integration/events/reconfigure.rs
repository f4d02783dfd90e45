//! `Event::Reconfigure`: membership changes.

use super::fixture::*;

fn join() -> Event {
    Event::Reconfigure { id: RequestId(1), change: Change::Join { member: member(0, Role::Voter) } }
}

fn outcome_action(outcome: Result<(), ChangeError>) -> [Action; 1] {
    [Action::Reconfigured { id: RequestId(1), outcome }]
}

#[test]
fn a_leader_proposes_one_change_at_a_time() {
    let mut server = Server::leader();
    let config = Config::founding([config(3).members, vec![member(4, Role::Learner)]].concat());
    assert_eq!(server.step(join()), proposal(Value::Config { config: config.into(), time: WALL }));
    assert_eq!(server.step(join()), outcome_action(Err(ChangeError::InProgress)));
}

#[test]
fn a_change_without_effect_succeeds_at_once() {
    let mut server = Server::leader();
    let change = Change::Voters(config(3).voters());
    assert_eq!(server.step(Event::Reconfigure { id: RequestId(1), change }), outcome_action(Ok(())));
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
