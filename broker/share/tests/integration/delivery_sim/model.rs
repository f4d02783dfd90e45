//! The rules of delivery with one entry per offset, and no runs, indexes or encodings.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_share::{Cause, Next, Now, Policy, Stored};

use crate::{range, raw};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Available { not_before: i64 },
    Held { member: usize, deadline: i64 },
    Archiving(Cause),
}

#[derive(Clone, Debug, Default)]
pub struct Model {
    pub end: i64,
    /// The unfinished offsets, each with the deliveries that have ended.
    pub open: BTreeMap<i64, (u16, State)>,
    /// The epoch of the leader whose log it describes.
    pub epoch: i32,
}

impl Model {
    pub fn state(&self, offset: i64) -> Option<State> {
        self.open.get(&offset).map(|(_, state)| *state)
    }

    pub fn start(&self) -> i64 {
        self.open.keys().next().copied().unwrap_or(self.end)
    }

    pub fn holds(&self, holder: usize, offset: i64) -> bool {
        matches!(self.state(offset), Some(State::Held { member, .. }) if member == holder)
    }

    /// Ends the delivery of a held record that has failed or, with a `cause`, is rejected.
    pub fn fail(&mut self, offset: i64, cause: Option<Cause>, policy: &Policy, now: Now) {
        let Some((count, _)) = self.open.remove(&offset) else { return };
        let delay = (policy.backoff_ms << count).min(policy.backoff_max_ms) * 8 / 10;
        let state = match cause.or((count + 1 >= policy.delivery_limit).then_some(Cause::DeliveryLimit)) {
            Some(_) if !policy.has_dead_letters => return,
            Some(cause) => State::Archiving(cause),
            None => State::Available { not_before: now.wall.raw() + delay },
        };
        self.open.insert(offset, (count + 1, state));
    }

    /// Releases the held records whose member and deadline are selected.
    pub fn release(&mut self, is_selected: impl Fn(usize, i64) -> bool, policy: &Policy, now: Now) {
        let is_ended =
            |state: State| matches!(state, State::Held { member, deadline } if is_selected(member, deadline));
        let ended = self.open.iter().filter(|(_, (_, state))| is_ended(*state)).map(|(offset, _)| *offset);
        for offset in ended.collect::<Vec<_>>() {
            self.fail(offset, None, policy, now);
        }
    }

    /// Releases the records of a member that may still work on them. A last attempt keeps its lock.
    pub fn lose_connection(&mut self, member: usize, policy: &Policy, now: Now) {
        let is_released = |(offset, (count, _)): &(&i64, &(u16, State))| {
            self.holds(member, **offset) && count + 1 < policy.delivery_limit
        };
        for offset in Vec::from_iter(self.open.iter().filter(is_released).map(|(offset, _)| *offset)) {
            self.fail(offset, None, policy, now);
        }
    }

    /// Finishes offsets that have no record, or none any more.
    pub fn skip(&mut self, offsets: Range<i64>) {
        self.open.retain(|offset, (_, state)| {
            !offsets.contains(offset) || !matches!(state, State::Available { .. })
        });
        if offsets.contains(&self.end) {
            self.end = offsets.end;
        }
    }

    pub fn truncate(&mut self, end: i64) {
        self.end = self.end.min(end);
        self.open.split_off(&end);
    }

    /// What a successor gets: no locks.
    pub fn durable(&self) -> Self {
        let mut durable = self.clone();
        for (_, state) in durable.open.values_mut().filter(|(_, state)| matches!(state, State::Held { .. })) {
            *state = State::Available { not_before: 0 };
        }
        durable
    }

    pub fn equals(&self, stored: &Stored, log: Range<i64>) -> bool {
        let theirs = stored.runs.iter().flat_map(|run| {
            let cause = if let Next::DeadLetter(cause) = run.next { Some(cause) } else { None };
            raw(&run.offsets).map(move |offset| (offset, run.count, cause))
        });
        let ours = self.open.iter().map(|(offset, (count, state))| {
            (*offset, *count, if let State::Archiving(cause) = state { Some(*cause) } else { None })
        });
        let lag = self.open.range(log.clone()).count() as i64 + (log.end - self.end.max(log.start)).max(0);
        ours.eq(theirs)
            && (self.end, self.start(), lag)
                == (stored.end.raw(), stored.start().raw(), stored.lag(range(log)))
    }
}
