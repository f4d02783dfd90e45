//! The state machine of a share group. It works like KIP-848, but without revocation: a member gets its
//! target assignment with its next heartbeat. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{Generation, MemberId, Timestamp, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::group_names::GroupState;

use super::assignor::{ASSIGNOR, Backlogs, assign, lend};
use crate::group::assignor::{AssignableTopics, Subscriber, TopicIdPartition, TopicIdPartitionSet};
use crate::group::config::ConsumerLimits;
use crate::group::consumer::member::MemberProfile;
use crate::group::consumer::record::{from_stored, to_stored};
use crate::group::event::{
    GroupAction, GroupEvent, GroupRejection, HeartbeatReply, JOINING, LEAVING, MemberInfo, fenced,
    next_epoch, unknown,
};
use crate::group::member_table::{ExpiringMember, MemberTable};
use crate::group::record::{ConsumerPart, GroupRecordChange, HeadRecord, Kind, MemberRecord, PauseStage};

/// The protocol type of share groups.
pub const SHARE: &str = "share";

#[derive(Clone, Debug)]
pub struct ShareHeartbeat {
    pub member: MemberId,
    /// The member's current epoch, or 0 to join, or -1 to leave.
    pub epoch: i32,
    /// The member's rack; `None` if unchanged.
    pub rack: Option<String>,
    /// The subscribed topic names; `None` if unchanged.
    pub names: Option<BTreeSet<TopicName>>,
    pub client_id: String,
    pub client_host: String,
    /// When the request arrived.
    pub at: Timestamp,
}

#[derive(Clone, Debug)]
pub struct ShareMember {
    pub id: MemberId,
    pub profile: MemberProfile,
    pub epoch: i32,
    /// The epoch that the member still sends if it missed the last response.
    previous_epoch: i32,
    /// The assignment that the member received with its current epoch.
    pub assigned: TopicIdPartitionSet,
    /// The member's target assignment in the current group epoch.
    pub target: TopicIdPartitionSet,
    /// An extra partition in `target`, beyond the member's even share. The member gets it while its own
    /// partitions are idle, to help with that partition's backlog.
    borrowed: Option<TopicIdPartition>,
    /// When the member's session expires.
    pub(crate) deadline: Instant,
}

/// The state machine of one share group (KIP-932): its epoch, its members and their assignments. The delivery
/// state of records is not here, but with the partition leaders.
#[derive(Clone, Debug, Default)]
pub struct ShareGroupState {
    pub epoch: i32,
    pub members: MemberTable<ShareMember>,
    /// The topics and partitions that may be assigned. `None` after the group was loaded, until `set_topics`
    /// is called.
    topics: Option<Arc<AssignableTopics>>,
    backlogs: Backlogs,
    pub(crate) pause: PauseStage,
}

impl ShareGroupState {
    /// Restores a group from its own stored record (`head`) and its members' records. Every member gets a
    /// full session timeout.
    pub fn restore(head: &HeadRecord, records: Vec<MemberRecord>, now: Instant) -> Self {
        let mut state = Self { epoch: head.generation.raw(), pause: head.pause, ..Self::default() };
        for record in records {
            let Some(part) = record.reconciling.clone() else { continue };
            let names =
                record.consumer.subscription.keys().map(|name| TopicName::new(name.as_str())).collect();
            let id = record.id.clone();
            let info = MemberInfo::from_record(record);

            // A large change takes several registry writes, and if interrupted may have stored members but
            // not the group's epoch. So raise the group epoch to the member's, and one higher if the member
            // has yet to receive its target. Each new assignment needs a new epoch, so that a lost response
            // can be detected.
            state.epoch = state.epoch.max(part.epoch.saturating_add(i32::from(part.assigned != part.target)));

            let member = ShareMember {
                id: id.clone(),
                profile: MemberProfile::new(&info, part.rack, names),
                epoch: part.epoch,
                previous_epoch: part.previous_epoch,
                assigned: from_stored(&part.assigned),
                target: from_stored(&part.target),
                borrowed: None,
                deadline: now + info.session_timeout,
            };
            state.members.insert(id, member);
        }
        state
    }

    pub fn head(&self) -> HeadRecord {
        let mut head = HeadRecord::new(Kind::Share, Generation::new(self.epoch));
        head.protocol_type = SHARE.to_owned();
        head.protocol = Some(ASSIGNOR.to_owned());
        head.pause = self.pause;
        head
    }

