//! One member of a consumer group (KIP-848), and its reconciliation with the target assignment. The member
//! first revokes partitions and acknowledges the revocation, then receives the partitions that other members
//! have released. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use loggos_protocol::ids::{MemberId, TopicId, TopicName};

use crate::group::assignor::{Assignor, TopicIdPartition, TopicIdPartitionSet};
use crate::group::event::{JOINING, MemberInfo, MemberProtocol};
use crate::group::member_table::ExpiringMember;

/// A member's reconciliation state, as Kafka's `MemberState`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsumerMemberState {
    /// The member owns exactly its target assignment.
    #[default]
    Stable,
    /// The member has not yet acknowledged the revocation of some partitions.
    Revoking,
    /// The member waits for partitions that other members haven't released.
    Unreleased,
}

/// The extra state of a consumer group's member that still speaks the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicMemberMetadata {
    /// The assignment strategies and subscriptions from the member's JoinGroup.
    pub protocols: Vec<MemberProtocol>,
    /// When the member is removed unless it has sent SyncGroup.
    pub sync_deadline: Option<Instant>,
}

/// A member's client details, timeouts and subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberProfile {
    /// The client's id, host and timeouts. `info.protocols` is always empty here: a classic member's
    /// assignment strategies are in [`ClassicMemberMetadata`].
    pub info: MemberInfo,
    pub rack: Option<String>,
    pub names: BTreeSet<TopicName>,
    pub regex: Option<String>,
    pub assignor: Option<Assignor>,
}

impl MemberProfile {
    /// A profile without a regex or an assignor.
    pub fn new(info: &MemberInfo, rack: Option<String>, names: BTreeSet<TopicName>) -> Self {
        let info = MemberInfo { protocols: Vec::new(), ..info.clone() };
        Self { info, rack, names, regex: None, assignor: None }
    }

    /// The member's `info` with the assignment strategies `protocols` filled in, as a classic member has
    /// them.
    pub fn info_with(&self, protocols: Vec<MemberProtocol>) -> MemberInfo {
        MemberInfo { protocols, ..self.info.clone() }
    }
}

#[derive(Clone, Debug)]
pub struct ConsumerMember {
    pub id: MemberId,
    pub profile: MemberProfile,
    pub epoch: i32,
    /// The member's epoch before the current one. A heartbeat may still carry this epoch if the response with
    /// the new epoch was lost.
    pub previous_epoch: i32,
    pub progress: ConsumerMemberState,
    /// The partitions that the member owns and may keep.
    pub assigned: TopicIdPartitionSet,
    /// The partitions that the member must revoke.
    pub revoking: TopicIdPartitionSet,
    /// The partitions that the member has owned continuously since an earlier epoch, each with that epoch.
    /// Not persisted: after a coordinator change, all partitions count as owned since `epoch`.
    owned_since: BTreeMap<TopicIdPartition, i32>,
    pub deadline: Instant,
    /// When the member is removed unless it has given up the partitions in `revoking`.
    pub revoke_deadline: Option<Instant>,
    /// Set for a member that speaks the classic protocol.
    pub classic: Option<ClassicMemberMetadata>,
    /// If ACLs apply: the topics matching the member's regex that the member was authorized to describe at
    /// its last heartbeat. Not persisted.
    pub(super) authorized: Option<BTreeSet<TopicId>>,
}

impl ExpiringMember for ConsumerMember {
    fn first_deadline(&self) -> Instant {
        let sync = self.classic.as_ref().and_then(|classic| classic.sync_deadline);
        [self.revoke_deadline, sync].into_iter().flatten().fold(self.deadline, Instant::min)
    }
}

impl ConsumerMember {
    pub fn new(id: MemberId, profile: MemberProfile, now: Instant) -> Self {
        let deadline = now + profile.info.session_timeout;
        Self {
            id,
            profile,
            epoch: JOINING,
            previous_epoch: JOINING,
            progress: ConsumerMemberState::Stable,
            assigned: TopicIdPartitionSet::new(),
            revoking: TopicIdPartitionSet::new(),
            owned_since: BTreeMap::new(),
            deadline,
            revoke_deadline: None,
            classic: None,
            authorized: None,
        }
    }

