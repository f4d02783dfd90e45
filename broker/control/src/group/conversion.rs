//! Online migration (KIP-848): classic members inside a consumer group, and the conversions in both
//! directions. A classic member's JoinGroup returns at once, with its member epoch as the generation; its
//! SyncGroup returns the broker's assignment in the classic format. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use loggos_protocol::ids::{Generation, MemberId, PartitionId, TopicName};
use loggos_protocol::kafka::consumer_protocol::{self, Partitions, Subscription};
use loggos_protocol::kafka::error_code::ErrorCode;

use super::assignor::{AssignableTopics, TopicIdPartitionSet};
use super::classic::member::ClassicMember;
use super::classic::state::{ClassicGroupState, ClassicPhase};
use super::config::{AllowedMigrations, ClassicLimits, ConsumerLimits, GroupConfig};
use super::consumer::member::{ClassicMemberMetadata, ConsumerMember, ConsumerMemberState, MemberProfile};
use super::consumer::state::ConsumerGroupState;
use super::event::{
    CallingMember, GroupAction, GroupReply, JoinGroupParams, JoinGroupResult, LEAVING_STATIC, MemberIdentity,
    MemberInfo, SyncGroupParams, UpgradeError,
};
use super::record::{CONSUMER, PauseStage};
use super::static_members::check_instance;

/// Kafka's `CooperativeStickyAssignor`. Its user data is only a member's previous assignment, so that data
/// doesn't prevent a group's upgrade to KIP-848.
const COOPERATIVE_STICKY: &str = "cooperative-sticky";
/// The highest version of `ConsumerProtocolAssignment` that is sent to classic members. Versions 0 to 3 have
/// the same fields.
const ASSIGNMENT_VERSION_MAX: i16 = 3;

