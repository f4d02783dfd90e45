//! `loggos topic reassign`: prints a topic's reassignment, and executes, throttles or cancels it.

use std::io::Write;

use clap::Args;
use loggos_client::Admin;
use loggos_inspect::model::balance::replica_list;
use loggos_inspect::reassignment::{ReassignPlan, cancel};
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_runtime::options::{Bootstrap, topic_name};
use loggos_runtime::{size, terminal};

use crate::{Failure, reassign_log_dirs};

/// Options of `reassign`.
#[derive(Args)]
pub struct Options {
    /// The topic
    #[arg(value_name = "NAME", value_parser = topic_name, required_unless_present = "from_dir")]
    topic: Option<TopicName>,

    /// The target brokers, where the balancer then leaves the topic; by default all live ones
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

    /// Limit replication to this rate per broker, such as 10MB/s, until the topic's last move has ended
    #[arg(long, value_name = "BYTES", value_parser = size::rate)]
    throttle: Option<u64>,

    #[command(flatten)]
    bootstrap: Bootstrap,

    #[command(flatten)]
    log_dirs: reassign_log_dirs::Options,
}

/// Reassigns the topic, and waits until that has completed.
pub async fn run(options: Options) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    if let Some(broker) = options.log_dirs.on_broker {
        let command = reassign_log_dirs::Command {
            options: &options.log_dirs,
            broker: BrokerId::new(broker),
            topic: options.topic.as_ref(),
            cancels: options.cancel,
            is_dry_run: options.dry_run,
        };
        return command.run(&admin).await;
    }

    let topic = options.topic.as_ref().ok_or_else(|| Failure::usage("name a topic"))?;
    if options.cancel {
        admin.describe_topic(topic).await?;
        let moving = if options.dry_run {
            print_cancellations(&admin, topic).await?
        } else {
            cancel(&admin, topic).await?
        };
        return match moving {
            0 => Err(Failure::Usage(format!("nothing of '{topic}' is moving"))),
            _ => Ok(()),
        };
    }

    let factor = options.replication_factor.map(usize::from);
    let plan = ReassignPlan::new(&admin, topic, &options.brokers, factor, options.throttle).await?;
    print(&plan)?;
    if options.dry_run { Ok(()) } else { plan.run(&admin).await }
}

/// Prints the reassignments that `--cancel` would end, and returns how many there are.
async fn print_cancellations(admin: &Admin, topic: &TopicName) -> Result<usize, Failure> {
    let moving = Vec::from_iter(admin.reassignments().await?.into_keys().filter(|id| id.topic == *topic));
    for id in &moving {
        writeln!(terminal::stdout(), "partition {}: its move would be cancelled", id.partition)?;
    }
    Ok(moving.len())
}

/// One line per partition that changes, and one for those that are moving already.
fn print(plan: &ReassignPlan) -> Result<(), Failure> {
    let mut out = terminal::stdout();
    for (id, replicas) in &plan.moves {
        let before = plan.current.get(id).map(Vec::as_slice).unwrap_or_default();
        writeln!(out, "partition {}: {} -> {}", id.partition, replica_list(before), replica_list(replicas))?;
    }
    if !plan.moving.is_empty() {
        writeln!(out, "{} partitions are moving already", plan.moving.len())?;
    }
    if let Some(change) = plan.config_change {
        writeln!(out, "{change}")?;
    }
    Ok(out.flush()?)
}
