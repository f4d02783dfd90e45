//! Unclean elections: a partition without a live replica in its ISR or ELR gets the leader that loses the
//! fewest acknowledged records. Pure.

use loggos_config::planted::Bug;
use loggos_config::{BrokerConfig, TopicConfig};
use loggos_protocol::ids::{BrokerId, PartitionId};
use loggos_protocol::kafka::log_end::{LogEnd, furthest};
use loggos_protocol::registry::record::Elr;
use loggos_registry::Registry;

use super::election::LeaderAndIsr;
use super::states::{self, ElectionWrite};
use crate::metadata::{ClusterView, PartitionView, TopicView};

/// What has triggered an unclean election, and so who has accepted the loss of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UncleanElectionTrigger {
    /// The topic's `unclean.leader.election.enable`.
    Config,
    /// An operator's request for this partition.
    Request,
}

/// What the metadata reveals about the log of a candidate in an unclean election. It ranks the candidates if
/// their log end offsets are unknown: the variants go from the most to the least likely to have the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReplicaLogStatus {
    /// The log of a replica that has fallen out of sync.
    Outdated,
    /// The log of a replica that a reassignment is still adding. The partition's state doesn't tell whether
    /// this replica ever caught up.
    Unfinished,
    /// The broker had all records, but has restarted on a different data directory. The log there may be
    /// empty, stale, or a complete copy.
    Replaced,
}

impl ReplicaLogStatus {
    fn of(partition: &PartitionView, replica: BrokerId) -> Self {
        if partition.awaited.contains_key(&replica) {
            Self::Replaced
        } else if partition.adding.contains(&replica) {
            Self::Unfinished
        } else {
            Self::Outdated
        }
    }
}

/// An unclean election that can be held, with its candidates.
pub struct UncleanElection<'a> {
    view: &'a ClusterView,
    pub topic: &'a TopicView,
    pub id: PartitionId,
    pub partition: &'a PartitionView,
    /// The live replicas that may win, in the order of the replica list. There is at least one.
    pub candidates: Vec<BrokerId>,
}

/// The unclean elections that `unclean.leader.election.enable` allows for the offline partitions of `topic`.
pub fn due<'a>(
    view: &'a ClusterView,
    topic: &'a TopicView,
    configs: &BrokerConfig,
) -> Vec<UncleanElection<'a>> {
    let offline = topic.partitions.iter().filter(|(_, partition)| partition.leader == BrokerId::NONE);
    let contests = Vec::from_iter(
        offline.filter_map(|(id, _)| UncleanElection::of(view, topic, *id, UncleanElectionTrigger::Config)),
    );

    // Most topics have no offline partition, so resolve the configs only if needed.
    let is_enabled = || {
        TopicConfig::new(&topic.configs, configs).unclean_leader_election_enable
            || Bug::ElectsUncleanly.is_planted()
    };
    if contests.is_empty() || is_enabled() { contests } else { Vec::new() }
}

impl<'a> UncleanElection<'a> {
    /// The unclean election for a partition. `None` if the partition has a live leader, can elect one
    /// cleanly, or has no replica that may win.
    pub fn of(
        view: &'a ClusterView,
        topic: &'a TopicView,
        id: PartitionId,
        trigger: UncleanElectionTrigger,
    ) -> Option<Self> {
        let partition = topic.partitions.get(&id)?;
        let is_alive = |broker: &BrokerId| view.is_online(*broker, topic.id, id);
        if is_alive(&partition.leader) || states::clean_successor(view, topic, id, partition).is_some() {
            return None;
        }

        let mut candidates = Vec::from_iter(partition.replicas.iter().copied().filter(is_alive));
        if trigger == UncleanElectionTrigger::Config {
            candidates.retain(|replica| may_win_unrequested(partition, *replica));
        }
        (!candidates.is_empty()).then_some(Self { view, topic, id, partition, candidates })
    }

    /// The candidate with the longest log. If any candidate has not reported its log end, the logs can't be
    /// compared, and the order of `ReplicaLogStatus` decides.
    pub fn winner(&self, end_of: impl Fn(BrokerId) -> Option<LogEnd>) -> BrokerId {
        let candidates = self.candidates.iter().copied();
        let logs: Option<Vec<_>> =
            candidates.clone().map(|replica| Some((replica, end_of(replica)?))).collect();
        let winner = match logs {
            Some(logs) => furthest(&logs),
            None => candidates.min_by_key(|replica| ReplicaLogStatus::of(self.partition, *replica)),
        };
        winner.expect("a contest has a candidate")
    }

    /// The write that makes `winner` the leader, and the only member of the ISR.
    ///
    /// The write is conditional on the version of the partition's state, so it fails if an in-sync replica
    /// has returned and been elected meanwhile. It also fails if the winner has restarted, perhaps on another
    /// data directory than the one whose log was compared.
    pub fn elect(&self, winner: BrokerId, controller_epoch: i32) -> Option<ElectionWrite> {
        assert!(self.candidates.contains(&winner), "the winner of an unclean election is no candidate");

        let leader_epoch = self.partition.leader_epoch.next();
        let elected = LeaderAndIsr { leader: winner, leader_epoch, isr: vec![winner], elr: Elr::NONE };
        let mut state = states::new_state(self.view, self.topic, self.id, elected, controller_epoch)?;
        // Record that this leader epoch began with an unclean election. Other replicas then know that the
        // records which they truncate may have been acknowledged.
        state.state.unclean_epoch = Some(leader_epoch);

        let check = Registry::check_life(winner, self.view.brokers.get(&winner)?.incarnation_count);
        Some(ElectionWrite { state, checks: vec![check] })
    }
}

