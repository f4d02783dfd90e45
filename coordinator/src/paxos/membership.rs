//! The members of the ensemble, and the slots that each membership governs.
//!
//! A membership chosen in slot `i` governs the slots from `i + alpha` on, and no slot beyond `chosen + alpha`
//! may be proposed. So a proposer always knows the membership of its slot. One change is made at a time. The
//! *state* is the tree: a *full* voter holds it, and a witness doesn't.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ballot::{ServerId, Slot};
use super::quorum::majority;

/// The most voters that an ensemble may have.
pub const VOTERS_LIMIT: usize = 7;
/// The most members of all kinds. Released versions can't decode a larger membership.
pub const MEMBERS_LIMIT: usize = 64;
/// The longest name of a zone in bytes.
pub const ZONE_LIMIT: usize = 255;

/// Whether a member of the ensemble votes, and whether it holds the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EnsembleRole {
    /// Votes, holds the tree, serves clients, may lead.
    Voter,
    /// Holds the tree and serves clients, but has no vote, like a ZooKeeper observer.
    Learner,
    /// Votes, but holds no tree and serves no clients: the auxiliary acceptor of Cheap Paxos.
    Witness,
    /// A server that has joined to become a witness (a voter without a tree), and has no vote yet.
    Aspirant,
}

impl EnsembleRole {
    /// The role's name, as the log, the console and the status show it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Witness => "witness",
            Self::Aspirant => "aspirant",
        }
    }

    /// Whether a member with this role counts towards a quorum.
    pub const fn votes(self) -> bool {
        matches!(self, Self::Voter | Self::Witness)
    }

    /// Whether a member with this role holds the tree, and so can serve clients. This never changes for a
    /// server id.
    pub const fn holds_state(self) -> bool {
        matches!(self, Self::Voter | Self::Learner)
    }

    /// The role of the same server once it has lost its vote.
    pub const fn without_vote(self) -> Self {
        if self.holds_state() { Self::Learner } else { Self::Aspirant }
    }
}

/// How a member got or lost its vote, which decides what automatic changes may do with the member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum VoteProvenance {
    #[default]
    Ordinary,
    /// A leader promoted the member, to grow the ensemble or to spread the votes over zones.
    Promoted,
    /// Records that a leader has automatically removed the silent server with this id, which may therefore
    /// rejoin and be promoted again. On a voter, this also means that a leader gave the voter its vote. A
    /// non-voter only stores the record on the removed server's behalf (see `spare_eviction`).
    Replaces(ServerId),
    /// An operator has removed this server under a former id, so only an operator may promote it.
    Dismissed,
}

impl VoteProvenance {
    /// Whether a leader gave the member its vote, and so may move that vote to another zone.
    pub const fn is_leaders_choice(self) -> bool {
        matches!(self, Self::Promoted | Self::Replaces(_))
    }
}

/// One server's record in the membership: its id, role and addresses (decision 0071).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EnsembleMember {
    pub id: ServerId,
    pub role: EnsembleRole,
    /// The server's name: its peer address, `host:port`. A replacement joins under its predecessor's spelling
    /// of it, so names can be compared as text.
    pub peer: String,
    /// The port, on the host of `peer`, of the separate connections for catch-up traffic: chosen values and
    /// snapshots.
    pub bulk_port: u16,
    /// The server's client address, `host:port`; empty for a witness, which has no tree and serves no
    /// clients.
    pub client: String,
    /// The server's zone, meaning a failure domain, or empty.
    pub zone: String,
    /// A random number that identifies the server's data directory, so that a repeated join request gets the
    /// same id. The token 0 never counts as a repetition.
    pub token: u64,
    pub standing: VoteProvenance,
}

/// A membership: the servers of the ensemble, with their roles and addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EnsembleConfig {
    /// All members, ordered by id.
    pub members: Vec<EnsembleMember>,
    /// The next id to assign. Ids are never reused.
    pub next_id: ServerId,
}

impl EnsembleConfig {
    /// A membership of these members. The next id is one above the highest.
    pub fn founding(mut members: Vec<EnsembleMember>) -> Self {
        members.sort();
        let highest = members.last().map_or(ServerId::NONE, |member| member.id);
        Self { members, next_id: highest.next() }
    }

    /// The members whose votes count.
    pub fn voters(&self) -> BTreeSet<ServerId> {
        self.voter_ids().copied().collect()
    }

    /// As [`Self::voters`], without building a set.
    pub fn voter_ids(&self) -> impl Iterator<Item = &ServerId> + Clone {
        self.members.iter().filter(|member| member.role.votes()).map(|member| &member.id)
    }

    pub fn member(&self, id: ServerId) -> Option<&EnsembleMember> {
        self.members.iter().find(|m| m.id == id)
    }