impl ConsumerGroupState {
    pub(super) fn classic_join(
        &mut self,
        now: Instant,
        join: JoinGroupParams,
        config: &GroupConfig,
    ) -> GroupReply {
        let rejected = |code: ErrorCode| GroupReply::NotJoined(code, Some(MemberId::from("")));
        let limits = &config.classic;
        let timeout = join.info.session_timeout;
        if timeout < limits.session_min || timeout > limits.session_max {
            return rejected(ErrorCode::INVALID_SESSION_TIMEOUT);
        }

        let current_id =
            join.info.instance.as_ref().and_then(|instance| self.static_members.get(instance).cloned());
        if !self.admits_classic(&join, current_id.as_ref().or(join.member.as_ref()), config.migration) {
            return rejected(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        if join.member.is_none() && join.info.instance.is_none() && join.require_known_member_id {
            return GroupReply::NotJoined(ErrorCode::MEMBER_ID_REQUIRED, Some(join.new_member_id));
        }
        let Some(subscription) = subscription_of(&join.info) else {
            return rejected(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        };

        let id = match (&join.member, current_id) {
            (None, Some(old)) => {
                // A JoinGroup without a member id replaces the member that has its instance id. Unlike
                // KIP-848, the classic protocol doesn't require the old member to have left.
                self.replace(now, &old, &join.new_member_id);
                join.new_member_id.clone()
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
            self.insert_member(member, TopicIdPartitionSet::new());
            self.bump_epoch();
        }

        let owned = by_topic_id(&subscription.owned, &self.topics);
        let member = self.members.get_mut(&id).expect("inserted above");
        let mut profile = profile(&join.info, &subscription);
        profile.info.since = member.profile.info.since;
        // Keep the member's instance id even if this JoinGroup omits it, because `static_members` still maps
        // that id to this member.
        profile.info.instance.clone_from(&member.profile.info.instance);
        let is_resubscribed = member.profile.names != profile.names;
        member.profile = profile;
        let sync_deadline = Some(now + member.profile.info.rebalance_timeout);
        member.classic =
            Some(ClassicMemberMetadata { protocols: join.info.protocols.clone(), sync_deadline });
        member.touch(now);
        self.members.dirty.insert(id.clone());

        if is_resubscribed {
            self.bump_epoch();
        }
        self.reconcile(now, &id, Some(&owned));

        let member = &self.members[&id];
        GroupReply::Joined(JoinGroupResult {
            generation: Generation::new(member.epoch),
            member: id,
            // The broker computes the assignments, so the response names no group leader.
            leader: MemberId::from(""),
            protocol_type: CONSUMER.to_owned(),
            protocol: protocol_of(member),
            members: Vec::new(),
            skip_assignment: false,
        })
    }

    /// Whether a classic member may join this consumer group. The classic members must share an assignment
    /// strategy, or the group could not be downgraded again.
    fn admits_classic(
        &self,
        join: &JoinGroupParams,
        id: Option<&MemberId>,
        migration: AllowedMigrations,
    ) -> bool {
        let is_rejoining =
            id.and_then(|id| self.members.get(id)).is_some_and(|member| member.classic.is_some());
        let is_shared = |name: &str| {
            self.members()
                .filter_map(|member| member.classic.as_ref())
                .all(|classic| classic.protocols.iter().any(|offered| offered.name == name))
        };
        let is_migrating = migration.upgrade || migration.downgrade;
        join.protocol_type == CONSUMER
            && (is_rejoining
                || (is_migrating && join.info.protocols.iter().any(|offered| is_shared(&offered.name))))
    }

    pub(super) fn classic_sync(&mut self, now: Instant, sync: &SyncGroupParams) -> GroupReply {
        let code = self.check_classic(&sync.caller);
        if code != ErrorCode::NONE {
            return GroupReply::NotSynced(code);
        }

        self.assign_if_due(now);
        let epoch = self.assignment_epoch;
        let member = self.members.get_mut(&sync.caller.member).expect("checked above");
        let is_same_protocol = sync.protocol.1.as_ref().is_none_or(|name| *name == protocol_of(member));
        if !is_same_protocol || sync.protocol.0.as_ref().is_some_and(|kind| kind != CONSUMER) {
            return GroupReply::NotSynced(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        // Make a member with an old epoch rejoin, unless it is revoking partitions. A revoking member must
        // get its reduced assignment now, because it reaches the new epoch only after releasing those
        // partitions.
        if epoch > member.epoch && member.progress != ConsumerMemberState::Revoking {
            return GroupReply::NotSynced(ErrorCode::REBALANCE_IN_PROGRESS);
        }

        if let Some(classic) = &mut member.classic {
            classic.sync_deadline = None;
        }
        member.touch(now);
        GroupReply::Synced(CONSUMER.to_owned(), protocol_of(member), classic_assignment(member, &self.topics))
    }

    /// Handles a classic member's Heartbeat. The response makes the member rejoin if it has partitions to
    /// revoke or to receive.
    pub(super) fn classic_heartbeat(&mut self, now: Instant, caller: &CallingMember) -> ErrorCode {
        let code = self.check_classic(caller);
        if code != ErrorCode::NONE {
            return code;
        }

        self.assign_if_due(now);
        let waits = |member: &ConsumerMember| {
            let target = self.target.get(&member.id);
            let is_busy =
                |topic_partition| self.owners.get(topic_partition).is_some_and(|owner| *owner != member.id);
            target.is_some_and(|target| target.iter().any(is_busy))
        };
        let member = &self.members[&caller.member];
        let must_rejoin = member.epoch < self.assignment_epoch
            || member.progress == ConsumerMemberState::Revoking
            || (member.progress == ConsumerMemberState::Unreleased && !waits(member));

        self.members.get_mut(&caller.member).expect("checked above").touch(now);
        if must_rejoin { ErrorCode::REBALANCE_IN_PROGRESS } else { ErrorCode::NONE }
    }

    fn check_classic(&self, caller: &CallingMember) -> ErrorCode {
        if let Err((code, _)) =
            check_instance(&self.static_members, &caller.member, caller.instance.as_deref())
        {
            return code;
        }
        match self.members.get(&caller.member) {
            None => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(member) if member.classic.is_none() => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(member) if member.epoch != caller.generation.raw() => ErrorCode::ILLEGAL_GENERATION,
            Some(_) => ErrorCode::NONE,
        }
    }

    /// Handles LeaveGroup, from members or from an administrator.
    pub(super) fn classic_leave(&mut self, identities: Vec<MemberIdentity>) -> GroupReply {
        let mut results = Vec::with_capacity(identities.len());
        let mut changed = false;
        for identity in identities {
            let code = match identity.resolve(&self.static_members) {
                Ok(id) => {
                    let was_member = self.remove_member(&id);
                    if was_member { ErrorCode::NONE } else { ErrorCode::UNKNOWN_MEMBER_ID }
                }
                Err(code) => code,
            };
            changed |= code == ErrorCode::NONE;
            results.push((identity, code));
        }

        if changed {
            self.bump_epoch();
        }
        GroupReply::Left(results)
    }

    /// The classic group that this consumer group becomes once only classic members are left; `None` if it
    /// can't be downgraded. The new group starts in a rebalance, so the members must rejoin.
    pub(super) fn downgraded(&self, now: Instant, limits: &ClassicLimits) -> Option<ClassicGroupState> {
        if self.members.is_empty() || self.members.len() > limits.members {
            return None;
        }
        if self.members.values().any(|member| member.classic.is_none() || member.epoch == LEAVING_STATIC) {
            return None;
        }

        let mut state = ClassicGroupState::new(limits.clone());
        state.generation = Generation::new(self.epoch);
        state.protocol_type = Some(CONSUMER.to_owned());
        if self.has_released() {
            state.pause = PauseStage::Released;
        }
        for current in self.members.values() {
            let classic = current.classic.as_ref()?;
            let info = current.profile.info_with(classic.protocols.clone());
            let mut member = ClassicMember::new(current.id.clone(), info, now);
            member.assignment = classic_assignment(current, &self.topics);
            if let Some(instance) = &member.info.instance {
                state.static_members.insert(instance.clone(), member.id.clone());
            }
            state.dirty.insert(member.id.clone());
            state.members.insert(member.id.clone(), member);
        }

        let shared = |name: &str| {
            let offers =
                |member: &ClassicMember| member.info.protocols.iter().any(|offer| offer.name == name);
            state.members.values().all(offers)
        };
        let first = state.members.values().next()?;
        if !first.info.protocols.iter().any(|offered| shared(&offered.name)) {
            return None;
        }

        // Carry over the members with unwritten changes. They include members that have just left, whose
        // znodes the next write must delete.
        state.dirty.extend(self.members.dirty.iter().cloned());
        // `begin_rebalance` would only fail waiting SyncGroup requests. The new classic group has none, so
        // its list of actions can be discarded.
        state.begin_rebalance(now, &mut Vec::new());
        Some(state)
    }

    /// Converts a classic group to a consumer group; `None` unless all its members are consumers. Members
    /// that waited for a rebalance must rejoin.
    pub(super) fn upgraded(
        state: &mut ClassicGroupState,
        limits: ConsumerLimits,
        topics: Arc<AssignableTopics>,
        now: Instant,
        actions: &mut Vec<GroupAction>,
    ) -> Option<Self> {
        let mut group = Self::new(limits, state.generation().raw(), topics);
        if state.pause != PauseStage::Running {
            group.pause = PauseStage::Withholding;
        }

        let mut assigned = BTreeSet::new();
        for member in state.members() {
            let subscription = subscription_of(&member.info)?;
            let mut current =
                ConsumerMember::new(member.id.clone(), profile(&member.info, &subscription), now);
            let assignment = if state.pause == PauseStage::Withholding {
                // An operator's pause has emptied the member's assignment, but the member may not have given
                // up its partitions yet. So use the owned partitions that its last JoinGroup reported.
                subscription.owned
            } else {
                consumer_protocol::assignment(&member.assignment).unwrap_or_default()
            };

            // A classic leader may have assigned a partition twice. Only the first member keeps the
            // partition.
            current.assigned = by_topic_id(&assignment, &group.topics)
                .into_iter()
                .filter(|topic_partition| assigned.insert(*topic_partition))
                .collect();
            current.epoch = group.epoch;
            current.previous_epoch = group.epoch;
            let protocols = member.info.protocols.clone();
            current.classic = Some(ClassicMemberMetadata { protocols, sync_deadline: None });

            let target = current.assigned.clone();
            group.members.dirty.insert(current.id.clone());
            group.insert_member(current, target);
        }

        group.members.dirty.extend(state.dirty.iter().cloned());
        group.members.is_head_dirty = true;
        // Recompute the target assignment now, because the classic leader may have left partitions
        // unassigned. Nothing else may trigger that: a static member that merely switches to the new protocol
        // doesn't bump the group epoch.
        group.refresh_target();

        let code = ErrorCode::REBALANCE_IN_PROGRESS;
        for member in state.members.values_mut() {
            if let Some(request) = member.joining.take() {
                actions.push(GroupAction::Reply(request, GroupReply::NotJoined(code, None)));
            }
            if let Some(request) = member.syncing.take() {
                actions.push(GroupAction::Reply(request, GroupReply::NotSynced(code)));
            }
        }
        Some(group)
    }
}

/// Checks that a classic group can become a consumer group.
pub(super) fn check_upgrade(
    state: &ClassicGroupState,
    migration: AllowedMigrations,
) -> Result<(), UpgradeError> {
    let is_consumer = |member: &ClassicMember| subscription_of(&member.info).is_some();
    if state.phase() == ClassicPhase::Empty {
        Ok(())
    } else if !migration.upgrade {
        Err(UpgradeError::Disabled)
    } else if state.protocol_type() != Some(CONSUMER) || !state.members().all(is_consumer) {
        Err(UpgradeError::NotConsumers)
    } else if state.protocol() != Some(COOPERATIVE_STICKY)
        && state.members().any(ClassicMember::has_user_data)
    {
        Err(UpgradeError::CustomAssignor)
    } else {
        Ok(())
    }
}

/// Encodes a classic member's assignment, in the same consumer protocol version as its subscription.
fn classic_assignment(member: &ConsumerMember, topics: &AssignableTopics) -> Bytes {
    let offered = member.classic.as_ref().and_then(|classic| classic.protocols.first());
    let version =
        offered.and_then(|offered| offered.metadata.first_chunk().copied()).map_or(0, i16::from_be_bytes);
    let mut bytes = consumer_protocol::write_assignment(&by_topic_name(&member.assigned, topics)).to_vec();
    bytes[..size_of::<i16>()].copy_from_slice(&version.min(ASSIGNMENT_VERSION_MAX).to_be_bytes());
    bytes.into()
}

fn subscription_of(info: &MemberInfo) -> Option<Subscription> {
    info.protocols.first().and_then(|offered| consumer_protocol::subscription(&offered.metadata))
}

fn protocol_of(member: &ConsumerMember) -> String {
    let classic = member.classic.as_ref().and_then(|classic| classic.protocols.first());
    classic.map(|offered| offered.name.clone()).unwrap_or_default()
}

fn profile(info: &MemberInfo, subscription: &Subscription) -> MemberProfile {
    MemberProfile::new(info, subscription.rack.clone(), subscription.topics.iter().cloned().collect())
}

fn by_topic_id(partitions: &Partitions, topics: &AssignableTopics) -> TopicIdPartitionSet {
    let known = partitions.iter().filter_map(|(name, partitions)| Some((topics.id(name)?, partitions)));
    known.flat_map(|(id, partitions)| partitions.iter().map(move |partition| (id, *partition))).collect()
}

/// Groups partitions by topic name, and leaves out partitions of unknown topics.
pub(super) fn by_topic_name(held: &TopicIdPartitionSet, topics: &AssignableTopics) -> Partitions {
    let mut found: BTreeMap<TopicName, Vec<PartitionId>> = BTreeMap::new();
    for (id, partition) in held {
        if let Some(name) = topics.name(*id) {
            found.entry(name.clone()).or_default().push(*partition);
        }
    }
    found
}
