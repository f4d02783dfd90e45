//! ConsumerGroupHeartbeat (KIP-848): joining, rejoining as a static member, changes of subscription, and
//! leaving. Errors are those of Kafka's coordinator in each state.

use std::collections::BTreeSet;
use std::time::Instant;

use loggos_protocol::ids::MemberId;
use loggos_protocol::kafka::error_code::ErrorCode;

use super::member::{ConsumerMember, ConsumerMemberState, MemberProfile};
use super::state::{ConsumerGroupState, matching};
use crate::group::assignor::{Assignor, TopicIdPartition, TopicIdPartitionSet};
use crate::group::event::{
    ConsumerHeartbeat, GroupAction, GroupRejection, GroupReply, GroupRequestId, HeartbeatReply, JOINING,
    LEAVING, LEAVING_STATIC, MemberInfo, fenced, next_epoch, unknown,
};
use crate::group::record::{CONSUMER, PauseStage};
use crate::group::static_members::{check_instance, predecessor};

impl ConsumerGroupState {
    /// Handles a ConsumerGroupHeartbeat. The response to a new member is delayed briefly, so that members
    /// that join at about the same time share one assignment.
    pub fn heartbeat(
        &mut self,
        now: Instant,
        beat: ConsumerHeartbeat,
        request: GroupRequestId,
        replies: &mut Vec<GroupAction>,
    ) {
        let outcome = if beat.epoch == LEAVING || beat.epoch == LEAVING_STATIC {
            self.leave(now, &beat)
        } else {
            let may_be_stored =
                self.members.contains_key(&beat.member) || self.members.dirty.contains(&beat.member);
            match self.apply_heartbeat(now, &beat) {
                Ok(true) => {
                    // Don't write a new member to the registry yet: that happens just before its delayed
                    // response. The exception is a member id under which the registry may have an outdated
                    // record, which must be replaced now.
                    if !may_be_stored {
                        self.members.dirty.remove(&beat.member);
                    }
                    self.delay_response(now, beat.member, request, replies);
                    return;
                }
                Ok(false) => Ok(self.respond(now, &beat.member, beat.owned.as_ref(), beat.is_full())),
                Err(error) => Err(error),
            }
        };

        replies.push(GroupAction::Reply(request, GroupReply::ConsumerHeartbeat(outcome)));
    }

    /// Delays a new member's response, so that members that join together share one assignment.
    fn delay_response(
        &mut self,
        now: Instant,
        id: MemberId,
        request: GroupRequestId,
        replies: &mut Vec<GroupAction>,
    ) {
        if let Some(earlier) = self.new_members.add(now, id, request) {
            let error =
                (ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, "The member has sent another request.".to_owned());
            replies.push(GroupAction::Reply(earlier, GroupReply::ConsumerHeartbeat(Err(error))));
        }
    }

    /// Assigns partitions to the waiting new members and responds to them, once their delay has passed.
    pub(crate) fn admit_new_members(&mut self, now: Instant, replies: &mut Vec<GroupAction>) {
        let Some(new_members) = self.new_members.take_due(now) else { return };
        let present = Vec::from_iter(new_members.keys().filter(|id| self.members.contains_key(*id)).cloned());
        self.members.dirty.extend(present);

        // As in Kafka, the group epoch rises by one for each new member. Only the last of these epochs gets a
        // target assignment.
        self.epoch = (1..new_members.len()).fold(self.epoch, |epoch, _| next_epoch(epoch));
        self.bump_epoch();

        for (id, request) in new_members {
            let is_active = self.members.contains_key(&id);
            let outcome = if is_active {
                Ok(self.respond(now, &id, Some(&TopicIdPartitionSet::new()), true))
            } else {
                // The member has left while its response was delayed.
                Err(unknown(&id))
            };
            replies.push(GroupAction::Reply(request, GroupReply::ConsumerHeartbeat(outcome)));
        }
    }

    /// Fails the new members' heartbeats whose responses are still delayed. Called before the group becomes a
    /// classic group, which would never respond to them. Their senders have left or switched to the classic
    /// protocol.
    pub(crate) fn reject_new_members(&mut self, replies: &mut Vec<GroupAction>) {
        for (id, request) in self.new_members.take_all() {
            replies.push(GroupAction::Reply(request, GroupReply::ConsumerHeartbeat(Err(unknown(&id)))));
        }
    }

