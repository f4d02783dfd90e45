//! Tests of a single replica, change by change; N replicas together are in `tests/cluster_sim`.

use super::*;
use crate::partition::failure_detector::{FailingFollowers, FollowerProgress};

const ME: BrokerId = BrokerId::new(1);
const TWO: BrokerId = BrokerId::new(2);
const THREE: BrokerId = BrokerId::new(3);
const BROKER_EPOCH: BrokerEpoch = BrokerEpoch::new(7);
const AT: Moment = Moment::new(1000);

fn role(leader: i32, epoch: i32, isr: &[i32], version: i32) -> ReplicaRole {
    let isr: BTreeSet<BrokerId> = isr.iter().copied().map(BrokerId::new).collect();
    let replicas = [1, 2, 3].map(BrokerId::new).to_vec();
    ReplicaRole {
        leader: BrokerId::new(leader),
        leader_epoch: LeaderEpoch::new(epoch),
        isr,
        elr: Elr::NONE,
        successor: None,
        unclean_epoch: None,
        replicas,
        replication_factor: 3,
        version,
    }
}

fn replica(flushed: i64, end: i64) -> ReplicationState {
    ReplicationState::new(ME, Offset::new(flushed), Offset::new(end))
}

fn fetched(replica: &mut ReplicationState, broker: BrokerId, end: i64, at: i64) -> i64 {
    replica.fetched(
        FollowerPosition { broker, broker_epoch: BROKER_EPOCH, end: Offset::new(end) },
        Moment::new(at),
    );
    replica.high_watermark().raw()
}

fn broker_epochs(_: BrokerId) -> Option<BrokerEpoch> {
    Some(BROKER_EPOCH)
}

#[test]
fn alone_everything_flushed_is_seen_and_nothing_else() {
    let mut replica = replica(5, 5);
    assert!(replica.set_role(role(1, 0, &[1], 0), AT));
    assert_eq!(replica.high_watermark(), Offset::new(5));
    assert!(replica.knows_high_watermark());
    replica.appended(Offset::new(9), AT);
    assert_eq!(replica.high_watermark(), Offset::new(5));
    replica.flushed(Offset::new(7));
    assert_eq!(replica.high_watermark(), Offset::new(7));
    replica.set_policy(CommitPolicy { exposes_appended: true, min_in_sync: 1 });
    assert_eq!(replica.high_watermark(), Offset::new(9));
    replica.set_policy(CommitPolicy { exposes_appended: true, min_in_sync: 2 });
    replica.appended(Offset::new(12), AT);
    let held = CommitProgress {
        high_watermark: Offset::new(9),
        flushed_end: Offset::new(7),
        released_end: Offset::new(9),
        enough: false,
        is_resigning: false,
    };
    assert_eq!(replica.progress(), held, "below the minimum nothing is committed");
}

#[test]
fn a_flush_that_overtakes_its_append_is_committed_by_that_append() {
    let mut replica = replica(5, 5);
    replica.set_role(role(1, 0, &[1], 0), AT);

    replica.flushed(Offset::new(9));
    assert_eq!(replica.high_watermark(), Offset::new(5));

    for end in [7, 9].map(Offset::new) {
        replica.appended(end, AT);
        assert_eq!(replica.high_watermark(), end);
    }
}

#[test]
fn replicas_that_are_being_added_raise_the_minimum_only_once_the_reassignment_is_complete() {
    let mut replica = replica(5, 5);
    replica.set_policy(CommitPolicy { exposes_appended: false, min_in_sync: 2 });

    replica.set_role(ReplicaRole { replication_factor: 1, ..role(1, 0, &[1], 0) }, AT);
    assert!(replica.progress().enough);

    replica.set_role(role(1, 0, &[1], 1), AT);
    assert!(!replica.progress().enough);
}

