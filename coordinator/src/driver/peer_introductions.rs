//! Tracks the introduction that each server sends when it connects: its addresses, incarnation (count of
//! starts) and log position. The introductions determine whether a server's messages may reach the engine,
//! and whether its record in the membership is outdated. Pure.
//!
//! Two servers are in [`PeerConflict`] if one runs on an old copy of its directory, or their histories
//! differ. They drop each other's messages, which Paxos always allows. So only servers with the same history
//! can form a majority, whose leader then tells the other servers to rejoin under new ids.

use std::collections::{BTreeMap, BTreeSet};

use super::fingerprints::HistoryFingerprints;
use crate::paxos::ballot::{ServerId, Slot};
use crate::paxos::membership::{EnsembleConfig, EnsembleMember, MembershipChange};
use crate::peer::notice::{PeerConflict, PeerIntroduction};

/// What this server knows of one server from that server's heartbeat acknowledgements, and from the
/// introduction (addresses and log position) that it sends on each new connection.
#[derive(Default)]
struct IntroducedPeer {
    /// The introduction (the first message on a connection) from the server's latest process, not counting
    /// processes that ran on an old copy of its data directory.
    introduction: PeerIntroduction,
    /// The highest slot up to which the server has reported its log as stored.
    stored_slot: u64,
    /// The introduction (the first message on a connection) from a later process that has this server's id,
    /// but runs on an old copy of its data directory. The original process may still be running too.
    old_copy: Option<PeerIntroduction>,
    /// Whether the server has applied a different history: its fingerprint (a checksum of the tree's zxid,
    /// ballot and time) differs from this server's at the same slot.
    differs: bool,
    /// Whether the server claims to have applied a slot beyond all that this leader has proposed. Only set
    /// while this leader holds its lease.
    is_ahead: bool,
}

impl IntroducedPeer {
    /// Whether the process that has sent the introduction `new` runs on an old copy of this peer's data
    /// directory. On the real directory, the incarnation rises with each start, and the stored log never gets
    /// shorter. But restarts raise a copy's incarnation too. So once a copy was seen, a process counts as
    /// that copy unless its stored log is longer than the copy's.
    fn is_old_copy(&self, new: &PeerIntroduction) -> bool {
        new.incarnation <= self.introduction.incarnation
            || new.stored_slot.is_some_and(|slot| slot < self.stored_slot)
            || self.old_copy.as_ref().is_some_and(|copy| new.stored_slot <= copy.stored_slot)
    }

    fn has_diverged(&self) -> bool {
        self.differs || self.is_ahead
    }

    /// The introduction of this peer's process that must not take part in Paxos, if any, and the reason: the
    /// process runs on an old copy of the data directory, or its history has diverged.
    fn conflict(&self) -> Option<(&PeerIntroduction, PeerConflict)> {
        match &self.old_copy {
            Some(copy) => Some((copy, PeerConflict::OldCopy)),
            None => self.has_diverged().then_some((&self.introduction, PeerConflict::Diverged)),
        }
    }
}

/// The latest introduction of this server and of each peer: the first message on a connection, with the
/// sender's addresses, incarnation and log position. Peers of older versions send none.
#[derive(Default)]
pub(super) struct PeerIntroductions {
    entries: BTreeMap<ServerId, IntroducedPeer>,
}

impl PeerIntroductions {
    pub fn introduce(&mut self, server: ServerId, introduction: PeerIntroduction) {
        let entry = self.entries.entry(server).or_default();
        // `boot` is a random number that identifies a process. If it is unchanged, the peer's original
        // process still runs, so forget any process on a copy of its directory that was seen meanwhile.
        if entry.introduction.boot == introduction.boot {
            entry.old_copy = None;
            entry.introduction = introduction;
        } else if entry.is_old_copy(&introduction) {
            entry.old_copy = Some(introduction);
        } else {
            *entry = IntroducedPeer {
                stored_slot: introduction.stored_slot.unwrap_or(0),
                introduction,
                ..IntroducedPeer::default()
            };
        }
    }

