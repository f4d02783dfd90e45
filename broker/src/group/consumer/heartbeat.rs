//! ConsumerGroupHeartbeat (KIP-848): identifies the member, applies its changes and replies; joining,
//! rejoining as a static member, leaving. The other half of the machine in `state`; source: KIP-848, and what
//! Kafka's own coordinator answers in each state.

use std::collections::BTreeSet;
use std::time::Instant;

use loggos_protocol::ids::MemberId;
use loggos_protocol::kafka::error_code::ErrorCode;

use super::member::{ConsumerMember, Profile, Progress};
use super::state::{ConsumerState, matching};
use crate::group::assignor::{Assignor, Held, TopicIdPartition};
use crate::group::event::{
    AWAY, Action, ConsumerHeartbeat, HeartbeatReply, JOINING, LEAVING, Refusal, Reply, Waiting, unknown,
};

impl ConsumerState {
    /// Takes a heartbeat, and answers it, now or with other newcomers.
    pub(crate) fn beat(
        &mut self,
        now: Instant,
        beat: ConsumerHeartbeat,
        waiting: Waiting,
        replies: &mut Vec<Action>,
    ) {
        let outcome = if beat.epoch == LEAVING || beat.epoch == AWAY {
            self.leave(now, &beat)
        } else {
            match self.hear(now, &beat) {
                Ok((id, true)) => return self.gather(now, id, waiting, replies),
                Ok((id, false)) => Ok(self.answer(now, &id, beat.owned.as_ref(), beat.is_full())),
                Err(refusal) => Err(refusal),
            }
        };
        replies.push(Action::Reply(waiting, Reply::ConsumerHeartbeat(outcome)));
    }

    /// Has a newcomer wait for others.
    fn gather(&mut self, now: Instant, id: MemberId, waiting: Waiting, replies: &mut Vec<Action>) {
        // Nothing is to be known of it before it is told anything.
        self.dirty.remove(&id);
        if let Some(earlier) = self.newcomers.add(now, id, waiting) {
            let refusal = (ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, "The member has asked again.".to_owned());
            replies.push(Action::Reply(earlier, Reply::ConsumerHeartbeat(Err(refusal))));
        }
    }

    /// Answers the newcomers when their time has come.
    pub(crate) fn welcome(&mut self, now: Instant, replies: &mut Vec<Action>) {
        let Some(newcomers) = self.newcomers.take_due(now) else { return };
        let there = newcomers.keys().filter(|id| self.members.contains_key(*id));
        self.dirty.extend(there.cloned());
        self.advance();
        for (id, waiting) in newcomers {
            let is_there = self.members.contains_key(&id);
            let outcome = if is_there {
                Ok(self.answer(now, &id, Some(&Held::new()), true))
            } else {
                // It has left meanwhile.
                Err(unknown(&id))
            };
            replies.push(Action::Reply(waiting, Reply::ConsumerHeartbeat(outcome)));
        }
    }

    /// Notes what a member says: who it is, and whether it is a newcomer that is to be given something.
    fn hear(&mut self, now: Instant, beat: &ConsumerHeartbeat) -> Result<(MemberId, bool), Refusal> {
        let assignor = match &beat.assignor {
            Some(name) => Some(Assignor::named(name).ok_or_else(|| {
                (ErrorCode::UNSUPPORTED_ASSIGNOR, format!("There is no assignor '{name}': uniform, range."))
            })?),
            None => None,
        };
        if let Some(pattern) = beat.regex.as_deref().filter(|pattern| !pattern.is_empty()) {
            self.learn(pattern)?;
        }
        let was_there = self.members.contains_key(&beat.member);
        let id = self.identify(now, beat)?;
        let reads_else = self.update_profile(&id, beat, assignor) | self.update_authorized(&id, beat);
        // A static member that comes back with what it had goes on at once.
        let holds_nothing = self.members.get(&id).is_some_and(|member| member.assigned.is_empty());
        let is_new = self.newcomers.contains(&id) || (!was_there && reads_else && holds_nothing);
        if reads_else && !is_new {
            self.advance();
        }
        Ok((id, is_new))
    }

