//! StreamsGroupHeartbeat: joining, reporting tasks and leaving. Errors are those of Kafka's coordinator.

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{MemberId, Timestamp};
use loggos_protocol::kafka::messages::streams_group_heartbeat_response::Status;
use loggos_protocol::kafka::messages::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use super::STREAMS;
use super::assignor::{TaskAssignment, TaskId, TaskRole};
use super::describe::for_heartbeat;
use super::event::{StreamsHeartbeat, StreamsReply};
use super::layout::TopologyNotReady;
use super::member::StreamsMember;
use super::record::StreamsPart;
use super::state::StreamsGroupState;
use super::topology::Topology;
use crate::group::config::GroupConfig;
use crate::group::event::{GroupRejection, JOINING, LEAVING, LEAVING_STATIC, MemberInfo, fenced, unknown};
use crate::group::static_members::{check_instance, predecessor};

const STALE_TOPOLOGY: i8 = 0;
const MISSING_SOURCE_TOPICS: i8 = 1;
const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
/// The status code in a StreamsGroupHeartbeat response while the topology's internal topics have yet to be
/// created.
pub const MISSING_INTERNAL_TOPICS: i8 = 3;
const SHUTDOWN_APPLICATION: i8 = 4;
const ASSIGNMENT_DELAYED: i8 = 5;

/// The shortened heartbeat interval of a member that hasn't reached its target assignment. A member gets
/// tasks only in heartbeat responses, so with the normal interval a task that its old owner has released
/// would sit idle for longer.
const WAITING_INTERVAL: Duration = Duration::from_millis(500);
/// The most bytes of ids, tags and similar strings in one heartbeat, since they are stored in the registry.
const PROFILE_BYTES_MAX: usize = 16 << 10;

impl StreamsHeartbeat {
    /// Validates a StreamsGroupHeartbeat. `client` is the client id and host, and `at` the time of arrival.
    pub fn new(
        mut request: StreamsGroupHeartbeatRequest,
        client: (String, String),
        at: Timestamp,
    ) -> Result<Self, GroupRejection> {
        if let Some(message) = violation(&request) {
            return Err((ErrorCode::INVALID_REQUEST, message.to_owned()));
        }
        let topology = request.topology.take().map(Topology::new).transpose()?.map(Arc::new);
        Ok(Self { member: MemberId::new(request.member_id.as_str()), request, topology, client, at })
    }
}

/// The error message for the first of Kafka's validation rules that the request breaks, if any.
fn violation(request: &StreamsGroupHeartbeatRequest) -> Option<&'static str> {
    let joins = request.member_epoch == JOINING;
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let [active, standby, warmup] = lists.map(|tasks| tasks.as_ref().map(Vec::len));
    let tags = request.client_tags.iter().flatten().flat_map(|tag| [&tag.key, &tag.value]);
    let texts = tags.chain(&request.rack_id).chain(&request.process_id).chain([&request.member_id]);
    let texts =
        texts.chain(&request.instance_id).chain(request.user_endpoint.iter().map(|endpoint| &endpoint.host));

    let rules = [
        (request.member_id.trim().is_empty(), "MemberId can't be empty."),
        (request.group_id.trim().is_empty(), "GroupId can't be empty."),
        (request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()), "RackId can't be empty."),
        (request.instance_id.as_ref().is_some_and(|id| id.trim().is_empty()), "InstanceId can't be empty."),
        (
            request.member_epoch == LEAVING_STATIC && request.instance_id.is_none(),
            "InstanceId can't be null.",
        ),
        (request.task_offsets.is_some(), "TaskOffsets are not supported yet."),
        (request.task_end_offsets.is_some(), "TaskEndOffsets are not supported yet."),
        (warmup > Some(0), "WarmupTasks are not supported yet."),
        (request.member_epoch < LEAVING_STATIC, "MemberEpoch is invalid."),
        (joins && request.rebalance_timeout_ms < 0, "RebalanceTimeoutMs must be provided in first request."),
        (joins && (active, standby) != (Some(0), Some(0)), "Tasks must be empty when (re-)joining."),
        (joins != request.topology.is_some(), "Topology must be provided exactly when (re-)joining."),
        (
            active.is_some() != standby.is_some() || active.is_some() != warmup.is_some(),
            "If one task-type is non-null, all must be non-null.",
        ),
        (
            texts.map(|text| text.len() + 1).sum::<usize>() > PROFILE_BYTES_MAX,
            "MemberId, InstanceId, ProcessId, RackId, UserEndpoint and ClientTags may have at most 16 KiB \
             together.",
        ),
    ];
    rules.into_iter().find_map(|(is_broken, message)| is_broken.then_some(message))
}