    /// The role of `id`; `None` if it is no member.
    pub fn role(&self, id: ServerId) -> Option<EnsembleRole> {
        self.member(id).map(|m| m.role)
    }

    /// Whether the vote of `id` counts.
    pub fn is_voter(&self, id: ServerId) -> bool {
        self.role(id).is_some_and(EnsembleRole::votes)
    }

    /// Whether `id` was a member of an earlier membership, and is none of this one. Ids are assigned once and
    /// in ascending order.
    pub fn has_removed(&self, id: ServerId) -> bool {
        self.member(id).is_none() && self.next_id > id
    }

    /// Whether the ensemble has never had a second server.
    pub fn was_always_alone(&self) -> bool {
        self.next_id <= ServerId::FIRST.next()
    }

    /// Whether `id` was replaced or evicted automatically, rather than removed by an operator.
    pub fn has_replaced(&self, id: ServerId) -> bool {
        self.members.iter().any(|member| member.standing == VoteProvenance::Replaces(id))
    }

    /// Records how the new voters got their votes in the automatic change from `before` to this membership.
    pub fn record_automatic_change(&mut self, before: &Self) {
        let replaced = before.members.iter().find(|old| self.has_removed(old.id));
        let is_stand_in = |member: &EnsembleMember| matches!(member.standing, VoteProvenance::Replaces(_));

        for new in self.members.iter_mut().filter(|new| new.role.votes() && !before.is_voter(new.id)) {
            new.standing = match replaced {
                // The old voter's standing names a server that it had itself replaced. A new server at the
                // old voter's address keeps that record, so that the server named there can still rejoin as
                // automatically removed.
                Some(old) if new.peer == old.peer && is_stand_in(old) => old.standing,
                Some(old) => VoteProvenance::Replaces(old.id),
                None if is_stand_in(new) => new.standing,
                None => VoteProvenance::Promoted,
            };
        }
    }

    /// Marks the votes that an operator has assigned in the change from `before` to this membership, so that
    /// no leader moves them. If the operator has changed the number of voters, the voters that a leader had
    /// promoted are marked in the same way.
    pub fn record_requested_change(&mut self, before: &Self) {
        let is_resized = self.voters().len() != before.voters().len();
        for voter in self.members.iter_mut().filter(|member| member.role.votes()) {
            if !before.is_voter(voter.id) || (is_resized && voter.standing == VoteProvenance::Promoted) {
                voter.standing = VoteProvenance::Ordinary;
            }
        }
    }

    /// Whether `id` may lead.
    pub fn may_lead(&self, id: ServerId) -> bool {
        self.role(id) == Some(EnsembleRole::Voter)
    }
}

/// A requested change of the membership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MembershipChange {
    /// Admits a server without a vote: as a learner, or as an aspirant (a future witness) if it holds no
    /// tree. The leader assigns its id. Repeating it with the same token is harmless.
    Join {
        /// The joining server's addresses, token, and whether it holds a tree; its id is ignored.
        member: EnsembleMember,
    },
    /// Gives the member with this id these addresses and this zone.
    Update { member: EnsembleMember },
    /// Makes these ids the voters; those without a tree become witnesses. Members that lose their vote leave
    /// the ensemble.
    Voters(BTreeSet<ServerId>),
    /// Gives `add` a vote, and removes the voters in `remove`. All other voters stay, whether the requester
    /// knows them or not.
    Amend { add: BTreeSet<ServerId>, remove: BTreeSet<ServerId> },
    /// These ids leave the ensemble.
    Remove(BTreeSet<ServerId>),
    /// The remaining members, with their roles: a client's `reconfig`, or a change that demotes a voter.
    Roles(Vec<(ServerId, EnsembleRole)>),
}

/// Why a membership change was not made.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ChangeError {
    /// Only the leader changes the membership.
    #[error("not the leader (it is {leader})")]
    NotLeader {
        /// The leader, or none.
        leader: ServerId,
    },
    /// One change at a time.
    #[error("a change is in progress")]
    InProgress,
    /// A majority of the new membership is not caught up.
    #[error("the new membership has no live majority")]
    NoQuorum,
    /// The membership has the most members allowed, and no silent non-voter can be evicted to make room.
    #[error(
        "the coordinator has no room for another member: it has {MEMBERS_LIMIT}, and no spare is silent. From the \
         eighth server on, start brokers with --coordinator HOST:2181,... instead of --join"
    )]
    Full,
    #[error("{0}")]
    Invalid(&'static str),
    /// The leadership was lost meanwhile, so the change may or may not happen.
    #[error("leadership was lost meanwhile")]
    Unknown,
}