/// The leader of three replicas, of which two must be in sync, after both followers have lagged at offset 10.
fn without_followers() -> ReplicationState {
    let mut replica = replica(10, 10);
    replica.set_policy(CommitPolicy { exposes_appended: false, min_in_sync: 2 });
    replica.set_role(role(1, 3, &[1, 2, 3], 0), AT);
    fetched(&mut replica, TWO, 10, 1000);
    fetched(&mut replica, THREE, 10, 1000);
    replica.appended(Offset::new(12), AT);
    replica.flushed(Offset::new(12));
    let change = replica
        .isr_change(Moment::new(1600), 500, &FailingFollowers::default(), broker_epochs)
        .expect("both lag");
    assert_eq!(change.elr, Elr { replicas: vec![TWO, THREE], high_watermark: Some(Offset::new(10)) });
    replica.set_role(ReplicaRole { elr: change.elr, ..role(1, 3, &[1], 1) }, AT);
    replica
}

#[test]
fn the_high_watermark_waits_for_eligible_replicas_whatever_the_minimum_becomes() {
    let mut replica = without_followers();
    replica.set_policy(CommitPolicy::default());
    assert_eq!(replica.high_watermark(), Offset::new(10));
    assert_eq!(
        replica.isr_change(AT, 500, &FailingFollowers::default(), broker_epochs).map(|change| change.elr),
        Some(Elr::NONE)
    );
    replica.set_role(role(1, 3, &[1], 2), AT);
    assert_eq!(replica.high_watermark(), Offset::new(12));
}

/// The default `replica.lag.time.max.ms`.
const LAG_MS: i64 = 30_000;

/// The result of failure detection for a broker with two followers, of which `followers` make no progress.
fn silent(followers: &[BrokerId]) -> FailingFollowers {
    let silent: BTreeSet<BrokerId> = followers.iter().copied().collect();
    let are_all_silent = silent.len() == 2;
    FailingFollowers { barred: silent.clone(), silent, are_all_silent, stall_max_ms: None }
}

/// A leader that has flushed offset 12. Its followers have offset 10, and the brokers in `isr` are in sync.
fn ahead_of_followers(isr: &[i32], min_in_sync: usize) -> ReplicationState {
    let mut replica = replica(10, 10);
    replica.set_policy(CommitPolicy { exposes_appended: false, min_in_sync });
    replica.set_role(role(1, 3, isr, 0), AT);
    fetched(&mut replica, TWO, 10, 1000);
    fetched(&mut replica, THREE, 10, 1000);
    replica.appended(Offset::new(12), AT);
    replica.flushed(Offset::new(12));
    replica
}

/// The leader and the ISR that are proposed.
fn proposed(
    replica: &mut ReplicationState,
    verdicts: &FailingFollowers,
) -> Option<(BrokerId, Vec<BrokerId>)> {
    let change = replica.isr_change(AT, LAG_MS, verdicts, broker_epochs)?;
    Some((change.leader, change.isr.into_iter().collect()))
}

/// Lets `step_ms` pass for the followers that lack records, and returns the progress of broker 3.
fn survey(replica: &mut ReplicationState, step_ms: i64) -> FollowerProgress {
    let mut found = BTreeMap::new();
    replica.survey(step_ms, LAG_MS, |follower, copying| {
        found.insert(follower, copying);
    });
    found[&THREE]
}

#[test]
fn a_silent_follower_leaves_and_stays_out_only_where_enough_replicas_remain() {
    let change = |isr: &[i32], min| proposed(&mut ahead_of_followers(isr, min), &silent(&[THREE]));
    assert_eq!(change(&[1, 2, 3], 2), Some((ME, vec![ME, TWO])));
    assert_eq!(change(&[1, 2, 3], 3), None);
    assert_eq!(change(&[1, 3], 2), Some((ME, vec![ME, TWO])), "another one joins instead");

    assert_eq!(change(&[1, 2], 2), None, "it has all that is committed, and stays out");
    assert_eq!(change(&[1, 2], 3), Some((ME, vec![ME, TWO, THREE])));
}

#[test]
fn a_stall_ends_with_any_advance_and_is_owed_for_a_while_outside_the_isr() {
    let mut replica = ahead_of_followers(&[1, 2, 3], 2);
    assert!(survey(&mut replica, 500).has_advanced, "its first fetch");
    fetched(&mut replica, THREE, 10, 1000);
    assert_eq!(survey(&mut replica, 6_000).stalled_ms, Some(6_000), "a repeated request");
    fetched(&mut replica, THREE, 11, 1000);
    assert_eq!(survey(&mut replica, 500).stalled_ms, None);

    let verdicts = FailingFollowers { stall_max_ms: Some(6_000), ..FailingFollowers::default() };
    fetched(&mut replica, TWO, 12, 1000);
    survey(&mut replica, 6_000);
    assert_eq!(proposed(&mut replica, &verdicts), None);
    survey(&mut replica, 1);
    assert_eq!(proposed(&mut replica, &verdicts), Some((ME, vec![ME, TWO])));

    replica.set_role(role(1, 3, &[1, 2], 1), AT);
    assert_eq!([LAG_MS, 1].map(|step_ms| survey(&mut replica, step_ms).owes_records), [true, false]);
}

