//! Drains the brokers that a lower number of pods removes. A broker's id is its pod's ordinal, so those that
//! are down are known too.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use loggos_client::Admin;
use loggos_inspect::Layout;
use loggos_inspect::reassignment::{DrainPlan, require_visible_replicas};
use loggos_protocol::ids::BrokerId;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use tokio::time::{Instant, sleep, timeout};

use super::secure_check;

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

    /// Succeed although the cluster can't be reached, if no pod is removed and voters and security stay
    #[arg(long)]
    may_be_down: bool,

    /// The desired cluster requires logins
    #[arg(long)]
    secure: bool,

    /// Whether it has required them so far
    #[arg(long, env = "CURRENT_SECURE", value_name = "BOOL")]
    current_secure: Option<bool>,

    /// The number of pods so far
    #[arg(long, env = "CURRENT_REPLICAS", value_name = "N", default_value_t = 0)]
    current_replicas: u16,

    /// The number of voters so far, which can only grow
    #[arg(long, env = "CURRENT_VOTERS", value_name = "N")]
    current_voters: Option<u16>,
}

impl Drain {
    pub async fn run(&self) -> Result<(), Failure> {
        self.check_voters()?;

        let connected = self.target.connect().await;
        // A lone server secures itself when it restarts with the flag.
        if self.secure && self.target.replicas > 1 {
            match &connected {
                Ok((admin, _)) => secure_check::check(admin.cluster()).await?,
                Err(_) => secure_check::check_as_stranger(&self.target.bootstrap).await?,
            }
        }

        match connected {
            Ok((admin, _)) => self.target.drain(&admin).await,
            // This upgrade may be the repair.
            Err(Failure::Failed(why)) if self.may_be_down && self.is_harmless() => {
                Ok(writeln!(terminal::stdout(), "going on, since no broker is removed: {why}")?)
            }
            Err(error) => Err(error),
        }
    }

    /// New voters join the running ensemble by themselves. A pod that merely stopped its coordinator would
    /// still count as a voter, and so could cost the quorum.
    fn check_voters(&self) -> Result<(), Failure> {
        if let Some(current) = self.current_voters
            && current > self.voters
        {
            return Err(Failure::Usage(format!("the cluster has {current} voters, which can only grow")));
        }
        if self.target.replicas < self.voters {
            return Err(Failure::Usage("--replicas can't be below --voters".to_owned()));
        }
        Ok(())
    }

    /// Whether the change is safe for a cluster that is down. New voters are not: they would wait for the
    /// ensemble, and the rolling update would never reach the pods that need the repair.
    fn is_harmless(&self) -> bool {
        self.current_replicas <= self.target.replicas
            && self.current_voters.is_none_or(|current| current == self.voters)
            && self.current_secure.is_none_or(|current| current == self.secure)
    }
}

/// The live brokers.
struct Live {
    leaving: Vec<BrokerId>,
    staying: Vec<BrokerId>,
}

impl Target {
    /// Waits until a broker responds.
    pub async fn reach(&self) -> Result<Admin, Failure> {
        self.wait_for(&|live| !live.staying.is_empty()).await
    }

    /// Waits until the desired brokers run and the others are gone. Then it drains again, since a topic may
    /// have been created after the first drain.
    pub async fn settle(&self) -> Result<Admin, Failure> {
        let replicas = usize::from(self.replicas);
        let admin = self.wait_for(&|live| live.staying.len() >= replicas && live.leaving.is_empty()).await?;
        self.drain(&admin).await?;
        Ok(admin)
    }

    async fn wait_for(&self, condition: &dyn Fn(&Live) -> bool) -> Result<Admin, Failure> {
        let deadline = Instant::now() + self.timeout();
        loop {
            let why = match self.connect().await {
                Ok((admin, live)) if condition(&live) => return Ok(admin),
                Ok((_, Live { leaving, staying })) => {
                    format!(
                        "{} of {} brokers are live, and {} more",
                        staying.len(),
                        self.replicas,
                        leaving.len()
                    )
                }
                Err(Failure::Failed(why)) => why,
                Err(failure) => return Err(failure),
            };
            if Instant::now() >= deadline {
                // After this exit code the Job doesn't try again.
                return Err(Failure::Usage(why));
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

    async fn connect(&self) -> Result<(Admin, Live), Failure> {
        let admin = self.bootstrap.admin().await?;
        let live = self.live(&admin).await?;
        Ok((admin, live))
    }

    async fn live(&self, admin: &Admin) -> Result<Live, Failure> {
        let metadata = admin.cluster().refresh_all().await?;
        // A broker outside the StatefulSet may have a low id too.
        let is_pod = |id: &BrokerId| metadata.brokers[id].host.contains(&format!("-{id}."));
        let (leaving, staying) =
            metadata.brokers.keys().copied().partition(|id| self.removes(*id) && is_pod(id));
        Ok(Live { leaving, staying })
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
        let Live { leaving, staying } = self.live(admin).await?;
        let layout = Layout::read(admin).await?;
        let mut known = Vec::from_iter(layout.cluster.brokers.keys().copied());
        known.retain(|id| self.removes(*id) && !staying.contains(id));
        require_visible_replicas(admin, &known).await?;

        let replicas = layout.partitions().flat_map(|(_, partition)| partition.replicas.iter().copied());
        let holders: BTreeSet<BrokerId> =
            replicas.filter(|id| self.removes(*id) && !staying.contains(id)).collect();
        Self::check(&layout, &holders, staying.len())?;

        // An empty broker that leaves is marked too, or the balancer would fill it.
        let removed: BTreeSet<BrokerId> = holders.iter().copied().chain(leaving).collect();
        if removed.is_empty() {
            return Ok(false);
        }
        let plan = DrainPlan::emptying(&layout, &Vec::from_iter(removed))?;
        plan.mark_drained(admin).await?;

        for id in &holders {
            let held = layout.partitions().filter(|(_, partition)| partition.target().contains(id)).count();
            writeln!(terminal::stdout(), "moving {held} replicas off broker {id}")?;
        }
        plan.run(admin).await?;
        Ok(!holders.is_empty())
    }

    /// Refuses a drain that can't complete, before anything has changed.
    fn check(layout: &Layout, holders: &BTreeSet<BrokerId>, staying: usize) -> Result<(), Failure> {
        for (name, partition) in layout.partitions() {
            let replicas = partition.target();
            let Some(id) = replicas.iter().find(|id| holders.contains(*id)) else { continue };

            let factor = replicas.len();
            if factor > staying {
                return Err(Failure::Usage(format!(
                    "{name} has {factor} replicas, but only {staying} live brokers would remain"
                )));
            }
            if partition.leader.is_none() {
                return Err(Failure::Failed(format!(
                    "{name} has no leader, so it can't move: run the pod of broker {id} first"
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        drain: Drain,
    }

    fn drain(options: &str) -> Drain {
        CommandLine::parse_from(["drain"].into_iter().chain(options.split(' '))).drain
    }

    #[test]
    fn voters_can_only_grow_and_only_while_the_cluster_runs() {
        let unchanged = drain("--replicas=3 --voters=3 --current-voters=3");
        assert!(unchanged.check_voters().is_ok());
        assert!(unchanged.is_harmless());

        let growing = drain("--replicas=3 --voters=3 --current-voters=1");
        assert!(growing.check_voters().is_ok());
        assert!(!growing.is_harmless());

        assert!(drain("--replicas=3 --voters=1 --current-voters=3").check_voters().is_err());
        assert!(drain("--replicas=2 --voters=3 --current-voters=1").check_voters().is_err());
    }
}
