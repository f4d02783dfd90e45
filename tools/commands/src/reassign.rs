//! `loggos topic reassign`: prints a topic's reassignment, and executes, throttles or cancels it.

use std::io::Write;

use clap::Args;
use loggos_client::admin::{Admin, ConfigChange, ConfigOwner};
use loggos_inspect::placement::Assignment;
use loggos_inspect::reassignment::{Moves, ReassignPlan, moves_of, start, wait};
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_runtime::options::{Bootstrap, topic_name};
use loggos_runtime::terminal;

use crate::Failure;

/// The configs that a throttled reassignment sets, and removes at its end.
const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

/// Options of `reassign`.
#[derive(Args)]
pub struct Options {
    /// The topic
    #[arg(value_name = "NAME", value_parser = topic_name)]
    topic: TopicName,

    /// The target brokers; by default all live ones
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    brokers: Vec<i32>,

    /// The new replication factor; by default the current one
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,

    /// Print what would move, and move nothing
    #[arg(long)]
    dry_run: bool,

    /// Cancel the reassignment in progress, and restore the previous replicas
    #[arg(long, conflicts_with_all = ["brokers", "replication_factor", "throttle"])]
    cancel: bool,

    /// Limit replication to this many bytes per second per broker
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..))]
    throttle: Option<u64>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Reassigns the topic, and waits until that has completed.
pub async fn run(options: Options) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    if options.cancel {
        admin.describe_topic(&options.topic).await?;
        return cancel(&admin, &options.topic).await;
    }
    let plan = ReassignPlan::new(
        &admin,
        &options.topic,
        &options.brokers,
        options.replication_factor.map(usize::from),
    );
    let ReassignPlan { moves, current, target, moving, live } = plan.await?;
    print(&current, &target, moving.len())?;
    if options.dry_run || (moves.is_empty() && moving.is_empty()) {
        return Ok(());
    }
    let throttled = match options.throttle {
        Some(rate) => Some(throttle(&admin, &options.topic, &live, rate).await?),
        None => None,
    };
    let moved = async {
        if !moves.is_empty() {
            start(&admin, &moves).await?;
        }
        // Also wait for the moves that an earlier call began.
        wait(&admin, moves.keys().chain(moving.keys())).await
    };
    let moved = moved.await;
    if let Some(changed) = throttled {
        release(&admin, changed).await?;
    }
    moved
}

async fn cancel(admin: &Admin, topic: &TopicName) -> Result<(), Failure> {
    let moves: Moves = moves_of(admin, topic).await?.into_keys().map(|partition| (partition, None)).collect();
    if moves.is_empty() {
        return Err(Failure::Usage(format!("nothing of '{topic}' is moving")));
    }
    start(admin, &moves).await
}

/// The configs set for a throttled move, to be removed afterwards.
type Set = Vec<(ConfigOwner, [&'static str; 2])>;

async fn throttle(admin: &Admin, topic: &TopicName, brokers: &[BrokerId], rate: u64) -> Result<Set, Failure> {
    let mut set = Set::new();
    let owner = ConfigOwner::Topic(topic.clone());
    admin
        .alter_configs(&owner, &REPLICAS.map(|name| ConfigChange::Set(name.to_owned(), "*".to_owned())))
        .await?;
    set.push((owner, REPLICAS));
    for broker in brokers {
        let owner = ConfigOwner::Broker(*broker);
        let rates = RATES.map(|name| ConfigChange::Set(name.to_owned(), rate.to_string()));
        admin.alter_configs(&owner, &rates).await?;
        set.push((owner, RATES));
    }
    Ok(set)
}

async fn release(admin: &Admin, set: Set) -> Result<(), Failure> {
    for (owner, names) in set {
        admin.alter_configs(&owner, &names.map(|name| ConfigChange::Delete(name.to_owned()))).await?;
    }
    Ok(())
}

/// One line per partition that changes, and one for those that `moving` counts.
fn print(current: &Assignment, target: &Assignment, moving: usize) -> Result<(), Failure> {
    let mut out = terminal::stdout();
    let shown =
        |replicas: &[BrokerId]| replicas.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    for (id, replicas) in target {
        let before = current.get(id).map(Vec::as_slice).unwrap_or_default();
        if before != replicas {
            writeln!(out, "partition {id}: {} -> {}", shown(before), shown(replicas))?;
        }
    }
    if moving > 0 {
        writeln!(out, "{moving} partitions are moving already")?;
    }
    Ok(out.flush()?)
}