    /// Moves a member on, and says what it is to know; everything if it `wants_all`.
    pub(crate) fn answer(
        &mut self,
        now: Instant,
        id: &MemberId,
        owned: Option<&Held>,
        wants_all: bool,
    ) -> HeartbeatReply {
        let before = self.members.get(id).map(|member| member.assigned.clone()).unwrap_or_default();
        self.reconcile(now, id, owned);
        let member = self.members.get_mut(id).expect("who is answered is a member");
        member.touch(now);
        let told = wants_all || member.assigned != before;
        HeartbeatReply {
            member: id.clone(),
            epoch: member.epoch,
            interval: self.limits.interval,
            assignment: told.then(|| member.assigned.clone()),
        }
    }

    /// The member that a heartbeat is of, made if it joins; an impostor is refused.
    fn identify(&mut self, now: Instant, beat: &ConsumerHeartbeat) -> Result<MemberId, Refusal> {
        let joins = beat.epoch == JOINING;
        if let Some(instance) = &beat.instance {
            match self.statics.get(instance).cloned() {
                None if joins => {}
                None => return Err(unknown(&beat.member)),
                Some(bearer) if joins && bearer != beat.member => {
                    let is_there = |old: &ConsumerMember| old.epoch != AWAY && old.classic.is_none();
                    if self.members.get(&bearer).is_some_and(is_there) {
                        let message = format!("Member {bearer} is still there under that instance id.");
                        return Err((ErrorCode::UNRELEASED_INSTANCE_ID, message));
                    }
                    self.replace(now, &bearer, &beat.member);
                }
                Some(bearer) if bearer != beat.member => {
                    let message = format!("Instance id {instance} is another member's now.");
                    return Err((ErrorCode::FENCED_INSTANCE_ID, message));
                }
                Some(_) => {}
            }
        }
        let Some(member) = self.members.get_mut(&beat.member) else {
            if !joins {
                return Err(unknown(&beat.member));
            }
            if self.members.len() >= self.limits.members {
                let message = format!("The group has {} members already.", self.members.len());
                return Err((ErrorCode::GROUP_MAX_SIZE_REACHED, message));
            }
            let member = ConsumerMember::new(beat.member.clone(), self.profile(beat), now);
            self.put(member, Held::new());
            self.dirty.insert(beat.member.clone());
            return Ok(beat.member.clone());
        };
        if joins {
            // A member that rejoins under its old id has released all its partitions.
            if member.epoch != JOINING && member.epoch != AWAY {
                let held: Vec<TopicIdPartition> = member.holds().copied().collect();
                (member.assigned, member.revoking) = (Held::new(), Held::new());
                (member.epoch, member.progress) = (JOINING, Progress::Stable);
                member.revoke_deadline = None;
                self.dirty.insert(beat.member.clone());
                for spot in held {
                    self.owners.remove(&spot);
                }
            }
            return Ok(beat.member.clone());
        }
        let owned_is_a_part = beat.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
        let is_lost_answer = beat.epoch == member.previous_epoch && owned_is_a_part;
        if beat.epoch == member.epoch || (beat.epoch < member.epoch && is_lost_answer) {
            return Ok(beat.member.clone());
        }
        let message =
            format!("The member is in epoch {}, not {}; it must join anew.", member.epoch, beat.epoch);
        Err((ErrorCode::FENCED_MEMBER_EPOCH, message))
    }

    fn profile(&self, beat: &ConsumerHeartbeat) -> Profile {
        Profile {
            instance: beat.instance.clone(),
            rack: beat.rack.clone(),
            since: beat.at,
            client_id: beat.client_id.clone(),
            client_host: beat.client_host.clone(),
            session_timeout: self.limits.session,
            rebalance_timeout: beat.rebalance_timeout.unwrap_or_default(),
            // The subscription is applied afterwards, as a change.
            names: BTreeSet::new(),
            regex: None,
            assignor: None,
        }
    }

