//! Converts a consumer group (KIP-848) and its members to and from the registry's records. Values only;
//! called by `machine`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::{Generation, TopicId, TopicName};

use super::member::{ClassicSide, ConsumerMember, Profile, Progress};
use super::state::ConsumerState;
use crate::group::assignor::{Assignor, Held};
use crate::group::event::MemberInfo;
use crate::group::record::{CONSUMER, Change, ConsumerPart, HeadRecord, Kept, Kind, MemberRecord};
use crate::group::setting::Setting;

/// The group's own record.
pub(crate) fn head(state: &ConsumerState) -> HeadRecord {
    let mut head = HeadRecord::new(Kind::Consumer, Generation::new(state.epoch));
    head.protocol_type = CONSUMER.to_owned();
    head.protocol = Some(state.assignor().name().to_owned());
    head
}

/// Takes the changes that must be persisted.
pub(crate) fn change(state: &mut ConsumerState) -> Change {
    state.is_dirty = false;
    let dirty = std::mem::take(&mut state.dirty);
    let members = dirty.into_iter().map(|id| {
        let record = state.members.get(&id).map(|member| record(state, member));
        (id, record)
    });
    let members = members.collect();
    Change { head: head(state), members }
}

/// A member as it is kept.
pub(crate) fn record(state: &ConsumerState, member: &ConsumerMember) -> MemberRecord {
    let said = &member.profile;
    let pattern = if said.regex.is_some() { "white_list" } else { "static" };
    let classic = member.classic.as_ref();
    let protocols = classic.map(|classic| classic.protocols.clone()).unwrap_or_default();
    MemberRecord {
        reconciling: Some(ConsumerPart {
            epoch: member.epoch,
            previous_epoch: member.previous_epoch,
            classic: classic.is_some(),
            rack: said.rack.clone(),
            regex: said.regex.clone(),
            assignor: said.assignor.map(|assignor| assignor.name().to_owned()),
            assigned: kept(&member.assigned),
            revoking: kept(&member.revoking),
            target: state.target.get(&member.id).map(kept).unwrap_or_default(),
        }),
        ..said.info(protocols).into_record(member.id.clone(), &said.names, pattern)
    }
}

/// A group as its last broker left it, every member with a whole session before it must be heard.
pub(crate) fn restore(
    setting: &Setting,
    head: &HeadRecord,
    members: Vec<MemberRecord>,
    now: Instant,
) -> ConsumerState {
    let epoch = head.generation.raw();
    let mut state = ConsumerState::new(setting.consumer.clone(), epoch, Arc::clone(&setting.topics));
    let mut taken: BTreeSet<_> = BTreeSet::new();
    for kept in members {
        let Some(part) = kept.reconciling.clone() else { continue };
        let names = kept.consumer.subscription.keys().map(|name| TopicName::new(name.as_str())).collect();
        let (id, info) = (kept.id.clone(), MemberInfo::from_record(kept));
        let assignor = part.assignor.as_deref().and_then(Assignor::named);
        let profile = Profile { regex: part.regex, assignor, ..Profile::new(&info, part.rack, names) };
        let mut member = ConsumerMember::new(id, profile, now);
        (member.epoch, member.previous_epoch) = (part.epoch, part.previous_epoch);
        // A change that was written in pieces and not to its end may name two holders: the second waits.
        member.assigned = held(&part.assigned).into_iter().filter(|spot| taken.insert(*spot)).collect();
        member.revoking = held(&part.revoking).into_iter().filter(|spot| taken.insert(*spot)).collect();
        let target = held(&part.target);
        member.progress = match (member.revoking.is_empty(), member.assigned == target) {
            (false, _) => Progress::Revoking,
            (true, false) if member.epoch == epoch => Progress::Waiting,
            (true, _) => Progress::Stable,
        };
        if member.progress == Progress::Revoking {
            member.revoke_deadline = Some(now + member.profile.rebalance_timeout);
        }
        if part.classic {
            member.classic = Some(ClassicSide { protocols: info.protocols, sync_deadline: None });
        }
        state.put(member, target);
    }
    // A topic may have grown while nobody ran the group, and nobody will tell of it again.
    state.catch_up();
    state
}

fn kept(held: &Held) -> Kept {
    let mut found = Kept::new();
    for (topic, partition) in held {
        found.entry(topic.to_string()).or_default().push(*partition);
    }
    found
}

fn held(kept: &Kept) -> Held {
    let known = kept.iter().filter_map(|(topic, partitions)| Some((TopicId::parse(topic)?, partitions)));
    known.flat_map(|(id, partitions)| partitions.iter().map(move |partition| (id, *partition))).collect()
}
