//! `loggos broker maintenance`: moves a broker's leaders away, and back.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use loggos_client::admin::{Admin, Election};
use loggos_client::metadata::PartitionMetadata;
use loggos_inspect::model::health::partitions;
use loggos_inspect::model::humanize::{count, some_of};
use loggos_inspect::reassignment::elect;
use loggos_inspect::{Balancer, warn_of_hidden_topics};
use loggos_planner::BrokerState;
use loggos_planner::messages::Query;
use loggos_protocol::ids::{BrokerId, TopicPartition};
use loggos_runtime::terminal;
use tokio::time::{Instant, sleep};

use super::{Named, end_state};
use crate::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Options of `maintenance`.
#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    named: Named,

    /// End the maintenance, wait until the broker is in sync, and move its leaders back
    #[arg(long)]
    end: bool,

    /// How long to wait for the leaders to move, or for the broker to catch up
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout_seconds: u32,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    let admin = options.named.bootstrap.admin().await?;
    let id = BrokerId::new(options.named.broker);
    let deadline = Instant::now() + Duration::from_secs(options.timeout_seconds.into());

    if options.end { end(&admin, id, deadline).await } else { begin(&admin, id, deadline).await }
}

async fn begin(admin: &Admin, id: BrokerId, deadline: Instant) -> Result<(), Failure> {
    let balancer = Balancer::of_controller(admin.cluster()).await?;
    balancer.set_state(id, BrokerState::Maintenance).await?;

    let leads = loop {
        let known = balancer.require_status(Query::default()).await?.brokers.remove(&id).unwrap_or_default();
        if known.broker.state != BrokerState::Maintenance {
            return Err(Failure::Failed(format!("somebody has ended the maintenance of broker {id}")));
        }
        if known.transferable_leads == 0 {
            break known.leads;
        }
        if Instant::now() >= deadline {
            return Err(Failure::Failed(format!(
                "broker {id} is in maintenance, but still leads {} that others could; see the controller's log",
                count(known.transferable_leads, "partition")
            )));
        }
        sleep(POLL_INTERVAL).await;
    };

    if leads == 0 {
        return Ok(writeln!(terminal::stdout(), "Broker {id} is in maintenance, and leads no partition.")?);
    }

    let stuck = matching(admin, |partition| partition.leader == Some(id)).await?;
    warn_of_hidden_topics(admin.cluster(), Some(id), "their partitions are not named").await;
    let names = if stuck.is_empty() { String::new() } else { format!(": {}", some_of(&stuck)) };

    let mut out = terminal::stdout();
    writeln!(out, "Broker {id} is in maintenance, but still leads {}{names}.", count(leads, "partition"))?;
    writeln!(out, "No other replica in sync can take over, so stopping the broker makes them unavailable.")?;
    Ok(out.flush()?)
}

async fn end(admin: &Admin, id: BrokerId, deadline: Instant) -> Result<(), Failure> {
    end_state(admin.cluster(), id, BrokerState::Maintenance).await?;
    wait_until_in_sync(admin, id, deadline).await?;

    // A preferred election chooses only a replica in sync, and waits until it has every acknowledged record.
    let is_displaced = |partition: &PartitionMetadata| {
        partition.replicas.first() == Some(&id) && partition.leader != Some(id) && partition.isr.contains(&id)
    };
    loop {
        let displaced = matching(admin, is_displaced).await?;
        if displaced.is_empty() {
            break;
        }

        // The broker that holds the election may not have seen the end of the maintenance yet.
        match elect(admin, &displaced, Election::Preferred).await {
            Ok(()) => break,
            Err(failure) if Instant::now() >= deadline => return Err(failure),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }

    let unchecked = "it may not be in sync in those, or have their leaders back";
    warn_of_hidden_topics(admin.cluster(), Some(id), unchecked).await;
    Ok(writeln!(terminal::stdout(), "Broker {id} is active and in sync, and has its leaders back.")?)
}

async fn wait_until_in_sync(admin: &Admin, id: BrokerId, deadline: Instant) -> Result<(), Failure> {
    let is_behind =
        |partition: &PartitionMetadata| partition.replicas.contains(&id) && !partition.isr.contains(&id);
    let mut has_announced = false;
    loop {
        let behind = matching(admin, is_behind).await?;
        let why = if !admin.cluster().known().brokers.contains_key(&id) {
            "is not running".to_owned()
        } else if !behind.is_empty() {
            format!("is not in sync in {}: {}", count(behind.len(), "partition"), some_of(&behind))
        } else {
            return Ok(());
        };

        if Instant::now() >= deadline {
            return Err(Failure::Failed(format!(
                "the maintenance has ended, but broker {id} {why}; repeat this command to move its leaders back"
            )));
        }
        if !has_announced {
            writeln!(terminal::stdout(), "Waiting, because broker {id} {why}.")?;
            has_announced = true;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn matching(
    admin: &Admin,
    is_wanted: impl Fn(&PartitionMetadata) -> bool,
) -> Result<Vec<TopicPartition>, Failure> {
    let metadata = admin.cluster().refresh_all().await?;
    Ok(partitions(&metadata).filter(|(_, partition)| is_wanted(partition)).map(|(id, _)| id).collect())
}
