//! The end of every step: issues the writes, sends the messages that waited for the disk, and applies chosen
//! values.
//!
//! A message never overtakes the write that it reports, and slots are applied in order without gaps.

use std::collections::BTreeMap;

use super::{PaxosEngine, Step, StepResult};
use crate::paxos::ballot::{Ballot, Slot, SlotRange};
use crate::paxos::event::{PaxosAction, SafetyViolation};
use crate::paxos::message::PaxosMessage;
use crate::paxos::outbox::HeldOutput;
use crate::paxos::planted_bugs::PlantedBug;
use crate::paxos::value::SlotValue;

impl PaxosEngine {
    /// Ends the handling of an event: makes the proposals that are ready, issues the disk write, and sends
    /// the messages whose writes are durable. Repeats that until no further message is released. The loop
    /// ends, because the pending writes and the proposals in flight are both bounded.
    pub(super) fn finish_step(&mut self, step: &mut Step<'_>) -> StepResult {
        loop {
            self.fill_window(step)?;
            self.advance_repair(step);

            let chosen_upto = self.learner.chosen_upto();
            let uncertain = self.acceptor.is_uncertain();
            if let Some(write) = self.outbox.flush(chosen_upto, uncertain, step.at()) {
                let current = write.promise.is_none_or(|ballot| ballot == self.acceptor.promised());
                let planted = self.mutations.has(PlantedBug::PromiseInRecordOnly);
                assert!(current || planted, "I9: a write carries the latest promise");
                step.act(PaxosAction::Persist(write));
            }

            let has_released = self.release(step)?;
            if !has_released {
                break;
            }
        }

        self.learn_from_shared_votes(step)?;
        self.share_votes(step);
        self.announce(step);
        Ok(())
    }

    /// Sends the promises, votes and other messages that were held back until their disk write was durable.
    /// Returns whether there were any.
    fn release(&mut self, step: &mut Step<'_>) -> Result<bool, SafetyViolation> {
        let mut votes: BTreeMap<Ballot, Vec<Slot>> = BTreeMap::new();
        let mut any = false;
        while let Some(held) = self.outbox.ready() {
            any = true;
            match held {
                HeldOutput::Send(envelope) => step.act(PaxosAction::Send(envelope)),
                HeldOutput::Vote { ballot, slot } => votes.entry(ballot).or_default().push(slot),
                HeldOutput::OwnPromise(ballot) => self.own_promise(step, ballot),
            }
        }

        for (ballot, mut slots) in votes {
            slots.sort_unstable();
            let slots = SlotRange::collect(slots);
            if ballot.owner() == self.identity.server {
                self.count_votes(step, self.identity.server, ballot, &slots)?;
            } else {
                self.addressing.send(step.actions, ballot.owner(), PaxosMessage::Accepted { ballot, slots });
            }
        }
        Ok(any)
    }

    /// Applies the next chosen slots, as far as they have no gap. Then continues the reads, session
    /// keep-alives and membership changes that waited for those slots.
    pub(super) fn deliver(&mut self, step: &mut Step<'_>) -> StepResult {
        let before = self.learner.chosen_upto();
        // A membership that was chosen earlier but isn't in force yet may take effect with these slots. That
        // changes the set of peers, just as a newly chosen membership does.
        let mut membership_changed = self.configs.pending(before);
        while let Some((slot, value)) = self.learner.advance() {
            assert!(slot > before, "I8: no slot is applied twice");
            if let SlotValue::Config { config, .. } = &value
                && self.configs.admits(slot)
            {
                self.configs.push(slot, config.clone());
                self.addressing.config_slot = slot;
                membership_changed = true;
            }
            if let SlotValue::LeaderStart { ballot, .. } = &value {
                // Record the ballot, so that the next candidacy exceeds it. A server that becomes the only
                // voter may not have seen the ballot in any other way.
                self.see(*ballot);
            }
            step.act(PaxosAction::Apply { slot, value });
        }

        let upto = self.learner.chosen_upto();
        if upto == before {
            return Ok(());
        }

        self.acceptor.chosen(upto, &self.configs);
        if membership_changed {
            self.report_peers(step);
        }
        if self.learner.wants_snapshot(&self.options, self.snapshot_share) {
            self.take_snapshot(step);
        }

        self.on_prefix_grown(step, upto);
        self.release_reads(step, upto);
        self.touches_applied(step);
        Ok(())
    }
}
