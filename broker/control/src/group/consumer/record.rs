//! Converts a consumer group (KIP-848) and its members to and from the registry's records.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::{Generation, TopicId, TopicName};

use super::member::{ClassicMemberMetadata, ConsumerMember, ConsumerMemberState, MemberProfile};
use super::state::ConsumerGroupState;
use crate::group::assignor::{Assignor, TopicIdPartitionSet};
use crate::group::config::GroupConfig;
use crate::group::event::MemberInfo;
use crate::group::record::{
    CONSUMER, ConsumerPart, GroupRecordChange, HeadRecord, Kind, MemberRecord, StoredPartitions,
};

/// The group's own registry record, without its members.
pub(crate) fn head(state: &ConsumerGroupState) -> HeadRecord {
    let mut head = HeadRecord::new(Kind::Consumer, Generation::new(state.epoch));
    head.protocol_type = CONSUMER.to_owned();
    head.protocol = Some(state.assignor().name().to_owned());
    head.pause = state.pause;
    head
}

/// Takes what must be written to the registry: the group's own record, and the members that have changed or
/// left since the last call.
pub fn change(state: &mut ConsumerGroupState) -> GroupRecordChange {
    let head = head(state);
    state.members.take_change(head, |id, member| record(member, state.target.get(id)))
}

/// The stored form of a member.
fn record(member: &ConsumerMember, target: Option<&TopicIdPartitionSet>) -> MemberRecord {
    let profile = &member.profile;
    let pattern = if profile.regex.is_some() { "white_list" } else { "static" };
    let classic = member.classic.as_ref();
    let protocols = classic.map(|classic| classic.protocols.clone()).unwrap_or_default();

    MemberRecord {
        reconciling: Some(ConsumerPart {
            epoch: member.epoch,
            previous_epoch: member.previous_epoch,
            classic: classic.is_some(),
            rack: profile.rack.clone(),
            regex: profile.regex.clone(),
            assignor: profile.assignor.map(|assignor| assignor.name().to_owned()),
            assigned: to_stored(&member.assigned),
            revoking: to_stored(&member.revoking),
            target: target.map(to_stored).unwrap_or_default(),
        }),
        ..profile.info_with(protocols).into_record(member.id.clone(), &profile.names, pattern)
    }
}

/// Restores a group from its own stored record (`head`) and its members' records. Every member gets a full
/// session timeout.
pub(crate) fn restore(
    config: &GroupConfig,
    head: &HeadRecord,
    members: Vec<MemberRecord>,
    now: Instant,
) -> ConsumerGroupState {
    let epoch = head.generation.raw();
    let mut state = ConsumerGroupState::new(config.consumer.clone(), epoch, Arc::clone(&config.topics));
    state.pause = head.pause;

    let mut taken: BTreeSet<_> = BTreeSet::new();
    for stored in members {
        let Some(part) = stored.reconciling.clone() else { continue };
        let names = stored.consumer.subscription.keys().map(|name| TopicName::new(name.as_str())).collect();
        let id = stored.id.clone();
        let info = MemberInfo::from_record(stored);
        let assignor = part.assignor.as_deref().and_then(Assignor::from_name);
        let profile =
            MemberProfile { regex: part.regex, assignor, ..MemberProfile::new(&info, part.rack, names) };

        let mut member = ConsumerMember::new(id, profile, now);
        member.epoch = part.epoch;
        member.previous_epoch = part.previous_epoch;

        // A large change takes several registry writes. If it was interrupted, two members' records may list
        // the same partition. The member that is restored first keeps the partition, and the other member
        // loses it.
        member.assigned = from_stored(&part.assigned)
            .into_iter()
            .filter(|topic_partition| taken.insert(*topic_partition))
            .collect();
        member.revoking = from_stored(&part.revoking)
            .into_iter()
            .filter(|topic_partition| taken.insert(*topic_partition))
            .collect();

        let target = from_stored(&part.target);
        member.progress = match (member.revoking.is_empty(), member.assigned == target) {
            (false, _) => ConsumerMemberState::Revoking,
            (true, false) if member.epoch == epoch => ConsumerMemberState::Unreleased,
            (true, _) => ConsumerMemberState::Stable,
        };
        if member.progress == ConsumerMemberState::Revoking {
            member.revoke_deadline = Some(now + member.profile.info.rebalance_timeout);
        }
        if part.classic {
            member.classic = Some(ClassicMemberMetadata { protocols: info.protocols, sync_deadline: None });
        }

        state.insert_member(member, target);
    }

    // Recompute the target assignment: a topic may have gained partitions while the group had no coordinator,
    // and no later event will report that.
    state.refresh_target();
    state
}

pub(crate) fn to_stored(partitions: &TopicIdPartitionSet) -> StoredPartitions {
    let mut found = StoredPartitions::new();
    for (topic, partition) in partitions {
        found.entry(topic.to_string()).or_default().push(*partition);
    }
    found
}

pub(crate) fn from_stored(stored: &StoredPartitions) -> TopicIdPartitionSet {
    let known = stored.iter().filter_map(|(topic, partitions)| Some((TopicId::parse(topic)?, partitions)));
    known.flat_map(|(id, partitions)| partitions.iter().map(move |partition| (id, *partition))).collect()
}
