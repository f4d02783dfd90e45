//! Simulates many members on one tree, with kills, pauses, lost responses, spurious wake-ups and growing
//! topics. `LOGGOS_SEED=n` replays one seed, and `LOGGOS_SEEDS=n` sets their number.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use loggos_protocol::ids::{MemberId, PartitionId, TopicName, TopicPartition};
use loggos_seeds::Seeds;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::assignment::{Registries, Subscription};
use super::rebalance::{Action, Claims, Event, Rebalance, Timing};

const TIMING: Timing =
    Timing { backoff: Duration::from_millis(200), attempts: 4, recheck: Duration::from_secs(10) };
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);
const STEP: Duration = Duration::from_millis(10);
/// Faults end after this time, and the group must then stabilize.
const FAULT_PHASE: Duration = Duration::from_secs(60);
const RECOVERY_PHASE: Duration = Duration::from_secs(60);

type Session = u64;

/// The part of the tree that a group has.
#[derive(Default)]
struct Tree {
    ids: BTreeMap<MemberId, (Session, Subscription)>,
    owners: BTreeMap<TopicPartition, (Session, MemberId)>,
    offsets: BTreeMap<TopicPartition, u64>,
    topics: BTreeMap<TopicName, BTreeSet<PartitionId>>,
    live: BTreeSet<Session>,
    /// Each change of consumers or topics is a generation; a member belongs to the one that it planned with.
    generation: u64,
    rebalances: u64,
}

impl Tree {
    fn expire(&mut self, session: Session) {
        self.live.remove(&session);
        let before = self.ids.len();
        self.ids.retain(|_, (owner, _)| *owner != session);
        self.owners.retain(|_, (owner, _)| *owner != session);
        self.generation += u64::from(self.ids.len() != before);
    }
}

struct Member {
    number: usize,
    incarnation: u64,
    session: Session,
    me: MemberId,
    machine: Rebalance,
    subscription: Subscription,
    /// The actions in progress, and when the next completes.
    doing: VecDeque<Action>,
    busy_until: Option<Instant>,
    /// Nothing runs until then.
    paused_until: Instant,
    heard_at: Instant,
    /// For each partition that is read: the next offset to deliver, and the next to commit.
    at: BTreeMap<TopicPartition, (u64, u64)>,
    generation: u64,
    wake: bool,
}

