//! Links with a bandwidth. As between real servers, each has two connections that queue their messages under
//! the rules of `paxos::traffic`.

use std::collections::BTreeMap;

use loggos_coordinator::paxos::ballot::ServerId;
use loggos_coordinator::paxos::message::Envelope;
use loggos_coordinator::paxos::monotonic_time::MonotonicTime;
use loggos_coordinator::paxos::traffic::ResendFilter;

use crate::clocks::True;

#[derive(Clone, Debug, Default)]
struct Connection {
    traffic: ResendFilter,
    /// When its last queued byte has left.
    idle_at: True,
}

/// One direction between two servers.
#[derive(Clone, Debug, Default)]
struct Link {
    agreement: Connection,
    bulk: Connection,
}

/// The queues of all links.
#[derive(Clone, Debug, Default)]
pub struct Queues {
    links: BTreeMap<(ServerId, ServerId), Link>,
    /// The bytes that all links have carried.
    pub bytes_sent: u64,
}

impl Queues {
    /// Queues a message. Returns the messages that leave, each with its wait in microseconds.
    pub fn send(&mut self, envelope: Envelope, now: True, megabits: u64) -> Vec<(Envelope, u64)> {
        let Link { agreement, bulk } = self.links.entry((envelope.from, envelope.to)).or_default();
        let moment = MonotonicTime::from_micros(now);
        let mut leaving = Vec::new();
        let mut queue = |envelope: Envelope, own: &mut Connection, other: &mut Connection| {
            if !own.traffic.admit(&envelope, moment) {
                return;
            }

            let bytes = envelope.message.weight() as u64;
            let time = bytes * 8 / megabits;
            let start = own.idle_at.max(now);
            // While both connections are busy, each gets half of the link.
            let shared = other.idle_at.saturating_sub(start).min(time);
            own.idle_at = start + time + shared;
            other.idle_at += shared;

            self.bytes_sent += bytes;
            leaving.push((envelope, own.idle_at - now));
        };

        if envelope.message.is_bulk() {
            queue(envelope, bulk, agreement);
        } else {
            if let Some(copy) = agreement.traffic.overtaking_copy(&envelope, moment) {
                queue(copy, bulk, agreement);
            }
            queue(envelope, agreement, bulk);
        }
        leaving
    }

    /// A message was lost, so its link has reconnected.
    pub fn reconnect(&mut self, from: ServerId, to: ServerId) {
        self.links.remove(&(from, to));
        if let Some(back) = self.links.get_mut(&(to, from)) {
            back.agreement.traffic.on_responses_lost();
        }
    }
}
