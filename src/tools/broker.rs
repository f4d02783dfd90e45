//! `loggos broker`: list, describe, drain.

use std::collections::BTreeMap;
use std::io::{self, Write};

use clap::{Args, Subcommand};
use loggos_client::admin::{Admin, ConfigOwner, Election};
use loggos_client::metadata::TopicMetadata;
use loggos_protocol::ids::{BrokerId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use serde_json::{Value, json};

use super::Failure;
use super::json::{self, Shown};
use super::options::Bootstrap;
use super::placement::{self, Racks};
use super::reassign::{refuse_failures, wait};
use super::table;

/// The subcommands of `loggos broker`.
#[derive(Subcommand)]
pub enum Command {
    /// Print the live brokers, with their numbers of leaders and replicas
    List(Shown<List>),
    /// Print a broker's leaders and replicas, and its configurations that differ from the defaults
    Describe(Shown<Named>),
    /// Move leadership, and replicas on request, off a broker before it is removed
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

/// Runs the command.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::List(options) => list(options).await,
        Command::Describe(named) => describe(named).await,
        Command::Drain(options) => drain(options).await,
    }
}

/// A broker's share of all topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Share {
    leads: usize,
    keeps: usize,
    out_of_sync: usize,
}

fn shares(topics: &BTreeMap<TopicName, TopicMetadata>) -> BTreeMap<BrokerId, Share> {
    let mut shares: BTreeMap<BrokerId, Share> = BTreeMap::new();
    for partition in topics.values().flat_map(|topic| topic.partitions.values()) {
        for broker in &partition.replicas {
            let share = shares.entry(*broker).or_default();
            share.keeps += 1;
            share.out_of_sync += usize::from(!partition.isr.contains(broker));
            share.leads += usize::from(partition.leader == Some(*broker));
        }
    }
    shares
}

async fn list(Shown { options, json }: Shown<List>) -> Result<(), Failure> {
    let admin = Admin::new(options.bootstrap.cluster().await?);
    let cluster = admin.describe_cluster().await?;
    let shares = shares(&admin.list_topics().await?);
    let dead = shares.iter().filter(|(id, _)| cluster.brokers.iter().all(|node| node.id != **id));
    if json {
        let live = cluster.brokers.iter().map(|node| (node.id, Some(node)));
        let brokers = live.chain(dead.map(|(id, _)| (*id, None))).map(|(id, node)| {
            let share = shares.get(&id).copied().unwrap_or_default();
            json!({
                "broker": id, "address": node.map(|node| node.address()), "rack": node.map(|node| &node.rack),
                "leads": share.leads, "keeps": share.keeps, "out_of_sync": share.out_of_sync,
                "controller": id == cluster.controller,
            })
        });
        return json::print(&brokers.collect());
    }
    let mut rows =
        vec![["broker", "address", "rack", "leads", "keeps", "out-of-sync", ""].map(str::to_owned)];
    let row = |id: BrokerId, address: String, rack: &str, share: Share, mark: &str| {
        let counts = [share.leads, share.keeps, share.out_of_sync].map(|count| count.to_string());
        let [leads, keeps, out_of_sync] = counts;
        [id.to_string(), address, rack.to_owned(), leads, keeps, out_of_sync, mark.to_owned()]
    };
    for node in &cluster.brokers {
        let share = shares.get(&node.id).copied().unwrap_or_default();
        let mark = if node.id == cluster.controller { "controller" } else { "" };
        rows.push(row(node.id, node.address(), node.rack.as_deref().unwrap_or("-"), share, mark));
    }
    rows.extend(dead.map(|(id, share)| row(*id, "not there".to_owned(), "-", *share, "")));
    let mut out = io::stdout().lock();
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
    let topics = admin.list_topics().await?;
    let configs = admin.describe_configs(&ConfigOwner::Broker(id)).await?;
    let configs = configs.into_iter().filter(|config| !config.is_default);
    let replicas = topics.iter().flat_map(|(name, topic)| {
        let kept = topic.partitions.iter().filter(|(_, known)| known.replicas.contains(&id));
        kept.map(move |(number, known)| (name, number, known.leader == Some(id), known.isr.contains(&id)))
    });
    if json {
        let replicas = replicas.map(|(name, number, leads, in_sync)| {
            json!({ "topic": name, "partition": number, "leads": leads, "in_sync": in_sync })
        });
        return json::print(&json!({
            "broker": id, "address": node.address(), "rack": node.rack, "controller": cluster.controller == id,
            "replicas": Value::from_iter(replicas),
            "configs": Value::from_iter(configs.map(|config| (config.name, config.value))),
        }));
    }
    let mut out = io::stdout().lock();
    writeln!(out, "broker {id}\naddress {}", node.address())?;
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
    let id = BrokerId::new(options.named.broker);
    // Before the topics: a move that ends in between then does no harm.
    let moving = admin.reassignments().await?;
    let mut topics = admin.list_topics().await?;
    placement::complete_moves(&mut topics, &moving);
    let nodes = admin.describe_cluster().await?.brokers;
    let others = placement::racks(nodes.iter().filter(|node| node.id != id));
    let moves = if options.replicas { moves_away(&topics, id, &others) } else { demotions(&topics, id) };
    let moves = moves.map_err(Failure::Refused)?;
    let led: Vec<TopicPartition> = partitions(&topics)
        .filter(|(_, topic, number)| {
            let partition = &topic.partitions[number];
            partition.leader == Some(id) && partition.isr.iter().any(|other| *other != id)
        })
        .map(|(name, _, number)| TopicPartition { topic: name.clone(), partition: number })
        .collect();
    {
        let mut out = io::stdout().lock();
        for (partition, replicas) in &moves {
            let shown: Vec<String> = replicas.iter().flatten().map(ToString::to_string).collect();
            writeln!(out, "{partition}: -> {}", shown.join(","))?;
        }
        writeln!(out, "{} partitions get another leader", led.len())?;
        out.flush()?;
    }
    if options.dry_run {
        return Ok(());
    }
    if !moves.is_empty() {
        refuse_failures(&admin.reassign(&moves).await?)?;
    }
    // Earlier moves away may be unfinished, and a replica that is still catching up can't take the lead.
    let pending = moving.iter().filter(|(partition, reassignment)| {
        led.contains(partition) || (options.replicas && reassignment.removing.contains(&id))
    });
    wait(&admin, moves.keys().chain(pending.map(|(partition, _)| partition))).await?;
    // A move away has its leader elected in the end; the others are asked for.
    if !options.replicas && !led.is_empty() {
        let outcomes = admin.elect_leaders(&led, Election::Preferred).await?;
        let failed: Vec<_> =
            outcomes.into_iter().filter(|outcome| outcome.code != ErrorCode::ELECTION_NOT_NEEDED).collect();
        refuse_failures(&failed)?;
    }
    Ok(())
}

