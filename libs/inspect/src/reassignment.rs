//! Plans and executes the reassignments that spread a topic or drain a broker.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::ProgressBar;
use loggos_boxed::boxed;
use loggos_client::admin::{Admin, Election, Outcome, Reassignment};
use loggos_client::metadata::TopicMetadata;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::exit::Failure;
use tokio::time::sleep;

use crate::inspector::Inspector;
use crate::placement::{self, Assignment, Racks};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The target replicas of partitions; `None` cancels a reassignment.
pub type Moves = BTreeMap<TopicPartition, Option<Vec<BrokerId>>>;

/// A topic's current and target replicas.
pub struct ReassignPlan {
    /// The replica lists that change.
    pub moves: Moves,
    pub current: Assignment,
    pub target: Assignment,
    pub moving: BTreeMap<TopicPartition, Reassignment>,
    pub live: Vec<BrokerId>,
}

impl ReassignPlan {
    /// Plans to spread a topic over `brokers`, or over all if none is named.
    #[boxed]
    pub async fn new(
        admin: &Admin,
        name: &TopicName,
        brokers: &[i32],
        factor: Option<usize>,
    ) -> Result<Self, Failure> {
        // Read before the topic, so that a reassignment that completes in between does no harm.
        let moving = moves_of(admin, name).await?;
        let mut topic = admin.describe_topic(name).await?;
        placement::complete_moves([(name, &mut topic)], &moving);
        let current: Assignment =
            topic.partitions.into_iter().map(|(id, known)| (id, known.replicas)).collect();
        let nodes = admin.describe_cluster().await?.brokers;
        let live: Vec<BrokerId> = nodes.iter().map(|node| node.id).collect();
        let requested: Vec<BrokerId> = brokers.iter().copied().map(BrokerId::new).collect();
        if let Some(dead) = requested.iter().find(|broker| !live.contains(broker)) {
            return Err(Failure::Usage(format!("--brokers: broker {dead} is not there")));
        }
        let targets = placement::racks(
            nodes.iter().filter(|node| requested.is_empty() || requested.contains(&node.id)),
        );
        let target = placement::plan(&current, &targets, factor).ok_or_else(|| {
            Failure::Usage(format!("{} brokers can't hold so many copies of each partition", targets.len()))
        })?;
        let moves = changes(name, &current, &target);
        Ok(Self { moves, current, target, moving, live })
    }
}

#[boxed]
pub async fn moves_of(
    admin: &Admin,
    topic: &TopicName,
) -> Result<BTreeMap<TopicPartition, Reassignment>, Failure> {
    Ok(admin.reassignments().await?.into_iter().filter(|(partition, _)| partition.topic == *topic).collect())
}

/// The reassignments to request; none of them is a cancellation.
fn changes(topic: &TopicName, current: &Assignment, target: &Assignment) -> Moves {
    let differs = target.iter().filter(|(id, replicas)| current.get(id) != Some(replicas));
    differs.map(|(id, replicas)| (TopicPartition::new(topic.clone(), *id), Some(replicas.clone()))).collect()
}

/// Starts the reassignments, without waiting for them.
#[boxed]
pub async fn start(admin: &Admin, moves: &Moves) -> Result<(), Failure> {
    check_outcomes(&admin.reassign(moves).await?)
}

/// Fails with the error of the first partition that has one.
fn check_outcomes(outcomes: &[Outcome]) -> Result<(), Failure> {
    match outcomes.iter().find(|outcome| !outcome.code.is_none()) {
        None => Ok(()),
        Some(failed) => {
            let why = failed.message.clone().unwrap_or_else(|| format!("{:?}", failed.code));
            Err(Failure::Failed(format!("{}: {why}", failed.partition)))
        }
    }
}