    /// Records that the process of `server` with this incarnation (count of starts) has stored its log up to
    /// `slot` on disk. A later process with a shorter log runs on an old copy of the directory.
    pub fn on_stored(&mut self, server: ServerId, incarnation: u64, slot: Slot) {
        if let Some(entry) = self.entries.get_mut(&server)
            && entry.introduction.incarnation == incarnation
        {
            entry.stored_slot = entry.stored_slot.max(slot.raw());
        }
    }

    /// Marks the peers whose history has diverged from this server's: a peer's fingerprint differs from that
    /// in `own` at the same slot, or the peer has applied a slot above `highest_possible`, the last slot that
    /// this leader has proposed.
    pub fn compare(&mut self, own: &HistoryFingerprints, highest_possible: Option<Slot>) {
        for entry in self.entries.values_mut() {
            let Some(position) = entry.introduction.position else { continue };
            entry.differs |= own.contradicts(position);
            entry.is_ahead = highest_possible.is_some_and(|slot| position.slot > slot.raw());
        }
    }

    /// Forgets which peers' histories differed from this server's, because a snapshot has just replaced this
    /// server's history.
    pub fn on_snapshot_installed(&mut self) {
        for entry in self.entries.values_mut() {
            entry.differs = false;
        }
    }

    /// Whether Paxos messages from and to this incarnation of `server` may pass. They are dropped if the
    /// server's history has diverged, or this incarnation runs on an old copy of the data directory.
    pub fn admits(&self, server: ServerId, incarnation: u64) -> bool {
        self.entries.get(&server).is_none_or(|entry| {
            !entry.has_diverged()
                && entry.old_copy.as_ref().is_none_or(|copy| copy.incarnation != incarnation)
        })
    }

    pub fn conflict_with(&self, server: ServerId) -> Option<PeerConflict> {
        self.entries.get(&server)?.conflict().map(|(_, conflict)| conflict)
    }

    /// The peers that run on an old copy of their data directory or have a diverged history, each with the
    /// offending process's introduction and the kind of conflict.
    pub fn conflicts(&self) -> impl Iterator<Item = (ServerId, (&PeerIntroduction, PeerConflict))> {
        self.entries.iter().filter_map(|(server, entry)| Some((*server, entry.conflict()?)))
    }

    /// Drops the entries of removed servers, except for servers that run on an old copy of their directory or
    /// have diverged, whose messages must still be dropped.
    pub fn forget_removed(&mut self, config: &EnsembleConfig) {
        self.entries.retain(|server, entry| !config.has_removed(*server) || entry.conflict().is_some());
    }

