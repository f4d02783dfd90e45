//! Addresses on what leaves, and the check of those on what arrives: cell, addressee, and lives.

use std::collections::BTreeMap;

use crate::paxos::ballot::{Incarnation, ServerId, Slot};
use crate::paxos::event::{Action, Actions, Identity};
use crate::paxos::message::{Envelope, Message};

/// The result of checking an envelope's addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Not for this server, or from or to a life that is over.
    Rejected,
    /// A request to a former life of this server: not to be read, but its sender must hear of the present
    /// one.
    StaleIncarnation,
    /// To be read.
    Admitted,
    /// To be read, and it is the first of a new life of its sender.
    NewIncarnation,
}

/// Writes and reads envelopes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Addressing {
    identity: Identity,
    incarnations: BTreeMap<ServerId, Incarnation>,
    /// The slot of the latest membership applied here.
    pub config_slot: Slot,
}

impl Addressing {
    /// Knows no other life yet.
    pub fn new(identity: Identity, config_slot: Slot) -> Self {
        Self { identity, incarnations: BTreeMap::new(), config_slot }
    }

    /// Checks an envelope and remembers its sender's life.
    pub fn admit(&mut self, envelope: &Envelope) -> Admission {
        let me = &self.identity;
        let mine = envelope.ensemble == me.ensemble && envelope.to == me.server && envelope.from != me.server;
        let unaddressed = envelope.to_incarnation == Incarnation::UNKNOWN && !envelope.message.is_reply();
        let present = envelope.to_incarnation == me.incarnation || unaddressed;
        let known = self.incarnations.get(&envelope.from).copied();
        if !mine || known.is_some_and(|life| envelope.from_incarnation < life) {
            return Admission::Rejected;
        }
        if !present {
            let former = envelope.to_incarnation < me.incarnation && !envelope.message.is_reply();
            return if former { Admission::StaleIncarnation } else { Admission::Rejected };
        }
        self.incarnations.insert(envelope.from, envelope.from_incarnation);
        match known {
            Some(life) if life < envelope.from_incarnation => Admission::NewIncarnation,
            _ => Admission::Admitted,
        }
    }

    /// An envelope around `message`.
    pub fn envelope(&self, to: ServerId, message: Message) -> Envelope {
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

    /// Sends at once.
    pub fn send(&self, actions: &mut Actions, to: ServerId, message: Message) {
        actions.push(Action::Send(self.envelope(to, message)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{Ballot, EnsembleId};

    fn addressing(server: u16, incarnation: u64) -> Addressing {
        let identity = Identity {
            ensemble: EnsembleId::new(5),
            server: ServerId::new(server),
            incarnation: Incarnation::new(incarnation),
        };
        Addressing::new(identity, Slot::ZERO)
    }

    #[test]
    fn messages_of_and_to_former_lives_are_dropped() {
        let (mut one, mut two) = (addressing(1, 4), addressing(2, 9));
        let request = || Message::FetchChosen { from: Slot::FIRST };
        let answer = || Message::CanvassOk { ballot: Ballot::NONE };
        let unaddressed = one.envelope(ServerId::new(2), request());
        assert_eq!(two.admit(&unaddressed), Admission::Admitted);
        assert_eq!(
            two.admit(&one.envelope(ServerId::new(2), answer())),
            Admission::Rejected,
            "a reply to nobody"
        );
        let reply = two.envelope(ServerId::new(1), answer());
        assert_eq!(one.admit(&reply), Admission::Admitted);
        let mut reborn = addressing(1, 5);
        assert_eq!(reborn.admit(&reply), Admission::Rejected, "meant for the former life");
        let late = two.envelope(ServerId::new(1), request());
        assert_eq!(reborn.admit(&late), Admission::StaleIncarnation, "its sender must hear of the new life");
        assert_eq!(two.admit(&reborn.envelope(ServerId::new(2), request())), Admission::NewIncarnation);
        assert_eq!(two.admit(&unaddressed), Admission::Rejected, "from the former life");
        assert_eq!(two.admit(&two.envelope(ServerId::new(2), request())), Admission::Rejected, "from itself");
    }
}