    /// Takes the group's unwritten changes, if any. They must be durable in the registry before any member is
    /// told of them.
    pub fn take_change(&mut self) -> Option<GroupRecordChange> {
        if !self.members.has_changes() {
            return None;
        }
        Some(self.members.take_change(self.head(), |_, member| member.record()))
    }

    /// The state's name as Kafka's tools show it.
    pub fn phase(&self) -> &'static str {
        if self.members.is_empty() { GroupState::Empty.name() } else { GroupState::Stable.name() }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.members.next_deadline()
    }

    pub fn subscribed_topics(&self) -> BTreeSet<TopicName> {
        self.members.values().flat_map(|member| &member.profile.names).cloned().collect()
    }

    /// Expires sessions, and rejects the requests of other protocols.
    pub fn step(&mut self, now: Instant, event: GroupEvent, actions: &mut Vec<GroupAction>) {
        // Handle only `Tick` here. Even topic changes are ignored, because a new partition may be assigned
        // only once its znode exists. The coordinator creates the znode and then calls `set_topics`.
        if !matches!(event, GroupEvent::Tick) {
            actions.extend(event.rejected(SHARE));
            return;
        }

        for id in self.members.expired(now) {
            self.members.remove(&id);
        }
        if self.members.has_departures() {
            self.bump_epoch();
        }

        actions.extend(self.take_change().map(GroupAction::Persist));
    }

    /// Sets the partitions that may be assigned.
    pub fn set_topics(&mut self, topics: &Arc<AssignableTopics>) {
        let is_same = self.topics.as_ref() == Some(topics);
        self.topics = Some(Arc::clone(topics));
        if is_same {
            return;
        }

        let has_new_targets = self.reassign();
        if has_new_targets {
            self.bump_epoch();
        }
    }

    /// Whether an idle member could be lent an extra partition that has a backlog, or must return one. That
    /// is so if the members' assignments differ, or a member already has an extra partition.
    pub fn can_lend(&self) -> bool {
        let first = self.members.values().next().map(|member| &member.target);
        self.members.values().any(|member| member.borrowed.is_some() || Some(&member.target) != first)
    }

    pub fn set_backlogs(&mut self, backlogs: Backlogs) {
        if backlogs == self.backlogs {
            return;
        }
        self.backlogs = backlogs;

        let has_new_targets = self.reassign();
        if has_new_targets {
            self.bump_epoch();
        }
    }

    /// Starts or ends an operator's pause of the group. While the group is paused, every member's target
    /// assignment is empty.
    pub fn follow_pause(&mut self, is_paused: bool) {
        let stage = if is_paused { PauseStage::Withholding } else { PauseStage::Running };
        if stage == self.pause {
            return;
        }
        self.pause = stage;
        self.members.is_head_dirty = true;

        let has_new_targets = self.reassign();
        if has_new_targets {
            self.bump_epoch();
        }
    }

    /// Validates the sender of a heartbeat.
    pub fn check(&self, limits: &ConsumerLimits, beat: &ShareHeartbeat) -> Result<(), GroupRejection> {
        match self.members.get(&beat.member) {
            None if beat.epoch != JOINING => Err(unknown(&beat.member)),
            None if self.members.len() >= limits.members => {
                let message =
                    format!("The share group has reached its maximum of {} members.", limits.members);
                Err((ErrorCode::GROUP_MAX_SIZE_REACHED, message))
            }
            Some(member)
                if ![JOINING, LEAVING, member.epoch, member.previous_epoch].contains(&beat.epoch) =>
            {
                Err(fenced(SHARE, beat.epoch, member.epoch))
            }
            _ => Ok(()),
        }
    }

    /// Handles a ShareGroupHeartbeat. The caller must write the result of [`take_change`](Self::take_change)
    /// to the registry before sending the reply.
    pub fn heartbeat(
        &mut self,
        now: Instant,
        limits: &ConsumerLimits,
        beat: ShareHeartbeat,
    ) -> Result<HeartbeatReply, GroupRejection> {
        self.check(limits, &beat)?;
        let id = beat.member.clone();
        if beat.epoch == LEAVING {
            self.members.remove(&id);
            self.bump_epoch();
            return Ok(HeartbeatReply {
                member: id,
                epoch: LEAVING,
                interval: Duration::ZERO,
                assignment: None,
            });
        }

        let is_full = beat.epoch == JOINING || beat.names.is_some();
        if !self.members.contains_key(&id) {
            self.members.insert(id.clone(), ShareMember::new(&beat, now));
        }

        let profile = &mut self.members.get_mut(&id).expect("it is a member by now").profile;
        let names = beat.names.filter(|names| *names != profile.names);
        let rack = beat.rack.filter(|rack| profile.rack.as_ref() != Some(rack));
        let mut has_changed =
            names.is_some() || rack.is_some() || profile.info.session_timeout != limits.session;
        profile.rack = rack.or(profile.rack.take());
        profile.info.session_timeout = limits.session;
        if let Some(names) = names {
            profile.names = names;
            self.bump_epoch();
        }

        let member = self.members.get_mut(&id).expect("it is a member by now");
        member.deadline = now + limits.session;
        let sends_assignment = is_full || beat.epoch != member.epoch || member.assigned != member.target;
        if member.epoch != self.epoch || member.assigned != member.target {
            member.previous_epoch = beat.epoch;
            member.epoch = self.epoch;
            member.assigned.clone_from(&member.target);
            has_changed = true;
        }

        let assignment = sends_assignment.then(|| member.assigned.clone());
        if has_changed {
            self.members.dirty.insert(id.clone());
        }
        Ok(HeartbeatReply { member: id, epoch: self.epoch, interval: limits.interval, assignment })
    }

    fn bump_epoch(&mut self) {
        self.epoch = next_epoch(self.epoch);
        self.reassign();
    }

    /// Computes the target assignments. Returns whether any changed.
    fn reassign(&mut self) -> bool {
        let Some(topics) = &self.topics else { return false };
        let subscribers = self.members.values().map(|member| Subscriber {
            id: member.id.clone(),
            instance: None,
            topics: member.profile.names.iter().filter_map(|name| topics.id(name)).collect(),
            previous: member.target.iter().copied().filter(|one| Some(*one) != member.borrowed).collect(),
        });
        let subscribers = Vec::from_iter(subscribers);

        let (targets, borrowed) = if self.pause == PauseStage::Withholding {
            (vec![TopicIdPartitionSet::new(); subscribers.len()], vec![None; subscribers.len()])
        } else {
            let targets = assign(&subscribers, topics);
            let mut borrowed = Vec::from_iter(self.members.values().map(|member| member.borrowed));
            lend(&subscribers, &targets, &self.backlogs, &mut borrowed);
            (targets, borrowed)
        };

        let mut changed = Vec::new();
        for ((member, mut target), borrowed) in self.members.values_mut().zip(targets).zip(borrowed) {
            target.extend(borrowed);
            if member.target != target {
                changed.push(member.id.clone());
            }
            member.target = target;
            member.borrowed = borrowed;
        }

        let has_changed = !changed.is_empty();
        self.members.dirty.extend(changed);
        has_changed
    }
}

impl ExpiringMember for ShareMember {
    fn first_deadline(&self) -> Instant {
        self.deadline
    }
}

impl ShareMember {
    /// Creates a member that has no subscription yet.
    fn new(beat: &ShareHeartbeat, now: Instant) -> Self {
        let info = MemberInfo::new(&beat.client_id, &beat.client_host, beat.at);
        Self {
            id: beat.member.clone(),
            profile: MemberProfile::new(&info, None, BTreeSet::new()),
            epoch: JOINING,
            previous_epoch: JOINING,
            assigned: TopicIdPartitionSet::new(),
            target: TopicIdPartitionSet::new(),
            borrowed: None,
            deadline: now,
        }
    }

    fn record(&self) -> MemberRecord {
        MemberRecord {
            reconciling: Some(ConsumerPart {
                epoch: self.epoch,
                previous_epoch: self.previous_epoch,
                classic: false,
                rack: self.profile.rack.clone(),
                regex: None,
                assignor: None,
                assigned: to_stored(&self.assigned),
                revoking: BTreeMap::new(),
                target: to_stored(&self.target),
            }),
            ..self.profile.info.clone().into_record(self.id.clone(), &self.profile.names, "static")
        }
    }
}