    /// The next change that a leader should propose to bring the membership up to date. The members in
    /// `responding` have acknowledged the leader's heartbeats, which proves that their addresses work.
    pub fn due_change(
        &self,
        config: &EnsembleConfig,
        responding: &BTreeSet<ServerId>,
    ) -> Option<MembershipChange> {
        config.members.iter().find_map(|member| {
            let mut namesakes = config.members.iter().filter(|other| other.peer == member.peer);
            if !responding.contains(&member.id) {
                // A silent non-voter can be removed safely once a newer member has taken over its address.
                let is_succeeded = !member.role.votes() && namesakes.any(|other| other.id > member.id);
                return is_succeeded.then(|| MembershipChange::Remove([member.id].into()));
            }

            // Don't update the address of a non-voter that shares it with an older member. The non-voter is
            // that member's replacement, which the leader recognises by the shared address until the older
            // member is removed.
            if !member.role.votes() && namesakes.any(|other| other.id < member.id) {
                return None;
            }
            let current = self.entries.get(&member.id)?.introduction.applied_to(member)?;
            // Peers learn the bulk port (the port for catch-up traffic) from each handshake, so a new bulk
            // port alone needs no membership change.
            let is_outdated = EnsembleMember { bulk_port: member.bulk_port, ..current.clone() } != *member;
            is_outdated.then_some(MembershipChange::Update { member: current })
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::paxos::membership::{EnsembleRole, VoteProvenance, apply_change};
    use crate::peer::notice::{HistoryPosition, PeerAddress};
    use crate::tree::Tree;

    const SERVER: ServerId = ServerId::FIRST;

    fn start(boot: u64, incarnation: u64, stored_slot: u64) -> PeerIntroduction {
        PeerIntroduction { boot, incarnation, stored_slot: Some(stored_slot), ..PeerIntroduction::default() }
    }

    #[test]
    fn an_old_copy_does_not_shut_out_its_running_original() {
        let mut roster = PeerIntroductions::default();
        roster.introduce(SERVER, start(1, 5, 100));
        roster.introduce(SERVER, start(2, 3, 50));
        assert!(roster.admits(SERVER, 5) && !roster.admits(SERVER, 3));

        roster.introduce(SERVER, start(1, 5, 100));
        assert_eq!(roster.conflict_with(SERVER), None);
    }

    #[test]
    fn a_server_that_is_ahead_is_admitted_once_the_lease_has_ended() {
        let own = HistoryFingerprints::new(Slot::new(10), &Tree::default());
        let position = Some(HistoryPosition { slot: 20, fingerprint: 0 });
        let mut roster = PeerIntroductions::default();
        roster.introduce(SERVER, PeerIntroduction { position, ..start(1, 1, 20) });

        roster.compare(&own, Some(Slot::new(19)));
        assert_eq!(roster.conflict_with(SERVER), Some(PeerConflict::Diverged));
        roster.compare(&own, None);
        assert!(roster.admits(SERVER, 1));
    }

    proptest! {
        #[test]
        fn restarts_are_admitted_and_no_restart_makes_an_old_copy_admissible(
            writes in prop::collection::vec(1..100u64, 1..6),
            copied_before: prop::sample::Index,
            leads: bool,
        ) {
            let mut roster = PeerIntroductions::default();
            let mut copies = Vec::new();
            let mut stored = 0;
            for (incarnation, written) in (1..).zip(&writes) {
                copies.push((incarnation, stored));
                let introduction = start(incarnation, incarnation, stored);
                roster.introduce(SERVER, introduction.clone());
                stored += written;
                if leads {
                    roster.on_stored(SERVER, incarnation, Slot::new(stored));
                }
                roster.introduce(SERVER, introduction);
                prop_assert!(roster.admits(SERVER, incarnation));
            }

            let (incarnation, old) = *copied_before.get(&copies);
            for restart in 0..10 {
                roster.introduce(SERVER, start(100 + restart, incarnation + restart, old));
                prop_assert!(!roster.admits(SERVER, incarnation + restart));
            }
            roster.introduce(SERVER, start(200, writes.len() as u64 + 1, stored));
            prop_assert!(roster.conflict_with(SERVER).is_none(), "the right directory is back");
        }

        #[test]
        fn the_leaders_changes_end_keep_the_voters_and_record_their_names(
            drawn in prop::collection::vec(("[a-d]", "[a-d]", any::<bool>()), 3..8),
        ) {
            let mut roster = PeerIntroductions::default();
            let mut members = Vec::new();
            let mut responding = BTreeSet::new();
            for (number, (recorded, announced, responds)) in (1..).zip(drawn.clone()) {
                let id = ServerId::new(number);
                let role = if number <= 3 { EnsembleRole::Voter } else { EnsembleRole::Learner };
                let [client, zone] = [String::new(), String::new()];
                let standing = VoteProvenance::Ordinary;
                members.push(EnsembleMember { id, role, peer: recorded, bulk_port: 1, client, zone, token: 0, standing });
                let address = PeerAddress { peer: announced, bulk_port: 2 };
                roster.introduce(id, PeerIntroduction { address, ..start(1, 1, 0) });
                responding.extend(responds.then_some(id));
            }

            let mut config = EnsembleConfig::founding(members);
            for _ in &drawn {
                if let Some(change) = roster.due_change(&config, &responding) {
                    config = apply_change(&config, &change).unwrap();
                }
            }
            prop_assert_eq!(roster.due_change(&config, &responding), None);
            prop_assert!(responding.iter().all(|id| config.member(*id).is_some()));
            for (voter, (recorded, announced, responds)) in config.members.iter().zip(&drawn[..3]) {
                prop_assert_eq!((voter.role, &voter.peer), (EnsembleRole::Voter, if *responds { announced } else { recorded }));
            }
        }
    }
}
