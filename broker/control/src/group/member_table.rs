//! The member table of a consumer, share or streams group. It tracks when members expire, and which members'
//! records must be written. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use loggos_protocol::ids::MemberId;

use super::record::{GroupRecordChange, HeadRecord, MemberRecord};

/// A group member that is removed when one of its deadlines passes.
pub trait ExpiringMember {
    /// The earliest of a member's deadlines.
    fn first_deadline(&self) -> Instant;
}

/// A group's members, readable as a map. Members can be removed only through `remove`, so that every removal
/// is written to the registry.
#[derive(Clone, Debug)]
pub struct MemberTable<M> {
    members: BTreeMap<MemberId, M>,
    /// Members that were changed or removed since the last write to the registry.
    ///
    /// `insert` and `get_mut` don't add a member to this set. The caller must, because some changes (a
    /// renewed session) need no write.
    pub(crate) dirty: BTreeSet<MemberId>,
    /// Whether the group's own record has changes that aren't in the registry yet.
    pub(crate) is_head_dirty: bool,
}

impl<M> Default for MemberTable<M> {
    fn default() -> Self {
        Self { members: BTreeMap::new(), dirty: BTreeSet::new(), is_head_dirty: false }
    }
}

impl<M> std::ops::Deref for MemberTable<M> {
    type Target = BTreeMap<MemberId, M>;

    fn deref(&self) -> &Self::Target {
        &self.members
    }
}

impl<M: ExpiringMember> MemberTable<M> {
    pub(crate) fn insert(&mut self, id: MemberId, member: M) {
        self.members.insert(id, member);
    }

    pub(crate) fn get_mut(&mut self, id: &MemberId) -> Option<&mut M> {
        self.members.get_mut(id)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut M> {
        self.members.values_mut()
    }

    pub(crate) fn remove(&mut self, id: &MemberId) -> Option<M> {
        let (id, member) = self.members.remove_entry(id)?;
        self.dirty.insert(id);
        Some(member)
    }

    /// Whether a member has left since the group was last written to the registry.
    pub(crate) fn has_departures(&self) -> bool {
        self.dirty.iter().any(|id| !self.members.contains_key(id))
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.members.values().map(M::first_deadline).min()
    }

    pub(crate) fn expired(&self, now: Instant) -> Vec<MemberId> {
        let expired = self.members.iter().filter(|(_, member)| member.first_deadline() <= now);
        expired.map(|(id, _)| id.clone()).collect()
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.is_head_dirty || !self.dirty.is_empty()
    }

    /// Takes the unwritten changes, for a registry write that must be durable before any member is told of
    /// them. `head` is the group's own record, and `record` builds the stored form of a changed member.
    pub(crate) fn take_change(
        &mut self,
        head: HeadRecord,
        record: impl Fn(&MemberId, &M) -> MemberRecord,
    ) -> GroupRecordChange {
        self.is_head_dirty = false;
        let members = std::mem::take(&mut self.dirty).into_iter().map(|id| {
            let record = self.members.get(&id).map(|member| record(&id, member));
            (id, record)
        });
        GroupRecordChange { head, members: members.collect() }
    }
}
