//! Keeps the wall-clock time on which a majority of the voters agree, which is used for the timestamps of log
//! entries, by polling the voters' wall clocks (decision 0055). Every server polls, so that a new leader
//! knows the time at once.

use std::sync::Arc;

use bytes::Bytes;
use loggos_clock::{Agreement, Reading, TOLERANCE_MS};
use tokio::task::JoinSet;

use super::replica::TreeReplica;
use crate::metrics;
use crate::paxos::ballot::ServerId;
use crate::paxos::membership::EnsembleConfig;
use crate::paxos::monotonic_time::ClockReadings;
use crate::peer::handshake::{PeerRequest, PeerResponse};
use crate::peer::send_request;
use crate::tree::TreeCommand;

/// The time on which a majority of the voters' wall clocks agree, and the polls that establish it.
#[derive(Default)]
pub(super) struct EnsembleClock {
    agreement: Agreement,
    /// The membership whose servers were asked for their wall clocks in the last poll.
    config: Arc<EnsembleConfig>,
    requests: JoinSet<Option<(ServerId, i64)>>,
}

fn reading(now: ClockReadings) -> Reading {
    Reading { wall: now.wall.raw(), monotonic: (now.at.as_micros() / 1000).cast_signed() }
}

impl EnsembleClock {
    /// The current time in Unix milliseconds, as a majority of the voters' wall clocks have confirmed it;
    /// `None` until a majority has agreed.
    pub fn time_ms(&self, now: ClockReadings) -> Option<i64> {
        self.agreement.reference().time(reading(now))
    }

    /// The timestamp for a new log entry, in Unix milliseconds.
    pub fn timestamp_ms(&self, now: ClockReadings) -> i64 {
        self.agreement.reference().timestamp(reading(now))
    }

    /// Collects the peers' clock readings, and starts the next poll if it is due.
    pub fn tick(&mut self, replica: &TreeReplica, now: ClockReadings) {
        let now = reading(now);
        let identity = replica.identity;
        while let Some(response) = self.requests.try_join_next() {
            let Ok(Some((server, wall))) = response else { continue };
            if self.config.voters().contains(&server) {
                self.agreement.record(wall, now);
            }
        }

        if !self.requests.is_empty() || (self.config == *replica.config() && !self.agreement.is_due(now)) {
            return;
        }

        self.config = Arc::clone(replica.config());
        let peers = self.config.members.iter().filter(|member| member.id != identity.server);
        self.agreement.begin(1 + peers.clone().filter(|member| member.role.votes()).count(), now);
        for member in peers {
            let trust = replica.trust.clone();
            let server = member.id;
            let address = member.peer.clone();
            self.requests.spawn(async move {
                let response = send_request(&trust, &address, Some(identity), &PeerRequest::Clock).await;
                let (PeerResponse::Data(json), _) = response.ok()? else { return None };
                Some((server, serde_json::from_slice(&json).ok()?))
            });
        }
    }

    /// The `Rewind` log entry for the leader to propose, if the tree's time (taken from its entries'
    /// timestamps) is ahead of the time on which the voters agree, because some clock was wrong. The entry
    /// sets the tree's time back.
    pub fn rewind(&self, replica: &TreeReplica, now: ClockReadings) -> Option<Bytes> {
        let time_ms = self.time_ms(now)?.max(self.timestamp_ms(now));
        let is_ahead = replica.tree.time_ms().saturating_sub(time_ms) > TOLERANCE_MS;
        (is_ahead && replica.leads_majority()).then(|| TreeCommand::Rewind.encode())
    }

    pub fn set_gauge(&self, now: ClockReadings) {
        let confirmed = self.agreement.reference().confirmed(reading(now));
        metrics::CLOCK_UNCONFIRMED.set(f64::from(confirmed.is_none()));
    }
}
