//! Online migration (KIP-848): classic members inside a consumer group, and the conversions in both
//! directions. A classic member's JoinGroup returns at once, with its member epoch as the generation; its
//! SyncGroup returns the broker's assignment in the classic format. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::{Generation, MemberId, PartitionId, TopicName};
use loggos_protocol::kafka::consumer_protocol::{self, Partitions, Subscription};
use loggos_protocol::kafka::error_code::ErrorCode;

use super::assignor::{PartitionSet, Topics};
use super::classic::member::Member;
use super::classic::state::{Phase, State};
use super::config::{ConsumerLimits, Limits};
use super::consumer::member::{ClassicSide, ConsumerMember, Profile, Progress};
use super::consumer::state::ConsumerState;
use super::event::{
    Action, Caller, Join, Joined, LEAVING_STATIC, MemberIdentity, MemberInfo, Reply, RequestId, Sync,
};
use super::record::CONSUMER;

impl ConsumerState {
    pub(super) fn classic_join(&mut self, now: Instant, join: Join, limits: &Limits) -> Reply {
        let requested_id = join.member.clone();
        let rejected = |code: ErrorCode| Reply::NotJoined(code, requested_id.clone());
        let timeout = join.info.session_timeout;
        if timeout < limits.session_min || timeout > limits.session_max {
            return rejected(ErrorCode::INVALID_SESSION_TIMEOUT);
        }
        let Some(subscription) = subscription_of(&join.info).filter(|_| join.protocol_type == CONSUMER)
        else {
            return rejected(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        };
        let current_id =
            join.info.instance.as_ref().and_then(|instance| self.static_members.get(instance).cloned());
        let id = match (&join.member, current_id) {
            (None, Some(old)) => {
                // In the classic protocol, a new member always fences the current owner of its instance id.
                self.replace(now, &old, &join.new_member_id);
                join.new_member_id.clone()
            }
            (None, None) if join.require_known_member_id && join.info.instance.is_none() => {
                return Reply::NotJoined(ErrorCode::MEMBER_ID_REQUIRED, Some(join.new_member_id));
            }
            (None, None) => join.new_member_id.clone(),
            (Some(id), Some(current_id)) if *id != current_id => {
                return rejected(ErrorCode::FENCED_INSTANCE_ID);
            }
            (Some(id), _) => id.clone(),
        };
        if !self.members.contains_key(&id) {
            if self.members.len() >= self.limits.members {
                return rejected(ErrorCode::GROUP_MAX_SIZE_REACHED);
            }
            let member = ConsumerMember::new(id.clone(), profile(&join.info, &subscription), now);
            self.insert_member(member, PartitionSet::new());
            self.bump_epoch();
        }
        let owned = by_topic_id(&subscription.owned, &self.topics);
        let member = self.members.get_mut(&id).expect("inserted above");
        let mut profile = profile(&join.info, &subscription);
        profile.since = member.profile.since;
        let is_resubscribed = member.profile.names != profile.names;
        member.profile = profile;
        let sync_deadline = Some(now + member.profile.rebalance_timeout);
        member.classic = Some(ClassicSide { protocols: join.info.protocols.clone(), sync_deadline });
        member.touch(now);
        self.dirty.insert(id.clone());
        if is_resubscribed {
            self.bump_epoch();
        }
        self.reconcile(now, &id, Some(&owned));
        let member = &self.members[&id];
        Reply::Joined(Joined {
            generation: Generation::new(member.epoch),
            member: id,
            // The broker assigns, so there is no leader.
            leader: MemberId::from(""),
            protocol_type: CONSUMER.to_owned(),
            protocol: protocol_of(member),
            members: Vec::new(),
            skip_assignment: join.supports_skipping_assignment,
        })
    }

    pub(super) fn classic_sync(&mut self, now: Instant, sync: &Sync) -> Reply {
        let code = self.check_classic(&sync.caller);
        if code != ErrorCode::NONE {
            return Reply::NotSynced(code);
        }
        let epoch = self.epoch;
        let member = self.members.get_mut(&sync.caller.member).expect("checked above");
        let is_same_protocol = sync.protocol.1.as_ref().is_none_or(|name| *name == protocol_of(member));
        if !is_same_protocol || sync.protocol.0.as_ref().is_some_and(|kind| kind != CONSUMER) {
            return Reply::NotSynced(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if epoch > member.epoch && member.progress != Progress::Revoking {
            return Reply::NotSynced(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        if let Some(classic) = &mut member.classic {
            classic.sync_deadline = None;
        }
        member.touch(now);
        let assigned = by_topic_name(&member.assigned, &self.topics);
        Reply::Synced(
            CONSUMER.to_owned(),
            protocol_of(member),
            consumer_protocol::write_assignment(&assigned),
        )
    }

    /// Handles a classic member's Heartbeat, which makes it rejoin if it has partitions to revoke or to take.
    pub(super) fn classic_heartbeat(&mut self, now: Instant, caller: &Caller) -> ErrorCode {
        let code = self.check_classic(caller);
        if code != ErrorCode::NONE {
            return code;
        }
        let waits = |member: &ConsumerMember| {
            let target = self.target.get(&member.id);
            let is_busy =
                |topic_partition| self.owners.get(topic_partition).is_some_and(|owner| *owner != member.id);
            target.is_some_and(|target| target.iter().any(is_busy))
        };
        let member = &self.members[&caller.member];
        let must_rejoin = member.epoch < self.epoch
            || member.progress == Progress::Revoking
            || (member.progress == Progress::Unreleased && !waits(member));
        self.members.get_mut(&caller.member).expect("checked above").touch(now);
        if must_rejoin { ErrorCode::REBALANCE_IN_PROGRESS } else { ErrorCode::NONE }
    }

    fn check_classic(&self, caller: &Caller) -> ErrorCode {
        if let Some(instance) = &caller.instance {
            match self.static_members.get(instance) {
                None => return ErrorCode::UNKNOWN_MEMBER_ID,
                Some(current_id) if *current_id != caller.member => return ErrorCode::FENCED_INSTANCE_ID,
                Some(_) => {}
            }
        }
        match self.members.get(&caller.member) {
            None => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(member) if member.classic.is_none() => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(member) if member.epoch != caller.generation.raw() => ErrorCode::ILLEGAL_GENERATION,
            Some(_) => ErrorCode::NONE,
        }
    }

    /// Handles LeaveGroup, from members or from an administrator.
    pub(super) fn classic_leave(&mut self, identities: Vec<MemberIdentity>) -> Reply {
        let mut results = Vec::with_capacity(identities.len());
        let mut changed = false;
        for identity in identities {
            let code = match identity.resolve(&self.static_members) {
                Ok(id) if self.remove_member(&id) => ErrorCode::NONE,
                Ok(_) => ErrorCode::UNKNOWN_MEMBER_ID,
                Err(code) => code,
            };
            changed |= code == ErrorCode::NONE;
            results.push((identity, code));
        }
        if changed {
            self.bump_epoch();
        }
        Reply::Left(results)
    }

    /// Converts to a classic group once only classic members are left. They must rejoin.
    pub(super) fn downgraded(&self, now: Instant, limits: &Limits) -> Option<State> {
        if self.members.is_empty() || self.members.len() > limits.members {
            return None;
        }
        if self.members.values().any(|member| member.classic.is_none() || member.epoch == LEAVING_STATIC) {
            return None;
        }
        let mut state = State::new(limits.clone());
        state.generation = Generation::new(self.epoch);
        state.protocol_type = Some(CONSUMER.to_owned());
        for current in self.members.values() {
            let classic = current.classic.as_ref()?;
            let info = current.profile.info(classic.protocols.clone());
            let mut member = Member::new(current.id.clone(), info, now);
            member.assignment =
                consumer_protocol::write_assignment(&by_topic_name(&current.assigned, &self.topics));
            if let Some(instance) = &member.info.instance {
                state.static_members.insert(instance.clone(), member.id.clone());
            }
            state.dirty.insert(member.id.clone());
            state.members.insert(member.id.clone(), member);
        }
        let shared = |name: &str| {
            let offers = |member: &Member| member.info.protocols.iter().any(|offer| offer.name == name);
            state.members.values().all(offers)
        };
        let first = state.members.values().next()?;
        if !first.info.protocols.iter().any(|offered| shared(&offered.name)) {
            return None;
        }
        state.dirty.extend(self.dirty.iter().cloned());
        state.begin_rebalance(now, &mut Vec::new());
        Some(state)
    }

    /// Converts a classic group; `None` unless all its members are consumers. Members that waited for a
    /// rebalance must rejoin.
    pub(super) fn upgraded(
        state: &mut State,
        limits: ConsumerLimits,
        topics: Arc<Topics>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> Option<Self> {
        let mut group = Self::new(limits, state.generation().raw(), topics);
        let mut assigned = BTreeSet::new();
        for member in state.members() {
            let subscription = subscription_of(&member.info)?;
            let mut current =
                ConsumerMember::new(member.id.clone(), profile(&member.info, &subscription), now);
            let assignment = consumer_protocol::assignment(&member.assignment).unwrap_or_default();
            // A classic leader may have assigned a partition twice; here it gets one owner.
            current.assigned = by_topic_id(&assignment, &group.topics)
                .into_iter()
                .filter(|topic_partition| assigned.insert(*topic_partition))
                .collect();
            current.epoch = group.epoch;
            current.previous_epoch = group.epoch;
            let protocols = member.info.protocols.clone();
            current.classic = Some(ClassicSide { protocols, sync_deadline: None });
            let target = current.assigned.clone();
            group.dirty.insert(current.id.clone());
            group.insert_member(current, target);
        }
        group.dirty.extend(state.dirty.iter().cloned());
        group.is_dirty = true;
        // The classic assignments may be incomplete, and a static member that only changes its protocol
        // begins no epoch.
        group.refresh_target();
        let parked: Vec<(Option<RequestId>, Option<RequestId>)> =
            state.members.values_mut().map(|member| (member.joining.take(), member.syncing.take())).collect();
        for (joining, syncing) in parked {
            let code = ErrorCode::REBALANCE_IN_PROGRESS;
            actions.extend(joining.map(|request| Action::Reply(request, Reply::NotJoined(code, None))));
            actions.extend(syncing.map(|request| Action::Reply(request, Reply::NotSynced(code))));
        }
        Some(group)
    }
}

/// Whether a classic group can become a consumer group.
pub(super) fn can_upgrade(state: &State) -> bool {
    state.phase() == Phase::Empty
        || (state.protocol_type() == Some(CONSUMER)
            && state.members().all(|member| subscription_of(&member.info).is_some()))
}

fn subscription_of(info: &MemberInfo) -> Option<Subscription> {
    info.protocols.first().and_then(|offered| consumer_protocol::subscription(&offered.metadata))
}

fn protocol_of(member: &ConsumerMember) -> String {
    let classic = member.classic.as_ref().and_then(|classic| classic.protocols.first());
    classic.map(|offered| offered.name.clone()).unwrap_or_default()
}

fn profile(info: &MemberInfo, subscription: &Subscription) -> Profile {
    Profile::new(info, subscription.rack.clone(), subscription.topics.iter().cloned().collect())
}

fn by_topic_id(partitions: &Partitions, topics: &Topics) -> PartitionSet {
    let known = partitions.iter().filter_map(|(name, partitions)| Some((topics.id(name)?, partitions)));
    known.flat_map(|(id, partitions)| partitions.iter().map(move |partition| (id, *partition))).collect()
}

/// Partitions by topic name, without those of unknown topics.
pub(super) fn by_topic_name(held: &PartitionSet, topics: &Topics) -> Partitions {
    let mut found: BTreeMap<TopicName, Vec<PartitionId>> = BTreeMap::new();
    for (id, partition) in held {
        if let Some(name) = topics.name(*id) {
            found.entry(name.clone()).or_default().push(*partition);
        }
    }
    found
}
