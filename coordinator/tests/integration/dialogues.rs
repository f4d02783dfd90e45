//! Dialogues: the messages between the servers of an ensemble in well-known situations, as golden text.
//!
//! A file of `dialogues/` holds commands (lines that begin with `>`) and, below each, the messages that were
//! delivered while it ran. `LOGGOS_DIALOGUES=write` rewrites the files after an intended change; read the
//! diff before you commit it.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use loggos_coordinator::paxos::ballot::{ServerId, SlotRange};
use loggos_coordinator::paxos::event::{PaxosEvent, ReadId};
use loggos_coordinator::paxos::message::{EXTENDS_GRANT, PaxosMessage, SlotReport};
use loggos_coordinator::paxos::value::SlotValue;

use crate::support::hand::{Ensemble, id};

#[test]
fn election() {
    play("election");
}

#[test]
fn gap_filling() {
    play("gap_filling");
}

#[test]
fn duel() {
    play("duel");
}

#[test]
fn commit_index_at_an_old_ballot() {
    play("commit_index_at_an_old_ballot");
}

#[test]
fn transfer() {
    play("transfer");
}

#[test]
fn catch_up() {
    play("catch_up");
}

fn play(name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/integration/dialogues/{name}.txt"));
    let text = fs::read_to_string(&path).unwrap();
    let mut stage = Stage { ensemble: Ensemble::of(1), reads: 0, shown: Vec::new() };
    let mut transcript = String::new();
    for line in text.lines() {
        if line.starts_with('#') {
            writeln!(transcript, "{line}").unwrap();
        } else if let Some(command) = line.strip_prefix("> ") {
            writeln!(transcript, "\n> {command}").unwrap();
            stage.perform(command, &mut transcript);
        }
    }
    if std::env::var("LOGGOS_DIALOGUES").is_ok_and(|mode| mode == "write") {
        fs::write(&path, &transcript).unwrap();
    }
    assert_eq!(transcript, text, "LOGGOS_DIALOGUES=write rewrites it");
}

struct Stage {
    ensemble: Ensemble,
    reads: u64,
    /// The kinds of routine messages that are shown nevertheless.
    shown: Vec<String>,
}

impl Stage {
    fn perform(&mut self, command: &str, transcript: &mut String) {
        let words: Vec<&str> = command.split(' ').collect();
        let server = |at: usize| id(words[at].parse().unwrap());
        let span = |at: usize| Duration::from_millis(words[at].strip_suffix("ms").unwrap().parse().unwrap());
        self.ensemble.trace.clear();
        match words[0] {
            "cell" => self.ensemble = Ensemble::of(words[1].parse().unwrap()),
            "delay" => self.ensemble.delay = span(1),
            "run" => self.ensemble.run(span(1)),
            // Only `election` shows these messages.
            "elect" => {
                self.ensemble.elect_this(server(1));
                self.ensemble.trace.clear();
            }
            "propose" => self.ensemble.propose(server(1), words[2]),
            "cut" => drop(self.ensemble.blocked.insert((server(1), server(2)))),
            "mend" => drop(self.ensemble.blocked.remove(&(server(1), server(2)))),
            "isolate" => self.ensemble.isolate(server(1)),
            "heal" => self.ensemble.heal(),
            "stall" => self.ensemble.nodes.get_mut(&server(1)).unwrap().stalled = true,
            "crash" => self.ensemble.crash(server(1)),
            "start" => self.ensemble.start(server(1)),
            "transfer" => self.ensemble.feed(server(1), PaxosEvent::Transfer(Some(server(2)))),
            "unreachable" => self.ensemble.feed(server(1), PaxosEvent::Unreachable(server(2))),
            "read" => {
                self.reads += 1;
                self.ensemble.feed(server(1), PaxosEvent::Read(ReadId(self.reads)));
            }
            "show" => self.shown = words[1..].iter().map(|word| (*word).to_owned()).collect(),
            "state" => self.write_state(transcript),
            other => panic!("no such command: {other}"),
        }
        for (_, envelope) in &self.ensemble.trace {
            let kind = envelope.message.name();
            let noise = ["Heartbeat", "HeartbeatAck"].contains(&kind);
            if !noise || self.shown.iter().any(|shown| shown == kind) {
                writeln!(transcript, "{} -> {} {}", envelope.from, envelope.to, describe(&envelope.message))
                    .unwrap();
            }
        }
    }

