//! Members, also static ones, that join, leave, die, pause and revoke slowly; responses and writes that are
//! lost; coordinators that fail; topics that grow. After each step an active task has one owner, no process
//! has a task twice, and a commit with an older epoch is accepted exactly if its sender has run the task
//! since. Once the faults end, all tasks run.
//!
//! A member starts its new tasks before it next reports. The protocol can't tell a task that a member is
//! about to start from one that it has revoked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::ids::{Generation, MemberId};
use loggos_protocol::kafka::ErrorCode;
use loggos_seeds::{Seeds, assert_bugs_are_caught};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::group::{Group, Tasks, beat, join, report, subtopology, tasks, text};

const STEPS: usize = 300;
/// The ends of the messages of two invariants.
const ONE_OWNER: &str = "has two owners";
const NO_LATE_COMMIT: &str = "after another member has run it";

/// A fault of the coordinator that the invariants must catch.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    ForgetsRevocations,
    ForgetsAssignmentEpochs,
}

#[derive(Default)]
struct Client {
    id: String,
    instance: Option<String>,
    process: usize,
    /// 0 outside the group.
    epoch: i32,
    active: Tasks,
    standby: Tasks,
    /// An assignment whose revocations aren't done yet.
    pending: Option<(Tasks, Tasks)>,
    must_report: bool,
}

impl Client {
    fn new(id: String, instance: Option<String>, process: usize) -> Self {
        Self { id, instance, process, ..Self::default() }
    }
}

/// A commit that a member may send much later.
struct Commit {
    member: String,
    epoch: i32,
    task: (String, i32),
    tenure: usize,
}

struct World {
    rng: SmallRng,
    group: Group,
    clients: Vec<Client>,
    partitions: i32,
    /// The members that have run each task, in order.
    tenures: BTreeMap<(String, i32), Vec<String>>,
    commits: Vec<Commit>,
    bug: Option<Bug>,
}

impl World {
    fn resize(&mut self) {
        self.group.set_topics(&[("0", 5), ("changelog", 5), ("1", self.partitions)]);
    }

    fn heartbeat(&mut self, at: usize, is_lost: bool) {
        let client = &mut self.clients[at];
        let request = match (client.epoch, client.must_report) {
            (0, _) => join(&client.id, &[subtopology("0", "0 +changelog"), subtopology("1", "1")])
                .with_process_id(Some(text(&client.process.to_string()))),
            (epoch, true) => report(&client.id, epoch, &client.active, &client.standby),
            (epoch, false) => beat(&client.id, epoch),
        };
        let result = self.group.heartbeat(request.with_instance_id(client.instance.as_deref().map(text)));
        client.must_report = is_lost;
        match result {
            _ if is_lost => {}
            Ok(reply) => {
                client.epoch = reply.response.member_epoch;
                let assigned =
                    reply.response.active_tasks.as_ref().zip(reply.response.standby_tasks.as_ref());
                let Some((active, standby)) = assigned.map(|(a, b)| (tasks(a), tasks(b))) else { return };
                for task in active.difference(&client.active) {
                    self.tenures.entry(task.clone()).or_default().push(client.id.clone());
                }
                client.active.extend(active.iter().cloned());
                client.standby.extend(standby.iter().cloned());
                client.standby.retain(|task| !active.contains(task));
                client.pending = Some((active, standby));
            }
            Err(code) => {
                let expected = [ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::FENCED_MEMBER_EPOCH];
                let is_refused = code == ErrorCode::GROUP_MAX_SIZE_REACHED
                    || (code == ErrorCode::UNRELEASED_INSTANCE_ID && client.instance.is_some());
                assert!(expected.contains(&code) || is_refused, "{code}");
                *client = Client::new(client.id.clone(), client.instance.take(), client.process);
            }
        }
    }

    fn finish_revoking(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if let Some(assigned) = client.pending.take() {
            ((client.active, client.standby), client.must_report) = (assigned, true);
        }
    }

    fn fail_over(&mut self) {
        for bytes in self.group.records.values_mut().filter(|_| self.bug.is_some()) {
            let mut record: Value = serde_json::from_slice(bytes).expect("JSON");
            let held = record["streams"]["held"].as_object_mut().expect("tasks");
            if self.bug == Some(Bug::ForgetsRevocations) {
                held.retain(|_, task| task["revoking"].is_null());
            } else {
                held.values_mut().for_each(|task| task["since"] = 0.into());
            }
            *bytes = record.to_string().into_bytes();
        }
        self.group.fail_over();
    }

    fn step(&mut self, step: usize) {
        let at = self.rng.random_range(0..self.clients.len());
        match self.rng.random_range(0..100) {
            0..50 => self.heartbeat(at, false),
            50..56 => self.heartbeat(at, true),
            56..76 => self.finish_revoking(at),
            76..86 => self.group.advance(Duration::from_secs(self.rng.random_range(0..15))),
            86..90 => {
                // It is restarted under a new id, and may or may not have left first.
                let instance = self.clients[at].instance.take();
                if self.rng.random_bool(0.7) {
                    let leave = beat(&self.clients[at].id, if instance.is_some() { -2 } else { -1 });
                    let _ = self.group.heartbeat(leave.with_instance_id(instance.as_deref().map(text)));
                }
                let process = self.rng.random_range(0..3);
                self.clients[at] = Client::new(format!("restart{step}"), instance, process);
            }
            90..95 => self.fail_over(),
            95..97 => {
                self.group.loses_writes = true;
                self.heartbeat(at, true);
                self.group.loses_writes = false;
                self.fail_over();
            }
            97 => self.group.config.streams.standbys = self.rng.random_range(0..3),
            _ => {
                self.partitions += 1;
                self.resize();
            }
        }
    }

