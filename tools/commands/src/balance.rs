//! `loggos balance`: the balancer's plan, its status and its mode, and balancing once.

use std::io::Write;

use clap::{Args, Subcommand, ValueEnum};
use loggos_client::Cluster;
use loggos_inspect::model::balance::{change, explanations, findings, mode_name, time_left};
use loggos_inspect::model::hosts::Hosts;
use loggos_inspect::model::humanize::{self, count};
use loggos_inspect::{Balancer, wire_text};
use loggos_planner::messages::{Query, Status, WholePlan};
use loggos_planner::{Cause, Load, Obstacle};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::IncrementalAlterConfigsRequest;
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use serde_json::json;

use crate::follower::Follower;
use crate::json::{self, Shown};
use crate::{Failure, table};

pub const EXAMPLES: &str = "Examples:
  loggos balance               the plan, with each broker's load before and after
  loggos balance --execute     runs it now, whatever the mode
  loggos balance status        what moves and why, or why nothing can
  loggos balance mode repair   from now on, the controller only repairs";

const MODE_CONFIG: &str = "loggos.balance.mode";
/// Kafka's resource type of broker configs. An empty name stands for the whole cluster.
const BROKER_RESOURCE: i8 = 4;

/// Options of `loggos balance`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Options {
    #[command(subcommand)]
    command: Option<Command>,

    /// Run the plan now, whatever the mode, and wait until it has completed
    #[arg(long)]
    execute: bool,

    /// Only show the plan, which is the default
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,

    /// Print JSON, for scripts; with --execute, the plan and the status afterwards
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