struct World {
    seed: u64,
    rng: StdRng,
    now: Instant,
    tree: Tree,
    members: Vec<Member>,
    /// The deliveries of each record: member and generation.
    delivered: BTreeMap<(TopicPartition, u64), Vec<(u64, MemberId)>>,
    ends: BTreeMap<TopicPartition, u64>,
    sessions: Session,
    started: usize,
    warned: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut tree = Tree::default();
        for topic in ["a", "b"] {
            let partitions = (0..rng.random_range(1..20)).map(PartitionId::new).collect();
            tree.topics.insert(TopicName::from(topic), partitions);
        }
        let mut world = Self {
            seed,
            rng,
            now: Instant::now(),
            tree,
            members: Vec::new(),
            delivered: BTreeMap::new(),
            ends: BTreeMap::new(),
            sessions: 0,
            started: 0,
            warned: false,
        };
        world.start_member();
        world
    }

    fn start_member(&mut self) {
        let streams = self.rng.random_range(1..3);
        let mut subscription = Subscription::from([(TopicName::from("a"), streams)]);
        if self.rng.random_bool(0.7) {
            subscription.insert(TopicName::from("b"), 1);
        }
        let number = self.started;
        self.started += 1;
        let me = MemberId::new(format!("c{number}-0"));
        let mut member = Member {
            number,
            incarnation: 0,
            session: 0,
            me: me.clone(),
            machine: Rebalance::new(me, TIMING),
            subscription,
            doing: VecDeque::new(),
            busy_until: None,
            paused_until: self.now,
            heard_at: self.now,
            at: BTreeMap::new(),
            generation: 0,
            wake: false,
        };
        self.new_session(&mut member);
        self.members.push(member);
    }

    fn new_session(&mut self, member: &mut Member) {
        self.sessions += 1;
        self.tree.live.insert(self.sessions);
        member.session = self.sessions;
        member.incarnation += 1;
        member.heard_at = self.now;
        member.me = MemberId::new(format!("c{}-{}", member.number, member.incarnation));
        member.doing.clear();
        member.busy_until = None;
        let mut actions = Vec::new();
        member.machine.step(self.now, Event::Session(member.me.clone()), &mut actions);
        member.doing.extend(actions);
    }

    fn run(mut self) -> (u64, bool) {
        let began = self.now;
        while self.now < began + FAULT_PHASE + RECOVERY_PHASE {
            let has_faults = self.now < began + FAULT_PHASE;
            if has_faults {
                self.inject_fault();
            }
            self.expire_silent();
            let mut members = std::mem::take(&mut self.members);
            for member in &mut members {
                if member.paused_until <= self.now {
                    self.live(member, has_faults);
                }
            }
            members.append(&mut self.members);
            members.retain(|member| !member.machine.is_gone());
            self.members = members;
            if self.members.is_empty() {
                self.start_member();
            }
            self.check();
            self.now += STEP;
        }
        self.check_stable();
        (self.tree.rebalances, self.warned)
    }

    fn inject_fault(&mut self) {
        let roll: f64 = self.rng.random();
        let index = self.rng.random_range(0..self.members.len());
        if roll < 0.004 && self.members.len() < 12 {
            self.start_member();
        } else if roll < 0.006 {
            // kill -9: its session goes on until the ensemble notices.
            self.members.remove(index);
            if self.members.is_empty() {
                self.start_member();
            }
        } else if roll < 0.008 {
            let mut actions = Vec::new();
            let member = &mut self.members[index];
            member.machine.step(self.now, Event::Leave, &mut actions);
            member.doing.extend(actions);
        } else if roll < 0.010 {
            let pause = Duration::from_millis(self.rng.random_range(100..5_000));
            self.members[index].paused_until = self.now + pause;
        } else if roll < 0.011 {
            let topic = if self.rng.random_bool(0.5) { "a" } else { "b" };
            let partitions = self.tree.topics.get_mut(&TopicName::from(topic)).expect("a topic");
            let next = partitions.len() as i32;
            partitions.insert(PartitionId::new(next));
            self.tree.generation += 1;
            self.wake_all();
        } else if roll < 0.013 {
            // A wake-up without a reason.
            self.members[index].wake = true;
        }
    }

    /// Sessions whose member is dead, or was silent for too long.
    fn expire_silent(&mut self) {
        let gone: Vec<Session> = self
            .tree
            .live
            .iter()
            .copied()
            .filter(|session| {
                let member = self.members.iter().find(|member| member.session == *session);
                member.is_none_or(|member| self.now >= member.heard_at + SESSION_TIMEOUT)
            })
            .collect();
        for session in gone {
            // A dead member's session goes a while later.
            let dead = self.members.iter().all(|member| member.session != session);
            if !dead || self.rng.random_bool(0.01) {
                self.tree.expire(session);
                self.wake_all();
            }
        }
    }

    fn wake_all(&mut self) {
        for member in &mut self.members {
            // A watch may be lost; the periodic reread makes up for it.
            member.wake |= self.rng.random_bool(0.9);
        }
    }

    fn live(&mut self, member: &mut Member, has_faults: bool) {
        // A paused process finds out about its session only when it runs again; it may do one more thing
        // before.
        if !self.tree.live.contains(&member.session) && self.rng.random_bool(0.5) {
            self.new_session(member);
        }
        member.heard_at = self.now;
        let mut actions = Vec::new();
        if member.busy_until.is_none() && member.doing.is_empty() {
            if std::mem::take(&mut member.wake) {
                member.machine.step(self.now, Event::Changed, &mut actions);
            } else if member.machine.next_deadline().is_some_and(|at| at <= self.now) {
                member.machine.step(self.now, Event::Tick, &mut actions);
            }
            member.doing.extend(actions.drain(..));
        }
        if member.busy_until.is_some_and(|at| at <= self.now) || member.busy_until.is_none() {
            member.busy_until = None;
            if let Some(action) = member.doing.pop_front() {
                if matches!(action, Action::Read) {
                    self.tree.rebalances += 1;
                }
                let outcome = self.perform(member, action, has_faults);
                if let Some(event) = outcome {
                    member.machine.step(self.now, event, &mut actions);
                    member.doing.extend(actions.drain(..));
                }
                let delay = Duration::from_millis(self.rng.random_range(0..120));
                member.busy_until = Some(self.now + delay);
            }
        }
        self.consume(member);
    }

    /// Performs an action as the connector does, possibly failing before or after its effect.
    fn perform(&mut self, member: &mut Member, action: Action, has_faults: bool) -> Option<Event> {
        let local = matches!(action, Action::Abandon(_) | Action::WarnCrowded(..) | Action::WarnContended(_));
        if let Action::Revoke(partitions) | Action::Abandon(partitions) = &action {
            // Reading ends at once, whatever happens to the rest.
            for partition in partitions {
                if matches!(action, Action::Abandon(_)) {
                    member.at.remove(partition);
                }
            }
        }
        if !local && has_faults && self.rng.random_bool(0.05) {
            return Some(Event::Failed);
        }
        let fenced = self.tree.ids.get(&member.me).is_none_or(|(session, _)| *session != member.session);
        let event = match action {
            Action::Abandon(_) => return None,
            Action::WarnCrowded(..) => {
                self.warned = true;
                return None;
            }
            Action::WarnContended(_) => return None,
            Action::Register => {
                if !self.tree.live.contains(&member.session) {
                    return Some(Event::Failed);
                }
                let entry = (member.session, member.subscription.clone());
                self.tree.ids.insert(member.me.clone(), entry);
                self.tree.generation += 1;
                self.wake_all();
                Event::Registered
            }
            Action::Read => {
                let consumers =
                    self.tree.ids.iter().map(|(id, (_, subscription))| (id.clone(), subscription.clone()));
                if has_faults && self.rng.random_bool(0.05) {
                    return Some(Event::Failed);
                }
                member.generation = self.tree.generation;
                Event::Read(Registries { consumers: consumers.collect(), topics: self.tree.topics.clone() })
            }
            Action::Revoke(partitions) => {
                if fenced {
                    return Some(Event::Failed);
                }
                for partition in &partitions {
                    if let Some((_, done)) = member.at.remove(partition) {
                        self.commit(member, partition, done);
                    }
                    let mine = self.tree.owners.get(partition).is_some_and(|(at, _)| *at == member.session);
                    if mine {
                        self.tree.owners.remove(partition);
                    }
                }
                self.wake_all();
                Event::Revoked
            }
            Action::Claim(claims) => {
                if fenced {
                    return Some(Event::Failed);
                }
                Event::Claimed(self.claim(member, &claims))
            }
            Action::Begin(mut claims) => {
                // Some partitions have no leader.
                claims.retain(|_, _| !has_faults || self.rng.random_bool(0.9));
                for partition in claims.keys().cloned() {
                    let from = self.tree.offsets.get(&partition).copied().unwrap_or(0);
                    member.at.insert(partition, (from, from));
                }
                Event::Begun(claims)
            }
            Action::Deregister => {
                self.tree.expire(member.session);
                self.wake_all();
                Event::Deregistered
            }
        };
        // The response may be lost although the action took effect.
        let lost = has_faults && !matches!(event, Event::Read(_)) && self.rng.random_bool(0.05);
        Some(if lost { Event::Failed } else { event })
    }

    fn claim(&mut self, member: &Member, claims: &Claims) -> BTreeSet<TopicPartition> {
        let mut got = BTreeSet::new();
        for partition in claims.keys() {
            let owner =
                self.tree.owners.entry(partition.clone()).or_insert((member.session, member.me.clone()));
            if owner.0 == member.session {
                got.insert(partition.clone());
            }
        }
        got
    }

    fn commit(&mut self, member: &Member, partition: &TopicPartition, offset: u64) {
        let fenced = self.tree.ids.get(&member.me).is_none_or(|(session, _)| *session != member.session);
        if fenced {
            return;
        }
        let owner = self.tree.owners.get(partition);
        assert_eq!(
            owner.map(|(session, _)| *session),
            Some(member.session),
            "seed {}: a commit by another",
            self.seed
        );
        let before = self.tree.offsets.insert(partition.clone(), offset).unwrap_or(0);
        assert!(before <= offset, "seed {}: the offset of {partition} went back", self.seed);
    }

    /// A member reads a record here and there, and commits now and then.
    fn consume(&mut self, member: &mut Member) {
        let reading: Vec<TopicPartition> = member.machine.reading().keys().cloned().collect();
        for partition in reading {
            if self.rng.random_bool(0.05) {
                *self.ends.entry(partition.clone()).or_default() += 1;
            }
            let end = self.ends.get(&partition).copied().unwrap_or(0);
            let Some((next, done)) = member.at.get_mut(&partition) else { continue };
            *done = *next;
            if *next < end && self.rng.random_bool(0.3) {
                let record = (partition.clone(), *next);
                *next += 1;
                let deliveries = self.delivered.entry(record).or_default();
                // A member whose session has ended doesn't know it yet, and belongs to no generation any
                // more.
                if self.tree.live.contains(&member.session) {
                    deliveries.push((member.generation, member.me.clone()));
                }
            }
            if self.rng.random_bool(0.02) {
                let done = *done;
                self.commit(member, &partition, done);
            }
        }
    }

    fn check(&self) {
        let seed = self.seed;
        for member in self.members.iter().filter(|member| self.tree.live.contains(&member.session)) {
            for partition in member.machine.reading().keys() {
                let owner = self.tree.owners.get(partition).map(|(session, _)| *session);
                assert_eq!(
                    owner,
                    Some(member.session),
                    "seed {seed}: {partition} is read by a member that doesn't own it"
                );
            }
        }
    }

    fn check_stable(&self) {
        let seed = self.seed;
        let mut owners: BTreeMap<TopicPartition, usize> = BTreeMap::new();
        for member in &self.members {
            assert!(member.machine.is_stable(), "seed {seed}: {} has not stabilized", member.me);
            for partition in member.machine.reading().keys() {
                *owners.entry(partition.clone()).or_default() += 1;
            }
        }
        let read =
            |topic: &TopicName| self.members.iter().any(|member| member.subscription.contains_key(topic));
        for (topic, partitions) in self.tree.topics.iter().filter(|(topic, _)| read(topic)) {
            for partition in partitions {
                let partition = TopicPartition::new(topic.clone(), *partition);
                assert_eq!(owners.get(&partition), Some(&1), "seed {seed}: owners of {partition}");
            }
        }
        for ((partition, record), deliveries) in &self.delivered {
            for (generation, member) in deliveries {
                let twice = deliveries.iter().any(|(other, whom)| other == generation && whom != member);
                assert!(!twice, "seed {seed}: record {record} of {partition} twice in {generation}");
            }
        }
        for (partition, committed) in &self.tree.offsets {
            for record in 0..*committed {
                let seen = self.delivered.contains_key(&(partition.clone(), record));
                assert!(seen, "seed {seed}: record {record} of {partition} was committed unread");
            }
        }
    }
}

