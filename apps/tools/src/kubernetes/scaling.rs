//! Drains the brokers that a lower number of pods removes. A broker's id is its pod's ordinal, so those that
//! are down are known too.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use clap::Args;
use loggos_client::Admin;
use loggos_client::metadata::TopicMetadata;
use loggos_inspect::placement::complete_moves;
use loggos_inspect::reassignment::DrainPlan;
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use tokio::time::{Instant, sleep, timeout};

/// Greater ids are assigned by the registry.
const ORDINAL_MAX: i32 = 1000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A cluster and its desired size.
#[derive(Args)]
pub struct Target {
    /// The desired number of pods
    #[arg(long, value_name = "N")]
    replicas: u16,

    /// How long to wait for the brokers, and for their replicas to move
    #[arg(long, value_name = "SECONDS", default_value_t = 240)]
    timeout_seconds: u32,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Options of `loggos kubernetes drain`.
#[derive(Args)]
pub struct Drain {
    #[command(flatten)]
    target: Target,

    /// The desired number of voters
    #[arg(long, value_name = "N")]
    voters: u16,

    /// The number of pods so far; unless that is more, a cluster that is down is no failure
    #[arg(long, env = "CURRENT_REPLICAS", value_name = "N", default_value_t = 0)]
    current_replicas: u16,

    /// The number of voters so far, which can't change
    #[arg(long, env = "CURRENT_VOTERS", value_name = "N")]
    current_voters: Option<u16>,
}

impl Drain {
    pub async fn run(&self) -> Result<(), Failure> {
        if let Some(current) = self.current_voters.filter(|current| *current != self.voters) {
            return Err(Failure::Usage(format!("the cluster has {current} voters, which can't change")));
        }
        match self.target.connect().await {
            Ok((admin, _)) => self.target.drain(&admin).await,
            // This upgrade may be the repair.
            Err(_) if self.current_replicas <= self.target.replicas => {
                Ok(writeln!(terminal::stdout(), "the cluster can't be reached, but no broker is removed")?)
            }
            Err(error) => Err(error),
        }
    }
}

impl Target {
    /// Waits until the desired brokers run and the others are gone. Then it drains again, since a topic may
    /// have been created after the first drain.
    pub async fn settle(&self) -> Result<Admin, Failure> {
        let deadline = Instant::now() + self.timeout();
        loop {
            let failure = match self.connect().await {
                Ok((admin, live))
                    if live.len() >= usize::from(self.replicas)
                        && !live.iter().any(|id| self.removes(*id)) =>
                {
                    return self.drain(&admin).await.map(|()| admin);
                }
                Ok((_, live)) => Failure::Failed(format!(
                    "{} brokers are live, and not the first {} pods",
                    live.len(),
                    self.replicas
                )),
                Err(usage @ Failure::Usage(_)) => return Err(usage),
                Err(failure) => failure,
            };
            if Instant::now() >= deadline {
                return Err(failure);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds.into())
    }

    fn removes(&self, id: BrokerId) -> bool {
        (i32::from(self.replicas)..=ORDINAL_MAX).contains(&id.raw())
    }

    /// Also returns the live brokers.
    async fn connect(&self) -> Result<(Admin, Vec<BrokerId>), Failure> {
        let admin = Admin::new(self.bootstrap.cluster().await?);
        let live = live_brokers(&admin).await?;
        Ok((admin, live))
    }

    async fn drain(&self, admin: &Admin) -> Result<(), Failure> {
        let rounds = async {
            while self.drain_once(admin).await? {
                // A broker's metadata may lag behind a completed move.
                sleep(POLL_INTERVAL).await;
            }
            Ok::<(), Failure>(())
        };
        let unfinished = "replicas are still moving, and go on doing so: repeat the upgrade later";
        timeout(self.timeout(), rounds).await.map_err(|_| Failure::Usage(unfinished.to_owned()))?
    }

    /// Returns whether a removed broker had a replica.
    async fn drain_once(&self, admin: &Admin) -> Result<bool, Failure> {
        let mut topics = admin.list_topics().await?;
        let replicas =
            topics.values().flat_map(|topic| topic.partitions.values()).flat_map(|one| &one.replicas);
        let holders: BTreeSet<BrokerId> = replicas.copied().filter(|id| self.removes(*id)).collect();
        if holders.is_empty() {
            return Ok(false);
        }
        let (leaving, staying): (Vec<_>, Vec<_>) =
            live_brokers(admin).await?.into_iter().partition(|id| self.removes(*id));
        complete_moves(&mut topics, &admin.reassignments().await?);
        self.check(&topics, staying.len())?;
        for id in holders {
            let plan = DrainPlan::avoiding(admin, id, true, &leaving).await?;
            writeln!(terminal::stdout(), "moving {} replicas off broker {id}", plan.moves.len())?;
            plan.run(admin).await?;
        }
        Ok(true)
    }

    /// Refuses a drain that can't complete, before anything has moved.
    fn check(&self, topics: &BTreeMap<TopicName, TopicMetadata>, staying: usize) -> Result<(), Failure> {
        for (name, topic) in topics {
            for (number, partition) in &topic.partitions {
                let Some(id) = partition.replicas.iter().find(|id| self.removes(**id)) else { continue };
                let factor = partition.replicas.len();
                if factor > staying {
                    return Err(Failure::Usage(format!(
                        "{name}-{number} has {factor} replicas, but only {staying} live brokers would remain"
                    )));
                }
                if partition.leader.is_none() {
                    return Err(Failure::Failed(format!(
                        "{name}-{number} has no leader, so it can't move: run the pod of broker {id} first"
                    )));
                }
            }
        }
        Ok(())
    }
}

async fn live_brokers(admin: &Admin) -> Result<Vec<BrokerId>, Failure> {
    Ok(admin.cluster().refresh_all().await?.brokers.keys().copied().collect())
}