#[derive(Subcommand)]
enum Command {
    /// Print each move's reason, progress and time left, or why nothing can move
    Status(Shown<Bootstrap>),
    /// Set loggos.balance.mode for the whole cluster
    Mode {
        /// What the controller moves by itself
        #[arg(value_enum)]
        mode: Mode,

        #[command(flatten)]
        bootstrap: Bootstrap,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Mode {
    /// Only grow topics and empty retiring brokers
    Off,
    /// Also restore lost replicas and relieve full disks
    Repair,
    /// Also spread over racks, and even out replicas, bytes and leaders
    Balance,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    match &options.command {
        Some(Command::Status(Shown { options, json })) => show_status(&options.cluster().await?, *json).await,
        Some(Command::Mode { mode, bootstrap }) => set_mode(&bootstrap.cluster().await?, *mode).await,
        None => plan(&options).await,
    }
}

async fn plan(options: &Options) -> Result<(), Failure> {
    let cluster = options.bootstrap.cluster().await?;
    let balancer = Balancer::of_controller(&cluster).await?;
    let before = balancer.require_status(Query::WITH_PLAN).await?;
    let plan = before.plan.clone().unwrap_or_default();

    if !options.json {
        print_plan(&before, &plan)?;
    }
    if !options.execute {
        return if options.json { json::print(&json!(before)) } else { print_hints(&before, &plan) };
    }

    balancer.balance_once().await?;
    let follower = Follower::new(&cluster, balancer, plan.bytes);
    follower.until(|status| Ok(!status.is_requested)).await?;

    // Only a plan shows what is left, because the mode may hide it from a plain status.
    let mut after = Balancer::of_controller(&cluster).await?.require_status(Query::WITH_PLAN).await?;
    let left = after.plan.replace(plan).unwrap_or_default();
    let mut problems = blocking(&left.obstacles);
    if left.move_count > 0 {
        problems.push(format!("The plan still has {}; repeat this command.", count(left.move_count, "move")));
    }

    if options.json {
        json::print(&json!(after))?;
    }
    if !problems.is_empty() {
        return Err(Failure::Listed("not everything could move:".to_owned(), problems));
    }
    if !options.json {
        writeln!(terminal::stdout(), "done")?;
    }
    Ok(())
}

/// The obstacles that make a run fail. A user has pinned partitions on purpose.
fn blocking(obstacles: &[Obstacle]) -> Vec<String> {
    obstacles.iter().filter(|obstacle| obstacle.cause != Cause::Pinned).map(ToString::to_string).collect()
}

fn print_plan(status: &Status, plan: &WholePlan) -> Result<(), Failure> {
    if plan.move_count > 0 {
        let rows = plan.moves.iter().map(|planned| {
            [planned.partition.to_string(), change(planned), size(planned.bytes), planned.reason.to_string()]
        });
        table::show(["partition", "replicas", "copies", "reason"], rows)?;
        print_rest(plan.move_count, plan.moves.len())?;
        writeln!(terminal::stdout())?;
    }

    let mut rows = Vec::new();
    for (id, known) in &status.brokers {
        let before = known.load;
        let after = plan.load_after.get(id).copied().unwrap_or_default();
        let transition = |text: fn(Load) -> String| {
            if text(before) == text(after) {
                text(before)
            } else {
                format!("{} -> {}", text(before), text(after))
            }
        };
        rows.push([
            id.to_string(),
            transition(|load| load.replicas.to_string()),
            transition(|load| load.leaders.to_string()),
            transition(|load| size(load.bytes)),
        ]);
    }
    table::show(["broker", "replicas", "leaders", "size"], rows)?;

    let mut out = terminal::stdout();
    writeln!(out)?;
    if status.moving_count > 0 {
        writeln!(out, "{} in progress already.", count(status.moving_count, "move"))?;
    }
    match plan.move_count {
        0 => writeln!(out, "No move is planned.")?,
        moves => writeln!(out, "{}, with {} to copy.", count(moves, "move"), size(plan.bytes))?,
    }
    Ok(out.flush()?)
}

/// What keeps a plan from being complete, and how to run it.
fn print_hints(status: &Status, plan: &WholePlan) -> Result<(), Failure> {
    let mut out = terminal::stdout();
    for obstacle in &plan.obstacles {
        writeln!(out, "{obstacle}")?;
    }
    if plan.move_count > 0 {
        writeln!(
            out,
            "The mode is {}. `loggos balance --execute` runs this plan now.",
            mode_name(status.mode)
        )?;
    }
    Ok(out.flush()?)
}

async fn show_status(cluster: &Cluster, json: bool) -> Result<(), Failure> {
    let status = Balancer::of_controller(cluster).await?.require_status(Query::default()).await?;
    if json {
        return json::print(&json!(status));
    }

    let mut out = terminal::stdout();
    let requested = if status.is_requested { ", and `loggos balance --execute` is running" } else { "" };
    writeln!(out, "The mode is {}{requested}.", mode_name(status.mode))?;

    if status.moving_count == 0 {
        writeln!(out, "Nothing is moving.")?;
    } else {
        writeln!(
            out,
            "{} in progress, with {} left to copy.",
            count(status.moving_count, "move"),
            size(status.missing_bytes)
        )?;
        let rows = status.moving.iter().map(|progress| {
            let moving = &progress.reassignment;
            let copied = format!("{} of {}", size(progress.copied_bytes), size(moving.bytes));
            let left = time_left(progress).unwrap_or_else(|| "-".to_owned());
            [moving.partition.to_string(), change(moving), copied, left, moving.reason.to_string()]
        });
        table::show(["partition", "replicas", "copied", "time left", "reason"], rows)?;
        print_rest(status.moving_count, status.moving.len())?;
    }

    if status.due_count > 0 {
        writeln!(out, "The next round begins {}.", count(status.due_count, "move"))?;
    }
    if status.pinned_count > 0 {
        writeln!(out, "Pinned, and moved only for repair: {}.", count(status.pinned_count, "partition"))?;
    }
    for sentence in explanations(&status) {
        writeln!(out, "{sentence}")?;
    }
    for finding in findings(&status, &Hosts::default()) {
        writeln!(out, "{}", finding.message)?;
    }
    Ok(out.flush()?)
}

fn print_rest(total: usize, listed: usize) -> Result<(), Failure> {
    if total > listed {
        writeln!(terminal::stdout(), "and {} more", total - listed)?;
    }
    Ok(())
}

fn size(bytes: u64) -> String {
    humanize::bytes(bytes as f64)
}

async fn set_mode(cluster: &Cluster, mode: Mode) -> Result<(), Failure> {
    // Apache Kafka would store the unknown config, and ignore it.
    let status = Balancer::any(cluster).require_status(Query::default()).await?;

    // A run of `--execute` ignores the mode, and outlives its command.
    if status.is_requested && !matches!(mode, Mode::Balance) {
        Balancer::any(cluster).end_balance_once().await?;
    }

    let value = match mode {
        Mode::Off => "off",
        Mode::Repair => "repair",
        Mode::Balance => "balance",
    };
    let config =
        AlterableConfig::default().with_name(wire_text(MODE_CONFIG)).with_value(Some(wire_text(value)));
    let resource =
        AlterConfigsResource::default().with_resource_type(BROKER_RESOURCE).with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response = cluster.any().await?.call(&request, cluster.config().request_timeout).await?;

    for result in &response.responses {
        let code = ErrorCode::new(result.error_code);
        if !code.is_none() {
            let why = loggos_client::error::explain(code, result.error_message.as_deref());
            return Err(Failure::Failed(format!("setting {MODE_CONFIG}: {why}")));
        }
    }
    Ok(writeln!(terminal::stdout(), "{MODE_CONFIG}={value}")?)
}
