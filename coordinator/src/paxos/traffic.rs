//! Keeps resends from overloading a slow link to a peer, and large messages from delaying heartbeats.
//!
//! The engine assumes that any message may be lost, and resends on a timer. But a connection loses nothing
//! until it breaks, so a second copy of a large message (a *payload*) would only delay later messages. And a
//! heartbeat that waits behind payloads makes the sender look dead. So the sender:
//!
//! - drops a payload that it has already sent on this connection;
//! - sends a copy of each heartbeat, acknowledgement and vote on the bulk channel during a backlog.
//!
//! Dropping a resend and sending a second copy are both safe, because Paxos tolerates loss, duplication and
//! reordering.

use std::collections::VecDeque;
use std::time::Duration;

use super::ballot::{Ballot, Incarnation, Slot};
use super::message::{Envelope, Heartbeat, PaxosMessage};
use super::monotonic_time::MonotonicTime;

/// Fewer bytes than this are cheap enough to be resent on every timeout.
pub const PAYLOAD_BYTES_MIN: usize = 4 << 10;
/// The time to send a byte on the slowest link that is planned for, 8 Mbit/s. The real backlog is hidden in
/// the buffers of kernels, routers and proxies, so it is estimated at this rate.
const BYTE_TIME: Duration = Duration::from_micros(1);
/// If a connection's queued data takes less than this long to send, no timeout is at risk. Heartbeats and
/// votes then need no copy on the peer's second connection, the bulk channel.
const BACKLOG_HARMLESS: Duration = Duration::from_millis(50);
/// The limit of a connection's estimated backlog (the time to deliver all that was sent), which is about the
/// time for a full send queue. On a fast link the estimate would otherwise grow without end.
const BACKLOG_MAX: Duration = Duration::from_secs(32);
/// The time allowed for the recipient to store a large message and respond, before a resend of that message
/// is let through.
const RESPONSE_TIME: Duration = Duration::from_secs(1);
/// After this long a resend of a large message is always let through, because its recipient may have had no
/// room for it.
const REPEAT_AFTER_MAX: Duration = Duration::from_secs(5);
/// The most large messages that are remembered to filter out their resends: twice the number of slots that a
/// leader may have in flight.
const CARRIED_MAX: usize = 64;

/// Identifies the content of a large message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Payload {
    Proposal { ballot: Ballot, slot: Slot },
    Promise { ballot: Ballot, from_slot: Slot, certain_below: Slot },
    Chosen { first: Slot },
    SnapshotChunk { slot: Slot, offset: u64 },
}

impl Payload {
    fn of(message: &PaxosMessage) -> Option<Self> {
        let is_large = message.weight() >= PAYLOAD_BYTES_MIN;
        match message {
            // Filter the resends of a promise that is split into several messages (parts), even if this part
            // is small. Any part of a second response would make the candidate discard the first response's
            // parts.
            PaxosMessage::Promise(promise) if is_large || promise.parts > 1 => Some(Self::Promise {
                ballot: promise.ballot,
                from_slot: promise.from_slot,
                certain_below: promise.certain_below,
            }),
            _ if !is_large => None,
            PaxosMessage::Accept { ballot, slot, .. } => {
                Some(Self::Proposal { ballot: *ballot, slot: *slot })
            }
            PaxosMessage::Chosen { first, .. } => Some(Self::Chosen { first: *first }),
            PaxosMessage::SnapChunk { slot, offset, .. } => {
                Some(Self::SnapshotChunk { slot: *slot, offset: *offset })
            }
            _ => None,
        }
    }
}

/// A large message that was sent on the connection, and the time before which its resends are dropped.
#[derive(Clone, Copy, Debug)]
struct SentPayload {
    payload: Payload,
    recipient: Incarnation,
    repeat_at: MonotonicTime,
}

/// The large messages recently sent on one peer connection, and the connection's estimated backlog. A new
/// connection starts with the default.
#[derive(Clone, Debug, Default)]
pub struct ResendFilter {
    carried: VecDeque<SentPayload>,
    /// The `response_id` of the last promise whose first message (part) was sent. Only that promise's further
    /// parts are sent.
    promise: Option<u64>,
    /// When all data sent so far would have been delivered at the rate of `BYTE_TIME`. The time until then is
    /// the connection's estimated backlog.
    drained_at: MonotonicTime,
}

impl ResendFilter {
    /// Whether to send `envelope`, or drop it as a needless resend. An admitted envelope is recorded as sent.
    pub fn admit(&mut self, envelope: &Envelope, now: MonotonicTime) -> bool {
        let message = &envelope.message;
        let bytes = u32::try_from(message.weight()).unwrap_or(u32::MAX);
        let backlog = (self.drained_at.since(now) + BYTE_TIME * bytes).min(BACKLOG_MAX);

        if let Some(payload) = Payload::of(message) {
            if self.is_repetition(payload, envelope, now) {
                return false;
            }
            let repeat_at = now.after((backlog + RESPONSE_TIME).min(REPEAT_AFTER_MAX));
            self.remember(message, SentPayload { payload, recipient: envelope.to_incarnation, repeat_at });
        }

        self.drained_at = now.after(backlog);
        true
    }