/// Waits until none of `partitions` is being reassigned.
pub async fn wait(
    admin: &Admin,
    partitions: impl Iterator<Item = &TopicPartition> + Clone,
) -> Result<(), Failure> {
    let bar = loggos_runtime::progress::bytes(0);
    loop {
        let moving = admin.reassignments().await?;
        if !partitions.clone().any(|partition| moving.contains_key(partition)) {
            return Ok(());
        }
        if !bar.is_hidden() {
            draw(&bar, admin).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Shows the progress of all moves, since they share the brokers. A finished one stays in the total.
async fn draw(bar: &ProgressBar, admin: &Admin) {
    let Ok(inspector) = Inspector::begin(admin.cluster(), POLL_INTERVAL, Default::default()).await else {
        return;
    };
    let Some(moves) = inspector.moves().await else { return };
    let Some((bytes, missing_bytes)) = moves.bytes.zip(moves.missing_bytes) else { return };
    let total = bar.length().unwrap_or(0).max(bytes.unsigned_abs());
    bar.set_length(total);
    bar.set_position(total.saturating_sub(missing_bytes.unsigned_abs()));
    bar.set_message(format!("({} moving)", moves.partitions));
}

/// The reassignments and elections that drain a broker.
pub struct DrainPlan {
    pub moves: Moves,
    /// The partitions that get another leader.
    pub led: Vec<TopicPartition>,
    /// The reassignments to wait for, including earlier ones.
    awaited: Vec<TopicPartition>,
    with_replicas: bool,
}

impl DrainPlan {
    /// Plans to move a broker's leadership away, and its replicas too if `with_replicas`.
    #[boxed]
    pub async fn new(admin: &Admin, id: BrokerId, with_replicas: bool) -> Result<Self, Failure> {
        Self::avoiding(admin, id, with_replicas, &[]).await
    }

    /// The same, without moving a replica to one of `leaving`.
    #[boxed]
    pub async fn avoiding(
        admin: &Admin,
        id: BrokerId,
        with_replicas: bool,
        leaving: &[BrokerId],
    ) -> Result<Self, Failure> {
        // Read before the topics, so that a reassignment that completes in between does no harm.
        let moving = admin.reassignments().await?;
        let mut topics = admin.list_topics().await?;
        placement::complete_moves(&mut topics, &moving);
        let nodes = admin.describe_cluster().await?.brokers;
        let others =
            placement::racks(nodes.iter().filter(|node| node.id != id && !leaving.contains(&node.id)));
        let moves = if with_replicas {
            moves_away(&topics, id, &others).map_err(Failure::usage)?
        } else {
            demotions(&topics, id)
        };
        let led: Vec<TopicPartition> = partitions(&topics)
            .filter(|(_, topic, number)| {
                let partition = &topic.partitions[number];
                partition.leader == Some(id) && partition.isr.iter().any(|other| *other != id)
            })
            .map(|(name, _, number)| TopicPartition { topic: name.clone(), partition: number })
            .collect();
        // Earlier reassignments may be unfinished, and a replica that is still catching up can't become
        // leader.
        let pending = moving.iter().filter(|(partition, reassignment)| {
            led.contains(partition) || (with_replicas && reassignment.removing.contains(&id))
        });
        let awaited = moves.keys().chain(pending.map(|(partition, _)| partition)).cloned().collect();
        Ok(Self { moves, led, awaited, with_replicas })
    }

    /// Executes the plan, and waits until it has completed.
    #[boxed]
    pub async fn run(&self, admin: &Admin) -> Result<(), Failure> {
        if !self.moves.is_empty() {
            start(admin, &self.moves).await?;
        }
        wait(admin, self.awaited.iter()).await?;
        // Removing a replica elects a new leader; a demotion needs an explicit election.
        if !self.with_replicas && !self.led.is_empty() {
            elect(admin, &self.led, Election::Preferred).await?;
        }
        Ok(())
    }
}

/// Triggers leader elections. One that is no longer needed is no failure.
#[boxed]
pub async fn elect(admin: &Admin, partitions: &[TopicPartition], election: Election) -> Result<(), Failure> {
    let mut outcomes = admin.elect_leaders(partitions, election).await?;
    outcomes.retain(|outcome| outcome.code != ErrorCode::ELECTION_NOT_NEEDED);
    check_outcomes(&outcomes)
}

fn partitions(
    topics: &BTreeMap<TopicName, TopicMetadata>,
) -> impl Iterator<Item = (&TopicName, &TopicMetadata, PartitionId)> {
    topics.iter().flat_map(|(name, topic)| topic.partitions.keys().map(move |number| (name, topic, *number)))
}

/// Moves `broker` to the end of each replica list that it heads, if another replica is in sync.
fn demotions(topics: &BTreeMap<TopicName, TopicMetadata>, broker: BrokerId) -> Moves {
    let mut moves = Moves::new();
    for (name, topic, number) in partitions(topics) {
        let partition = &topic.partitions[&number];
        let is_preferred = partition.replicas.first() == Some(&broker);
        let next = partition.replicas.iter().find(|other| **other != broker && partition.isr.contains(other));
        let (true, Some(next)) = (is_preferred, next) else { continue };
        let mut replicas: Vec<BrokerId> =
            partition.replicas.iter().copied().filter(|other| *other != broker && other != next).collect();
        replicas.insert(0, *next);
        replicas.push(broker);
        moves.insert(TopicPartition { topic: name.clone(), partition: number }, Some(replicas));
    }
    moves
}

/// Every other live broker already has a replica of this partition.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}: no live broker is left for another replica")]
struct NoBrokerLeft(TopicPartition);

/// Reassigns each of `broker`'s replicas to one of `others`.
fn moves_away(
    topics: &BTreeMap<TopicName, TopicMetadata>,
    broker: BrokerId,
    others: &Racks,
) -> Result<Moves, NoBrokerLeft> {
    let all = topics.values().flat_map(|topic| topic.partitions.values());
    let keeps = |other: &BrokerId| all.clone().filter(|partition| partition.replicas.contains(other)).count();
    let mut kept: BTreeMap<BrokerId, usize> = others.keys().map(|other| (*other, keeps(other))).collect();
    let mut moves = Moves::new();
    for (name, topic, number) in partitions(topics) {
        let mut replicas = topic.partitions[&number].replicas.clone();
        let Some(position) = replicas.iter().position(|replica| *replica == broker) else { continue };
        replicas.remove(position);
        let successor = placement::choose(&replicas, &kept, others)
            .ok_or_else(|| NoBrokerLeft(TopicPartition::new(name.clone(), number)))?;
        *kept.entry(successor).or_default() += 1;
        replicas.insert(position, successor);
        moves.insert(TopicPartition { topic: name.clone(), partition: number }, Some(replicas));
    }
    Ok(moves)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::tests::{ids, node, topic};

    fn replica_lists(moves: &Moves) -> Vec<Vec<BrokerId>> {
        moves.values().flatten().cloned().collect()
    }

    #[test]
    fn a_drained_replica_moves_to_a_rack_without_one() {
        let topics = BTreeMap::from([(TopicName::new("t"), topic(&[&[1, 3], &[3, 1], &[4, 2], &[4, 3]]))]);
        let nodes = [node(2, Some("a")), node(3, Some("b")), node(4, Some("b")), node(5, Some("b"))];
        let moves = moves_away(&topics, BrokerId::new(1), &placement::racks(&nodes)).expect("enough brokers");
        // Broker 5 has no replicas, but shares a rack with broker 3.
        assert_eq!(replica_lists(&moves), [ids(&[2, 3]), ids(&[3, 2])]);
        let moves =
            moves_away(&topics, BrokerId::new(1), &placement::racks(&nodes[1..])).expect("enough brokers");
        assert_eq!(replica_lists(&moves), [ids(&[5, 3]), ids(&[3, 5])], "one rack is better than one copy");
        assert!(moves_away(&topics, BrokerId::new(1), &placement::racks(&nodes[1..2])).is_err());
    }

    #[test]
    fn a_repeated_drain_adds_no_replica() {
        let nodes = [node(2, None), node(3, None), node(4, None)];
        let mut topics = BTreeMap::from([(TopicName::new("t"), topic(&[&[3, 2, 1]]))]);
        let moving = Reassignment { replicas: ids(&[3, 2, 1]), adding: ids(&[3]), removing: ids(&[1]) };
        let partition = TopicPartition { topic: TopicName::new("t"), partition: PartitionId::new(0) };
        placement::complete_moves(&mut topics, &BTreeMap::from([(partition, moving)]));
        assert_eq!(moves_away(&topics, BrokerId::new(1), &placement::racks(&nodes)), Ok(Moves::new()));
        let demoted = demotions(&topics, BrokerId::new(3));
        assert_eq!(replica_lists(&demoted), [ids(&[2, 3])]);
    }
}