/// The memberships that still matter: the current one, earlier ones that still govern slots above the commit
/// index, and a chosen one that isn't in force yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConfigHistory {
    /// Each membership with the slot in which it was chosen; ascending and never empty. The founding one is
    /// at slot 0, and governs from slot 1.
    entries: Vec<(Slot, Arc<EnsembleConfig>)>,
    alpha: u64,
}

impl ConfigHistory {
    /// The history of an ensemble that has just been formed.
    pub fn founding(config: EnsembleConfig, alpha: u64) -> Self {
        Self { entries: vec![(Slot::ZERO, Arc::new(config))], alpha }
    }

    /// A history from a snapshot; `None` if it is empty or out of order.
    pub fn from_entries(entries: Vec<(Slot, Arc<EnsembleConfig>)>, alpha: u64) -> Option<Self> {
        let ordered = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
        (!entries.is_empty() && ordered).then_some(Self { entries, alpha })
    }

    /// All entries, for the snapshot.
    pub fn entries(&self) -> &[(Slot, Arc<EnsembleConfig>)] {
        &self.entries
    }

    /// The slot from which a membership chosen in `slot` governs.
    pub fn governs_from(&self, slot: Slot) -> Slot {
        if slot == Slot::ZERO { Slot::FIRST } else { slot.plus(self.alpha) }
    }

    /// The membership that governs `slot`: the last one chosen at or before `slot - alpha`. `alpha` is the
    /// fixed number of slots after which a chosen membership takes effect.
    ///
    /// The result is valid only for slots up to `alpha` beyond the commit index, and not for slots whose
    /// membership was pruned from the history.
    pub fn at(&self, slot: Slot) -> &Arc<EnsembleConfig> {
        let governing = self.entries.iter().rev().find(|(chosen, _)| self.governs_from(*chosen) <= slot);
        &governing.unwrap_or(&self.entries[0]).1
    }

    /// The memberships that govern the slots that may be proposed next: those after the commit index
    /// `chosen_upto`, up to `alpha` slots ahead. While a membership change takes effect, these include the
    /// old and the new membership.
    pub fn open(&self, chosen_upto: Slot) -> impl Iterator<Item = &Arc<EnsembleConfig>> {
        let first = chosen_upto.next();
        let last = chosen_upto.plus(self.alpha);
        let in_force =
            self.entries.iter().rposition(|(slot, _)| self.governs_from(*slot) <= first).unwrap_or(0);
        self.entries[in_force..]
            .iter()
            .filter(move |(slot, _)| self.governs_from(*slot) <= last)
            .map(|(_, c)| c)
    }

    /// The latest membership chosen, whether it governs yet or not, and its slot.
    pub fn latest(&self) -> (Slot, &Arc<EnsembleConfig>) {
        let (slot, config) = self.entries.last().expect("a history is never empty");
        (*slot, config)
    }

    /// Whether the latest chosen membership is still taking effect, given the commit index `chosen_upto`. A
    /// membership chosen in slot `i` governs from slot `i + alpha` on, and the next change must wait until
    /// that slot is chosen.
    pub fn pending(&self, chosen_upto: Slot) -> bool {
        let (slot, _) = self.latest();
        slot != Slot::ZERO && chosen_upto < self.governs_from(slot)
    }

    /// Whether the last membership that was chosen up to `slot` already governs `slot`, so that no change of
    /// the voters is pending there.
    pub fn is_stable(&self, slot: Slot) -> bool {
        let last = self.entries.iter().rfind(|(chosen, _)| *chosen <= slot);
        last.is_some_and(|(chosen, _)| self.governs_from(*chosen) <= slot)
    }

    /// Whether a membership chosen in `slot` takes effect. A membership less than `alpha` slots after the
    /// latest was proposed without knowledge of the latest, and re-proposed by a new leader. It must be
    /// ignored, or it would undo the latest membership and reuse its server ids.
    pub fn admits(&self, slot: Slot) -> bool {
        let (latest, _) = self.latest();
        slot > latest && (latest == Slot::ZERO || slot >= self.governs_from(latest))
    }

    /// Records a membership chosen in `slot`.
    pub fn push(&mut self, slot: Slot, config: Arc<EnsembleConfig>) {
        assert!(slot > self.latest().0, "memberships are chosen in ascending slots");
        self.entries.push((slot, config));
    }

    /// Drops the memberships that govern no slot above `floor`.
    pub fn prune_below(&mut self, floor: Slot) {
        let keep =
            self.entries.iter().rposition(|(slot, _)| self.governs_from(*slot) <= floor.next()).unwrap_or(0);
        self.entries.drain(..keep);
        assert!(!self.entries.is_empty(), "I11: some membership governs every open slot");
    }

    /// The members of all memberships that govern the slots after the commit index `chosen_upto`, including a
    /// membership that is chosen but not yet in force.
    pub fn everyone(&self, chosen_upto: Slot) -> BTreeSet<ServerId> {
        self.open(chosen_upto).flat_map(|config| config.members.iter().map(|m| m.id)).collect()
    }
}

