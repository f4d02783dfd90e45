//! `loggos topic reassign`: plans a topic's reassignment with `placement`, and executes it.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use loggos_client::admin::{Admin, ConfigChange, ConfigOwner, Outcome, Reassignment};
use loggos_inspect::Inspector;
use loggos_protocol::ids::{BrokerId, TopicName, TopicPartition};
use loggos_runtime::terminal;
use tokio::time::sleep;

use crate::Failure;
use crate::options::{Bootstrap, topic_name};
use crate::placement::{self, Assignment};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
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

/// A topic's current and target replicas.
pub struct ReassignPlan {
    /// The replica lists that change.
    pub moves: BTreeMap<TopicPartition, Option<Vec<BrokerId>>>,
    current: Assignment,
    target: Assignment,
    moving: BTreeMap<TopicPartition, Reassignment>,
    live: Vec<BrokerId>,
}

impl ReassignPlan {
    /// Plans to spread a topic over `brokers`, or over all if none is named.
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

async fn moves_of(
    admin: &Admin,
    topic: &TopicName,
) -> Result<BTreeMap<TopicPartition, Reassignment>, Failure> {
    Ok(admin.reassignments().await?.into_iter().filter(|(partition, _)| partition.topic == *topic).collect())
}

/// Reassigns the topic, and waits until that has completed.
pub async fn run(options: Options) -> Result<(), Failure> {
    let admin = Admin::new(options.bootstrap.cluster().await?);
    if options.cancel {
        admin.describe_topic(&options.topic).await?;
        return cancel(&admin, &options.topic, moves_of(&admin, &options.topic).await?).await;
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
            check_outcomes(&admin.reassign(&moves).await?)?;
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

/// The reassignments to request; none of them is a cancellation.
fn changes(
    topic: &TopicName,
    current: &Assignment,
    target: &Assignment,
) -> BTreeMap<TopicPartition, Option<Vec<BrokerId>>> {
    let differs = target.iter().filter(|(id, replicas)| current.get(id) != Some(replicas));
    differs
        .map(|(id, replicas)| {
            (TopicPartition { topic: topic.clone(), partition: *id }, Some(replicas.clone()))
        })
        .collect()
}

async fn cancel(
    admin: &Admin,
    topic: &TopicName,
    moving: BTreeMap<TopicPartition, Reassignment>,
) -> Result<(), Failure> {
    if moving.is_empty() {
        return Err(Failure::Usage(format!("nothing of '{topic}' is moving")));
    }
    let moves = moving.into_keys().map(|partition| (partition, None)).collect();
    check_outcomes(&admin.reassign(&moves).await?)
}

/// Fails with the error of the first partition that has one.
pub fn check_outcomes(outcomes: &[Outcome]) -> Result<(), Failure> {
    match outcomes.iter().find(|outcome| !outcome.code.is_none()) {
        None => Ok(()),
        Some(failed) => {
            let why = failed.message.clone().unwrap_or_else(|| format!("{:?}", failed.code));
            Err(Failure::Failed(format!("{}: {why}", failed.partition)))
        }
    }
}

/// Waits until none of `partitions` is being reassigned.
pub(super) async fn wait(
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
    let total = bar.length().unwrap_or(0).max(moves.bytes.unsigned_abs());
    bar.set_length(total);
    bar.set_position(total.saturating_sub(moves.missing_bytes.unsigned_abs()));
    bar.set_message(format!("({} moving)", moves.partitions));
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