#[test]
fn a_leader_whose_followers_are_all_silent_stays_and_keeps_them_in_sync() {
    for min_in_sync in 1..=3 {
        assert_eq!(proposed(&mut ahead_of_followers(&[1, 2, 3], min_in_sync), &silent(&[TWO, THREE])), None);
    }
}

#[test]
fn a_former_leader_remembers_what_it_acknowledged_alone() {
    let mut replica = ahead_of_followers(&[1, 2, 3], 2);
    assert_eq!(replica.leader_ack(Offset::new(12)), AcksOnePolicy::Alone);

    replica.set_role(role(3, 4, &[3], 1), AT);
    assert_eq!(replica.acknowledged_alone(), Offset::new(12));
    replica.truncated(Offset::new(11));
    assert_eq!(replica.acknowledged_alone(), Offset::new(11));
}

#[test]
fn acks_one_waits_only_while_the_isr_has_followers_and_all_are_silent() {
    let ack = |isr: &[i32], silent: &[BrokerId]| {
        let mut replica = ahead_of_followers(isr, 1);
        replica.set_silent(&silent.iter().copied().collect());
        replica.leader_ack(Offset::new(12))
    };
    assert_eq!(ack(&[1, 2, 3], &[TWO, THREE]), AcksOnePolicy::Delayed);
    assert_eq!(ack(&[1, 2], &[TWO]), AcksOnePolicy::Delayed);
    assert_eq!(ack(&[1, 2, 3], &[TWO]), AcksOnePolicy::Alone);
    assert_eq!(ack(&[1], &[TWO, THREE]), AcksOnePolicy::Alone);
}

#[test]
fn acks_one_waits_only_with_three_replicas_of_which_a_move_may_add_one() {
    let of_two = |replicas: &[BrokerId]| ReplicaRole {
        replicas: replicas.to_vec(),
        replication_factor: 2,
        ..role(1, 3, &[1, 2], 1)
    };
    let mut replica = ahead_of_followers(&[1, 2], 2);
    replica.set_silent(&BTreeSet::from([TWO]));

    assert!(replica.set_role(of_two(&[ME, TWO]), AT));
    assert_eq!(replica.leader_ack(Offset::new(11)), AcksOnePolicy::Alone);

    assert!(replica.set_role(of_two(&[ME, TWO, THREE]), AT));
    assert_eq!(replica.leader_ack(Offset::new(12)), AcksOnePolicy::Delayed);

    // The reassignment that added the third replica is cancelled.
    assert!(replica.set_role(of_two(&[ME, TWO]), AT));
    replica.release_delayed();
    assert_eq!(replica.progress().released_end, Offset::new(12));
}

#[test]
fn a_delayed_batch_is_released_by_a_follower_that_is_heard_or_has_left_but_not_to_a_successor() {
    let released_after = |change: &dyn Fn(&mut ReplicationState)| {
        let mut replica = ahead_of_followers(&[1, 2], 2);
        replica.set_silent(&BTreeSet::from([TWO]));
        assert_eq!(replica.leader_ack(Offset::new(12)), AcksOnePolicy::Delayed);

        change(&mut replica);
        replica.release_delayed();
        (replica.progress().released_end.raw(), replica.acknowledged_alone().raw())
    };
    let hear = |replica: &mut ReplicationState| replica.set_silent(&BTreeSet::new());
    let hear_after = |role: ReplicaRole| {
        move |replica: &mut ReplicationState| {
            replica.set_role(role.clone(), AT);
            hear(replica);
        }
    };

    assert_eq!(released_after(&|_| {}), (10, 0));
    assert_eq!(released_after(&hear), (12, 12));
    assert_eq!(released_after(&|replica| assert!(replica.set_role(role(1, 3, &[1], 1), AT))), (12, 12));
    assert_eq!(released_after(&|replica| assert_eq!(fetched(replica, TWO, 12, 1000), 12)), (12, 0));

    assert_eq!(
        released_after(&hear_after(ReplicaRole { successor: Some(TWO), ..role(1, 4, &[1, 2], 1) })),
        (10, 0)
    );
    assert_eq!(released_after(&hear_after(role(2, 4, &[2], 1))), (10, 0));
}

