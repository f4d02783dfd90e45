//! Passes every observation to the facts, the rules and the trace.

use loggos_coordinator::paxos::ballot::{ServerId, Slot};
use loggos_coordinator::paxos::event::{LedgerRecord, PaxosAction, PaxosEvent, PaxosWrite};
use loggos_coordinator::paxos::membership::{EnsembleConfig, EnsembleRole};
use loggos_coordinator::paxos::message::PaxosMessage;
use loggos_coordinator::paxos::value::SlotValue;

use crate::coverage::{Coverage, Seen};
use crate::facts::{Facts, Observation};
use crate::invariants::{Broken, Invariants};

/// The judge of one world.
pub struct Judge {
    /// The global view.
    pub facts: Facts,
    /// The counts of situations.
    pub coverage: Coverage,
    invariants: Invariants,
    trace: bool,
}

impl Judge {
    /// Nothing seen yet. With `trace`, everything is printed.
    pub fn new(facts: Facts, trace: bool) -> Self {
        Self { facts, coverage: Coverage::default(), invariants: Invariants::new(), trace }
    }

    /// Handles an observation.
    ///
    /// # Errors
    /// The rule that it violates.
    pub fn see(&mut self, seen: &Observation<'_>) -> Result<(), Broken> {
        if self.trace {
            self.print(seen);
        }
        if let Observation::Stepped { server, event, actions, before, after, .. } = seen {
            self.note_proposals(*server, actions);
            self.count_step(actions);
            if before.uncertain && !after.uncertain {
                self.coverage.count(Seen::CertainAgain);
            }
            if is_shared_vote(event) && after.chosen_upto > before.chosen_upto {
                self.coverage.count(Seen::LearnedFromSharedVote);
            }
        }
        self.invariants.check(&self.facts, seen)
    }

