//! Serves ElectLeaders: preferred and unclean leader elections on an operator's request.

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::{Fate, Fence, NewState, Op, RegistryError};
use tokio::time::Instant;

use super::{TopicPartition, not_elected, not_handed_over, unknown};
use crate::controller::LogDirsSource;
use crate::controller::active::STATES_MAX;
use crate::controller::election::{self, ElectionError};
use crate::controller::log_ends::{LogEnds, REPORT_TIMEOUT};
use crate::controller::states::{ElectionWrite, clean_successor, new_state};
use crate::controller::unclean::{UncleanElection, UncleanElectionTrigger};
use crate::controller::{Admin, AdminError};
use crate::metadata::{ClusterView, PartitionView, TopicView};

/// The next step of a leader election that an operator has requested.
enum Election {
    /// A partition state must be written, which names the winner as the leader or as the leader's successor.
    Due(ElectionWrite),
    /// The partition's state already names the winner as the leader's successor. Nothing is written, and the
    /// request only waits for the leader to hand over.
    UnderWay(Handover),
}

/// A pending transfer of leadership: the partition's state names a successor, which the leader elects once
/// that replica has caught up.
#[derive(Clone, Copy)]
struct Handover {
    successor: BrokerId,
    /// The ZooKeeper version of the partition's state node when it named the successor. Only a later version
    /// can show the handover's outcome.
    version: i32,
}

impl Admin {
    /// Performs preferred or `unclean` leader elections, and returns each partition's result. Without
    /// `requested`, covers all partitions that need an election. A live leader is replaced only once its
    /// successor has caught up, which this method awaits until `deadline`.
    #[boxed]
    pub async fn elect_leaders(
        &self,
        requested: Option<&[TopicPartition]>,
        unclean: bool,
        peers: &dyn LogDirsSource,
        deadline: Instant,
    ) -> Vec<(TopicPartition, Result<(), AdminError>)> {
        let view = self.metadata.view();
        let all: Vec<TopicPartition> = match requested {
            Some(requested) => requested.to_vec(),
            None => view
                .topics
                .values()
                .flat_map(|topic| topic.partitions.keys().map(|id| (topic.name.clone(), *id)))
                .collect(),
        };

        let (view, ends) = if unclean {
            // Spend at most half of the request's remaining time on asking the candidates for their log end
            // offsets. The rest is for writing the elections to the registry.
            let now = Instant::now();
            let timeout = REPORT_TIMEOUT.min(deadline.saturating_duration_since(now) / 2);
            LogEnds::request(peers, &self.metadata, &all, UncleanElectionTrigger::Request, now + timeout)
                .await
        } else {
            (view, LogEnds::default())
        };

        let fence = match self.registry.current_fence().await {
            Ok(fence) => fence,
            Err(error) => {
                let error = AdminError::from(error);
                return all
                    .into_iter()
                    .map(|topic_partition| (topic_partition, Err(error.clone())))
                    .collect();
            }
        };

        let mut due: Vec<(TopicPartition, ElectionWrite)> = Vec::new();
        let mut handovers: Vec<(TopicPartition, Handover)> = Vec::new();
        let mut results = Vec::new();
        for topic_partition in all {
            let election = find_in_use(&view, &topic_partition).and_then(|(topic, partition)| {
                let id = topic_partition.1;
                if unclean {
                    unclean_election(&view, topic, id, partition, &ends, &fence)
                } else {
                    preferred_election(&view, topic, id, partition, &fence)
                }
            });
            match election {
                Ok(Election::Due(state)) => due.push((topic_partition, state)),
                Ok(Election::UnderWay(handover)) => handovers.push((topic_partition, handover)),
                Err(error) if requested.is_none() && error.code == ErrorCode::ELECTION_NOT_NEEDED => {}
                Err(error) => results.push((topic_partition, Err(error))),
            }
        }

        for chunk in due.chunks(STATES_MAX) {
            let states: Vec<NewState> = chunk.iter().map(|(_, one)| one.state.clone()).collect();
            let checks: Vec<Vec<Op>> = chunk.iter().map(|(_, one)| one.checks.clone()).collect();
            let fates: Result<Vec<Fate>, AdminError> =
                match self.registry.set_states_apart(&states, &checks, &[fence.check()]).await {
                    Ok(fates) => Ok(fates),
                    Err(RegistryError::Refused { .. }) => Err(overtaken()),
                    Err(error) => Err(error.into()),
                };

            for (at, (topic_partition, ElectionWrite { state: new, .. })) in chunk.iter().enumerate() {
                let written = match &fates {
                    Ok(fates) if fates[at] == Fate::Written => Ok(()),
                    Ok(_) => Err(overtaken()),
                    Err(error) => Err(error.clone()),
                };

                if written.is_ok()
                    && let Some(successor) = new.state.successor
                {
                    let version = new.version.saturating_add(1);
                    handovers.push((topic_partition.clone(), Handover { successor, version }));
                } else {
                    results.push((topic_partition.clone(), written));
                }
            }
        }

        // Wait for each leader to hand over to its successor. The leaders do so concurrently, so awaiting
        // them one by one takes only as long as the slowest.
        for (topic_partition, handover) in handovers {
            let outcome = self.await_handover(&topic_partition, handover, deadline).await;
            results.push((topic_partition, outcome));
        }

        results.sort_by(|(a, _), (b, _)| a.cmp(b));
        results
    }