/// A leader that has acknowledged offset 12 with `acks=1` when a handover to broker 2 is announced. Its
/// followers have only offset 10.
fn handing_over(isr: &[i32], min_in_sync: usize) -> ReplicationState {
    let mut replica = replica(10, 10);
    replica.set_policy(CommitPolicy { exposes_appended: false, min_in_sync });
    replica.set_role(role(1, 3, isr, 0), AT);
    for follower in &isr[1..] {
        fetched(&mut replica, BrokerId::new(*follower), 10, 1000);
    }
    replica.appended(Offset::new(12), AT);
    replica.flushed(Offset::new(12));
    assert_eq!(replica.leader_ack(Offset::new(12)), AcksOnePolicy::Alone);

    replica.set_role(ReplicaRole { successor: Some(TWO), ..role(1, 4, isr, 1) }, AT);
    replica
}

#[test]
fn a_successor_is_elected_once_it_has_what_was_acknowledged_alone_even_if_nothing_commits() {
    for mut replica in [handing_over(&[1, 2, 3], 2), handing_over(&[1, 2], 3)] {
        replica.appended(Offset::new(15), AT);
        assert_eq!(replica.leader_ack(Offset::new(15)), AcksOnePolicy::Committed);
        fetched(&mut replica, TWO, 11, 1100);
        assert_eq!(
            replica.isr_change(Moment::new(1100), 500, &FailingFollowers::default(), broker_epochs),
            None
        );

        assert_eq!(fetched(&mut replica, TWO, 12, 1200), 10);
        let change = replica
            .isr_change(Moment::new(1200), 500, &FailingFollowers::default(), broker_epochs)
            .expect("it has caught up");
        assert_eq!((change.leader, &change.isr), (TWO, &replica.role().isr));
    }
}

#[test]
fn a_handover_waits_for_acknowledgements_for_a_time_that_begins_when_its_successor_is_ready() {
    let proposed_leader = |replica: &mut ReplicationState, at: i64| {
        let change =
            replica.isr_change(Moment::new(at), i64::MAX, &FailingFollowers::default(), broker_epochs);
        change.map(|change| change.leader)
    };

    let mut replica = handing_over(&[1, 2], 1);
    replica.set_awaits_acknowledgements(true);
    assert_eq!(proposed_leader(&mut replica, 1000), None);
    assert_eq!(replica.ready_successor(), None);

    fetched(&mut replica, TWO, 12, 9000);
    assert_eq!(replica.ready_successor(), Some(TWO));
    assert_eq!(proposed_leader(&mut replica, 9000), None);

    let mut acknowledged = replica.clone();
    acknowledged.set_awaits_acknowledgements(false);
    assert_eq!(proposed_leader(&mut acknowledged, 9001), Some(TWO));

    assert_eq!(proposed_leader(&mut replica, 9000 + ACKNOWLEDGEMENT_WAIT_MS - 1), None);
    assert_eq!(proposed_leader(&mut replica, 9000 + ACKNOWLEDGEMENT_WAIT_MS), Some(TWO));
}

#[test]
fn a_successor_that_lags_leaves_the_isr_and_is_not_elected() {
    let mut replica = handing_over(&[1, 2], 1);
    let change = replica
        .isr_change(Moment::new(1600), 500, &FailingFollowers::default(), broker_epochs)
        .expect("it lags");
    assert_eq!((change.leader, change.isr), (ME, BTreeSet::from([ME])));

    replica.set_role(role(1, 4, &[1], 2), AT);
    assert_eq!(replica.leader_ack(Offset::new(12)), AcksOnePolicy::Alone);
}