impl StreamsGroupState {
    pub(super) fn heartbeat(
        &mut self,
        now: Instant,
        config: &GroupConfig,
        beat: StreamsHeartbeat,
    ) -> Result<StreamsReply, GroupRejection> {
        let id = &beat.member;
        let request = &beat.request;
        let mut response = Box::new(StreamsGroupHeartbeatResponse::default());
        response.member_id = request.member_id.clone();

        if request.member_epoch != JOINING {
            check_instance(&self.static_members, id, request.instance_id.as_deref())?;
        }

        if request.member_epoch == LEAVING || request.member_epoch == LEAVING_STATIC {
            self.leave(now, id, request.member_epoch)?;
            self.note_shutdown(&beat);
            response.member_epoch = request.member_epoch;
            return Ok(StreamsReply { response, missing_topics: Vec::new() });
        }

        let owned = self.owned(request)?;
        match &beat.topology {
            Some(topology) => self.join(now, config, &beat, topology)?,
            None => self.check_epoch(id, request.member_epoch, owned.as_ref())?,
        }
        self.note_shutdown(&beat);

        let member = self.members.get_mut(id).expect("the sender is a member");
        let info_before = member.info.clone();
        let stored_before = member.stored.clone();
        let assigned_before = member.assigned();
        update_profile(member, now, config, &beat);
        self.reconcile(now, id, owned.as_ref());

        let member = &self.members[id];
        if member.info != info_before || member.stored != stored_before {
            if member.stored.endpoint.is_some() {
                self.endpoints = None;
            }
            self.members.dirty.insert(id.clone());
        }

        let member = &self.members[id];
        let assigned = member.assigned();
        // Send the assignment if the member is joining, or its assignment has changed. Also resend it if the
        // member reports other tasks than it was assigned, since it may have missed a response.
        if beat.topology.is_some()
            || assigned != assigned_before
            || owned.is_some_and(|owned| owned != assigned)
        {
            let assignment = self.assignment(&assigned);
            response.active_tasks = Some(for_heartbeat(assignment.active_tasks));
            response.standby_tasks = Some(for_heartbeat(assignment.standby_tasks));
            response.warmup_tasks = Some(Vec::new());
        }

        let wait = match self.delayed_until {
            // While source topics are missing, don't shorten the heartbeat interval: the Java client gives up
            // on them after two intervals. `Duration::MAX` is capped to the configured interval below.
            _ if matches!(self.layout, Err(TopologyNotReady::MissingSources(_))) => Duration::MAX,
            Some(until) => until.saturating_duration_since(now) + Duration::from_millis(1),
            None if member.is_reconciled() => Duration::MAX,
            None => WAITING_INTERVAL,
        };
        response.heartbeat_interval_ms =
            wait.min(config.streams.interval).as_millis().try_into().unwrap_or(i32::MAX);

        response.member_epoch = member.stored.epoch;
        response.status = Some(self.statuses(member));

        let (epoch, endpoints) = self.endpoints();
        response.endpoint_information_epoch = *epoch;
        response.partitions_by_user_endpoint =
            (*epoch != request.endpoint_information_epoch).then(|| endpoints.clone());

        let missing_topics = match &self.layout {
            Err(TopologyNotReady::MissingInternal(topics)) => topics.clone(),
            _ => Vec::new(),
        };
        Ok(StreamsReply { response, missing_topics })
    }

    fn leave(&mut self, now: Instant, id: &MemberId, epoch: i32) -> Result<(), GroupRejection> {
        let member = self.members.get_mut(id).ok_or_else(|| unknown(id))?;
        if epoch == LEAVING_STATIC {
            let released = member.go_away(now);
            self.release(id, released);
            self.members.dirty.insert(id.clone());
        } else {
            self.remove_member(id);
        }
        Ok(())
    }

    fn note_shutdown(&mut self, beat: &StreamsHeartbeat) {
        if beat.request.shutdown_application {
            self.shutdown_by.get_or_insert_with(|| beat.member.clone());
        }
    }

