//! Computes a streams group's target assignment. The members' numbers of active tasks differ by at most one,
//! and tasks stay where their state is. Standby tasks go to other processes, and even out the total load. An
//! assignment that the members already hold is not changed.

use std::collections::{BTreeMap, BTreeSet};
use std::num::ParseIntError;

use serde::{Deserialize, Serialize};

/// A task, stored as `<index of the subtopology>_<partition>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct TaskId {
    pub subtopology: usize,
    pub partition: i32,
}

impl From<TaskId> for String {
    fn from(task: TaskId) -> Self {
        format!("{}_{}", task.subtopology, task.partition)
    }
}

impl TryFrom<String> for TaskId {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, ParseIntError> {
        let (subtopology, partition) = text.split_once('_').unwrap_or_default();
        Ok(Self { subtopology: subtopology.parse()?, partition: partition.parse()? })
    }
}

/// Whether a member runs a Kafka Streams task, or keeps a standby copy of the task's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TaskRole {
    Active,
    Standby,
}

/// A member's Kafka Streams tasks, each with its role.
pub(super) type TaskAssignment = BTreeMap<TaskId, TaskRole>;

/// A member as the assignor sees it: its process id, and the tasks whose state the member has.
pub(super) type TaskCandidate<'a> = (&'a str, TaskAssignment);

/// The assignment under construction. Members are identified by their index in `members`.
struct Plan<'a> {
    members: &'a [TaskCandidate<'a>],
    assigned: Vec<TaskAssignment>,
    /// For each member, its index among the members (stream threads) of the same process. Among equally
    /// loaded members the lowest index gets the next task, which spreads tasks over the processes.
    ranks: Vec<usize>,
    /// The members, least loaded first, as (number of tasks, the member's entry in `ranks`, the member's
    /// index).
    by_load: BTreeSet<(usize, usize, usize)>,
    holders: BTreeMap<TaskId, Vec<usize>>,
}

impl Plan<'_> {
    fn load(&self, member: usize) -> usize {
        self.assigned[member].len()
    }

    /// Gives a task to a member in `role`, or with `None` takes the task away.
    fn set(&mut self, member: usize, task: TaskId, role: Option<TaskRole>) {
        self.by_load.remove(&(self.load(member), self.ranks[member], member));
        let holders = self.holders.entry(task).or_default();
        if let Some(role) = role {
            self.assigned[member].insert(task, role);
            holders.push(member);
        } else {
            self.assigned[member].remove(&task);
            holders.retain(|holder| *holder != member);
        }
        self.by_load.insert((self.load(member), self.ranks[member], member));
    }

    fn holders(&self, task: TaskId) -> &[usize] {
        self.holders.get(&task).map_or(&[], Vec::as_slice)
    }

    /// Whether the member may get the task, because no member of the same process has it.
    fn is_eligible(&self, member: usize, task: TaskId) -> bool {
        self.holders(task).iter().all(|holder| self.members[*holder].0 != self.members[member].0)
    }

    fn least_loaded(&self, task: TaskId) -> Option<usize> {
        self.by_load.iter().map(|(.., member)| *member).find(|member| self.is_eligible(*member, task))
    }

    /// Moves standbys to members with fewer tasks, until no move helps.
    fn balance_standbys(&mut self, stateful: &[TaskId]) {
        let mut has_moved = true;
        while has_moved {
            has_moved = false;
            for &task in stateful {
                // Go through the members that have the task as a standby. Skip the task's first holder, which
                // runs it as active.
                for from in self.holders(task).to_vec().into_iter().skip(1) {
                    self.set(from, task, None);
                    let to = self.least_loaded(task).filter(|to| self.load(*to) < self.load(from));
                    has_moved |= to.is_some();
                    self.set(to.unwrap_or(from), task, Some(TaskRole::Standby));
                }
            }
        }
    }
}