pub fn apply_change(
    config: &EnsembleConfig,
    change: &MembershipChange,
) -> Result<EnsembleConfig, ChangeError> {
    let mut next = config.clone();
    match change {
        MembershipChange::Join { member } => {
            if next.members.len() >= MEMBERS_LIMIT {
                return Err(ChangeError::Full);
            }
            if next.next_id.raw() == u16::MAX {
                return Err(ChangeError::Invalid("the coordinator has used up its server ids"));
            }

            let role = member.role.without_vote();
            next.members.push(EnsembleMember { id: next.next_id, role, ..member.clone() });
            next.next_id = next.next_id.next();
        }
        MembershipChange::Update { member } => {
            let known = next.members.iter_mut().find(|known| known.id == member.id);
            let known = known.ok_or(ChangeError::Invalid("no such server"))?;
            *known = EnsembleMember {
                role: known.role,
                token: known.token,
                standing: known.standing,
                ..member.clone()
            };
        }
        MembershipChange::Voters(ids) => {
            next.members.retain(|m| !m.role.votes() || ids.contains(&m.id));
            for member in next.members.iter_mut().filter(|member| ids.contains(&member.id)) {
                member.role =
                    if member.role.holds_state() { EnsembleRole::Voter } else { EnsembleRole::Witness };
            }
            if !ids.iter().all(|id| next.is_voter(*id)) {
                return Err(ChangeError::Invalid("a voter must be a member first"));
            }
        }
        MembershipChange::Amend { add, remove } => {
            let voters = config.voters().union(add).filter(|id| !remove.contains(id)).copied().collect();
            return apply_change(config, &MembershipChange::Voters(voters));
        }
        MembershipChange::Remove(ids) => {
            // Repeating a removal is harmless, but an id that was never assigned is a mistake.
            if ids.iter().any(|id| *id >= config.next_id) {
                return Err(ChangeError::Invalid("no such server"));
            }
            next.members.retain(|m| !ids.contains(&m.id));
        }
        MembershipChange::Roles(roles) => {
            next.members.retain(|m| roles.iter().any(|(id, _)| *id == m.id));
            for (id, role) in roles {
                let member = next.members.iter_mut().find(|m| m.id == *id);
                let member = member.ok_or(ChangeError::Invalid("no such server"))?;
                if member.role.holds_state() != role.holds_state() {
                    return Err(ChangeError::Invalid(
                        "a server is a witness from its first start on, or never",
                    ));
                }
                member.role = *role;
            }
        }
    }

    for voter in next.members.iter_mut().filter(|member| member.role.votes()) {
        if voter.standing == VoteProvenance::Dismissed {
            voter.standing = VoteProvenance::Ordinary;
        }
    }

    // Allow an even number of voters for a `Roles` change, which is what ZooKeeper's `reconfig` makes: its
    // tools change one server at a time, and so pass through even numbers. Also allow it if the number
    // doesn't change.
    let allows_even =
        matches!(change, MembershipChange::Roles(_)) || next.voters().len() == config.voters().len();
    check_shape(&next, allows_even)?;

    debug_assert!(next.next_id >= config.next_id, "I12: ids are never reused");
    debug_assert!(
        next.voters().iter().all(|id| config.member(*id).is_some()),
        "a server joins without a vote"
    );
    Ok(next)
}

/// Requires a full voter (a voter that holds the tree), more full voters than witnesses, at most
/// [`VOTERS_LIMIT`] voters, and an odd number of voters unless `allows_even` is set. Witnesses delete a value
/// once every full voter holds it, so an ensemble with a witness needs several full voters.
fn check_shape(config: &EnsembleConfig, allows_even: bool) -> Result<(), ChangeError> {
    let voters = config.voters().len();
    let full = config.members.iter().filter(|m| m.role == EnsembleRole::Voter).count();
    let witnesses = voters - full;

    if full == 0 {
        return Err(ChangeError::Invalid("the coordinator needs a voter"));
    }
    if voters.is_multiple_of(2) && !allows_even {
        return Err(ChangeError::Invalid("an even number of voters survives no more failures"));
    }
    if voters > VOTERS_LIMIT {
        return Err(ChangeError::Invalid("too many voters"));
    }
    if full <= witnesses {
        return Err(ChangeError::Invalid("more witnesses than a witness can stand in for"));
    }
    Ok(())
}

/// Whether a majority of the voters of `config` is among `live`.
pub fn has_live_majority(config: &EnsembleConfig, live: &BTreeSet<ServerId>) -> bool {
    let voters = config.voters();
    voters.intersection(live).count() >= majority(voters.len())
}
