//! The state machine of a group of any type: classic, consumer (KIP-848), share or streams. A group converts
//! between classic and consumer while its members keep consuming. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::{Generation, MemberId, TopicName};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::error_code::ErrorCode;

use super::classic::state::{ClassicGroupState, ClassicPhase};
use super::config::GroupConfig;
use super::consumer;
use super::consumer::member::ConsumerMember;
use super::consumer::state::ConsumerGroupState;
use super::conversion::{by_topic_name, check_upgrade};
use super::event::{CallingMember, GroupAction, GroupEvent, GroupReply, INITIAL_EPOCH, JOINING};
use super::record::{CONSUMER, HeadRecord, Kind, MemberRecord};
use super::share_membership::state::{SHARE, ShareGroupState};
use super::streams::{STREAMS, StreamsGroupState};
use crate::group::TopicNamePartition;

/// The state machine of a group of any type.
#[derive(Clone, Debug)]
pub enum GroupStateMachine {
    /// A classic group: the leader among the members assigns the partitions.
    Classic(ClassicGroupState),
    /// A consumer group (KIP-848): the broker assigns the partitions.
    Consumer(ConsumerGroupState),
    /// A share group (KIP-932): the broker assigns each partition to several members.
    Share(ShareGroupState),
    /// A streams group (KIP-1071): the broker assigns the tasks of Kafka Streams.
    Streams(StreamsGroupState),
}

impl GroupStateMachine {
    pub fn new(config: &GroupConfig) -> Self {
        Self::Classic(ClassicGroupState::new(config.classic.clone()))
    }

    pub fn restore(config: &GroupConfig, head: HeadRecord, members: Vec<MemberRecord>, now: Instant) -> Self {
        match head.kind {
            // A streams group gets here only if the registry has no topology for it; otherwise the caller
            // uses `StreamsGroupState::restore`. Such a group is restored as an empty classic group, and its
            // members rejoin.
            Kind::Classic | Kind::Streams => {
                Self::Classic(ClassicGroupState::restore(config.classic.clone(), head, members, now))
            }
            Kind::Consumer => Self::Consumer(consumer::record::restore(config, &head, members, now)),
            Kind::Share => Self::Share(ShareGroupState::restore(&head, members, now)),
        }
    }

    /// Handles one event, and appends the resulting actions.
    pub fn step(
        &mut self,
        now: Instant,
        config: &GroupConfig,
        event: GroupEvent,
        actions: &mut Vec<GroupAction>,
    ) {
        if let Self::Classic(state) = &*self
            && let GroupEvent::ConsumerHeartbeat(beat, request) = &event
            && beat.epoch == JOINING
            && let Err(error) = check_upgrade(state, config.migration)
        {
            actions.push(GroupAction::Reply(*request, GroupReply::NotUpgraded(error)));
            return;
        }

        self.convert(now, config, &event, actions);
        self.follow_pause(now, config.is_paused, actions);
        match self {
            Self::Streams(state) => state.step(now, config, event, actions),
            Self::Classic(state) => state.step(now, event, actions),
            Self::Share(state) => state.step(now, event, actions),
            Self::Consumer(state) => {
                let mut replies = Vec::new();
                state.limits.clone_from(&config.consumer);
                state.assignment_interval = config.assignment_interval;
                consumer_step(state, now, config, event, &mut replies);

                if config.migration.downgrade
                    && let Some(mut classic) = state.downgraded(now, &config.classic)
                {
                    state.reject_new_members(&mut replies);
                    actions.push(GroupAction::Persist(classic.change()));
                    *self = Self::Classic(classic);
                } else if state.members.has_changes() {
                    actions.push(GroupAction::Persist(consumer::record::change(state)));
                }

                // Queue the replies last, so that they are sent only after the write to the registry.
                actions.extend(replies);
            }
        }
    }

    /// Changes the group's type if `event` is a join with another group protocol. A classic group may become
    /// a consumer group while it has members. The other conversions here need an empty group.
    fn convert(
        &mut self,
        now: Instant,
        config: &GroupConfig,
        event: &GroupEvent,
        actions: &mut Vec<GroupAction>,
    ) {
        match (&mut *self, event) {
            (Self::Classic(state), GroupEvent::ConsumerHeartbeat(beat, _)) if beat.epoch == JOINING => {
                let limits = config.consumer.clone();
                let topics = Arc::clone(&config.topics);
                if let Some(group) = ConsumerGroupState::upgraded(state, limits, topics, now, actions) {
                    *self = Self::Consumer(group);
                }
            }
            (Self::Consumer(group), GroupEvent::Join(..)) if group.members.is_empty() => {
                group.reject_new_members(actions);
                let mut state = ClassicGroupState::new(config.classic.clone());
                state.generation = Generation::new(group.epoch);
                state.dirty.extend(group.members.dirty.iter().cloned());
                *self = Self::Classic(state);
            }
            (Self::Classic(state), GroupEvent::StreamsHeartbeat(beat, _))
                if state.phase() == ClassicPhase::Empty =>
            {
                let Some(topology) = &beat.topology else { return };
                let mut group = StreamsGroupState::new(config, state.generation.raw(), Arc::clone(topology));
                group.members.dirty.append(&mut state.dirty);
                *self = Self::Streams(group);
            }
            (Self::Streams(group), GroupEvent::Join(..)) if group.members.is_empty() => {
                let mut state = ClassicGroupState::new(config.classic.clone());
                state.generation = group.head().generation;
                *self = Self::Classic(state);
            }
            _ => {}
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Classic(state) => state.next_deadline(),
            Self::Consumer(state) => state.next_deadline(),
            Self::Share(state) => state.next_deadline(),
            Self::Streams(state) => state.next_deadline(),
        }
    }