fn partitions(
    topics: &BTreeMap<TopicName, TopicMetadata>,
) -> impl Iterator<Item = (&TopicName, &TopicMetadata, loggos_protocol::ids::PartitionId)> {
    topics.iter().flat_map(|(name, topic)| topic.partitions.keys().map(move |number| (name, topic, *number)))
}

/// Puts `broker` behind a replica in sync, where it is the preferred one.
fn demotions(topics: &BTreeMap<TopicName, TopicMetadata>, broker: BrokerId) -> Result<Moves, String> {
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
    Ok(moves)
}

/// Gives each of `broker`'s replicas to one of `others`.
fn moves_away(
    topics: &BTreeMap<TopicName, TopicMetadata>,
    broker: BrokerId,
    others: &Racks,
) -> Result<Moves, String> {
    let shares = shares(topics);
    let mut kept: BTreeMap<BrokerId, usize> =
        others.keys().map(|other| (*other, shares.get(other).map_or(0, |share| share.keeps))).collect();
    let mut moves = Moves::new();
    for (name, topic, number) in partitions(topics) {
        let mut replicas = topic.partitions[&number].replicas.clone();
        let Some(place) = replicas.iter().position(|replica| *replica == broker) else { continue };
        replicas.remove(place);
        let heir = placement::choose(&replicas, &kept, others)
            .ok_or_else(|| format!("{name}-{number}: no live broker is left for another replica"))?;
        *kept.entry(heir).or_default() += 1;
        replicas.insert(place, heir);
        moves.insert(TopicPartition { topic: name.clone(), partition: number }, Some(replicas));
    }
    Ok(moves)
}

#[cfg(test)]
mod tests {
    use loggos_client::admin::Reassignment;
    use loggos_protocol::ids::PartitionId;

    use super::*;
    use crate::tools::placement::tests::{ids, node, topic};

    fn heirs(moves: &Moves) -> Vec<Vec<BrokerId>> {
        moves.values().flatten().cloned().collect()
    }

    #[test]
    fn what_a_drained_broker_kept_goes_to_a_rack_that_has_none_of_it() {
        let topics = BTreeMap::from([(TopicName::new("t"), topic(&[&[1, 3], &[3, 1], &[4, 2], &[4, 3]]))]);
        let nodes = [node(2, Some("a")), node(3, Some("b")), node(4, Some("b")), node(5, Some("b"))];
        let moves = moves_away(&topics, BrokerId::new(1), &placement::racks(&nodes)).expect("room");
        // Broker 5 keeps nothing, but stands beside broker 3.
        assert_eq!(heirs(&moves), [ids(&[2, 3]), ids(&[3, 2])]);
        let moves = moves_away(&topics, BrokerId::new(1), &placement::racks(&nodes[1..])).expect("room");
        assert_eq!(heirs(&moves), [ids(&[5, 3]), ids(&[3, 5])], "one rack is better than one copy");
        assert!(moves_away(&topics, BrokerId::new(1), &placement::racks(&nodes[1..2])).is_err());
    }

    #[test]
    fn a_drain_that_is_asked_for_again_adds_no_replica() {
        let nodes = [node(2, None), node(3, None), node(4, None)];
        let mut topics = BTreeMap::from([(TopicName::new("t"), topic(&[&[3, 2, 1]]))]);
        let moving = Reassignment { replicas: ids(&[3, 2, 1]), adding: ids(&[3]), removing: ids(&[1]) };
        let partition = TopicPartition { topic: TopicName::new("t"), partition: PartitionId::new(0) };
        placement::complete_moves(&mut topics, &BTreeMap::from([(partition, moving)]));
        assert_eq!(moves_away(&topics, BrokerId::new(1), &placement::racks(&nodes)), Ok(Moves::new()));
        let demoted = demotions(&topics, BrokerId::new(3)).expect("others are in sync");
        assert_eq!(heirs(&demoted), [ids(&[2, 3])]);
    }
}