    /// Applies a heartbeat. Returns whether its sender is a new member that awaits an assignment.
    fn apply_heartbeat(&mut self, now: Instant, beat: &ConsumerHeartbeat) -> Result<bool, GroupRejection> {
        let assignor = match &beat.assignor {
            Some(name) => Some(Assignor::from_name(name).ok_or_else(|| {
                let message =
                    format!("ServerAssignor {name} is not supported. Supported assignors: uniform, range.");
                (ErrorCode::UNSUPPORTED_ASSIGNOR, message)
            })?),
            None => None,
        };
        if let Some(pattern) = beat.regex.as_deref().filter(|pattern| !pattern.is_empty()) {
            self.compile_pattern(pattern)?;
        }

        let id = &beat.member;
        let was_member = self.members.contains_key(&beat.member);
        self.identify(now, beat)?;
        let has_new_profile = self.update_profile(id, beat, assignor);
        let has_new_authorization = self.update_authorized(id, beat);
        let is_resubscribed = has_new_profile || has_new_authorization;

        // Only a new member that owns no partitions has its response delayed. A restarted static member that
        // has taken over its old assignment gets its response at once.
        let owns_nothing = self.members.get(id).is_some_and(|member| member.assigned.is_empty());
        let is_new = self.new_members.contains(id) || (!was_member && is_resubscribed && owns_nothing);
        if is_resubscribed && !is_new {
            self.bump_epoch();
        }
        Ok(is_new)
    }

    /// Moves a member towards its target assignment, and builds its heartbeat response. `owned` has the
    /// partitions that the member reports, if any. With `is_full`, the response includes the assignment even
    /// if unchanged.
    pub fn respond(
        &mut self,
        now: Instant,
        id: &MemberId,
        owned: Option<&TopicIdPartitionSet>,
        is_full: bool,
    ) -> HeartbeatReply {
        let before = self.members.get(id).map(|member| member.assigned.clone()).unwrap_or_default();
        self.reconcile(now, id, owned);

        let member = self.members.get_mut(id).expect("the recipient is a member");
        member.touch(now);
        // While an operator pauses the group, repeat the assignment to a member that has yet to revoke
        // partitions. The member may have missed the first response: librdkafka resends a timed-out heartbeat
        // unchanged, and not as a full heartbeat. Such a member would keep its partitions, and block the
        // pause, until its rebalance timeout.
        let holds_up_pause =
            self.pause == PauseStage::Withholding && member.progress == ConsumerMemberState::Revoking;
        let sends_assignment = is_full || holds_up_pause || member.assigned != before;

        // If a new target assignment has yet to be computed, shorten the heartbeat interval of a member that
        // owns partitions. Otherwise the member would learn of a revocation up to a whole interval late.
        let mut interval = self.limits.interval;
        if self.assignment_epoch != self.epoch && !member.assigned.is_empty() {
            interval = interval.min(self.assignment_interval);
        }

        HeartbeatReply {
            member: id.clone(),
            epoch: member.epoch,
            interval,
            assignment: sends_assignment.then(|| member.assigned.clone()),
        }
    }

    /// Validates the sender of a heartbeat, and adds a joining sender to the group.
    fn identify(&mut self, now: Instant, beat: &ConsumerHeartbeat) -> Result<(), GroupRejection> {
        let joins = beat.epoch == JOINING;
        let instance = beat.instance.as_deref();
        let is_present = |old: &MemberId| {
            self.members.get(old).is_some_and(|old| old.epoch != LEAVING_STATIC && old.classic.is_none())
        };
        if !joins {
            check_instance(&self.static_members, &beat.member, instance)?;
        } else if let Some(old) = predecessor(&self.static_members, &beat.member, instance, is_present)? {
            // The sender takes over the static member `old`. If the sender is also in the group under its own
            // member id, remove that entry first: a member that joins again has released its partitions.
            if self.remove_member(&beat.member) {
                self.bump_epoch();
            }
            self.replace(now, &old, &beat.member);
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
            self.insert_member(member, TopicIdPartitionSet::new());
            self.members.dirty.insert(beat.member.clone());
            return Ok(());
        };

        if joins {
            // A member that rejoins under its old id has released all its partitions.
            if member.epoch != JOINING && member.epoch != LEAVING_STATIC {
                let owned: Vec<TopicIdPartition> = member.holds().copied().collect();
                member.assigned = TopicIdPartitionSet::new();
                member.revoking = TopicIdPartitionSet::new();
                member.epoch = JOINING;
                member.progress = ConsumerMemberState::Stable;
                member.revoke_deadline = None;
                self.members.dirty.insert(beat.member.clone());
                for topic_partition in owned {
                    self.owners.remove(&topic_partition);
                }
            }
            return Ok(());
        }

        // A member that missed the last response still sends its previous epoch. Accepting that epoch is
        // harmless if the member owns nothing beyond its current assignment.
        let owns_subset = beat.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
        let is_lost_response = beat.epoch == member.previous_epoch && owns_subset;
        if beat.epoch == member.epoch || (beat.epoch < member.epoch && is_lost_response) {
            return Ok(());
        }
        Err(fenced(CONSUMER, beat.epoch, member.epoch))
    }

