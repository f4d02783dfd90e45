//! Addresses outgoing messages, and checks the ensemble, recipient and incarnations of incoming ones. An
//! incarnation is one run of a server's process, numbered by its count of starts.

use std::collections::BTreeMap;

use crate::paxos::ballot::{Incarnation, ServerId, Slot};
use crate::paxos::event::{PaxosAction, PaxosActions, ServerIdentity};
use crate::paxos::message::{Envelope, PaxosMessage};

/// The result of checking an incoming envelope's ensemble, recipient and incarnations (which run of the
/// sender's and the recipient's process it names).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EnvelopeCheck {
    /// The message is dropped: it isn't for this server, or it is from or for another incarnation (run of the
    /// process) than the current one.
    Rejected,
    /// A request to an earlier incarnation (run of the process) of this server. The request is dropped, but
    /// its sender must learn the current incarnation.
    StaleIncarnation,
    Admitted,
    /// The message is valid, and is the first from its sender since the sender has restarted.
    NewIncarnation,
}

/// Addresses outgoing envelopes and checks incoming envelopes, by tracking each peer's incarnation (the count
/// of its starts).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct EnvelopeAddressing {
    identity: ServerIdentity,
    incarnations: BTreeMap<ServerId, Incarnation>,
    /// The slot of the latest membership applied here.
    pub config_slot: Slot,
}

impl EnvelopeAddressing {
    /// Starts without knowing any peer's incarnation (count of starts). `config_slot` is the slot of this
    /// server's latest membership.
    pub fn new(identity: ServerIdentity, config_slot: Slot) -> Self {
        Self { identity, incarnations: BTreeMap::new(), config_slot }
    }

    /// Checks that an incoming message is for this run of this server, and not from an earlier run of its
    /// sender. Records the sender's incarnation (count of starts).
    pub fn admit(&mut self, envelope: &Envelope) -> EnvelopeCheck {
        let me = &self.identity;
        let is_for_me =
            envelope.ensemble == me.ensemble && envelope.to == me.server && envelope.from != me.server;
        let known = self.incarnations.get(&envelope.from).copied();
        if !is_for_me || known.is_some_and(|latest| envelope.from_incarnation < latest) {
            return EnvelopeCheck::Rejected;
        }

        // A reply must name this incarnation: ids such as those of reads begin anew at each start, so an old
        // reply could match a new request. A first request can't know the incarnation yet.
        let is_request = !envelope.message.is_reply();
        let is_for_any_incarnation = is_request && envelope.to_incarnation == Incarnation::UNKNOWN;
        if envelope.to_incarnation != me.incarnation && !is_for_any_incarnation {
            if is_request && envelope.to_incarnation < me.incarnation {
                return EnvelopeCheck::StaleIncarnation;
            }
            return EnvelopeCheck::Rejected;
        }

        self.incarnations.insert(envelope.from, envelope.from_incarnation);
        match known {
            Some(latest) if latest < envelope.from_incarnation => EnvelopeCheck::NewIncarnation,
            _ => EnvelopeCheck::Admitted,
        }
    }

    pub fn envelope(&self, to: ServerId, message: PaxosMessage) -> Envelope {
        Envelope {
            ensemble: self.identity.ensemble,
            from: self.identity.server,
            from_incarnation: self.identity.incarnation,
            to,
            to_incarnation: self.incarnations.get(&to).copied().unwrap_or(Incarnation::UNKNOWN),
            config_slot: self.config_slot,
            message,
        }
    }

    /// Sends a message without waiting for a disk write.
    pub fn send(&self, actions: &mut PaxosActions, to: ServerId, message: PaxosMessage) {
        actions.push(PaxosAction::Send(self.envelope(to, message)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{Ballot, EnsembleId};

    fn addressing(server: u16, incarnation: u64) -> EnvelopeAddressing {
        let identity = ServerIdentity {
            ensemble: EnsembleId::new(5),
            server: ServerId::new(server),
            incarnation: Incarnation::new(incarnation),
        };
        EnvelopeAddressing::new(identity, Slot::ZERO)
    }

    #[test]
    fn messages_from_and_to_earlier_incarnations_are_dropped() {
        let mut one = addressing(1, 4);
        let mut two = addressing(2, 9);
        let request = || PaxosMessage::FetchChosen { from: Slot::FIRST };
        let response = || PaxosMessage::CanvassOk { ballot: Ballot::NONE };
        let unaddressed = one.envelope(ServerId::new(2), request());
        assert_eq!(two.admit(&unaddressed), EnvelopeCheck::Admitted);
        assert_eq!(
            two.admit(&one.envelope(ServerId::new(2), response())),
            EnvelopeCheck::Rejected,
            "a reply to no incarnation"
        );
        let reply = two.envelope(ServerId::new(1), response());
        assert_eq!(one.admit(&reply), EnvelopeCheck::Admitted);
        let mut restarted = addressing(1, 5);
        assert_eq!(restarted.admit(&reply), EnvelopeCheck::Rejected, "meant for the earlier incarnation");
        let late = two.envelope(ServerId::new(1), request());
        assert_eq!(
            restarted.admit(&late),
            EnvelopeCheck::StaleIncarnation,
            "its sender must hear of the new incarnation"
        );
        assert_eq!(
            two.admit(&restarted.envelope(ServerId::new(2), request())),
            EnvelopeCheck::NewIncarnation
        );
        assert_eq!(two.admit(&unaddressed), EnvelopeCheck::Rejected, "from the earlier incarnation");
        assert_eq!(
            two.admit(&two.envelope(ServerId::new(2), request())),
            EnvelopeCheck::Rejected,
            "from itself"
        );
    }
}
