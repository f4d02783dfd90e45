//! `loggos broker`: list, describe, drain.

use std::io::Write;

use clap::{Args, Subcommand};
use loggos_client::admin::ConfigOwner;
use loggos_inspect::Inspector;
use loggos_inspect::model::broker::summaries;
use loggos_inspect::reassignment::DrainPlan;
use loggos_protocol::ids::BrokerId;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use serde_json::json;

use crate::Failure;
use crate::json::{self, Shown};
use crate::table;

/// The subcommands of `loggos broker`.
#[derive(Subcommand)]
pub enum Command {
    /// Print the live brokers, with their numbers of leaders and replicas
    List(Shown<Bootstrap>),
    /// Print a broker's leaders and replicas, and its configurations that differ from the defaults
    Describe(Shown<Named>),
    /// Move leadership, and optionally replicas, off a broker before it is removed
    Drain(Drain),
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

async fn list(Shown { options, json }: Shown<Bootstrap>) -> Result<(), Failure> {
    let cluster = options.cluster().await?;
    if json {
        let brokers = Inspector::collect(&cluster, async |inspector| Ok(inspector.brokers().await)).await?;
        return json::print(&json!(brokers));
    }
    let mut rows = Vec::new();
    for one in summaries(&*cluster.refresh_all().await?) {
        let [leads, keeps, out_of_sync] =
            [one.leads, one.keeps, one.out_of_sync].map(|count| count.to_string());
        let role_label = if one.controller && one.address.is_some() { "controller" } else { "" };
        let (address, rack) =
            (one.address.unwrap_or("not there".to_owned()), one.rack.unwrap_or("-".to_owned()));
        rows.push([one.broker.to_string(), address, rack, leads, keeps, out_of_sync, role_label.to_owned()]);
    }
    table::show(["broker", "address", "rack", "leads", "keeps", "out-of-sync", ""], rows)
}

async fn describe(Shown { options: named, json }: Shown<Named>) -> Result<(), Failure> {
    let admin = named.bootstrap.admin().await?;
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

async fn drain(options: Drain) -> Result<(), Failure> {
    let admin = options.named.bootstrap.admin().await?;
    let plan = DrainPlan::new(&admin, BrokerId::new(options.named.broker), options.replicas).await?;
    for (partition, replicas) in &plan.moves {
        let shown: Vec<String> = replicas.iter().flatten().map(ToString::to_string).collect();
        writeln!(terminal::stdout(), "{partition}: -> {}", shown.join(","))?;
    }
    writeln!(terminal::stdout(), "{} partitions get another leader", plan.led.len())?;
    if options.dry_run { Ok(()) } else { plan.run(&admin).await }
}