#[test]
fn a_successor_needs_the_inherited_records_too() {
    let mut replica = replica(12, 12);
    replica.set_role(ReplicaRole { successor: Some(TWO), ..role(1, 4, &[1, 2, 3], 1) }, AT);
    fetched(&mut replica, TWO, 10, 1000);
    assert!(!replica.is_caught_up(TWO));
    fetched(&mut replica, TWO, 12, 1000);
    assert!(replica.is_caught_up(TWO));
}

#[test]
fn a_restarted_leader_yields_to_a_longer_log_until_a_candidate_has_followed_it() {
    let restarted = || {
        let mut replica = replica(10, 10);
        replica.set_role(role(1, 3, &[1, 2], 0), AT);
        replica
    };
    let longer = |broker| FollowerPosition { broker, broker_epoch: BROKER_EPOCH, end: Offset::new(12) };
    let mut replica = restarted();
    assert!(replica.awaits_comparison());
    assert!(replica.yields_to(longer(THREE)));
    assert_eq!(replica.pending_change(), None, "it may lack committed records, so it only waits");
    assert!(replica.yields_to(longer(TWO)));
    assert_eq!(replica.pending_change().map(|change| (change.leader, change.isr.len())), Some((TWO, 1)));
    let mut replica = restarted();
    fetched(&mut replica, TWO, 8, 1000);
    assert!(!replica.awaits_comparison() && !replica.yields_to(longer(TWO)));
}

#[test]
fn an_empty_log_is_compared_unless_it_is_the_first_or_the_only_one() {
    let leading = |epoch, isr: &[i32]| {
        let mut replica = replica(0, 0);
        replica.set_role(role(1, epoch, isr, 0), AT);
        replica
    };
    assert!(!leading(0, &[1, 2]).awaits_comparison());

    let mut restored = leading(3, &[1, 2]);
    assert!(restored.awaits_comparison() && !restored.knows_high_watermark());
    fetched(&mut restored, TWO, 0, 1000);
    assert!(!restored.awaits_comparison() && restored.knows_high_watermark());

    let mut alone = leading(3, &[1]);
    assert!(!alone.awaits_comparison());
    alone.set_role(role(1, 4, &[1, 2], 1), AT);
    assert!(!alone.awaits_comparison(), "a replica that joins has copied this log");
}

#[test]
fn an_empty_log_records_no_high_watermark_before_its_comparison() {
    let mut replica = replica(0, 0);
    replica.set_policy(CommitPolicy { exposes_appended: false, min_in_sync: 2 });
    replica.set_role(role(1, 3, &[1, 2], 0), AT);
    let alone = |broker| (broker == ME).then_some(BROKER_EPOCH);

    let elr = replica
        .isr_change(AT, 500, &FailingFollowers::default(), alone)
        .expect("the other replica is dead")
        .elr;
    assert_eq!(elr, Elr { replicas: vec![TWO], high_watermark: None });
    replica.set_role(ReplicaRole { elr, ..role(1, 3, &[1], 1) }, AT);
    assert!(replica.awaits_comparison());

    let later = Moment::new(9000);
    let elr =
        replica.isr_change(later, 500, &FailingFollowers::default(), alone).expect("the wait is bounded").elr;
    replica.set_role(ReplicaRole { elr, ..role(1, 3, &[1], 2) }, later);
    assert!(!replica.awaits_comparison());
}

#[test]
fn a_restarted_leader_waits_for_an_eligible_replica_before_another_one_joins() {
    let mut replica = replica(10, 10);
    replica.set_policy(CommitPolicy { exposes_appended: false, min_in_sync: 2 });
    replica.set_role(
        ReplicaRole { elr: Elr { replicas: vec![TWO], high_watermark: None }, ..role(1, 3, &[1], 0) },
        AT,
    );
    fetched(&mut replica, THREE, 10, 1100);
    assert_eq!(replica.isr_change(Moment::new(1100), 500, &FailingFollowers::default(), broker_epochs), None);
    fetched(&mut replica, THREE, 10, 6001);
    let change = replica
        .isr_change(Moment::new(6001), 500, &FailingFollowers::default(), broker_epochs)
        .expect("the wait is bounded");
    assert_eq!(change.isr, BTreeSet::from([ME, THREE]));
}

