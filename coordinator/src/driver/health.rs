//! The leader's report on its members, on its way to the other servers.

use std::time::{Duration, Instant};

use super::replica::Replica;
use crate::paxos::ballot::{Ballot, ServerId};
use crate::paxos::event::Event;
use crate::peer::notice::{EnsembleHealth, MemberHealth, Notice};

/// The interval between the leader's reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct HealthReports {
    sent_at: Option<Instant>,
}

impl HealthReports {
    /// The report to send, if this server leads others and one is due.
    pub fn tick(&mut self, replica: &Replica) -> Option<Notice> {
        let is_due = self.sent_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        if !replica.view.leading || !is_due || replica.config().members.len() == 1 {
            return None;
        }

        self.sent_at = Some(Instant::now());
        Some(Notice::Health { ballot: replica.view.ballot.raw(), health: measure(replica) })
    }
}

/// The event with which the engine can continue a leader's count of silences.
pub(super) fn silences(ballot: Ballot, health: &EnsembleHealth) -> Event {
    let silence =
        |member: &MemberHealth| (ServerId::new(member.server), Duration::from_millis(member.silent_ms));
    Event::Silences { ballot, silences: health.members.iter().map(silence).collect() }
}

/// The members as this server sees them while it leads.
fn measure(replica: &Replica) -> EnsembleHealth {
    let silences = replica.engine.silences().into_iter();
    let members = silences.map(|(id, silence)| MemberHealth { server: id.raw(), silent_ms: millis(silence) });
    EnsembleHealth { members: members.collect() }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