    /// When a consumer group sends the heartbeat responses that it has delayed so that new members share one
    /// assignment; `None` if no response is delayed. This deadline is sooner than any session timeout.
    pub fn new_members_due(&self) -> Option<Instant> {
        match self {
            Self::Classic(_) => None,
            Self::Consumer(state) => state.new_members.due(),
            Self::Share(_) | Self::Streams(_) => None,
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Classic(_) => Kind::Classic,
            Self::Consumer(_) => Kind::Consumer,
            Self::Share(_) => Kind::Share,
            Self::Streams(_) => Kind::Streams,
        }
    }

    /// The state's name as Kafka's tools show it.
    pub fn phase(&self) -> &'static str {
        match self {
            Self::Classic(state) => state.phase().name(),
            Self::Consumer(state) => state.phase(),
            Self::Share(state) => state.phase(),
            Self::Streams(state) => state.phase(),
        }
    }

    /// The protocol type, if a member has ever joined.
    pub fn protocol_type(&self) -> Option<&str> {
        match self {
            Self::Classic(state) => state.protocol_type(),
            Self::Consumer(_) => Some(CONSUMER),
            Self::Share(_) => Some(SHARE),
            Self::Streams(_) => Some(STREAMS),
        }
    }

    pub fn is_empty(&self) -> bool {
        match self {
            Self::Classic(state) => state.members().next().is_none(),
            Self::Consumer(state) => state.members().next().is_none(),
            Self::Share(state) => state.members.is_empty(),
            Self::Streams(state) => state.members.is_empty(),
        }
    }

    /// Whether the group is brand new: no member has ever joined, and no client has been given a member id to
    /// join with.
    pub fn is_untouched(&self) -> bool {
        match self {
            Self::Classic(state) => state.is_untouched(),
            Self::Consumer(state) => state.epoch == INITIAL_EPOCH && state.members().next().is_none(),
            Self::Share(_) | Self::Streams(_) => false,
        }
    }

    pub fn head(&self) -> HeadRecord {
        match self {
            Self::Classic(state) => state.head(),
            Self::Consumer(state) => consumer::record::head(state),
            Self::Share(state) => state.head(),
            Self::Streams(state) => state.head(),
        }
    }

    /// The owner of each partition that is assigned or not yet revoked.
    pub fn owners(&self) -> BTreeMap<TopicNamePartition, MemberId> {
        match self {
            Self::Classic(state) if state.protocol_type() == Some(CONSUMER) => {
                let assigned = state.members().map(|member| {
                    (&member.id, consumer_protocol::assignment(&member.assignment).unwrap_or_default())
                });
                by_partition(assigned)
            }
            Self::Classic(_) | Self::Share(_) | Self::Streams(_) => BTreeMap::new(),
            Self::Consumer(state) => by_partition(state.members().map(|member| owned_by(state, member))),
        }
    }

    /// The partitions that the members `ids` own, each with its owner. Like [`GroupStateMachine::owners`],
    /// this includes partitions that are not yet revoked.
    pub fn owners_among<'a>(
        &self,
        ids: impl Iterator<Item = &'a MemberId>,
    ) -> BTreeMap<TopicNamePartition, MemberId> {
        match self {
            Self::Classic(_) | Self::Share(_) | Self::Streams(_) => {
                let ids: BTreeSet<&MemberId> = ids.collect();
                self.owners().into_iter().filter(|(_, id)| ids.contains(id)).collect()
            }
            Self::Consumer(state) => {
                let members = ids.filter_map(|id| state.members.get(id));
                by_partition(members.map(|member| owned_by(state, member)))
            }
        }
    }

    /// The partitions that members with this `client.id` own, each with its owner. Like
    /// [`GroupStateMachine::owners`], this includes partitions that are not yet revoked.
    pub(super) fn owners_with_client_id(&self, client_id: &str) -> BTreeMap<TopicNamePartition, MemberId> {
        match self {
            Self::Classic(state) => {
                let members = state.members().filter(|member| member.info.client_id == client_id);
                self.owners_among(members.map(|member| &member.id))
            }
            Self::Consumer(state) => {
                let members = state.members().filter(|member| member.profile.info.client_id == client_id);
                self.owners_among(members.map(|member| &member.id))
            }
            Self::Share(_) | Self::Streams(_) => BTreeMap::new(),
        }
    }

    /// The subscribed topics; `None` if some member's subscription is unknown.
    pub fn subscribed_topics(&self) -> Option<BTreeSet<TopicName>> {
        match self {
            Self::Classic(state) => state.subscribed_topics(),
            Self::Share(state) => Some(state.subscribed_topics()),
            Self::Streams(state) => Some(state.subscribed_topics()),
            Self::Consumer(state) => {
                let ids = state.members().flat_map(|member| state.topics_of(member));
                Some(ids.filter_map(|id| state.topics.name(id).cloned()).collect())
            }
        }
    }

    /// Whether the member `id` uses the KIP-848 protocol (ConsumerGroupHeartbeat), and not the classic
    /// protocol.
    pub fn uses_consumer_protocol(&self, id: &MemberId) -> bool {
        let Self::Consumer(state) = self else { return false };
        state.members.get(id).is_some_and(|member| member.classic.is_none())
    }

    /// Validates the member and the generation or epoch of an offset commit.
    pub fn may_commit(&mut self, now: Instant, caller: &CallingMember) -> ErrorCode {
        match self {
            Self::Classic(state) => state.may_commit(now, caller),
            Self::Consumer(state) => state.may_commit(now, caller),
            Self::Share(_) => ErrorCode::GROUP_ID_NOT_FOUND,
            Self::Streams(state) => state.may_commit(caller),
        }
    }

    /// Whether a caller with a stale epoch may still commit this partition. If the member has owned the
    /// partition ever since that epoch, the commit has merely raced with a heartbeat (KIP-1251).
    pub fn has_held(&self, caller: &CallingMember, (topic, partition): &TopicNamePartition) -> bool {
        let state = match self {
            Self::Consumer(state) => state,
            Self::Streams(state) => return state.has_held(caller, &(topic.clone(), *partition)),
            _ => return false,
        };

        let Some(member) = state.members.get(&caller.member) else { return false };
        let Some(topic) = state.topics.id(topic) else { return false };
        member.has_held(&(topic, *partition), caller.generation.raw())
    }

    /// Validates the member that an OffsetFetch names. As in Kafka, a classic group does not check.
    pub fn may_fetch(&self, member: &MemberId, epoch: Generation) -> ErrorCode {
        match self {
            Self::Classic(_) | Self::Share(_) => ErrorCode::NONE,
            Self::Consumer(state) => state.may_fetch(member, epoch.raw()),
            Self::Streams(state) => state.may_fetch(member, epoch.raw()),
        }
    }
}

