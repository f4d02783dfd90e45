//! A bare member of a streams group (KIP-1071), which starts and revokes its tasks at once.

use std::io;
use std::time::Duration;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::streams_group_heartbeat_request::{
    Subtopology, TaskIds, TopicInfo, Topology,
};
use loggos_protocol::kafka::messages::{
    GroupId, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, streams_group_heartbeat_response,
};

use crate::wire::{Client, name, text};

/// A subtopology that reads `source`, and has a store if it has a `changelog`.
pub fn subtopology(id: &str, source: &str, changelog: Option<&str>) -> Subtopology {
    let changelog = changelog.map(|topic| TopicInfo::default().with_name(name(topic)));
    Subtopology::default()
        .with_subtopology_id(text(id))
        .with_source_topics(vec![name(source)])
        .with_state_changelog_topics(Vec::from_iter(changelog))
}

/// Assigned tasks, in the struct that a request has for them.
fn as_reported(assigned: &[streams_group_heartbeat_response::TaskIds]) -> Vec<TaskIds> {
    let reported = assigned.iter().map(|ids| {
        TaskIds::default()
            .with_subtopology_id(ids.subtopology_id.clone())
            .with_partitions(ids.partitions.clone())
    });
    reported.collect()
}

/// A stream thread in a process of its own.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its next heartbeat.
    pub request: StreamsGroupHeartbeatRequest,
    /// Its active tasks.
    pub active: Vec<TaskIds>,
    /// How long it waits before that heartbeat. Like Java's, it acknowledges an assignment at once.
    pub wait: Duration,
}

impl Member {
    /// A member that is about to join.
    pub fn new(group: &str, id: &str, subtopologies: Vec<Subtopology>) -> Self {
        let request = StreamsGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text(id))
            .with_process_id(Some(text(id)))
            .with_rebalance_timeout_ms(300_000)
            .with_topology(Some(Topology::default().with_subtopologies(subtopologies)))
            .with_active_tasks(Some(Vec::new()))
            .with_standby_tasks(Some(Vec::new()))
            .with_warmup_tasks(Some(Vec::new()));
        Self { request, active: Vec::new(), wait: Duration::ZERO }
    }

    /// Sends a heartbeat, and follows its response unless that is an error.
    pub fn heartbeat(&mut self, coordinator: &mut Client) -> io::Result<StreamsGroupHeartbeatResponse> {
        let response = coordinator.try_call(0, &self.request)?;
        if response.error_code == 0 {
            self.request = StreamsGroupHeartbeatRequest::default()
                .with_group_id(self.request.group_id.clone())
                .with_member_id(self.request.member_id.clone())
                .with_member_epoch(response.member_epoch)
                .with_endpoint_information_epoch(response.endpoint_information_epoch)
                .with_active_tasks(response.active_tasks.as_deref().map(as_reported))
                .with_standby_tasks(response.standby_tasks.as_deref().map(as_reported))
                .with_warmup_tasks(response.warmup_tasks.as_deref().map(as_reported));
            self.wait = Duration::from_millis(response.heartbeat_interval_ms as u64);
            if let Some(active) = &response.active_tasks {
                (self.active, self.wait) = (as_reported(active), Duration::ZERO);
            }
        }
        Ok(response)
    }

    /// The number of its active tasks.
    pub fn tasks(&self) -> usize {
        self.active.iter().map(|tasks| tasks.partitions.len()).sum()
    }

    /// Leaves the group.
    pub fn leave(self, coordinator: &mut Client) -> ErrorCode {
        ErrorCode::new(coordinator.call(0, &self.request.with_member_epoch(-1)).error_code)
    }
}
