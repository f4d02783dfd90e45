//! `loggos restore`: fills an empty cluster from a snapshot (docs/decisions/0051).
//!
//! | file | job |
//! |---|---|
//! | `mod` | the sequence, and the choice of the snapshot |
//! | `target` | the new cluster, and whether it can take a restore |
//! | `plan` | what a snapshot becomes there (pure) |
//! | `shares` | the same for the states of share groups (pure) |
//! | `tails` | turns tails into parts |
//! | `retrying` | repeats failed requests to the store |
//! | `writer` | writes the plan to the registry |

mod error;
mod plan;
mod retrying;
mod shares;
mod tails;
mod target;
mod writer;

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use loggos_inspect::model::humanize;
use loggos_protocol::ids::Timestamp;
use loggos_protocol::registry::access;
use loggos_protocol::registry::record::Record;
use loggos_registry::{RegistryError, clock};
use loggos_runtime::exit::Failure;
use loggos_runtime::options::{self, Bootstrap};
use loggos_runtime::{instant, terminal};
use loggos_tier::catalog::{self, Catalog};
use loggos_tier::snapshot::{self, Header, Summary};
use loggos_tier::store::blocking;
use loggos_tier::{History, ownership, store};
use loggos_trust::ClusterSecret;
use serde::{Deserialize, Serialize};

use error::RestoreError;
use plan::{Brokers, Plan};
use retrying::Retrying;
use target::Target;

/// The node of the [`Progress`].
const PROGRESS: &str = "/tier/restore";

const STEPS: &str = "\
Steps:
  1. Start the new cluster on empty data directories, with the same --tier URL. If the old one was secured, add
     --secure --secret FILE with a copy of its secret. Keep clients away.
  2. loggos restore URL --dry-run --data-dir DIR    shows what comes back, and checks the latest records
  3. loggos restore URL --data-dir DIR              takes the store from the old cluster, for good

After a failure, repeat the command.";

/// Options of `loggos restore`.
#[derive(Args)]
#[command(after_help = STEPS)]
pub struct Options {
    /// The old cluster's --tier
    #[arg(value_name = "URL")]
    url: String,

    /// Take the last snapshot up to this time, such as 2h or 2024-01-31 12:00, even if it is inexact
    /// [default: the newest exact one]
    #[arg(long, value_name = "TIME", value_parser = options::time)]
    at: Option<Timestamp>,

    /// Check the snapshot and the cluster, and change nothing
    #[arg(long)]
    dry_run: bool,

    /// How long to wait until all partitions are served; compacted topics are downloaded first
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = instant::duration)]
    wait: Duration,

    #[command(flatten)]
    bootstrap: Bootstrap,

    /// The new cluster's ensemble [default: that of the data directory, or the one that the brokers name]
    #[arg(long, env = "LOGGOS_COORDINATOR", value_name = "HOST:PORT,…[/CHROOT]")]
    coordinator: Option<String>,

    /// TLS and login for an external ZooKeeper
    #[arg(long, env = "LOGGOS_COORDINATOR_CONFIG", value_name = "FILE")]
    coordinator_config: Option<PathBuf>,
}

/// Written before anything else in the registry, so that a repeated command continues with the same snapshot.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Progress {
    snapshot: u64,
}

impl Record for Progress {
    const WHAT: &'static str = "the progress of a restore";
}

struct Restore {
    options: Options,
    target: Target,
    history: Arc<History>,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    let store = Retrying(store::open(&options.url).map_err(Failure::usage)?);
    let history = Arc::new(History::new(Arc::new(store)));
    let target = Target::connect(&options).await?;
    Ok(Restore { options, target, history }.run().await?)
}

/// A closed stdout must not end a restore.
fn say(line: &str) {
    let _ = writeln!(terminal::stdout(), "{line}");
}

impl Restore {
    async fn run(&self) -> Result<(), RestoreError> {
        let Self { options, target, history } = self;
        let (registry, store) = (&target.registry, Arc::clone(history.store()));
        let newest = blocking(move || snapshot::newest_header(&*store)).await?;
        let newest = newest.ok_or_else(|| RestoreError::NoSnapshot(store::redacted(&options.url)))?;
        let brokers = target.brokers(&options.url).await?;
        let begun = self.progress().await?;
        let (catalog, _) = catalog::read(registry).await?;
        let owns_store = catalog.newest.number > 0 && !catalog.is_restoring;
        match begun {
            None if owns_store => return Err(RestoreError::OwnsStore),
            Some(_) if newest.cluster_id != target.cluster_id => {
                return Err(RestoreError::TakenOver(newest.cluster_id));
            }
            Some(_) if owns_store && options.at.is_some() => return Err(RestoreError::OwnsStore),
            Some(number) if owns_store => {
                say(&format!("The cluster was restored from snapshot {number} already."))
            }
            _ => self.restore(&newest, &brokers, begun).await?,
        }
        if options.dry_run {
            say("Nothing was changed.");
        } else {
            target.await_leaders(options.wait).await?;
            if let Some(greatest) = target.skip_schema_ids().await? {
                say(&format!(
                    "Schema ids up to {greatest} are skipped, since the old cluster may have given them."
                ));
            }
            say("All partitions are served, and the cluster owns the store.");
        }
        Ok(())
    }

    /// The snapshot of an earlier attempt.
    async fn progress(&self) -> Result<Option<u64>, RegistryError> {
        let node = self.target.registry.session().get_latest(PROGRESS).await?;
        Ok(node.map(|node| Progress::from_bytes(&node.data)).transpose()?.map(|progress| progress.snapshot))
    }

