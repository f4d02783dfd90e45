//! The task of a share group's member: it sends heartbeats, and gives each partition to its leader's session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{PartitionId, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ShareGroupHeartbeatRequest;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::session::Session;
use super::state::{Activity, Shared};
use crate::coordinator_link::{CoordinatorLink, Key};
use crate::error::ClientError;
use crate::wire::{check_with, wire_name};

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// A member that waits longer for a stalled coordinator expires before it reaches the next one.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until the consumer is closed.
pub async fn run(shared: Arc<Shared>) {
    let link = CoordinatorLink::new(Key::Group(shared.config.group.clone()));
    let mut member = Member { shared: &shared, link, epoch: JOIN_EPOCH };
    let mut sessions = JoinSet::new();
    tokio::select! {
        error = member.stay() => shared.update(|state| state.failure = Some(error.into())),
        () = route(&shared, &mut sessions) => {}
        () = shared.wait_for(|state| state.is_closing.then_some(())) => {}
    }
    // The sessions end at `close`, after their last acknowledgements. Only then does the member leave.
    sessions.join_all().await;

    // A join may have succeeded although it was cancelled.
    let has_joined = member.epoch != JOIN_EPOCH;
    member.epoch = LEAVE_EPOCH;
    let left = member.heartbeat().await;
    if has_joined && let Err(error) = left {
        tracing::warn!(%error, "failed to leave the share group; the member will time out");
    }
}

struct Member<'a> {
    shared: &'a Shared,
    link: CoordinatorLink,
    epoch: i32,
}

impl Member<'_> {
    /// Sends heartbeats until one fails permanently. Locks belong to sessions, so they outlast a fencing.
    async fn stay(&mut self) -> ClientError {
        let mut failures = 0;
        loop {
            let error = match self.heartbeat().await {
                Ok(interval) => {
                    failures = 0;
                    sleep(interval).await;
                    continue;
                }
                Err(error) => error,
            };

            match error.code() {
                Some(ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::UNKNOWN_MEMBER_ID) => {
                    self.epoch = JOIN_EPOCH
                }
                _ if error.retriable() => self.link.invalidate(),
                _ => return error,
            }

            self.shared.cluster.warn("the share group heartbeat", &error);
            failures += 1;
            sleep(self.shared.cluster.backoff(failures)).await;
        }
    }

    /// Sends a heartbeat, and returns the time until the next one.
    async fn heartbeat(&mut self) -> Result<Duration, ClientError> {
        let shared = self.shared;
        // With the subscription in it, the response repeats an assignment that may have been lost.
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(shared.group.clone())
            .with_member_id(shared.member.clone())
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(Some(shared.topics.iter().map(wire_name).collect()));
        let response = self.link.send(&shared.cluster, &request, i16::MAX, HEARTBEAT_TIMEOUT).await?;
        let what = format!("taking part in share group '{}'", shared.config.group);
        check_with(response.error_code, response.error_message, what)?;

        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.iter();
            let keys = topics.flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)));
            let assigned = keys.collect();
            let mut state = shared.state.lock();
            if state.assignment != assigned {
                state.assignment = assigned;
                shared.reroute.notify_one();
            }
        }
        Ok(Duration::from_millis(response.heartbeat_interval_ms.max(1).unsigned_abs().into()))
    }
}

/// Follows the assignment and the leaders, for ever.
async fn route(shared: &Arc<Shared>, sessions: &mut JoinSet<()>) {
    loop {
        // This pauses between refreshes, and a failure leaves the routes as they are.
        let is_refreshed = shared.cluster.refresh(&shared.topics).await.is_ok();
        let config = &shared.config.cluster;
        let is_distributed = distribute(shared, sessions);
        let is_settled = is_distributed && is_refreshed;
        let pause = if is_settled { config.metadata_max_age } else { config.retry_backoff };
        let _ = timeout(pause, shared.reroute.notified()).await;
        distribute(shared, sessions);
    }
}

/// Gives each partition to its known leader. Returns whether all have one that is connected.
fn distribute(shared: &Arc<Shared>, sessions: &mut JoinSet<()>) -> bool {
    let metadata = shared.cluster.known();
    let names: BTreeMap<_, _> = metadata.topics.iter().map(|(name, topic)| (topic.id.raw(), name)).collect();
    shared.update(|state| {
        state.leaders.values_mut().for_each(|leader| leader.partitions.clear());
        let mut is_settled = true;
        for key in state.assignment.clone() {
            let id =
                names.get(&key.0).map(|&name| TopicPartition::new(name.clone(), PartitionId::new(key.1)));
            let leader = id.as_ref().and_then(|id| metadata.leader(&id.topic, id.partition));
            let Some((id, broker)) = id.zip(leader) else {
                is_settled = false;
                continue;
            };

            if !state.leaders.contains_key(&broker) {
                sessions.spawn(Session::run(Arc::clone(shared), broker));
            }
            state.names.insert(key, id);
            state.leader(broker).partitions.insert(key);
            is_settled &= state.leader(broker).activity != Activity::Disconnected;
        }
        is_settled
    })
}