    /// Writes a line of the trace.
    pub fn say(&self, what: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{:>12.6} {}", self.facts.now as f64 / 1e6, what());
        }
    }

    /// A write became durable at `server`.
    ///
    /// # Errors
    /// The rule that it, or what is chosen by it, breaks.
    pub fn durable(&mut self, server: ServerId, write: &PaxosWrite) -> Result<(), Broken> {
        let news = self.facts.durable(server, write);
        self.see(&Observation::Durable { server, write })?;
        let votes = write.records.iter().any(|record| matches!(record, LedgerRecord::Accepted { .. }));
        let role = self.facts.configs.latest().1.role(server);
        if votes && role == Some(EnsembleRole::Witness) {
            self.coverage.count(Seen::WitnessVoted);
        }
        for (slot, ballot, value) in news {
            self.count_choice(slot, &value);
            self.see(&Observation::Chosen { slot, ballot, value: &value })?;
        }
        Ok(())
    }

    fn note_proposals(&mut self, server: ServerId, actions: &[PaxosAction]) {
        for action in actions {
            match action {
                PaxosAction::Send(envelope) => {
                    if let PaxosMessage::Accept { ballot, slot, value, .. } = &envelope.message {
                        self.facts.propose(*slot, *ballot, value);
                    }
                }
                PaxosAction::Persist(write) => {
                    for record in &write.records {
                        if let LedgerRecord::Accepted { ballot, slot, value } = record
                            && ballot.owner() == server
                        {
                            self.facts.propose(*slot, *ballot, value);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    fn count_step(&mut self, actions: &[PaxosAction]) {
        for action in actions {
            match action {
                PaxosAction::Send(envelope) => match &envelope.message {
                    PaxosMessage::Canvass { .. } => self.coverage.count(Seen::Canvass),
                    PaxosMessage::CanvassNo { .. } => self.coverage.count(Seen::CanvassRejected),
                    PaxosMessage::Reject { .. } => self.coverage.count(Seen::Rejected),
                    PaxosMessage::TransferNow { .. } => self.coverage.count(Seen::Transfer),
                    PaxosMessage::Chosen { values, .. } if !values.is_empty() => {
                        self.coverage.count(Seen::CaughtUpByLog)
                    }
                    _ => {}
                },
                PaxosAction::ReadReady(_) => self.coverage.count(Seen::ReadIndexRead),
                PaxosAction::ReadRejected(_) => self.coverage.count(Seen::ReadRejected),
                _ => {}
            }
        }
    }

    fn count_choice(&mut self, slot: Slot, value: &SlotValue) {
        match value {
            SlotValue::Noop => self.coverage.count(Seen::NoopFilled),
            SlotValue::LeaderStart { .. } => self.coverage.count(Seen::Election),
            SlotValue::Config { config, .. } => {
                self.coverage.count(Seen::ConfigChosen);
                let entries = self.facts.configs.entries();
                let before =
                    entries.iter().rev().find(|(at, _)| *at < slot).map(|(_, config)| config.clone());
                if let Some(before) = before {
                    self.count_change(&before, config);
                }
            }
            SlotValue::Batch(_) => {}
        }
    }

    fn count_change(&mut self, before: &EnsembleConfig, after: &EnsembleConfig) {
        let (old, new) = (before.voters(), after.voters());
        let promoted = |id: &&ServerId| before.role(**id) == Some(EnsembleRole::Learner);
        if new.iter().any(|id| promoted(&id)) {
            self.coverage.count(Seen::Promoted);
        }
        match (old.len(), new.len()) {
            (1, 3) => self.coverage.count(Seen::GrewTo3),
            (3, 5) => self.coverage.count(Seen::GrewTo5),
            (5, 3) => self.coverage.count(Seen::ShrankTo3),
            (a, b) if a == b && old != new => self.coverage.count(Seen::Replaced),
            _ => {}
        }
    }

    fn print(&self, seen: &Observation<'_>) {
        let line = match seen {
            Observation::Stepped { server, event, actions, after, .. } => {
                let quiet = matches!(event, PaxosEvent::Tick) && actions.is_empty();
                if quiet {
                    return;
                }
                let what: Vec<String> = actions.iter().map(show_action).collect();
                let (promised, upto) = (after.promised, after.chosen_upto);
                format!("{server} [{promised} {upto}] {} => {}", show_event(event), what.join("; "))
            }
            Observation::Started { server, recovered, .. } => format!(
                "{server} starts: promised {}, {} records, hint {}, snapshot {:?}, uncertain {:?}",
                recovered.promised,
                recovered.records.len(),
                recovered.chosen_upto,
                recovered.snapshot,
                recovered.uncertain_above
            ),
            Observation::Ended { server } => format!("{server} ends"),
            Observation::Durable { server, write } => format!("{server} has durable {}", show_write(write)),
            Observation::Chosen { slot, ballot, value } => {
                format!("CHOSEN {slot} at {ballot}: {}", show_value(value))
            }
            Observation::Restored { server, slot, .. } => format!("{server} restored to {slot}"),
            Observation::ReadRequested { server, read } => format!("{server} requests fresh read {read}"),
            Observation::ReadServed { server, read, .. } => format!("{server} serves fresh read {read}"),
            _ => return,
        };
        self.say(|| line);
    }
}

/// Whether a follower receives its leader's own vote.
fn is_shared_vote(event: &PaxosEvent) -> bool {
    let PaxosEvent::Received(envelope) = event else { return false };
    matches!(&envelope.message, PaxosMessage::Accepted { ballot, .. } if ballot.owner() == envelope.from)
}

fn show_value(value: &SlotValue) -> String {
    match value {
        SlotValue::Noop => "noop".into(),
        SlotValue::LeaderStart { ballot, .. } => format!("start of {ballot}"),
        SlotValue::Config { config, .. } => {
            let members: Vec<String> =
                config.members.iter().map(|m| format!("{}:{:?}", m.id, m.role)).collect();
            format!("config {}", members.join(" "))
        }
        SlotValue::Batch(batch) => format!("batch of {} #{:08x}", batch.entries.len(), fingerprint(value)),
    }
}

fn fingerprint(value: &SlotValue) -> u32 {
    match value {
        SlotValue::Batch(batch) => {
            let mut hasher = crc32fast::Hasher::new();
            batch.entries.iter().for_each(|entry| hasher.update(entry));
            hasher.finalize()
        }
        _ => 0,
    }
}

fn show_write(write: &PaxosWrite) -> String {
    let records: Vec<String> = write
        .records
        .iter()
        .map(|record| match record {
            LedgerRecord::Accepted { ballot, slot, value } => {
                format!("vote {ballot}@{slot} {}", show_value(value))
            }
            LedgerRecord::Learned { slot, .. } => format!("learned {slot}"),
        })
        .collect();
    let promise = write.promise.map_or(String::new(), |ballot| format!("promise {ballot} "));
    format!("w{} {promise}{}", write.ticket.0, records.join(", "))
}

fn show_message(message: &PaxosMessage) -> String {
    match message {
        PaxosMessage::Accept { ballot, slot, value, chosen_upto } => {
            format!("Accept {ballot}@{slot} {} upto {chosen_upto}", show_value(value))
        }
        PaxosMessage::Accepted { ballot, slots } => format!("Accepted {ballot} {slots:?}"),
        PaxosMessage::Promise(promise) => {
            let slots: Vec<String> = promise.items.iter().map(|(slot, _)| slot.to_string()).collect();
            format!(
                "Promise {} from {} upto {} [{}] certain below {} part {}/{}",
                promise.ballot,
                promise.from_slot,
                promise.chosen_upto,
                slots.join(","),
                promise.certain_below,
                promise.part,
                promise.parts
            )
        }
        PaxosMessage::Chosen { first, values, chosen_upto } => {
            format!("Chosen {} from {first} upto {chosen_upto}", values.len())
        }
        PaxosMessage::SnapChunk { slot, offset, total, bytes } => {
            format!("SnapChunk {slot} {offset}+{}/{total}", bytes.len())
        }
        PaxosMessage::Forward { entries } => format!("Forward {}", entries.len()),
        other => format!("{other:?}"),
    }
}

fn show_event(event: &PaxosEvent) -> String {
    match event {
        PaxosEvent::Received(envelope) => {
            format!("from {}: {}", envelope.from, show_message(&envelope.message))
        }
        PaxosEvent::Propose(entries) => format!("Propose {}", entries.len()),
        other => format!("{other:?}"),
    }
}

fn show_action(action: &PaxosAction) -> String {
    match action {
        PaxosAction::Persist(write) => format!("Persist {}", show_write(write)),
        PaxosAction::Send(envelope) => format!("to {}: {}", envelope.to, show_message(&envelope.message)),
        PaxosAction::Apply { slot, value } => format!("Apply {slot} {}", show_value(value)),
        PaxosAction::StoreSnapshotChunk { slot, offset, bytes, .. } => {
            format!("StoreSnapshotChunk {slot} {offset}+{}", bytes.len())
        }
        PaxosAction::TakeSnapshot { slot, .. } => format!("TakeSnapshot {slot}"),
        other => format!("{other:?}"),
    }
}