    fn status(&self, member: &str, epoch: i32) -> ErrorCode {
        self.group.machine.may_fetch(&MemberId::new(member), Generation::new(epoch))
    }

    /// Whether the group counts on this client. A removed one is a zombie, whose commits are fenced.
    fn is_member(&self, client: &Client) -> bool {
        client.epoch > 0 && self.status(&client.id, client.epoch) != ErrorCode::UNKNOWN_MEMBER_ID
    }

    fn check(&mut self) {
        let (mut owned, mut in_process, mut running) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for client in self.clients.iter().filter(|client| self.is_member(client)) {
            for task in &client.active {
                assert!(owned.insert(task.clone()), "{task:?} {ONE_OWNER}");
                let (member, tenure) = (client.id.clone(), self.tenures[task].len());
                running.push(Commit { member, epoch: client.epoch, task: task.clone(), tenure });
            }
            for task in client.active.iter().chain(&client.standby) {
                assert!(in_process.insert((client.process, task.clone())), "a process has {task:?} twice");
            }
        }
        for Commit { member, epoch, task, tenure } in &self.commits {
            let is_accepted = self.group.commits(member, *epoch, &task.0, task.1);
            let later = &self.tenures[task][*tenure..];
            if later.iter().any(|owner| owner != member) {
                assert!(
                    !is_accepted || self.status(member, *epoch).is_none(),
                    "{member} commits {task:?} {NO_LATE_COMMIT}"
                );
            } else if later.is_empty() && running.iter().any(|now| (&now.member, &now.task) == (member, task))
            {
                assert!(is_accepted, "{member} can't commit {task:?} in epoch {epoch}");
            }
        }
        if !running.is_empty() && self.rng.random_bool(0.1) {
            self.commits.push(running.swap_remove(self.rng.random_range(0..running.len())));
        }
    }

    fn settle(&mut self) {
        for _ in 0..20 {
            for at in 0..self.clients.len() {
                self.heartbeat(at, false);
                self.check();
                self.finish_revoking(at);
            }
            self.group.advance(Duration::from_secs(5));
        }
        assert_eq!(self.group.machine.phase(), "Stable");
        let processes: BTreeSet<usize> = self.clients.iter().map(|client| client.process).collect();
        let standbys = self.group.config.streams.standbys.min(processes.len() - 1);
        let count =
            |tasks: fn(&Client) -> &Tasks| self.clients.iter().map(|one| tasks(one).len()).sum::<usize>();
        assert_eq!(
            (count(|one| &one.active), count(|one| &one.standby)),
            (5 + self.partitions as usize, 5 * standbys)
        );
        self.fail_over();
        assert_eq!(self.group.machine.phase(), "Stable", "a failover moves tasks");
    }
}

fn run(seed: u64, bug: Option<Bug>) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut group = Group::new(&[]);
    group.config.streams.standbys = rng.random_range(0..3);
    group.config.streams.initial_delay = Duration::from_secs(rng.random_range(0..2) * 3);
    let clients = (0..rng.random_range(1..7))
        .map(|n| {
            // With an odd seed, all members but the second are static.
            let instance = (seed % 2 == 1 && n != 1).then(|| format!("instance{n}"));
            Client::new(format!("member{n}"), instance, rng.random_range(0..3))
        })
        .collect();
    let mut world =
        World { rng, group, clients, partitions: 2, tenures: BTreeMap::new(), commits: Vec::new(), bug };
    world.resize();
    for step in 0..STEPS {
        world.step(step);
        world.check();
    }
    world.settle();
}

#[test]
fn tasks_are_revoked_before_they_are_granted_and_all_get_assigned() {
    let seeds = Seeds::first(30);
    seeds.run(seeds.all(), |seed| run(seed, None));
}

fn breaks(bug: Bug, invariant: &str, seed: u64) -> bool {
    let payload = std::panic::catch_unwind(|| run(seed, Some(bug))).err();
    payload
        .and_then(|payload| payload.downcast::<String>().ok())
        .is_some_and(|text| text.ends_with(invariant))
}

#[test]
fn a_coordinator_that_forgets_revocations_is_caught() {
    assert_bugs_are_caught(&[(Bug::ForgetsRevocations, ONE_OWNER, 0)], |_| 0..100, breaks);
}

#[test]
fn a_coordinator_that_forgets_since_when_tasks_are_held_is_caught() {
    assert_bugs_are_caught(&[(Bug::ForgetsAssignmentEpochs, NO_LATE_COMMIT, 16)], |_| 0..100, breaks);
}