#[test]
fn a_lone_successor_serves_what_may_have_been_acknowledged() {
    let elected = |high_watermark| {
        let mut replica = replica(12, 12);
        replica.set_policy(CommitPolicy { exposes_appended: false, min_in_sync: 2 });
        replica.set_role(
            ReplicaRole { elr: Elr { replicas: vec![TWO], high_watermark }, ..role(1, 4, &[1], 5) },
            AT,
        );
        replica
    };
    let alone = |broker| (broker == ME).then_some(BROKER_EPOCH);
    let later = Moment::new(9000);
    let mut knows = elected(Some(Offset::new(10)));
    assert_eq!((knows.high_watermark(), knows.knows_high_watermark()), (Offset::new(10), true));
    assert_eq!(knows.isr_change(later, 500, &FailingFollowers::default(), alone), None);
    let mut unsure = elected(None);
    assert_eq!((unsure.high_watermark(), unsure.knows_high_watermark()), (Offset::ZERO, false));
    assert_eq!(unsure.isr_change(AT, 500, &FailingFollowers::default(), alone), None);
    assert_eq!(
        unsure.isr_change(later, 500, &FailingFollowers::default(), alone).map(|change| change.elr),
        Some(Elr::NONE)
    );
    unsure.set_role(role(1, 4, &[1], 6), later);
    assert_eq!(unsure.high_watermark(), Offset::new(12));
}

#[test]
fn the_slowest_replica_in_sync_decides() {
    let mut replica = replica(10, 10);
    replica.set_role(role(1, 3, &[1, 2, 3], 4), AT);
    assert!(!replica.knows_high_watermark());
    assert_eq!(fetched(&mut replica, TWO, 8, 1000), 0);
    assert_eq!(fetched(&mut replica, THREE, 6, 1000), 6);
    replica.set_role(role(1, 3, &[1, 2], 5), AT);
    assert_eq!(replica.high_watermark(), Offset::new(8));
    assert!(!replica.set_role(role(2, 2, &[2], 6), AT), "an older epoch is ignored");
    assert!(!replica.set_role(role(1, 3, &[1], 4), AT), "an older state is ignored");
    assert_eq!(fetched(&mut replica, BrokerId::new(9), 99, 1000), 8, "not a replica");
}

#[test]
fn a_follower_sees_what_it_has_flushed_itself() {
    let mut replica = replica(4, 9);
    replica.set_role(role(2, 1, &[1, 2], 1), AT);
    replica.follow_high_watermark(Offset::new(8));
    assert_eq!(replica.high_watermark(), Offset::new(4));
    replica.flushed(Offset::new(9));
    assert_eq!(replica.high_watermark(), Offset::new(8));
    replica.truncated(Offset::new(3));
    assert_eq!(replica.high_watermark(), Offset::new(3));
}

#[test]
fn a_lagging_follower_leaves_the_isr_and_rejoins_when_caught_up() {
    let mut replica = replica(10, 10);
    replica.set_role(role(1, 3, &[1, 2, 3], 0), AT);
    fetched(&mut replica, TWO, 10, 1400);
    fetched(&mut replica, THREE, 4, 1400);
    assert_eq!(replica.isr_change(Moment::new(1500), 500, &FailingFollowers::default(), broker_epochs), None);
    let smaller = replica
        .isr_change(Moment::new(1600), 500, &FailingFollowers::default(), broker_epochs)
        .expect("three has lagged");
    assert_eq!((smaller.isr.clone(), smaller.joining.is_empty()), (BTreeSet::from([ME, TWO]), true));
    assert_eq!(replica.high_watermark(), Offset::new(4), "until the registry has taken it");
    assert_eq!(
        replica.isr_change(Moment::new(1600), 500, &FailingFollowers::default(), broker_epochs),
        None,
        "one change at a time"
    );
    assert_eq!(replica.pending_change(), Some(&smaller));
    replica.set_role(role(1, 3, &[1, 2], 1), AT);
    assert_eq!(replica.high_watermark(), Offset::new(10));
    assert_eq!(replica.pending_change(), None);
    fetched(&mut replica, TWO, 10, 1700);
    fetched(&mut replica, THREE, 10, 1700);
    let larger = replica
        .isr_change(Moment::new(1700), 500, &FailingFollowers::default(), broker_epochs)
        .expect("three has caught up");
    assert_eq!(larger.joining, [(THREE, BROKER_EPOCH)]);
    replica.appended(Offset::new(12), Moment::new(1700));
    replica.flushed(Offset::new(12));
    assert_eq!(fetched(&mut replica, TWO, 12, 1700), 10, "who joins counts at once");
    replica.set_role(role(1, 3, &[1, 2], 1), AT);
    assert_eq!(fetched(&mut replica, TWO, 12, 1700), 10, "an old view, read again, decides nothing");
    replica.set_role(role(1, 3, &[1, 2], 2), AT);
    assert_eq!(fetched(&mut replica, TWO, 12, 1700), 12, "a later state, and three isn't in it");
    let alone = replica.isr_change(Moment::new(1700), 500, &FailingFollowers::default(), |broker| {
        (broker == ME).then_some(BROKER_EPOCH)
    });
    assert_eq!(alone.expect("the dead go at once").isr, BTreeSet::from([ME]));
}