    /// A copy of `envelope` to send on the peer's second connection (the bulk channel), if it is a heartbeat,
    /// acknowledgement or vote that may have to wait behind large messages on this connection.
    pub fn overtaking_copy(&self, envelope: &Envelope, now: MonotonicTime) -> Option<Envelope> {
        if self.drained_at.since(now) <= BACKLOG_HARMLESS {
            return None;
        }

        let message = match &envelope.message {
            // The heartbeat's copy overtakes the queued proposals, so it omits the commit index. Otherwise
            // the follower would fetch values that are already on their way to it.
            PaxosMessage::Heartbeat(heartbeat) => {
                PaxosMessage::Heartbeat(Heartbeat { chosen_upto: Slot::ZERO, ..heartbeat.clone() })
            }
            PaxosMessage::HeartbeatAck(_) | PaxosMessage::Accepted { .. } => envelope.message.clone(),
            _ => return None,
        };
        Some(Envelope { message, ..*envelope })
    }

    /// Allows proposals to be resent after the peer's connection to this server broke. Votes may have been
    /// lost, and the peer repeats a vote only for a repeated proposal.
    pub fn on_responses_lost(&mut self) {
        self.carried.retain(|carried| !matches!(carried.payload, Payload::Proposal { .. }));
    }

    fn is_repetition(&self, payload: Payload, envelope: &Envelope, now: MonotonicTime) -> bool {
        if let PaxosMessage::Promise(promise) = &envelope.message
            && promise.part > 0
        {
            // A large promise is split into several messages (parts), and counts only with all of them. So
            // later parts are sent exactly if the first part of the same response was.
            return self.promise != Some(promise.response_id);
        }

        self.carried.iter().any(|carried| {
            carried.payload == payload
                && carried.recipient == envelope.to_incarnation
                && now < carried.repeat_at
        })
    }

    fn remember(&mut self, message: &PaxosMessage, carried: SentPayload) {
        if let PaxosMessage::Promise(promise) = message {
            self.promise = Some(promise.response_id);
        }

        if message.is_bulk() {
            // A peer that catches up fetches one range of values or one snapshot chunk at a time, so only the
            // latest response is remembered. A request for an earlier one means that the peer has started
            // over.
            self.carried.clear();
        } else if self.carried.len() == CARRIED_MAX {
            self.carried.pop_front();
        }
        self.carried.push_back(carried);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::paxos::ballot::{EnsembleId, ServerId};
    use crate::paxos::value::SlotValue;

    fn envelope(message: PaxosMessage) -> Envelope {
        Envelope {
            ensemble: EnsembleId::new(1),
            from: ServerId::new(1),
            from_incarnation: Incarnation::new(1),
            to: ServerId::new(2),
            to_incarnation: Incarnation::new(1),
            config_slot: Slot::ZERO,
            message,
        }
    }

    fn proposal(slot: u64, bytes: usize) -> Envelope {
        let value = SlotValue::batch(Default::default(), vec![vec![0; bytes].into()]);
        envelope(PaxosMessage::Accept {
            ballot: Ballot::NONE,
            slot: Slot::new(slot),
            value,
            chosen_upto: Slot::ZERO,
        })
    }

    #[test]
    fn a_payload_is_repeated_if_its_vote_was_lost_or_its_recipient_has_restarted() {
        let mut traffic = ResendFilter::default();
        let large = proposal(1, PAYLOAD_BYTES_MIN);
        assert!(traffic.admit(&large, MonotonicTime::ZERO));
        assert!(!traffic.admit(&large, MonotonicTime::ZERO));

        traffic.on_responses_lost();
        assert!(traffic.admit(&large, MonotonicTime::ZERO));
        assert!(
            traffic.admit(&Envelope { to_incarnation: Incarnation::new(2), ..large }, MonotonicTime::ZERO)
        );
    }

    #[test]
    fn a_vote_is_copied_only_behind_a_backlog() {
        let mut traffic = ResendFilter::default();
        let vote = envelope(PaxosMessage::Accepted { ballot: Ballot::NONE, slots: Vec::new() });
        assert_eq!(traffic.overtaking_copy(&vote, MonotonicTime::ZERO), None);

        traffic.admit(&proposal(1, 900_000), MonotonicTime::ZERO);
        assert_eq!(traffic.overtaking_copy(&vote, MonotonicTime::ZERO), Some(vote.clone()));
        assert_eq!(traffic.overtaking_copy(&vote, MonotonicTime::from_millis(1000)), None);
    }

    proptest! {
        #[test]
        fn only_recent_payloads_are_dropped(sends in prop::collection::vec((0..100u64, 0..300u64), 0..200)) {
            let mut traffic = ResendFilter::default();
            let mut sent_at = std::collections::BTreeMap::new();
            let mut now = MonotonicTime::ZERO;
            for (slot, pause_ms) in sends {
                now = now.after(Duration::from_millis(pause_ms));
                if traffic.admit(&proposal(slot, slot as usize * 1000), now) {
                    sent_at.insert(slot, now);
                } else {
                    prop_assert!(slot >= 4 && now.since(sent_at[&slot]) < REPEAT_AFTER_MAX);
                }
                prop_assert!(traffic.carried.len() <= CARRIED_MAX);
            }
        }
    }
}
