//! The leader's periodic report on the members' health. The other servers keep the latest report for their
//! health checks.

use std::time::{Duration, Instant};

use super::replica::{TreeReplica, clocks};
use crate::health::{EnsembleHealth, MemberHealth};
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::PaxosEvent;
use crate::peer::notice::PeerNotice;

/// The interval between the leader's reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// A report older than this is ignored.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// The latest health report from a leader, with that leader's ballot and the time of arrival.
struct ReceivedHealthReport {
    ballot: Ballot,
    at: Instant,
    health: EnsembleHealth,
}

#[derive(Default)]
pub(super) struct HealthReports {
    sent_at: Option<Instant>,
    received: Option<ReceivedHealthReport>,
    /// The current leader's ballot, and the leader's commit index when this server began to follow it. This
    /// server is in sync only after reaching that slot.
    goal: (Ballot, Slot),
}

impl HealthReports {
    /// The report on the members' health to broadcast, if this server leads an ensemble of several servers
    /// and the next report is due.
    pub fn tick(&mut self, replica: &TreeReplica) -> Option<PeerNotice> {
        self.goal = (replica.view.ballot, self.goal_slot(replica));

        let is_due = self.sent_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        if !replica.view.leading || !is_due || replica.config().members.len() == 1 {
            return None;
        }

        self.sent_at = Some(Instant::now());
        Some(PeerNotice::Health { ballot: replica.view.ballot.raw(), health: measure(replica) })
    }

    /// Stores the report on the members' health that the leader at `ballot` has sent, unless a later leader's
    /// report is stored already.
    pub fn on_report(&mut self, ballot: Ballot, health: EnsembleHealth) {
        if self.received.as_ref().is_none_or(|received| received.ballot <= ballot) {
            self.received = Some(ReceivedHealthReport { ballot, at: Instant::now(), health });
        }
    }

    /// The members' health as the current leader sees it, if known. The report's age is added to the
    /// durations.
    pub fn current(&self, replica: &TreeReplica) -> Option<EnsembleHealth> {
        if replica.view.leading {
            return Some(measure(replica));
        }

        let received = self.received.as_ref()?;
        let age = received.at.elapsed() + replica.engine.round_trip();
        if received.ballot != replica.view.ballot || age > REPORT_AGE_MAX {
            return None;
        }

        let mut health = received.health.clone();
        for member in &mut health.members {
            member.silent_ms = member.silent_ms.saturating_add(millis(age));
            member.behind_ms = member.behind_ms.saturating_add(millis(age));
        }
        Some(health)
    }

    /// Whether this server has caught up with a leader. The leader's report alone is not enough: an older
    /// version sends no report, and the first report may describe this server's previous process.
    pub fn is_in_sync(&self, replica: &TreeReplica) -> bool {
        let has_reached_goal = replica.engine.status().chosen_upto >= self.goal_slot(replica);
        // The leader's report, if there is one, must show this server as in sync. A member without a vote is
        // exempt: if it is distant it always trails the voters, and no quorum waits for it.
        let is_confirmed = self.current(replica).is_none_or(|health| {
            health.member(replica.identity.server.raw()).is_some_and(|own| own.in_sync || !own.votes)
        });
        replica.leaderless.is_none() && has_reached_goal && is_confirmed
    }

    fn goal_slot(&self, replica: &TreeReplica) -> Slot {
        let (ballot, slot) = self.goal;
        if ballot == replica.view.ballot { slot } else { replica.engine.known_chosen() }
    }
}

/// The event that tells the engine how long each member has been silent according to the leader, so that this
/// server can continue the count if it becomes leader.
pub(super) fn silences(ballot: Ballot, health: &EnsembleHealth) -> PaxosEvent {
    let silence =
        |member: &MemberHealth| (ServerId::new(member.server), Duration::from_millis(member.silent_ms));
    PaxosEvent::Silences { ballot, silences: health.members.iter().map(silence).collect() }
}

/// The members as this server sees them while it leads.
fn measure(replica: &TreeReplica) -> EnsembleHealth {
    let now = clocks().at;
    let members = replica.config().members.iter().filter_map(|member| {
        let state = replica.engine.member_state(member, now)?;
        Some(MemberHealth {
            server: member.id.raw(),
            votes: member.role.votes(),
            in_sync: state.in_sync,
            silent_ms: millis(state.silent_for),
            behind_ms: millis(state.behind_for),
            lag_slots: state.lag,
        })
    });
    EnsembleHealth { members: members.collect(), reconfiguring: replica.engine.is_changing() }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