#[test]
fn a_follower_that_caught_up_in_an_earlier_broker_epoch_does_not_join() {
    let mut replica = replica(10, 10);
    replica.set_role(role(1, 3, &[1], 0), AT);
    fetched(&mut replica, TWO, 10, 1100);
    let restarted = |_| Some(BrokerEpoch::new(8));
    assert_eq!(replica.isr_change(Moment::new(1200), 500, &FailingFollowers::default(), restarted), None);
    replica
        .fetched(FollowerPosition { broker: TWO, broker_epoch: BrokerEpoch::new(8), end: Offset::ZERO }, AT);
    assert_eq!(replica.isr_change(Moment::new(1200), 500, &FailingFollowers::default(), restarted), None);
    assert_eq!(fetched(&mut replica, TWO, 10, 1300), 10, "a late fetch of the earlier broker epoch");
    assert_eq!(replica.isr_change(Moment::new(1300), 500, &FailingFollowers::default(), restarted), None);
}

#[test]
fn consumers_are_sent_only_to_in_sync_replicas_with_the_offset() {
    let mut replica = replica(10, 10);
    replica.set_role(role(1, 3, &[1, 2], 0), AT);
    fetched(&mut replica, TWO, 8, 1100);
    fetched(&mut replica, THREE, 10, 1100);
    assert_eq!(replica.replicas_with(Offset::new(8)), [TWO], "three isn't in sync");
    assert_eq!(replica.replicas_with(Offset::new(9)), []);
    replica.starts_at(
        FollowerPosition { broker: TWO, broker_epoch: BROKER_EPOCH, end: Offset::new(8) },
        Offset::new(5),
    );
    assert_eq!(
        [4, 5].map(|offset| replica.replicas_with(Offset::new(offset)).len()),
        [0, 1],
        "two has evicted 4"
    );
}

#[test]
fn a_caught_up_follower_begins_to_lag_with_the_next_append() {
    let mut replica = replica(10, 10);
    replica.set_role(role(1, 3, &[1, 2], 0), AT);
    fetched(&mut replica, TWO, 10, 1100);
    assert_eq!(
        replica.isr_change(Moment::new(99_000), 500, &FailingFollowers::default(), broker_epochs),
        None,
        "idle for long"
    );
    replica.appended(Offset::new(11), Moment::new(99_000));
    assert_eq!(
        replica.isr_change(Moment::new(99_500), 500, &FailingFollowers::default(), broker_epochs),
        None
    );
    assert!(
        replica.isr_change(Moment::new(99_501), 500, &FailingFollowers::default(), broker_epochs).is_some()
    );
}

#[test]
fn under_steady_load_a_follower_stays_in_sync_without_ever_reaching_the_end() {
    let mut replica = replica(0, 0);
    replica.set_role(role(1, 0, &[1, 2, 3], 0), AT);
    for step in 1..=20 {
        let at = 1_000 + step * 100;
        replica.appended(Offset::new(step * 10), Moment::new(at));
        fetched(&mut replica, TWO, (step - 2).max(0) * 10, at);
        fetched(&mut replica, THREE, step, at);
    }
    let change = replica
        .isr_change(Moment::new(3_000), 1_000, &FailingFollowers::default(), broker_epochs)
        .expect("a change");
    assert_eq!(change.isr, BTreeSet::from([ME, TWO]), "only the one that falls behind leaves");
}
