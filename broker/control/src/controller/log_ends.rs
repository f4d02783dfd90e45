//! Asks the candidates of an unclean election for their log end offsets, so that the longest log can win.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionId, TopicId, TopicPartition};
use loggos_protocol::kafka::log_end::{LOG_END_TAG, LogEnd};
use loggos_protocol::kafka::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use tokio::time::Instant;

use super::states::ElectionWrite;
use super::unclean::{UncleanElection, UncleanElectionTrigger};
use crate::metadata::{ClusterView, Metadata};

/// How long an unclean election waits for a live replica to report its log end offset. The wait is needed
/// because a starting broker registers before it has recovered its logs.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The first version of DescribeLogDirs with tagged fields.
const VERSION: i16 = 2;

/// Lets the controller send DescribeLogDirs to other brokers. This is a trait because the code that
/// authenticates inter-broker connections depends on the controller, and a direct call would be a dependency
/// cycle.
pub trait LogDirsSource: Send + Sync {
    /// The broker's response; `None` if the call has failed.
    fn describe_log_dirs<'a>(
        &'a self,
        broker: BrokerId,
        request: &'a DescribeLogDirsRequest,
        version: i16,
    ) -> BoxFuture<'a, Option<DescribeLogDirsResponse>>;
}

/// The key under which a replica's log end offset is cached during an unclean election. The log can change
/// only once a leader is elected or the broker restarts, and either changes an epoch in this key.
type Replica = (TopicId, PartitionId, LeaderEpoch, BrokerId, BrokerEpoch);

/// What a broker has responded about one replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Report {
    End(LogEnd),
    /// The broker has yet to recover or open the log, and will know its end then.
    Recovering,
    /// The broker can't report the log end: it runs an older release, or its disk hangs.
    Unable,
}

/// The log ends that the candidates have reported so far.
#[derive(Default)]
pub(super) struct LogEnds(BTreeMap<Replica, Report>);

impl LogEnds {
    /// Requests the log ends that the unclean elections of `partitions` need, until all have arrived or
    /// `deadline` has passed. Also returns the newest view, on which the elections must be based.
    #[boxed]
    pub async fn request(
        peers: &dyn LogDirsSource,
        metadata: &Metadata,
        partitions: &[super::TopicPartition],
        trigger: UncleanElectionTrigger,
        deadline: Instant,
    ) -> (Arc<ClusterView>, Self) {
        let mut ends = Self::default();
        // Make the first attempt even if `deadline` has already passed.
        let mut retry_at = Instant::now().min(deadline);
        loop {
            let view = metadata.view();
            let missing = ends.missing(&view, partitions, trigger);
            if missing.is_empty() || retry_at > deadline {
                return (view, ends);
            }
            drop(view);

            tokio::time::sleep_until(retry_at).await;
            let calls = missing.iter().map(|(broker, replicas)| async move {
                let request = LogEnd::request(replicas.keys());
                peers.describe_log_dirs(*broker, &request, VERSION).await
            });
            for (replicas, response) in missing.values().zip(join_all(calls).await) {
                let Some(response) = response.filter(|response| response.error_code == 0) else { continue };
                let reported = LogEnd::all_in(&response);
                let knows_log_ends = response.unknown_tagged_fields.contains_key(&LOG_END_TAG);
                for (id, replica) in replicas {
                    let report = match reported.get(id) {
                        Some(Some(end)) => Report::End(*end),
                        None if knows_log_ends => Report::Recovering,
                        Some(None) | None => Report::Unable,
                    };
                    ends.0.insert(*replica, report);
                }
            }
            retry_at = Instant::now() + RETRY_PAUSE;
        }
    }

    /// A candidate that is still recovering its log, if any. The election must wait, since that log may be
    /// the longest.
    pub fn recovering(&self, view: &ClusterView, contest: &UncleanElection<'_>) -> Option<BrokerId> {
        let is_recovering =
            |broker: &BrokerId| self.report(view, contest, *broker) == Some(Report::Recovering);
        contest.candidates.iter().copied().find(is_recovering)
    }

    fn report(&self, view: &ClusterView, contest: &UncleanElection<'_>, broker: BrokerId) -> Option<Report> {
        self.0.get(&replica_of(view, contest, broker)?).copied()
    }

    /// Chooses the winner of an unclean election, logs a warning, and returns the state to write.
    pub fn elect(
        &self,
        view: &ClusterView,
        contest: &UncleanElection<'_>,
        controller_epoch: i32,
    ) -> Option<ElectionWrite> {
        let end_of = |broker: BrokerId| match self.report(view, contest, broker)? {
            Report::End(end) => Some(end),
            Report::Recovering | Report::Unable => None,
        };
        let leader = contest.winner(end_of);

        let topic = &contest.topic.name;
        let partition = contest.id;
        let unreported = contest.candidates.iter().find(|broker| end_of(**broker).is_none());
        match unreported {
            Some(broker) if contest.candidates.len() > 1 => tracing::warn!(
                %topic, %partition, %leader, %broker,
                "unclean election: a live broker has not reported its log end, so the logs are not compared, and the leader may not have the longest"
            ),
            _ => {
                tracing::warn!(%topic, %partition, %leader, "unclean election: the records that the leader lacks are lost")
            }
        }
        contest.elect(leader, controller_epoch)
    }

    /// For each broker, the replicas that have yet to report their log end. A sole candidate is not asked,
    /// since it wins anyway.
    fn missing(
        &self,
        view: &ClusterView,
        partitions: &[super::TopicPartition],
        trigger: UncleanElectionTrigger,
    ) -> BTreeMap<BrokerId, BTreeMap<TopicPartition, Replica>> {
        let contests = partitions
            .iter()
            .filter_map(|(name, id)| UncleanElection::of(view, view.topics.get(name)?, *id, trigger));

        let mut missing: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for contest in contests.filter(|contest| contest.candidates.len() > 1) {
            for broker in &contest.candidates {
                let replica = replica_of(view, &contest, *broker);
                let is_open =
                    |replica: &Replica| self.0.get(replica).is_none_or(|last| *last == Report::Recovering);
                if let Some(replica) = replica.filter(is_open) {
                    let id = TopicPartition::new(contest.topic.name.clone(), contest.id);
                    missing.entry(*broker).or_default().insert(id, replica);
                }
            }
        }
        missing
    }
}

fn replica_of(view: &ClusterView, contest: &UncleanElection<'_>, broker: BrokerId) -> Option<Replica> {
    let broker_epoch = view.brokers.get(&broker)?.epoch;
    Some((contest.topic.id, contest.id, contest.partition.leader_epoch, broker, broker_epoch))
}