    /// The tasks that the member reports as owned; `None` if the request doesn't list them.
    fn owned(
        &self,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<Option<TaskAssignment>, GroupRejection> {
        let mut owned = TaskAssignment::new();
        for (lists, role) in
            [(&request.standby_tasks, TaskRole::Standby), (&request.active_tasks, TaskRole::Active)]
        {
            let Some(lists) = lists else { return Ok(None) };
            for tasks in lists {
                let id = tasks.subtopology_id.as_str();
                let subtopology = self.topology.index_of(id).ok_or_else(|| {
                    (
                        ErrorCode::INVALID_REQUEST,
                        format!("Subtopology {id:.300} does not exist in the topology."),
                    )
                })?;
                owned.extend(
                    tasks.partitions.iter().map(|&partition| (TaskId { subtopology, partition }, role)),
                );
            }
        }
        Ok(Some(owned))
    }

    /// Adds the heartbeat's sender to the group. A member that rejoins from the same process keeps its tasks,
    /// and a static member gets the tasks of the member that it replaces.
    fn join(
        &mut self,
        now: Instant,
        config: &GroupConfig,
        beat: &StreamsHeartbeat,
        topology: &Arc<Topology>,
    ) -> Result<(), GroupRejection> {
        let id = &beat.member;
        // The member's topology differs from the group's. If no member is running, the group adopts it.
        // Otherwise the member may join only if its topology epoch is older, and then gets the status
        // `STALE_TOPOLOGY`.
        if *topology != self.topology {
            if self.have_all_left() {
                self.replace_topology(config, Arc::clone(topology));
            } else if topology.epoch >= self.topology.epoch {
                let message = "The topology differs from the group's. Stop all instances before you start the \
                               new version.";
                return Err((ErrorCode::INVALID_REQUEST, message.to_owned()));
            }
        }

        let instance = beat.request.instance_id.as_deref();
        let is_present = |old: &MemberId| !self.members[old].is_away();
        let replaced = predecessor(&self.static_members, id, instance, is_present)?;

        let process = beat.request.process_id.as_deref().unwrap_or(id.as_str()).to_owned();
        match self.members.get(id) {
            Some(member)
                if member.stored.process == process && member.info.instance.as_deref() == instance =>
            {
                return Ok(());
            }
            Some(_) => {
                self.remove_member(id);
            }
            None if replaced.is_none() && self.members.len() >= config.streams.members => {
                let message = format!("The group has {} members already.", self.members.len());
                return Err((ErrorCode::GROUP_MAX_SIZE_REACHED, message));
            }
            None => {}
        }

        if self.members.is_empty() && !config.streams.initial_delay.is_zero() {
            self.delayed_until = Some(now + config.streams.initial_delay);
        }

        let info = MemberInfo {
            instance: instance.map(str::to_owned),
            ..MemberInfo::new(&beat.client.0, &beat.client.1, beat.at)
        };
        let member = StreamsMember::new(info, StreamsPart { process, ..StreamsPart::default() }, now);
        self.members.dirty.insert(id.clone());
        match replaced {
            Some(old) => self.replace_member(&old, id.clone(), member),
            None => {
                self.insert_member(id.clone(), member);
                self.bump_epoch();
            }
        }
        Ok(())
    }

    fn check_epoch(
        &self,
        id: &MemberId,
        epoch: i32,
        owned: Option<&TaskAssignment>,
    ) -> Result<(), GroupRejection> {
        let stored = &self.members.get(id).ok_or_else(|| unknown(id))?.stored;
        // A member that missed the last response still sends its previous epoch. Accepting that epoch is
        // harmless if each task that the member reports is still recorded as this member's.
        let is_lost_response = epoch == stored.previous_epoch
            && owned.is_some_and(|owned| owned.keys().all(|task| stored.held.contains_key(task)));
        if epoch == stored.epoch || is_lost_response {
            return Ok(());
        }
        Err(fenced(STREAMS, epoch, stored.epoch))
    }

    fn statuses(&self, member: &StreamsMember) -> Vec<Status> {
        let own = member.stored.topology_epoch;
        let current = self.topology.epoch;
        let stale = (own < current).then(|| {
            (STALE_TOPOLOGY, format!("The member's topology epoch {own} is behind the group's, {current}."))
        });
        let delayed = self.delayed_until.map(|_| {
            (
                ASSIGNMENT_DELAYED,
                "Assignment delayed due to the configured initial rebalance delay.".to_owned(),
            )
        });
        let not_ready = self.layout.as_ref().err().map(|reason| {
            let code = match reason {
                TopologyNotReady::MissingSources(_) => MISSING_SOURCE_TOPICS,
                TopologyNotReady::IncorrectlyPartitioned(_) => INCORRECTLY_PARTITIONED_TOPICS,
                TopologyNotReady::MissingInternal(_) => MISSING_INTERNAL_TOPICS,
            };
            (code, reason.to_string())
        });
        let shutdown = self.shutdown_by.as_ref().map(|id| {
            (SHUTDOWN_APPLICATION, format!("Member {id} has requested a shutdown of the entire application."))
        });

        let status = |(code, detail): (i8, String)| {
            Status::default().with_status_code(code).with_status_detail(StrBytes::from_string(detail))
        };
        [stale, delayed, not_ready, shutdown].into_iter().flatten().map(status).collect()
    }
}

/// Applies the fields that a heartbeat has, and renews the session.
fn update_profile(member: &mut StreamsMember, now: Instant, config: &GroupConfig, beat: &StreamsHeartbeat) {
    let StreamsMember { info, stored, deadline, .. } = member;
    let request = &beat.request;
    info.session_timeout = config.streams.session;
    *deadline = now + info.session_timeout;

    if let Ok(ms) = u64::try_from(request.rebalance_timeout_ms) {
        info.rebalance_timeout = Duration::from_millis(ms);
    }
    if let Some(topology) = &beat.topology {
        stored.topology_epoch = topology.epoch;
    }
    if let Some(rack) = &request.rack_id {
        stored.rack = Some(rack.to_string());
    }
    if let Some(endpoint) = &request.user_endpoint {
        stored.endpoint = Some((endpoint.host.to_string(), endpoint.port));
    }
    if let Some(tags) = &request.client_tags {
        stored.tags = tags.iter().map(|tag| (tag.key.to_string(), tag.value.to_string())).collect();
    }
}