/// Assigns `tasks` (each with whether it is stateful), with up to `standbys` standby copies of each stateful
/// task. Returns each member's tasks, in the order of `members`.
pub(super) fn assign(
    members: &[TaskCandidate<'_>],
    tasks: &BTreeMap<TaskId, bool>,
    standbys: usize,
) -> Vec<TaskAssignment> {
    if members.is_empty() {
        return Vec::new();
    }

    let mut threads: BTreeMap<&str, usize> = BTreeMap::new();
    let ranks: Vec<usize> = members
        .iter()
        .map(|(process, _)| *threads.entry(*process).and_modify(|n| *n += 1).or_default())
        .collect();
    let by_load = ranks.iter().enumerate().map(|(member, rank)| (0, *rank, member)).collect();
    let assigned = vec![TaskAssignment::new(); members.len()];
    let mut plan = Plan { members, assigned, ranks, by_load, holders: BTreeMap::new() };

    // Lists the tasks that members had in the role `wanted`, as (task, member). The list is sorted by
    // partition, so that a member that can't keep all its tasks keeps some of each subtopology.
    let previous = |wanted: TaskRole| {
        let mut found: Vec<(TaskId, usize)> = Vec::new();
        for (member, (_, held)) in members.iter().enumerate() {
            let held = held.iter().filter(|(task, role)| **role == wanted && tasks.contains_key(*task));
            found.extend(held.map(|(task, _)| (*task, member)));
        }
        found.sort_by_key(|(task, _)| task.partition);
        found
    };
    let were_active = previous(TaskRole::Active);
    let were_standby = previous(TaskRole::Standby);

    // Give each active task to a member that already has its state, until that member has `quota` tasks. If
    // the tasks don't divide evenly, `extra` members get one task more.
    let quota = tasks.len() / members.len();
    let mut extra = tasks.len() % members.len();
    for &(task, member) in were_active.iter().chain(&were_standby) {
        if plan.holders(task).is_empty() && plan.load(member) < quota + extra.min(1) {
            if plan.load(member) == quota {
                extra -= 1;
            }
            plan.set(member, task, Some(TaskRole::Active));
        }
    }

    let (stateful, stateless): (Vec<TaskId>, Vec<TaskId>) =
        tasks.keys().copied().partition(|task| tasks[task]);
    for &task in stateful.iter().chain(&stateless) {
        if plan.holders(task).is_empty() {
            plan.set(plan.least_loaded(task).expect("there are members"), task, Some(TaskRole::Active));
        }
    }

    // The copies of each stateful task, active and standby. A process has at most one copy, so the number of
    // processes (`threads.len()`) limits the standbys.
    let copies = 1 + standbys.min(threads.len() - 1);
    for &(task, member) in were_standby.iter().chain(&were_active) {
        if tasks[&task] && plan.holders(task).len() < copies && plan.is_eligible(member, task) {
            plan.set(member, task, Some(TaskRole::Standby));
        }
    }
    for &task in &stateful {
        while plan.holders(task).len() < copies {
            plan.set(
                plan.least_loaded(task).expect("there are enough processes"),
                task,
                Some(TaskRole::Standby),
            );
        }
    }

    plan.balance_standbys(&stateful);
    plan.assigned
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PROCESSES: [&str; 4] = ["a", "b", "c", "d"];

    fn tasks(stateful: i32, stateless: i32) -> BTreeMap<TaskId, bool> {
        let of = |subtopology, count| {
            (0..count).map(move |partition| (TaskId { subtopology, partition }, subtopology == 0))
        };
        of(0, stateful).chain(of(1, stateless)).collect()
    }

    fn active(tasks: &TaskAssignment) -> BTreeSet<TaskId> {
        tasks.iter().filter(|(_, role)| **role == TaskRole::Active).map(|(task, _)| *task).collect()
    }

    proptest! {
        #[test]
        fn assignments_are_complete_even_sticky_and_stable(
            joins in prop::collection::vec(0..4usize, 1..9),
            (stateful, stateless, standbys) in (0..20, 0..20, 0..3usize),
        ) {
            let (tasks, mut members) = (tasks(stateful, stateless), Vec::<TaskCandidate<'_>>::new());
            for process in joins {
                members.push((PROCESSES[process], TaskAssignment::new()));
                let result = assign(&members, &tasks, standbys);
                for ((_, held), new) in members.iter_mut().zip(result) {
                    let (before, after) = (active(held), active(&new));
                    prop_assert!(before.is_subset(&after) || after.is_subset(&before), "a needless swap");
                    *held = new;
                }
                let loads: BTreeSet<usize> = members.iter().map(|(_, held)| active(held).len()).collect();
                prop_assert!(loads.last().unwrap() - loads.first().unwrap() <= 1);
                let processes: BTreeSet<&str> = members.iter().map(|(process, _)| *process).collect();
                for (task, has_state) in &tasks {
                    let holders: Vec<_> = members.iter().filter(|(_, held)| held.contains_key(task)).collect();
                    let copies = if *has_state { processes.len().min(1 + standbys) } else { 1 };
                    let apart: BTreeSet<&str> = holders.iter().map(|(process, _)| *process).collect();
                    prop_assert_eq!((holders.len(), apart.len()), (copies, copies));
                    prop_assert_eq!(holders.iter().filter(|(_, held)| held[task] == TaskRole::Active).count(), 1);
                }
                let again = assign(&members, &tasks, standbys);
                prop_assert!(members.iter().map(|(_, held)| held).eq(&again));
            }
        }
    }

    #[test]
    fn a_lost_members_tasks_go_to_their_standbys() {
        let tasks = tasks(3, 0);
        let empty = ["a", "b", "c"].map(|process| (process, TaskAssignment::new()));
        let mut members: Vec<_> = PROCESSES.into_iter().zip(assign(&empty, &tasks, 1)).collect();
        members.pop();
        for ((_, before), after) in members.iter().zip(assign(&members, &tasks, 1)) {
            assert!(active(&after).iter().all(|task| before.contains_key(task)));
        }
    }
}
