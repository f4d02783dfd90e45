//! One member of a streams group, and its reconciliation with the target assignment. The member first revokes
//! tasks and acknowledges the revocation, then receives the tasks that other members have released.

use std::time::Instant;

use super::assignor::{TaskAssignment, TaskId, TaskRole};
use super::record::StreamsPart;
use crate::group::event::{LEAVING_STATIC, MemberInfo};
use crate::group::member_table::ExpiringMember;

#[derive(Clone, Debug)]
pub(crate) struct StreamsMember {
    pub info: MemberInfo,
    pub(super) stored: StreamsPart,
    pub(super) target: TaskAssignment,
    /// When the member's session expires.
    pub deadline: Instant,
    /// When the member is removed unless it has revoked its tasks.
    pub revoke_deadline: Option<Instant>,
}

impl ExpiringMember for StreamsMember {
    fn first_deadline(&self) -> Instant {
        self.revoke_deadline.map_or(self.deadline, |deadline| deadline.min(self.deadline))
    }
}

impl StreamsMember {
    pub(super) fn new(info: MemberInfo, stored: StreamsPart, now: Instant) -> Self {
        let deadline = now + info.session_timeout;
        let mut member =
            Self { info, stored, target: TaskAssignment::new(), deadline, revoke_deadline: None };
        member.revoke_deadline = member.is_revoking().then(|| now + member.info.rebalance_timeout);
        member
    }

    /// The tasks that the member holds and may keep.
    pub(super) fn assigned(&self) -> TaskAssignment {
        let kept = self.stored.held.iter().filter(|(_, held)| !held.revoking);
        kept.map(|(task, held)| (*task, held.role)).collect()
    }

    /// Whether this is a static member that has left temporarily, and whose tasks wait for its return.
    pub(super) const fn is_away(&self) -> bool {
        self.stored.epoch == LEAVING_STATIC
    }

    /// Handles a static member's temporary leave: the member keeps its assignment for one more session
    /// timeout. Releases and returns the tasks that it was revoking, since a leaving member has closed all
    /// its tasks.
    pub(super) fn go_away(&mut self, now: Instant) -> Vec<TaskId> {
        // Overwrite the previous epoch too. Otherwise a delayed heartbeat with that epoch would be accepted,
        // and make the member active again.
        self.stored.epoch = LEAVING_STATIC;
        self.stored.previous_epoch = LEAVING_STATIC;
        self.deadline = now + self.info.session_timeout;
        self.revoke_deadline = None;

        let revoked = self.stored.held.iter().filter(|(_, held)| held.revoking);
        let released = revoked.map(|(task, _)| *task).collect();
        self.stored.held.retain(|_, held| !held.revoking);
        released
    }

    fn is_revoking(&self) -> bool {
        self.stored.held.values().any(|held| held.revoking)
    }

    /// Whether the member holds exactly its target assignment.
    pub(super) fn is_reconciled(&self) -> bool {
        !self.is_revoking() && self.stored.held.iter().map(|(task, held)| (task, &held.role)).eq(&self.target)
    }

    /// Marks the tasks that aren't in the member's target as being revoked. Removes and returns the revoked
    /// tasks that the member has released, as shown by `owned`, the tasks that its heartbeat lists. A standby
    /// task that is to become active is not revoked, so that its state stays warm.
    pub(super) fn revoke(&mut self, now: Instant, owned: Option<&TaskAssignment>) -> Vec<TaskId> {
        let mut released = Vec::new();
        self.stored.held.retain(|task, held| {
            let is_standby = held.role == TaskRole::Standby;
            held.revoking |=
                !self.target.get(task).is_some_and(|role| *role == TaskRole::Active || is_standby);
            let is_released = held.revoking && owned.is_some_and(|owned| !owned.contains_key(task));
            if is_released {
                released.push(*task);
            }
            !is_released
        });

        if !self.is_revoking() {
            self.revoke_deadline = None;
        } else if self.revoke_deadline.is_none() || !released.is_empty() {
            // A member that has released some tasks gets a new timeout for the rest.
            self.revoke_deadline = Some(now + self.info.rebalance_timeout);
        }
        released
    }

    /// Whether this member's tasks prevent another member, which runs in `process`, from getting `task` in
    /// `role`. A task may have only one active owner. And a process may have a task only once in any role,
    /// because its threads share a state directory.
    pub(super) fn blocks(&self, task: TaskId, role: TaskRole, process: &str) -> bool {
        self.stored.held.get(&task).is_some_and(|held| {
            self.stored.process == process || (held.role, role) == (TaskRole::Active, TaskRole::Active)
        })
    }
}