    fn profile(&self, beat: &ConsumerHeartbeat) -> MemberProfile {
        let info = MemberInfo {
            instance: beat.instance.clone(),
            session_timeout: self.limits.session,
            ..MemberInfo::new(&beat.client_id, &beat.client_host, beat.at)
        };
        // Start with no rack and no subscription. `update_profile` sets them from the same heartbeat
        // afterwards, and so reports the subscription as changed.
        MemberProfile::new(&info, None, BTreeSet::new())
    }

    /// Moves a static member's assignment to its new member id.
    pub fn replace(&mut self, now: Instant, old: &MemberId, new: &MemberId) {
        let Some(mut member) = self.members.get(old).cloned() else { return };
        let target = self.target.get(old).cloned().unwrap_or_default();
        self.remove_member(old);

        member.id = new.clone();
        member.epoch = JOINING;
        member.stop_revoking();
        member.touch(now);

        self.insert_member(member, target);
        self.members.dirty.insert(new.clone());
    }

    /// Copies a heartbeat's subscription, assignor, rack and rebalance timeout to the member. Returns whether
    /// the subscribed topics or the assignor changed, which calls for a new target assignment.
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
            profile.info.rebalance_timeout = timeout;
        }
        if beat.rack.is_some() {
            profile.rack.clone_from(&beat.rack);
        }
        let was_classic = member.classic.take().is_some();
        profile.info.session_timeout = self.limits.session;

        if *profile == before && !was_classic {
            return false;
        }

        let matched = |profile: &MemberProfile| {
            self.patterns.get(profile.regex.as_ref()?).filter(|topics| !topics.is_empty())
        };
        let affects_target = profile.names != before.names
            || matched(profile) != matched(&before)
            || profile.assignor != before.assignor;
        self.members.dirty.insert(id.clone());
        affects_target
    }

    /// Records which of the topics that match a member's regex the member is authorized to describe. Returns
    /// whether the subscription changed.
    fn update_authorized(&mut self, id: &MemberId, beat: &ConsumerHeartbeat) -> bool {
        let Some(member) = self.members.get_mut(id) else { return false };
        let matched = member.profile.regex.as_ref().and_then(|pattern| self.patterns.get(pattern));
        let authorized = matched.zip(beat.authorized.as_ref()).map(|(matched, filter)| {
            matched.iter().copied().filter(|topic| self.topics.name(*topic).is_some_and(&*filter.0)).collect()
        });

        let before = std::mem::replace(&mut member.authorized, authorized);
        // Compare the topics that the member effectively subscribes to. `authorized` is `None` if no ACLs
        // apply, and then stands for all topics that the regex has `matched`.
        before != member.authorized && before.as_ref().or(matched) != member.authorized.as_ref().or(matched)
    }

    fn leave(&mut self, now: Instant, beat: &ConsumerHeartbeat) -> Result<HeartbeatReply, GroupRejection> {
        let id = beat.member.clone();
        check_instance(&self.static_members, &id, beat.instance.as_deref())?;
        let Some(member) = self.members.get_mut(&id) else { return Err(unknown(&beat.member)) };

        if beat.epoch == LEAVING_STATIC && beat.instance.is_some() {
            member.epoch = LEAVING_STATIC;
            for topic_partition in member.stop_revoking() {
                self.owners.remove(&topic_partition);
            }
            member.touch(now);
            self.members.dirty.insert(id.clone());
            self.release_absent_if_paused();
        } else {
            self.remove_member(&id);
            self.bump_epoch();
        }

        Ok(HeartbeatReply { member: id, epoch: beat.epoch, interval: self.limits.interval, assignment: None })
    }

    /// Compiles a subscription regex, and caches the topics that it matches.
    fn compile_pattern(&mut self, pattern: &str) -> Result<(), GroupRejection> {
        if !self.patterns.contains_key(pattern) {
            let found = matching(pattern, &self.topics)
                .map_err(|error| (ErrorCode::INVALID_REGULAR_EXPRESSION, error.to_string()))?;

            // Evict the cached regexes that no member uses, or a client could fill the memory by sending ever
            // new regexes.
            let used: BTreeSet<&String> =
                self.members.values().filter_map(|member| member.profile.regex.as_ref()).collect();
            self.patterns.retain(|cached, _| used.contains(cached));
            self.patterns.insert(pattern.to_owned(), found);
        }
        Ok(())
    }
}
