//! The rebalance of one member of a member-run group: Algorithm 1's steps as a state machine. Pure.
//!
//! One action is in progress at a time, and its outcome is the next event. A partition is claimed by an
//! ephemeral node, so two members never own it at once, and it is released only after its offset is
//! committed. Unlike in the paper, partitions that stay with a member are read without a pause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use loggos_protocol::ids::{MemberId, TopicName, TopicPartition};

use super::assignment::{Registries, assign, crowded};

/// Partitions, each with the stream that reads it.
pub type Claims = BTreeMap<TopicPartition, usize>;

/// A member's retry settings.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The pause after a failed attempt.
    pub backoff: Duration,
    /// Failed claims before a warning.
    pub attempts: u32,
    /// How often the registries are reread without an event, in case a watch was lost.
    pub recheck: Duration,
}

/// An input of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The member starts, or continues in a new session under a new id. The old session's nodes are gone.
    Session(MemberId),
    /// Consumers, brokers or topics have changed, or an awaited partition was released.
    Changed,
    /// The subscription has changed.
    Resubscribed,
    /// `Register` has succeeded.
    Registered,
    /// The result of `Read`.
    Read(Registries),
    /// `Revoke` has succeeded.
    Revoked,
    /// `Claim` has got these; other members own the rest.
    Claimed(BTreeSet<TopicPartition>),
    /// `Begin` has started these; the start offsets of the others are not known yet.
    Begun(Claims),
    /// `Deregister` has succeeded.
    Deregistered,
    /// The current action failed, and its outcome is unknown.
    Failed,
    /// The member is to leave the group.
    Leave,
    /// Time has passed.
    Tick,
}

/// An output of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Register this consumer.
    Register,
    /// Read the registries.
    Read,
    /// Stop reading these, commit their offsets, and then release them. Until then, no claim gets them.
    Revoke(BTreeSet<TopicPartition>),
    /// Stop reading these without a commit: other members may own them already.
    Abandon(BTreeSet<TopicPartition>),
    /// Claim these for these streams, where they have no owner.
    Claim(Claims),
    /// Read these from their committed offsets on.
    Begin(Claims),
    /// Warn that a topic has more streams than partitions: topic, streams, partitions.
    WarnCrowded(TopicName, usize, usize),
    /// Warn that other members are slow to release these.
    WarnContended(BTreeSet<TopicPartition>),
    /// Deregister the consumer. This is the last action.
    Deregister,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Before the first session.
    Outside,
    Registering,
    Reading,
    Revoking,
    Claiming,
    Beginning,
    /// Balanced; the registries are reread at this time.
    Stable(Instant),
    /// A step failed, or another member still owns our partitions; start over at this time.
    Waiting(Instant),
    Leaving,
    Gone,
}

/// One member's rebalance state.
#[derive(Clone, Debug)]
pub struct Rebalance {
    me: MemberId,
    timing: Timing,
    phase: Phase,
    registered: bool,
    /// Whether the registries have changed since they were read.
    stale: bool,
    leaving: bool,
    /// Partitions whose owner node may be ours.
    held: Claims,
    /// Whether a claim has shown that the owner nodes of all `held` partitions are ours.
    is_confirmed: bool,
    /// The held partitions that are read.
    reading: Claims,
    target: Claims,
    /// When contended partitions are claimed again.
    retry_at: Option<Instant>,
    failures: u32,
    crowded: Vec<(TopicName, usize, usize)>,
}

impl Rebalance {
    /// A member that isn't in its group yet.
    pub fn new(me: MemberId, timing: Timing) -> Self {
        Self {
            me,
            timing,
            phase: Phase::Outside,
            registered: false,
            stale: false,
            leaving: false,
            held: Claims::new(),
            is_confirmed: false,
            reading: Claims::new(),
            target: Claims::new(),
            retry_at: None,
            failures: 0,
            crowded: Vec::new(),
        }
    }

    /// The partitions that are read.
    pub const fn reading(&self) -> &Claims {
        &self.reading
    }

    /// Whether the member reads its whole assignment, with no step in progress.
    pub const fn is_stable(&self) -> bool {
        matches!(self.phase, Phase::Stable(_)) && !self.stale
    }

    /// Whether the member has left.
    pub const fn is_gone(&self) -> bool {
        matches!(self.phase, Phase::Gone)
    }