fn owned_by<'a>(
    state: &ConsumerGroupState,
    member: &'a ConsumerMember,
) -> (&'a MemberId, consumer_protocol::Partitions) {
    (&member.id, by_topic_name(&member.holds().copied().collect(), &state.topics))
}

fn by_partition<'a>(
    assigned: impl Iterator<Item = (&'a MemberId, consumer_protocol::Partitions)>,
) -> BTreeMap<TopicNamePartition, MemberId> {
    let mut owners = BTreeMap::new();
    for (id, assigned) in assigned {
        for (topic, partitions) in assigned {
            owners.extend(partitions.into_iter().map(|partition| ((topic.clone(), partition), id.clone())));
        }
    }
    owners
}

fn consumer_step(
    state: &mut ConsumerGroupState,
    now: Instant,
    config: &GroupConfig,
    event: GroupEvent,
    replies: &mut Vec<GroupAction>,
) {
    match event {
        GroupEvent::ConsumerHeartbeat(beat, request) => state.heartbeat(now, beat, request, replies),
        GroupEvent::Topics(topics) => state.set_topics(topics),
        GroupEvent::Join(join, request) => {
            replies.push(GroupAction::Reply(request, state.classic_join(now, join, config)));
        }
        GroupEvent::Sync(sync, request) => {
            replies.push(GroupAction::Reply(request, state.classic_sync(now, &sync)));
        }
        GroupEvent::Heartbeat(caller, request) => {
            let code = state.classic_heartbeat(now, &caller);
            replies.push(GroupAction::Reply(request, GroupReply::Heartbeat(code)));
        }
        GroupEvent::Leave(identities, request) => {
            replies.push(GroupAction::Reply(request, state.classic_leave(identities)));
        }
        GroupEvent::Tick => {
            state.tick(now);
            state.admit_new_members(now, replies);
        }
        event => replies.extend(event.rejected(CONSUMER)),
    }
}
