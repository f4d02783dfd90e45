//! `loggos broker`: list, describe, drain.

use std::collections::BTreeMap;
use std::io::Write;

use clap::{Args, Subcommand};
use loggos_client::admin::{Admin, ConfigOwner, Election};
use loggos_client::metadata::TopicMetadata;
use loggos_inspect::Inspector;
use loggos_inspect::model::broker::summaries;
use loggos_protocol::ids::{BrokerId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::terminal;
use serde_json::json;

use crate::Failure;
use crate::json::{self, Shown};
use crate::options::Bootstrap;
use crate::placement::{self, Racks};
use crate::reassign::{check_outcomes, wait};
use crate::table;

/// The subcommands of `loggos broker`.
#[derive(Subcommand)]
pub enum Command {
    /// Print the live brokers, with their numbers of leaders and replicas
    List(Shown<List>),
    /// Print a broker's leaders and replicas, and its configurations that differ from the defaults
    Describe(Shown<Named>),
    /// Move leadership, and optionally replicas, off a broker before it is removed
    Drain(Drain),
}

/// Options of `list`.
#[derive(Args)]
pub struct List {
    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// A broker.
#[derive(Args)]
pub struct Named {
    /// The broker's id
    #[arg(value_name = "ID")]
    broker: i32,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Options of `drain`.
#[derive(Args)]
pub struct Drain {
    #[command(flatten)]
    named: Named,

    /// Move its replicas to other brokers too, not only its leadership
    #[arg(long)]
    replicas: bool,

    /// Print what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::List(options) => list(options).await,
        Command::Describe(named) => describe(named).await,
        Command::Drain(options) => drain(options).await,
    }
}

async fn list(Shown { options, json }: Shown<List>) -> Result<(), Failure> {
    let cluster = options.bootstrap.cluster().await?;
    if json {
        let brokers = Inspector::collect(&cluster, async |inspector| Ok(inspector.brokers().await)).await?;
        return json::print(&json!(brokers));
    }
    let mut rows =
        vec![["broker", "address", "rack", "leads", "keeps", "out-of-sync", ""].map(str::to_owned)];
    for one in summaries(&*cluster.refresh_all().await?) {
        let [leads, keeps, out_of_sync] =
            [one.leads, one.keeps, one.out_of_sync].map(|count| count.to_string());
        let role_label = if one.controller && one.address.is_some() { "controller" } else { "" };
        let (address, rack) =
            (one.address.unwrap_or("not there".to_owned()), one.rack.unwrap_or("-".to_owned()));
        rows.push([one.broker.to_string(), address, rack, leads, keeps, out_of_sync, role_label.to_owned()]);
    }
    let mut out = terminal::stdout();
    table::print(&mut out, &rows)?;
    Ok(out.flush()?)
}

async fn describe(Shown { options: named, json }: Shown<Named>) -> Result<(), Failure> {
    let admin = Admin::new(named.bootstrap.cluster().await?);
    let id = BrokerId::new(named.broker);
    let cluster = admin.describe_cluster().await?;
    let Some(node) = cluster.brokers.iter().find(|node| node.id == id) else {
        return Err(Failure::Failed(format!("broker {id} is not there")));
    };
    if json {
        let broker =
            Inspector::collect(admin.cluster(), async |inspector| inspector.broker(id).await).await?;
        return json::print(&json!(broker));
    }
    let topics = admin.list_topics().await?;
    let configs = admin.describe_configs(&ConfigOwner::Broker(id)).await?;
    let configs = configs.into_iter().filter(|config| !config.is_default);
    let replicas = topics.iter().flat_map(|(name, topic)| {
        let kept = topic.partitions.iter().filter(|(_, known)| known.replicas.contains(&id));
        kept.map(move |(number, known)| (name, number, known.leader == Some(id), known.isr.contains(&id)))
    });
    let mut out = terminal::stdout();
    writeln!(out, "broker {id}")?;
    writeln!(out, "address {}", node.address())?;
    writeln!(out, "rack {}", node.rack.as_deref().unwrap_or("-"))?;
    writeln!(out, "controller {}", if cluster.controller == id { "yes" } else { "no" })?;
    for (name, number, leads, in_sync) in replicas {
        let role = if leads { "leads" } else { "follows" };
        writeln!(out, "{name}-{number}  {role}{}", if in_sync { "" } else { "  out of sync" })?;
    }
    for config in configs {
        writeln!(out, "{}={}", config.name, config.value.unwrap_or_default())?;
    }
    Ok(out.flush()?)
}

type Moves = BTreeMap<TopicPartition, Option<Vec<BrokerId>>>;

async fn drain(options: Drain) -> Result<(), Failure> {
    let admin = Admin::new(options.named.bootstrap.cluster().await?);
    let plan = DrainPlan::new(&admin, BrokerId::new(options.named.broker), options.replicas).await?;
    for (partition, replicas) in &plan.moves {
        let shown: Vec<String> = replicas.iter().flatten().map(ToString::to_string).collect();
        writeln!(terminal::stdout(), "{partition}: -> {}", shown.join(","))?;
    }
    writeln!(terminal::stdout(), "{} partitions get another leader", plan.led.len())?;
    if options.dry_run { Ok(()) } else { plan.run(&admin).await }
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
    pub async fn new(admin: &Admin, id: BrokerId, with_replicas: bool) -> Result<Self, Failure> {
        // Read before the topics, so that a reassignment that completes in between does no harm.
        let moving = admin.reassignments().await?;
        let mut topics = admin.list_topics().await?;
        placement::complete_moves(&mut topics, &moving);
        let nodes = admin.describe_cluster().await?.brokers;
        let others = placement::racks(nodes.iter().filter(|node| node.id != id));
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
    pub async fn run(&self, admin: &Admin) -> Result<(), Failure> {
        if !self.moves.is_empty() {
            check_outcomes(&admin.reassign(&self.moves).await?)?;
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
pub async fn elect(admin: &Admin, partitions: &[TopicPartition], election: Election) -> Result<(), Failure> {
    let mut outcomes = admin.elect_leaders(partitions, election).await?;
    outcomes.retain(|outcome| outcome.code != ErrorCode::ELECTION_NOT_NEEDED);
    check_outcomes(&outcomes)
}

fn partitions(
    topics: &BTreeMap<TopicName, TopicMetadata>,
) -> impl Iterator<Item = (&TopicName, &TopicMetadata, loggos_protocol::ids::PartitionId)> {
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
    use loggos_client::admin::Reassignment;
    use loggos_protocol::ids::PartitionId;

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