    /// Waits until the partition's state no longer names `successor` as the next leader. Succeeds only if
    /// that replica has become the leader.
    async fn await_handover(
        &self,
        topic_partition: &TopicPartition,
        Handover { successor, version }: Handover,
        deadline: Instant,
    ) -> Result<(), AdminError> {
        let has_ended = |view: &ClusterView| {
            find(view, topic_partition).is_none_or(|partition| {
                partition.state_version > Some(version) && partition.successor != Some(successor)
            })
        };
        let timeout = deadline.saturating_duration_since(Instant::now());
        let view = self.metadata.wait_for(timeout, has_ended).await.ok_or_else(not_handed_over)?;

        let partition = find(&view, topic_partition).ok_or_else(unknown)?;
        if partition.leader == successor {
            Ok(())
        } else if partition.isr.contains(&successor) {
            Err(overtaken())
        } else {
            Err(not_elected(ElectionError::PreferredNotAvailable, partition))
        }
    }
}

fn find<'a>(view: &'a ClusterView, (name, id): &TopicPartition) -> Option<&'a PartitionView> {
    view.topics.get(name)?.partitions.get(id)
}

/// Looks up a partition and its topic. A topic that is being deleted counts as unknown.
fn find_in_use<'a>(
    view: &'a ClusterView,
    (name, id): &TopicPartition,
) -> Result<(&'a TopicView, &'a PartitionView), AdminError> {
    if view.deletions.contains(name) {
        return Err(unknown());
    }

    let topic = view.topics.get(name).ok_or_else(unknown)?;
    Ok((topic, topic.partitions.get(id).ok_or_else(unknown)?))
}

/// Elects a leader for a partition that has no live leader, by a clean election if possible.
fn unclean_election(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    partition: &PartitionView,
    ends: &LogEnds,
    fence: &Fence,
) -> Result<Election, AdminError> {
    if view.is_online(partition.leader, topic.id, id) {
        return Err(not_elected(ElectionError::NotNeeded, partition));
    }

    if let Some((elected, checks)) = clean_successor(view, topic, id, partition) {
        let state = new_state(view, topic, id, elected, fence.epoch).ok_or_else(unknown)?;
        return Ok(Election::Due(ElectionWrite { state, checks }));
    }

    let contest = UncleanElection::of(view, topic, id, UncleanElectionTrigger::Request);
    let contest = contest.ok_or_else(|| not_elected(ElectionError::NoneEligible, partition))?;
    if let Some(broker) = ends.recovering(view, &contest) {
        let message =
            format!("Broker {broker} is still recovering its log, which may be the longest. Try again.");
        return Err(AdminError::new(ErrorCode::REQUEST_TIMED_OUT, message));
    }

    ends.elect(view, &contest, fence.epoch).map(Election::Due).ok_or_else(unknown)
}

fn preferred_election(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    partition: &PartitionView,
    fence: &Fence,
) -> Result<Election, AdminError> {
    let elected = election::prefer(partition, |broker| view.may_lead(broker, topic.id, id));
    let elected = elected.map_err(|reason| not_elected(reason, partition))?;
    let new = new_state(view, topic, id, elected, fence.epoch).ok_or_else(unknown)?;

    match new.state.successor {
        // The partition's state already names this successor, so only wait. Writing the state again would
        // restart the timeouts of the pending handover.
        Some(successor) if partition.successor == Some(successor) => {
            Ok(Election::UnderWay(Handover { successor, version: new.version }))
        }
        _ => Ok(Election::Due(ElectionWrite { state: new, checks: Vec::new() })),
    }
}

fn overtaken() -> AdminError {
    AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "The partition was changed concurrently.")
}
