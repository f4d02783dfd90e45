//! A group of either protocol as one machine: `step(now, Event, &mut Vec<Action>)`. A group is classic or a consumer
//! group (KIP-848); it changes from one to the other while its members go on reading. Pure. Called by `table`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::{Generation, MemberId, TopicName};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::error_code::ErrorCode;
use loggos_registry::Place;

use super::classic::state::{Phase, State};
use super::consumer;
use super::consumer::member::ConsumerMember;
use super::consumer::state::ConsumerState;
use super::conversion::{can_upgrade, named};
use super::event::{Action, Caller, Event, Reply};
use super::record::{CONSUMER, HeadRecord, Kind, MemberRecord};
use super::setting::Setting;

/// A group of either protocol.
#[derive(Clone, Debug)]
pub enum Machine {
    /// Members assign.
    Classic(State),
    /// The broker assigns.
    Consumer(ConsumerState),
}

impl Machine {
    /// A group without members.
    pub fn new(setting: &Setting) -> Self {
        Self::Classic(State::new(setting.classic.clone()))
    }

    /// A group as its last broker left it.
    pub fn restore(setting: &Setting, head: HeadRecord, members: Vec<MemberRecord>, now: Instant) -> Self {
        match head.kind {
            Kind::Classic => Self::Classic(State::restore(setting.classic.clone(), head, members, now)),
            Kind::Consumer => Self::Consumer(consumer::record::restore(setting, &head, members, now)),
        }
    }

    /// Takes one event and says what must be done.
    pub fn step(&mut self, now: Instant, setting: &Setting, event: Event, actions: &mut Vec<Action>) {
        self.convert(now, setting, &event, actions);
        match self {
            Self::Classic(state) => match event {
                Event::ConsumerHeartbeat(beat, waiting) if beat.epoch == 0 => {
                    let message = "The group's members follow the classic protocol.".to_owned();
                    let refusal = (ErrorCode::GROUP_ID_NOT_FOUND, message);
                    actions.push(Action::Reply(waiting, Reply::ConsumerHeartbeat(Err(refusal))));
                }
                event => state.step(now, event, actions),
            },
            Self::Consumer(state) => {
                let mut replies = Vec::new();
                consumer_step(state, now, setting, event, &mut replies);
                if setting.migration.downgrade
                    && let Some(classic) = state.downgraded(now, &setting.classic)
                {
                    let mut classic = classic;
                    actions.push(Action::Persist(classic.change()));
                    *self = Self::Classic(classic);
                } else if state.is_dirty || !state.dirty.is_empty() {
                    actions.push(Action::Persist(consumer::record::change(state)));
                }
                // Replies follow the write to the registry.
                actions.extend(replies);
            }
        }
    }

    /// Changes the group's protocol where the newcomer's asks for it.
    fn convert(&mut self, now: Instant, setting: &Setting, event: &Event, actions: &mut Vec<Action>) {
        match (&mut *self, event) {
            (Self::Classic(state), Event::ConsumerHeartbeat(beat, _)) if beat.epoch == 0 => {
                let may = state.phase() == Phase::Empty || setting.migration.upgrade;
                if !may || !can_upgrade(state) {
                    return;
                }
                let (limits, topics) = (setting.consumer.clone(), Arc::clone(&setting.topics));
                if let Some(group) = ConsumerState::upgraded(state, limits, topics, now, actions) {
                    *self = Self::Consumer(group);
                }
            }
            (Self::Consumer(group), Event::Join(..)) if group.members.is_empty() => {
                let mut state = State::new(setting.classic.clone());
                state.generation = Generation::new(group.epoch);
                state.dirty.extend(group.dirty.iter().cloned());
                *self = Self::Classic(state);
            }
            _ => {}
        }
    }

