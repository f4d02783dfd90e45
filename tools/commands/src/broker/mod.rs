//! `loggos broker`: list, describe, drain, maintenance, retire, drop-strays, log-level.
//!
//! | file | job |
//! |---|---|
//! | `config`, `log_level` | `loggos config describe, set, reset`; log levels |
//! | `survey` | the configs of several brokers, side by side |
//! | `maintenance` | moves a broker's leaders away and back |
//! | `retire` | empties a broker for good |
//! | `drop_strays` | deletes the records that a broker has set aside |
//! | `vote`, `handover` | takes its server out of the ensemble; who votes afterwards (pure) |

pub mod config;
mod drop_strays;
mod handover;
mod log_level;
mod maintenance;
mod retire;
mod survey;
mod vote;

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use loggos_client::Admin;
use loggos_client::Cluster;
use loggos_client::admin::ConfigOwner;
use loggos_inspect::model::balance::replica_list;
use loggos_inspect::model::broker::summaries;
use loggos_inspect::reassignment::DrainPlan;
use loggos_inspect::{Balancer, Inspector, warn_of_hidden_topics};
use loggos_planner::BrokerState;
use loggos_planner::messages::Query;
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::BrokerId;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use serde_json::json;

use crate::Failure;
use crate::json::{self, Shown};
use crate::table;

/// How long `list` waits for the brokers' states, which need a quorum.
const STATES_TIMEOUT: Duration = Duration::from_secs(3);

/// The subcommands of `loggos broker`.
#[derive(Subcommand)]
pub enum Command {
    /// Print the live brokers, with their states and their numbers of leaders and replicas
    List(Shown<Bootstrap>),
    /// Print a broker's leaders and replicas, and its configurations that differ from the defaults
    Describe(Shown<Named>),
    /// Move leadership, and optionally replicas, off a broker at once; nothing moves back until it restarts
    Drain(Drain),
    /// Move a broker's leaders away before you work on its machine, and back with --end
    Maintenance(maintenance::Options),
    /// Empty a broker, hand on its server's vote, and say when the machine may go
    Retire(retire::Options),
    /// Show the records that a broker has set aside, and with --execute delete them for good
    DropStrays(drop_strays::Options),
    /// Print the brokers' log levels, or change them until their next start
    #[command(after_help = log_level::EXAMPLES)]
    LogLevel(Shown<log_level::Options>),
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
        Command::Maintenance(options) => maintenance::run(options).await,
        Command::Retire(options) => retire::run(options).await,
        Command::DropStrays(options) => drop_strays::run(options).await,
        Command::LogLevel(options) => log_level::run(options).await,
    }
}

async fn list(Shown { options, json }: Shown<Bootstrap>) -> Result<(), Failure> {
    let cluster = options.cluster().await?;
    warn_of_hidden_topics(&cluster, None, "their replicas are not counted").await;
    if json {
        let brokers = Inspector::collect(&cluster, async |inspector| Ok(inspector.brokers().await)).await?;
        return json::print(&json!(brokers));
    }

    let metadata = cluster.refresh_all().await?;
    let mut status = None;
    if !Admin::new(cluster.clone()).cluster_operations().await.lacks(Operation::Describe) {
        let balancer = Balancer::any(&cluster).with_timeout(STATES_TIMEOUT);
        status = balancer.status(Query::default()).await.ok().flatten();
    }
    let states = status.unwrap_or_default().brokers;

    let mut rows = Vec::new();
    for one in summaries(&metadata) {
        let state = states.get(&one.broker).map_or("-".to_owned(), |known| known.broker.state.to_string());
        let [leads, keeps, out_of_sync] =
            [one.leads, one.keeps, one.out_of_sync].map(|count| count.to_string());
        let role_label = if one.controller && one.address.is_some() { "controller" } else { "" };
        let address = one.address.unwrap_or("not there".to_owned());
        let rack = one.rack.unwrap_or("-".to_owned());
        rows.push([
            one.broker.to_string(),
            address,
            rack,
            leads,
            keeps,
            out_of_sync,
            state,
            role_label.to_owned(),
        ]);
    }
    table::show(["broker", "address", "rack", "leads", "keeps", "out-of-sync", "state", ""], rows)
}

async fn describe(Shown { options: named, json }: Shown<Named>) -> Result<(), Failure> {
    let admin = named.bootstrap.admin().await?;
    let id = BrokerId::new(named.broker);
    let cluster = admin.describe_cluster().await?;
    let Some(node) = cluster.brokers.iter().find(|node| node.id == id) else {
        return Err(Failure::Failed(format!("broker {id} is not there")));
    };

    warn_of_hidden_topics(admin.cluster(), Some(id), "their replicas are not listed").await;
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

async fn drain(options: Drain) -> Result<(), Failure> {
    let admin = options.named.bootstrap.admin().await?;
    let id = BrokerId::new(options.named.broker);
    let mut plan = DrainPlan::new(&admin, id, options.replicas).await?;
    if !options.dry_run {
        // Until the broker is marked, the balancer may begin to move more to it.
        plan.mark_drained(&admin).await?;
        plan = DrainPlan::new(&admin, id, options.replicas).await?;
    }

    for (partition, replicas) in &plan.moves {
        writeln!(terminal::stdout(), "{partition}: -> {}", replica_list(replicas))?;
    }
    writeln!(terminal::stdout(), "{} partitions get another leader", plan.led.len())?;
    if options.dry_run { Ok(()) } else { plan.run(&admin).await }
}

/// Makes a broker active if it is in `state`, and refuses to end another state. An active broker is no error,
/// so that an interrupted command can be repeated.
async fn end_state(cluster: &Cluster, id: BrokerId, state: BrokerState) -> Result<(), Failure> {
    let balancer = Balancer::of_controller(cluster).await?;
    let status = balancer.require_status(Query::default()).await?;
    let current = status.brokers.get(&id).map(|known| known.broker.state).unwrap_or_default();

    let other = match current {
        _ if current == state => None,
        BrokerState::Active => None,
        BrokerState::Maintenance => Some(format!("in maintenance; `loggos broker maintenance {id} --end`")),
        BrokerState::Retiring => Some(format!("retiring; `loggos broker retire {id} --cancel`")),
        BrokerState::Drained => Some("drained; its next restart".to_owned()),
    };
    if let Some(other) = other {
        return Err(Failure::Failed(format!("broker {id} is {other} ends that")));
    }
    Ok(balancer.set_state(id, BrokerState::Active).await?)
}