    async fn restore(
        &self,
        newest: &Header,
        brokers: &Brokers,
        begun: Option<u64>,
    ) -> Result<(), RestoreError> {
        let Self { options, target, history } = self;
        let mut chosen = self.choose(&newest.kept, begun)?;
        let mut plan = self.plan((chosen, &newest.kept), brokers, begun).await?;
        let mut claim = None;
        if !options.dry_run {
            let (store, cluster_id) = (Arc::clone(history.store()), target.cluster_id.clone());
            let stamp = (rand::random(), clock::now());
            let claimed = blocking(move || ownership::claim_for_restore(&*store, &cluster_id, stamp)).await?;
            // An old cluster that still ran may have taken and dropped snapshots meanwhile.
            let latest = self.choose(&claimed.kept, begun)?;
            if latest != chosen {
                (chosen, plan) = (latest, self.plan((latest, &claimed.kept), brokers, begun).await?);
            }
            claim = Some(claimed);
        }
        say(&format!("Snapshot {} of {}", chosen.number, date(chosen.time)));
        say(&plan.summary());
        if let Some(last) = claim.as_ref().unwrap_or(newest).kept.last().filter(|last| **last != chosen)
            && options.at.is_none()
            && !last.is_exact
        {
            say(&format!("The snapshot of {} is newer but inexact; `--at now` takes it", date(last.time)));
        }
        plan.notes.iter().for_each(|note| say(note));
        let generation = claim.as_ref().map(|claim| claim.generation);
        let (heads, ends) = tails::convert(history, &plan, generation).await?;
        let (offsets, lowered) = plan.offsets(&ends);
        lowered.iter().for_each(|note| say(note));
        let Some(claim) = claim else { return Ok(()) };
        target.check_empty(&plan, begun.is_some()).await?;
        let progress = [(PROGRESS.to_owned(), Progress { snapshot: chosen.number }.to_bytes())];
        writer::write_nodes(&target.registry, progress.into(), |_, _, found| found.to_vec()).await?;
        if let Some(other) = self.progress().await?.filter(|other| *other != chosen.number) {
            return Err(RestoreError::OtherSnapshot(other));
        }
        self.hand_over(&claim, true).await?;
        writer::write(&target.registry, &plan, (heads, offsets), claim.generation).await?;
        let store = Arc::clone(history.store());
        match blocking(move || snapshot::newest_header(&*store)).await? {
            Some(newest) if newest.cluster_id != target.cluster_id => {
                Err(RestoreError::TakenOver(newest.cluster_id))
            }
            _ => Ok(self.hand_over(&claim, false).await?),
        }
    }

    fn choose(&self, kept: &[Summary], begun: Option<u64>) -> Result<Summary, RestoreError> {
        let oldest =
            kept.first().ok_or_else(|| RestoreError::NoSnapshot(store::redacted(&self.options.url)))?;
        let chosen = match (self.options.at, begun) {
            (Some(at), _) => kept.iter().rfind(|one| one.time <= at),
            (None, Some(number)) => kept.iter().find(|one| one.number == number),
            (None, None) => kept.iter().rfind(|one| one.is_exact).or(kept.last()),
        };
        match begun {
            Some(number) if chosen.is_none_or(|one| one.number != number) => {
                Err(RestoreError::OtherSnapshot(number))
            }
            _ => chosen.copied().ok_or_else(|| RestoreError::TooEarly(date(oldest.time))),
        }
    }

    /// Loads a snapshot, and checks that the cluster may take it.
    async fn plan(
        &self,
        (chosen, kept): (Summary, &[Summary]),
        brokers: &Brokers,
        begun: Option<u64>,
    ) -> Result<Plan, RestoreError> {
        let (target, store) = (&self.target, Arc::clone(self.history.store()));
        let secret = target.secret.clone();
        let loaded = blocking(move || {
            Ok((
                snapshot::load(&*store, chosen.number)?,
                snapshot::load_nodes(&*store, chosen.number, secret.as_ref())?,
            ))
        });
        let secret_ids = target.secret.as_ref().map(ClusterSecret::ids);
        let (snapshot, nodes) = loaded.await.map_err(|error| RestoreError::of_snapshot(error, secret_ids))?;
        // Only a secured cluster seals its snapshots.
        if !target.is_secured && kept.iter().any(|one| one.is_sealed && one.number >= chosen.number) {
            return Err(RestoreError::WouldBeOpen);
        }
        let mut plan = Plan::new(snapshot, &nodes, brokers, target.secret.as_ref())?;
        if !target.is_secured && nodes.keys().any(|path| access::pattern_at(path).is_some()) {
            plan.notes.push("This cluster enforces the ACLs only with --secure or an authorizer".to_owned());
        } else if target.is_secured && !chosen.is_sealed {
            plan.notes.push("The snapshot isn't sealed, so review its users and ACLs".to_owned());
        }
        target.check_empty(&plan, begun.is_some()).await?;
        Ok(plan)
    }

    /// Makes the cluster the store's owner. While `is_restoring`, it neither takes snapshots nor deletes
    /// objects.
    async fn hand_over(&self, claim: &Header, is_restoring: bool) -> Result<(), RegistryError> {
        let registry = &self.target.registry;
        writer::retry(async || {
            let (found, version) = catalog::read(registry).await?;
            if found.is_restoring || found.newest.number < claim.number {
                catalog::write(registry, &Catalog { is_restoring, ..Catalog::of(claim.clone()) }, version)
                    .await?;
            }
            Ok(())
        })
        .await
    }
}

fn date(time: Timestamp) -> String {
    humanize::time(time, "%F %T UTC")
}