/// Whether a replica may win an unclean election that no operator has requested. A replica that a
/// reassignment is still adding never may, because all other replicas would truncate their logs to match its
/// partial copy.
///
/// A broker that has restarted on a different data directory (`Replaced`) may win only if all replicas have
/// done so. Then no stopped broker can bring the records back, and `unclean.leader.election.enable` is how
/// the operator accepts the loss.
fn may_win_unrequested(partition: &PartitionView, replica: BrokerId) -> bool {
    match ReplicaLogStatus::of(partition, replica) {
        ReplicaLogStatus::Outdated => true,
        ReplicaLogStatus::Unfinished => false,
        ReplicaLogStatus::Replaced => {
            partition.replicas.iter().all(|other| partition.awaited.contains_key(other))
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{LeaderEpoch, Offset, TopicId, TopicName};

    use super::*;
    use crate::metadata::links::tests::{A, B, C, cluster};

    const ONLY: PartitionId = PartitionId::new(0);
    const DEAD: BrokerId = BrokerId::new(4);

    /// A topic whose partition has no leader.
    fn offline(replicas: &[BrokerId], change: impl FnOnce(&mut PartitionView)) -> TopicView {
        let mut partition = PartitionView {
            replicas: replicas.to_vec(),
            leader_epoch: LeaderEpoch::new(5),
            state_version: Some(0),
            ..PartitionView::default()
        };
        change(&mut partition);

        TopicView {
            name: TopicName::new("t"),
            id: TopicId::NONE,
            configs: Default::default(),
            partitions: [(ONLY, partition)].into_iter().collect(),
            placement: Default::default(),
            version: 0,
        }
    }

    fn replaced(brokers: &[BrokerId]) -> impl FnOnce(&mut PartitionView) {
        |partition| partition.awaited = brokers.iter().map(|broker| (*broker, "last".to_owned())).collect()
    }

    /// The winner among three live brokers, which have reported these end offsets.
    fn winner(
        topic: &TopicView,
        trigger: UncleanElectionTrigger,
        ends: &[(BrokerId, i64)],
    ) -> Option<BrokerId> {
        let end_of = |broker: BrokerId| {
            let mut log = LogEnd::default();
            log.end_offset = Offset::new(ends.iter().find(|(other, _)| *other == broker)?.1);
            Some(log)
        };
        Some(UncleanElection::of(&cluster(3), topic, ONLY, trigger)?.winner(end_of))
    }

    #[test]
    fn the_furthest_log_wins_among_those_that_may() {
        let ends = [(A, 300), (B, 500), (C, 600)];
        let copied = offline(&[A, B, C], replaced(&[C]));
        assert_eq!(winner(&copied, UncleanElectionTrigger::Request, &ends), Some(C));
        assert_eq!(winner(&copied, UncleanElectionTrigger::Config, &ends), Some(B));
        assert_eq!(winner(&copied, UncleanElectionTrigger::Config, &ends[..2]), Some(B), "C is no candidate");
        assert_eq!(
            winner(&offline(&[A, B, C], replaced(&[A, B, C])), UncleanElectionTrigger::Config, &ends),
            Some(C)
        );
    }

    #[test]
    fn without_every_log_end_an_outdated_replica_comes_first_and_a_replaced_one_last() {
        let mixed = |replicas: &[BrokerId]| {
            offline(replicas, |partition| {
                partition.adding = vec![B];
                replaced(&[A])(partition);
            })
        };
        let ends = [(A, 600), (C, 300)];
        assert_eq!(winner(&mixed(&[A, B, C]), UncleanElectionTrigger::Request, &ends), Some(C));
        assert_eq!(winner(&mixed(&[A, B, DEAD]), UncleanElectionTrigger::Request, &ends), Some(B));
        assert_eq!(
            winner(&mixed(&[A, B, DEAD]), UncleanElectionTrigger::Config, &ends),
            None,
            "the dead one may return"
        );
        assert_eq!(winner(&offline(&[A], replaced(&[A])), UncleanElectionTrigger::Config, &[]), Some(A));
    }

    #[test]
    fn a_live_leader_or_a_complete_replica_rules_it_out() {
        let changes: [fn(&mut PartitionView); 3] = [
            |partition| partition.leader = B,
            |partition| partition.isr = vec![B],
            |partition| partition.elr.replicas = vec![B],
        ];
        for change in changes {
            assert_eq!(winner(&offline(&[A, B], change), UncleanElectionTrigger::Request, &[]), None);
        }
        assert_eq!(winner(&offline(&[DEAD], |_| {}), UncleanElectionTrigger::Request, &[]), None);
    }

    #[test]
    fn it_needs_the_topics_config_and_leaves_its_epoch_in_the_state() {
        let view = cluster(3);
        let mut topic = offline(&[A, DEAD], |partition| partition.elr.replicas = vec![DEAD]);
        assert!(due(&view, &topic, &BrokerConfig::default()).is_empty());

        topic.configs.insert("unclean.leader.election.enable".to_owned(), "true".to_owned());
        let contest = due(&view, &topic, &BrokerConfig::default()).pop().expect("an election");
        let state = contest.elect(A, 1).expect("a state").state.state;
        assert_eq!((state.leader, state.isr, state.elr), (A, vec![A], Elr::NONE));
        assert_eq!((state.leader_epoch.raw(), state.unclean_epoch), (6, Some(state.leader_epoch)));
    }
}