    /// A static member comes back under another id, with all that it had.
    pub(crate) fn replace(&mut self, now: Instant, old: &MemberId, new: &MemberId) {
        let Some(mut member) = self.members.get(old).cloned() else { return };
        let target = self.target.get(old).cloned().unwrap_or_default();
        self.take_out(old);
        member.id = new.clone();
        member.epoch = JOINING;
        member.stop_revoking();
        member.touch(now);
        self.put(member, target);
        self.dirty.insert(new.clone());
    }

    /// Notes what a member says; whether it reads something else than before.
    fn update_profile(
        &mut self,
        id: &MemberId,
        beat: &ConsumerHeartbeat,
        assignor: Option<Assignor>,
    ) -> bool {
        let Some(member) = self.members.get_mut(id) else { return false };
        let before = member.profile.clone();
        let profile = &mut member.profile;
        if let Some(names) = &beat.names {
            profile.names.clone_from(names);
        }
        if let Some(pattern) = &beat.regex {
            profile.regex = Some(pattern.clone()).filter(|pattern| !pattern.is_empty());
        }
        if assignor.is_some() {
            profile.assignor = assignor;
        }
        if let Some(timeout) = beat.rebalance_timeout {
            profile.rebalance_timeout = timeout;
        }
        if beat.rack.is_some() {
            profile.rack.clone_from(&beat.rack);
        }
        let was_classic = member.classic.take().is_some();
        if was_classic {
            profile.session_timeout = self.limits.session;
        }
        if *profile == before && !was_classic {
            return false;
        }
        self.dirty.insert(id.clone());
        let reads_else = profile.names != before.names
            || profile.regex != before.regex
            || profile.assignor != before.assignor;
        let new = !self.target.contains_key(id);
        reads_else || new
    }

    /// Notes which topics of its pattern a member may describe; whether it reads something else than before.
    fn update_authorized(&mut self, id: &MemberId, beat: &ConsumerHeartbeat) -> bool {
        let Some(member) = self.members.get_mut(id) else { return false };
        let matched = member.profile.regex.as_ref().and_then(|pattern| self.patterns.get(pattern));
        let authorized = matched.zip(beat.authorized.as_ref()).map(|(matched, filter)| {
            matched.iter().copied().filter(|topic| self.topics.name(*topic).is_some_and(&*filter.0)).collect()
        });
        let before = std::mem::replace(&mut member.authorized, authorized);
        before != member.authorized && before.as_ref().or(matched) != member.authorized.as_ref().or(matched)
    }

    fn leave(&mut self, now: Instant, beat: &ConsumerHeartbeat) -> Result<HeartbeatReply, Refusal> {
        let id = match &beat.instance {
            Some(instance) => match self.statics.get(instance) {
                None => return Err(unknown(&beat.member)),
                Some(bearer) if *bearer != beat.member => {
                    let message = format!("Instance id {instance} is another member's now.");
                    return Err((ErrorCode::FENCED_INSTANCE_ID, message));
                }
                Some(bearer) => bearer.clone(),
            },
            None => beat.member.clone(),
        };
        let Some(member) = self.members.get_mut(&id) else { return Err(unknown(&beat.member)) };
        if beat.epoch == AWAY && beat.instance.is_some() {
            member.epoch = AWAY;
            for spot in member.stop_revoking() {
                self.owners.remove(&spot);
            }
            member.touch(now);
            self.dirty.insert(id.clone());
        } else {
            self.take_out(&id);
            self.advance();
        }
        Ok(HeartbeatReply { member: id, epoch: beat.epoch, interval: self.limits.interval, assignment: None })
    }

    /// Compiles a pattern that hasn't been met before.
    fn learn(&mut self, pattern: &str) -> Result<(), Refusal> {
        if !self.patterns.contains_key(pattern) {
            let found = matching(pattern, &self.topics)
                .map_err(|error| (ErrorCode::INVALID_REGULAR_EXPRESSION, error.to_string()))?;
            self.patterns.insert(pattern.to_owned(), found);
        }
        Ok(())
    }
}
