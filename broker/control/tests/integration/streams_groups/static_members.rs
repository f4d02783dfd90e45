//! Members with an instance id: restarts, fencing and expiry.

use std::time::Duration;

use loggos_control::group::event::{
    CallingMember, GroupEvent, GroupReply, GroupRequestId, LEAVING_STATIC, MemberIdentity,
};
use loggos_control::group::machine::GroupStateMachine;
use loggos_control::group::streams::StreamsReply;
use loggos_protocol::ids::{Generation, MemberId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::StreamsGroupHeartbeatRequest;

use super::group::{Group, SESSION, Tasks, beat, join, report, subtopology, tasks, text};

fn of(instance: &str, request: StreamsGroupHeartbeatRequest) -> StreamsGroupHeartbeatRequest {
    request.with_instance_id(Some(text(instance)))
}

fn join_as(member: &str, instance: &str) -> StreamsGroupHeartbeatRequest {
    of(instance, join(member, &[subtopology("0", "t")]).with_process_id(Some(text(instance))))
}

fn leave(group: &mut Group, member: &str, instance: &str) {
    let reply = group.heartbeat(of(instance, beat(member, LEAVING_STATIC))).expect("it leaves");
    assert_eq!(reply.response.member_epoch, LEAVING_STATIC);
}

fn active(reply: &StreamsReply) -> Tasks {
    tasks(reply.response.active_tasks.as_ref().expect("an assignment"))
}

/// A stable group in which `a` of `pod-0` and `b` of `pod-1` have two tasks each. Returns its epoch, and the
/// tasks of `a`.
fn pair() -> (Group, i32, Tasks) {
    let mut group = Group::new(&[("t", 4)]);
    let first = group.heartbeat(join_as("a", "pod-0")).expect("a joins").response.member_epoch;
    let epoch = group.heartbeat(join_as("b", "pod-1")).expect("b joins").response.member_epoch;

    let kept = active(&group.heartbeat(beat("a", first)).expect("a is told to revoke"));
    group.heartbeat(report("a", first, &kept, &Tasks::new())).expect("a has revoked");
    group.heartbeat(beat("b", epoch)).expect("b takes over");
    assert_eq!((group.machine.phase(), kept.len()), ("Stable", 2));
    (group, epoch, kept)
}

#[test]
fn a_restart_keeps_the_tasks_and_the_epoch_also_over_a_failover_and_in_a_full_group() {
    let (mut group, epoch, kept) = pair();
    group.config.streams.members = 2;
    leave(&mut group, "a", "pod-0");
    group.fail_over();
    assert_eq!(group.heartbeat(beat("b", epoch)).unwrap().response.active_tasks, None);

    let reply = group.heartbeat(join_as("c", "pod-0")).unwrap();
    assert_eq!((active(&reply), reply.response.member_epoch), (kept, epoch));

    group.fail_over();
    let GroupStateMachine::Streams(state) = &group.machine else { panic!("a streams group") };
    let described = state.describe();
    let members = described.members.iter().map(|one| (one.member_id.as_str(), one.instance_id.as_deref()));
    assert_eq!(Vec::from_iter(members), [("b", Some("pod-1")), ("c", Some("pod-0"))]);
    assert_eq!((described.group_epoch, group.machine.phase()), (epoch, "Stable"));
}

#[test]
fn an_instance_id_has_one_member_and_a_former_one_is_fenced() {
    let (mut group, epoch, kept) = pair();
    let partition = kept.first().unwrap().1;
    assert_eq!(group.heartbeat(join_as("c", "pod-0")), Err(ErrorCode::UNRELEASED_INSTANCE_ID));

    leave(&mut group, "a", "pod-0");
    assert_eq!(group.heartbeat(of("pod-0", beat("a", epoch))), Err(ErrorCode::FENCED_MEMBER_EPOCH));
    assert!(!group.commits("a", epoch, "t", partition));

    group.heartbeat(join_as("c", "pod-0")).unwrap();
    for late in [epoch, -1, LEAVING_STATIC] {
        assert_eq!(group.heartbeat(of("pod-0", beat("a", late))), Err(ErrorCode::FENCED_INSTANCE_ID));
    }
    assert!(!group.commits("a", epoch, "t", partition));
    assert!(group.commits("c", epoch, "t", partition));

    let instance = Some("pod-0".to_owned());
    let caller = CallingMember { member: MemberId::new("b"), instance, generation: Generation::new(epoch) };
    assert_eq!(group.machine.may_commit(group.now, &caller), ErrorCode::FENCED_INSTANCE_ID);
}

#[test]
fn the_tasks_of_an_absent_member_move_when_it_expires_or_is_removed() {
    for is_removed in [false, true] {
        let (mut group, epoch, _) = pair();
        leave(&mut group, "a", "pod-0");
        group.advance(SESSION - Duration::from_secs(1));
        assert_eq!(group.heartbeat(beat("b", epoch)).unwrap().response.active_tasks, None);

        if is_removed {
            let identity = MemberIdentity { member: String::new(), instance: Some("pod-0".to_owned()) };
            let reply = group.step(GroupEvent::Leave(vec![identity], GroupRequestId(1)));
            assert!(matches!(reply, Some(GroupReply::Left(results)) if results[0].1.is_none()));
        } else {
            group.advance(Duration::from_secs(1));
        }
        assert_eq!(active(&group.heartbeat(beat("b", epoch)).unwrap()).len(), 4);
    }
}

#[test]
fn once_all_members_are_away_a_shutdown_is_over_and_the_topology_may_change() {
    let (mut group, epoch, _) = pair();
    let changed = || of("pod-0", join("d", &[subtopology("other", "t")]));
    group.heartbeat(beat("a", epoch).with_shutdown_application(true)).unwrap();
    leave(&mut group, "a", "pod-0");
    assert_eq!(group.heartbeat(changed()), Err(ErrorCode::INVALID_REQUEST));

    leave(&mut group, "b", "pod-1");
    assert_eq!(group.heartbeat(join_as("c", "pod-0")).unwrap().response.status, Some(Vec::new()));

    leave(&mut group, "c", "pod-0");
    assert_eq!(active(&group.heartbeat(changed()).unwrap()).len(), 4);
    assert_eq!(Vec::from_iter(group.records.keys().map(MemberId::as_str)), ["d"]);
}