    /// Renews the member's session.
    pub fn touch(&mut self, now: Instant) {
        self.deadline = now + self.profile.info.session_timeout;
    }

    /// The partitions that the member owns, including those that it has yet to revoke. No other member may
    /// get them.
    pub fn holds(&self) -> impl Iterator<Item = &TopicIdPartition> {
        self.assigned.iter().chain(&self.revoking)
    }

    /// Whether the member has owned a partition continuously since its earlier member epoch `epoch`
    /// (KIP-1251).
    pub fn has_held(&self, topic_partition: &TopicIdPartition, epoch: i32) -> bool {
        self.owned_since.get(topic_partition).is_some_and(|since| (*since..self.epoch).contains(&epoch))
    }

    /// Releases and returns the partitions under revocation, because the member's process has ended.
    pub fn stop_revoking(&mut self) -> TopicIdPartitionSet {
        self.progress = ConsumerMemberState::Stable;
        self.revoke_deadline = None;
        std::mem::take(&mut self.revoking)
    }

    /// Whether any of the member's deadlines has passed.
    pub fn is_expired(&self, now: Instant) -> bool {
        self.first_deadline() <= now
    }

    /// Moves the member one step towards `target`, its target assignment for the assignment epoch `epoch`.
    /// Returns whether the member changed. `owned` has the partitions that the member's heartbeat lists, if
    /// any; `owners` has each partition's current owner.
    pub fn reconcile(
        &mut self,
        now: Instant,
        epoch: i32,
        target: &TopicIdPartitionSet,
        owned: Option<&TopicIdPartitionSet>,
        owners: &BTreeMap<TopicIdPartition, MemberId>,
    ) -> bool {
        match self.progress {
            ConsumerMemberState::Stable if self.epoch == epoch => return false,
            ConsumerMemberState::Revoking if owned.is_none_or(|owned| !owned.is_disjoint(&self.revoking)) => {
                return false;
            }
            _ => {}
        }

        let before = (self.epoch, self.progress, self.assigned.clone(), self.revoking.clone());
        let revoke: TopicIdPartitionSet = self.assigned.difference(target).copied().collect();
        self.assigned.retain(|topic_partition| target.contains(topic_partition));
        self.revoking.clear();

        // A member that must revoke partitions keeps its epoch and gets no new partitions until it reports
        // that it has released them. Until then they count as its own, so no other member gets them.
        if !revoke.is_empty() && owned.is_none_or(|owned| !owned.is_disjoint(&revoke)) {
            self.revoking = revoke;
            self.owned_since.retain(|topic_partition, _| {
                self.assigned.contains(topic_partition) || self.revoking.contains(topic_partition)
            });
            self.progress = ConsumerMemberState::Revoking;
            self.revoke_deadline.get_or_insert(now + self.profile.info.rebalance_timeout);
        } else {
            let is_owned_by_other = |topic_partition: &TopicIdPartition| {
                owners.get(topic_partition).is_some_and(|owner| *owner != self.id)
            };
            let (busy, free): (TopicIdPartitionSet, TopicIdPartitionSet) =
                target.iter().copied().partition(is_owned_by_other);

            let since = |topic_partition: &TopicIdPartition| {
                (*topic_partition, self.owned_since.get(topic_partition).copied().unwrap_or(self.epoch))
            };
            self.owned_since = if self.epoch > JOINING {
                self.assigned.iter().map(since).collect()
            } else {
                BTreeMap::new()
            };

            self.assigned = free;
            self.progress =
                if busy.is_empty() { ConsumerMemberState::Stable } else { ConsumerMemberState::Unreleased };
            if self.epoch != epoch {
                self.previous_epoch = self.epoch;
                self.epoch = epoch;
            }
            self.revoke_deadline = None;
        }

        before != (self.epoch, self.progress, self.assigned.clone(), self.revoking.clone())
    }
}