/// The seeds of `make test`.
const SLICE: u64 = 4;

fn seeds() -> Seeds {
    Seeds::first(20)
}

#[test]
fn over_many_rebalances_with_kills_each_partition_has_one_owner_and_no_offset_goes_back() {
    seeds().run(seeds().slice(SLICE), |seed| World::new(seed).run());
}

#[test]
fn each_partition_has_one_owner_and_no_offset_goes_back_with_many_seeds() {
    let seeds = seeds();
    let mut rebalances = 0;
    let mut warned = false;
    for (more, crowded) in seeds.run(seeds.after_slice(SLICE), |seed| World::new(seed).run()) {
        rebalances += more;
        warned |= crowded;
    }
    if seeds.has_defaults() {
        assert!(rebalances > 200, "only {rebalances} rebalances: too few faults to prove anything");
        assert!(warned, "no topic was ever crowded");
    }
}

#[test]
fn a_claim_without_a_response_is_released_if_the_assignment_changes_before_its_retry() {
    let now = Instant::now();
    let me = MemberId::new("c0");
    let topic = TopicName::from("a");
    let read = |partitions| {
        Event::Read(Registries {
            consumers: [(me.clone(), Subscription::from([(topic.clone(), 1)]))].into(),
            topics: [(topic.clone(), (0..partitions).map(PartitionId::new).collect())].into(),
        })
    };
    let mut machine = Rebalance::new(me.clone(), TIMING);
    let mut actions = Vec::new();
    let claim = [Event::Session(me.clone()), Event::Registered, read(2), Event::Failed];
    for event in claim.into_iter().chain([Event::Changed, Event::Changed, read(2), read(1)]) {
        machine.step(now, event, &mut actions);
    }
    let second = TopicPartition::new(topic, PartitionId::new(1));
    assert_eq!(actions.last(), Some(&Action::Revoke([second].into())));
}