    /// When [`Event::Tick`] is due.
    pub const fn next_deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Stable(at) | Phase::Waiting(at) => Some(at),
            _ => None,
        }
    }

    /// Handles an event, and appends the resulting actions to `actions`.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Session(me) => self.begin_session(me, actions),
            Event::Changed => {
                self.stale = true;
                self.retry_at = None;
                if matches!(self.phase, Phase::Stable(_) | Phase::Waiting(_)) {
                    self.advance(now, actions);
                }
            }
            Event::Resubscribed => {
                self.registered = false;
                if matches!(self.phase, Phase::Stable(_) | Phase::Waiting(_)) {
                    self.advance(now, actions);
                }
            }
            Event::Leave => {
                self.leaving = true;
                match self.phase {
                    Phase::Outside => self.phase = Phase::Gone,
                    Phase::Stable(_) | Phase::Waiting(_) => self.advance(now, actions),
                    _ => {}
                }
            }
            Event::Tick => {
                if self.next_deadline().is_some_and(|at| at <= now) {
                    self.stale = true;
                    self.advance(now, actions);
                }
            }
            Event::Registered if self.phase == Phase::Registering => {
                self.registered = true;
                self.stale = true;
                self.advance(now, actions);
            }
            Event::Read(registries) if self.phase == Phase::Reading => self.plan(now, &registries, actions),
            // The member may still be releasing these partitions. It keeps them out of claims until then.
            Event::Revoked if self.phase == Phase::Revoking => {
                let target = &self.target;
                self.held.retain(|partition, stream| target.get(partition) == Some(stream));
                self.advance(now, actions);
            }
            Event::Claimed(granted) if self.phase == Phase::Claiming => self.claimed(now, &granted, actions),
            Event::Begun(started) if self.phase == Phase::Beginning => {
                self.reading.extend(started);
                if self.reading == self.held { self.advance(now, actions) } else { self.wait(now) }
            }
            // If the deletion fails, the node ends with the session.
            Event::Deregistered | Event::Failed if self.phase == Phase::Leaving => self.phase = Phase::Gone,
            Event::Failed => match self.phase {
                Phase::Outside | Phase::Gone | Phase::Stable(_) | Phase::Waiting(_) => {}
                _ => self.wait(now),
            },
            Event::Registered
            | Event::Read(_)
            | Event::Revoked
            | Event::Claimed(_)
            | Event::Begun(_)
            | Event::Deregistered => {}
        }
    }

    fn begin_session(&mut self, me: MemberId, actions: &mut Vec<Action>) {
        self.me = me;
        self.registered = false;

        // All held partitions, not only those being read: a revocation in progress must no longer commit.
        let lost: BTreeSet<TopicPartition> = std::mem::take(&mut self.held).into_keys().collect();
        if !lost.is_empty() {
            actions.push(Action::Abandon(lost));
        }
        self.reading.clear();
        self.target.clear();

        if self.leaving || self.phase == Phase::Gone {
            self.phase = Phase::Gone;
            return;
        }
        self.phase = Phase::Registering;
        actions.push(Action::Register);
    }

    /// Takes the next step towards the target: register, read, revoke the excess, claim what is missing.
    fn advance(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.leaving {
            self.leave(actions);
            return;
        }
        if !self.registered {
            self.phase = Phase::Registering;
            actions.push(Action::Register);
            return;
        }
        if self.stale {
            self.stale = false;
            self.phase = Phase::Reading;
            actions.push(Action::Read);
            return;
        }

        let excess: BTreeSet<TopicPartition> = self
            .held
            .iter()
            .filter(|(partition, stream)| self.target.get(partition) != Some(stream))
            .map(|(partition, _)| partition.clone())
            .collect();
        if !excess.is_empty() {
            // Reading stops now, whatever the outcome of the commit.
            self.reading.retain(|partition, _| !excess.contains(partition));
            self.phase = Phase::Revoking;
            actions.push(Action::Revoke(excess));
            return;
        }

        let owned = if self.is_confirmed { &self.held } else { &self.reading };
        let missing = difference(&self.target, owned);
        let unstarted = difference(owned, &self.reading);
        if !missing.is_empty() && self.retry_at.is_none_or(|at| at <= now) {
            // If the response is lost, the claim may still have succeeded.
            self.held.extend(missing.clone());
            self.retry_at = None;
            self.phase = Phase::Claiming;
            actions.push(Action::Claim(missing));
            return;
        }

        // Claimed partitions start at once; the others are claimed again later.
        if !unstarted.is_empty() {
            self.phase = Phase::Beginning;
            actions.push(Action::Begin(unstarted));
            return;
        }

        if !missing.is_empty()
            && let Some(at) = self.retry_at
        {
            self.phase = Phase::Waiting(at);
            return;
        }

        self.failures = 0;
        self.phase = Phase::Stable(now + self.timing.recheck);
    }

    fn plan(&mut self, now: Instant, registries: &Registries, actions: &mut Vec<Action>) {
        if !registries.consumers.contains_key(&self.me) {
            // The node was deleted, or the server lags.
            self.registered = false;
            self.wait(now);
            return;
        }

        self.target = assign(registries, &self.me);
        let crowded = crowded(registries, &self.me);
        if crowded != self.crowded {
            let warnings = crowded.iter().cloned();
            actions.extend(
                warnings.map(|(topic, streams, partitions)| Action::WarnCrowded(topic, streams, partitions)),
            );
            self.crowded = crowded;
        }

        // Claims whose response was lost are repeated, to learn their outcome.
        self.is_confirmed = false;
        self.advance(now, actions);
    }

    fn claimed(&mut self, now: Instant, granted: &BTreeSet<TopicPartition>, actions: &mut Vec<Action>) {
        let contended: BTreeSet<TopicPartition> = difference(&self.held, &self.reading)
            .into_keys()
            .filter(|partition| !granted.contains(partition))
            .collect();
        self.held.retain(|partition, _| !contended.contains(partition));
        self.is_confirmed = true;

        if !contended.is_empty() {
            self.failures += 1;
            self.retry_at = Some(now + self.timing.backoff);
            if self.failures == self.timing.attempts {
                actions.push(Action::WarnContended(contended));
            }
        }
        self.advance(now, actions);
    }

    fn leave(&mut self, actions: &mut Vec<Action>) {
        self.target.clear();
        self.reading.clear();
        if self.held.is_empty() {
            self.phase = Phase::Leaving;
            actions.push(Action::Deregister);
            return;
        }

        self.phase = Phase::Revoking;
        actions.push(Action::Revoke(self.held.keys().cloned().collect()));
    }

    fn wait(&mut self, now: Instant) {
        self.stale = true;
        self.phase = Phase::Waiting(now + self.timing.backoff);
    }
}

/// The claims of `all` that `some` lacks, or has for another stream.
fn difference(all: &Claims, some: &Claims) -> Claims {
    let differs = |(partition, stream): &(&TopicPartition, &usize)| some.get(*partition) != Some(*stream);
    all.iter().filter(differs).map(|(partition, stream)| (partition.clone(), *stream)).collect()
}