    /// When [`Event::Tick`] is due next.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Classic(state) => state.next_deadline(),
            Self::Consumer(state) => state.next_deadline(),
        }
    }

    /// When newcomers are answered, if there are any: sooner than anybody's silence ends.
    pub fn welcomes_at(&self) -> Option<Instant> {
        match self {
            Self::Classic(_) => None,
            Self::Consumer(state) => state.newcomers.due(),
        }
    }

    /// Which protocol it follows.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Classic(_) => Kind::Classic,
            Self::Consumer(_) => Kind::Consumer,
        }
    }

    /// The state's name as Kafka's tools show it.
    pub fn phase(&self) -> &'static str {
        match self {
            Self::Classic(state) => state.phase().name(),
            Self::Consumer(state) => state.phase(),
        }
    }

    /// The protocol type, if anybody ever joined.
    pub fn protocol_type(&self) -> Option<&str> {
        match self {
            Self::Classic(state) => state.protocol_type(),
            Self::Consumer(_) => Some(CONSUMER),
        }
    }

    /// Whether nobody is in it.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Classic(state) => state.members().next().is_none(),
            Self::Consumer(state) => state.members().next().is_none(),
        }
    }

    /// Whether nobody has ever joined, and nobody is about to.
    pub fn is_untouched(&self) -> bool {
        match self {
            Self::Classic(state) => state.is_untouched(),
            Self::Consumer(state) => state.epoch() == 0 && state.members().next().is_none(),
        }
    }

    /// The group's own record for the registry.
    pub fn head(&self) -> HeadRecord {
        match self {
            Self::Classic(state) => state.head(),
            Self::Consumer(state) => consumer::record::head(state),
        }
    }

    /// The owner of each partition that is assigned or not yet revoked.
    pub fn holders(&self) -> BTreeMap<Place, MemberId> {
        match self {
            Self::Classic(state) if state.protocol_type() == Some(CONSUMER) => {
                let given = state.members().map(|member| {
                    (&member.id, consumer_protocol::assignment(&member.assignment).unwrap_or_default())
                });
                by_place(given)
            }
            Self::Classic(_) => BTreeMap::new(),
            Self::Consumer(state) => by_place(state.members().map(|member| holding(state, member))),
        }
    }

    /// The same of some members alone.
    pub fn holders_among<'a>(&self, ids: impl Iterator<Item = &'a MemberId>) -> BTreeMap<Place, MemberId> {
        match self {
            Self::Classic(_) => {
                let ids: BTreeSet<&MemberId> = ids.collect();
                self.holders().into_iter().filter(|(_, id)| ids.contains(id)).collect()
            }
            Self::Consumer(state) => {
                let members = ids.filter_map(|id| state.members.get(id));
                by_place(members.map(|member| holding(state, member)))
            }
        }
    }

    /// Topics that somebody reads; `None` when members are there that don't say.
    pub fn topics_read(&self) -> Option<BTreeSet<TopicName>> {
        match self {
            Self::Classic(state) => state.topics_read(),
            Self::Consumer(state) => {
                let ids = state.members().flat_map(|member| state.topics_of(member));
                Some(ids.filter_map(|id| state.topics().name(id).cloned()).collect())
            }
        }
    }

    /// Whether a commit by `caller` is current.
    pub fn may_commit(&mut self, now: Instant, caller: &Caller) -> ErrorCode {
        match self {
            Self::Classic(state) => state.may_commit(now, caller),
            Self::Consumer(state) => state.may_commit(now, caller),
        }
    }

    /// Whether a caller whose epoch is stale may commit this partition all the same: it has held it ever since, so that its
    /// commit has merely crossed a heartbeat (KIP-1251).
    pub fn has_held(&self, caller: &Caller, (topic, partition): &Place) -> bool {
        let Self::Consumer(state) = self else { return false };
        let found = state.members.get(&caller.member).zip(state.topics().id(topic));
        found.is_some_and(|(member, topic)| member.has_held(&(topic, *partition), caller.generation.raw()))
    }

    /// Whether a fetch of offsets that names a member is by a current one. As in Kafka, a classic group does not check.
    pub fn may_fetch(&self, member: &MemberId, epoch: Generation) -> ErrorCode {
        match self {
            Self::Classic(_) => ErrorCode::NONE,
            Self::Consumer(state) => state.may_fetch(member, epoch.raw()),
        }
    }
}

fn holding<'a>(
    state: &ConsumerState,
    member: &'a ConsumerMember,
) -> (&'a MemberId, consumer_protocol::Partitions) {
    (&member.id, named(&member.holds().copied().collect(), state.topics()))
}

fn by_place<'a>(
    given: impl Iterator<Item = (&'a MemberId, consumer_protocol::Partitions)>,
) -> BTreeMap<Place, MemberId> {
    let mut holders = BTreeMap::new();
    for (id, given) in given {
        for (topic, partitions) in given {
            holders.extend(partitions.into_iter().map(|partition| ((topic.clone(), partition), id.clone())));
        }
    }
    holders
}

fn consumer_step(
    state: &mut ConsumerState,
    now: Instant,
    setting: &Setting,
    event: Event,
    replies: &mut Vec<Action>,
) {
    match event {
        Event::ConsumerHeartbeat(beat, waiting) => state.beat(now, beat, waiting, replies),
        Event::Topics(topics) => state.set_topics(topics),
        Event::Join(join, waiting) => {
            replies.push(Action::Reply(waiting, state.classic_join(now, join, &setting.classic)));
        }
        Event::Sync(sync, waiting) => {
            replies.push(Action::Reply(waiting, state.classic_sync(now, &sync)));
        }
        Event::Heartbeat(caller, waiting) => {
            let code = state.classic_heartbeat(now, &caller);
            replies.push(Action::Reply(waiting, Reply::Heartbeat(code)));
        }
        Event::Leave(leavers, waiting) => {
            replies.push(Action::Reply(waiting, state.classic_leave(leavers)));
        }
        Event::Tick => {
            state.tick(now);
            state.welcome(now, replies);
        }
    }
}