    fn write_state(&self, transcript: &mut String) {
        for (server, node) in &self.ensemble.nodes {
            let Some(engine) = &node.engine else {
                writeln!(transcript, "{server} is down").unwrap();
                continue;
            };
            let applied: Vec<String> = node.applied.iter().map(|(_, value)| value_of(value)).collect();
            let (promised, leader) = (engine.status().promised, node.view.leader);
            let role = match (leader == *server, leader == ServerId::NONE) {
                (true, _) => "leads".to_owned(),
                (_, true) => "knows no leader".to_owned(),
                _ => format!("follows {leader}"),
            };
            writeln!(transcript, "{server} {role}, promised {promised}, applied {}", applied.join(" "))
                .unwrap();
            for (read, ready) in &node.reads {
                let outcome = if *ready { "ready" } else { "refused" };
                writeln!(transcript, "{server} read {} {outcome}", read.0).unwrap();
            }
        }
    }
}

fn value_of(value: &SlotValue) -> String {
    match value {
        SlotValue::Noop => "noop".to_owned(),
        SlotValue::LeaderStart { ballot, .. } => format!("start({ballot})"),
        SlotValue::Config { config, .. } => format!("config({})", config.members.len()),
        SlotValue::Batch(batch) => {
            let text: Vec<_> =
                batch.entries.iter().map(|entry| String::from_utf8_lossy(entry).into_owned()).collect();
            text.join("+")
        }
    }
}

fn slots_of(slots: &[SlotRange]) -> String {
    let text: Vec<_> = slots.iter().map(|range| format!("{}..{}", range.first, range.last)).collect();
    text.join(" ")
}

fn describe(message: &PaxosMessage) -> String {
    let name = message.name();
    match message {
        PaxosMessage::Canvass { ballot, chosen_upto } => format!("{name} {ballot}, chosen to {chosen_upto}"),
        PaxosMessage::CanvassOk { ballot } | PaxosMessage::TransferNow { ballot } => {
            format!("{name} {ballot}")
        }
        PaxosMessage::CanvassNo { ballot, promised, chosen_upto } => {
            format!("{name} {ballot}, promised {promised}, chosen to {chosen_upto}")
        }
        PaxosMessage::Prepare { ballot, from_slot, released } if released.is_none() => {
            format!("{name} {ballot} from {from_slot}")
        }
        PaxosMessage::Prepare { ballot, from_slot, released } => {
            format!("{name} {ballot} from {from_slot}, released by {released}")
        }
        PaxosMessage::Promise(promise) => {
            let mut text = format!("{name} {} from {}", promise.ballot, promise.from_slot);
            for (slot, report) in &promise.items {
                match report {
                    SlotReport::Accepted { ballot, value } => {
                        write!(text, ", accepted {slot} at {ballot}: {}", value_of(value)).unwrap();
                    }
                    SlotReport::Chosen { value } => {
                        write!(text, ", chosen {slot}: {}", value_of(value)).unwrap()
                    }
                }
            }
            text
        }
        PaxosMessage::Accept { ballot, slot, value, chosen_upto } => {
            format!("{name} {ballot} {slot}: {}, chosen to {chosen_upto}", value_of(value))
        }
        PaxosMessage::Accepted { ballot, slots } => format!("{name} {ballot} {}", slots_of(slots)),
        PaxosMessage::Reject { ballot, promised, lease_left, .. } => {
            format!("{name} {ballot}, promised {promised}, lease left {} ms", lease_left.as_millis())
        }
        PaxosMessage::Heartbeat(heartbeat) => {
            let released = if heartbeat.released { ", lease given up" } else { "" };
            format!("{name} {}, chosen to {}{released}", heartbeat.ballot, heartbeat.chosen_upto)
        }
        PaxosMessage::HeartbeatAck(ack) => format!("{name} {}, applied to {}", ack.ballot, ack.applied_upto),
        PaxosMessage::FetchChosen { from } => format!("{name} from {from}"),
        PaxosMessage::Chosen { first, values, chosen_upto } => {
            let values: Vec<_> = values.iter().map(value_of).collect();
            format!("{name} from {first}: {}; chosen to {chosen_upto}", values.join(" "))
        }
        PaxosMessage::ReadIndex { id } | PaxosMessage::ReadIndexNo { id } => {
            format!("{name} {}", id & !EXTENDS_GRANT)
        }
        PaxosMessage::ReadIndexOk { id, slot } => format!("{name} {}: {slot}", id & !EXTENDS_GRANT),
        PaxosMessage::SnapOffer { slot, .. }
        | PaxosMessage::SnapFetch { slot, .. }
        | PaxosMessage::SnapChunk { slot, .. } => {
            format!("{name} {slot}")
        }
        PaxosMessage::Forward { entries } => format!("{name} of {}", entries.len()),
    }
}
