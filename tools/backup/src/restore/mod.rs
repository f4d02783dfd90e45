//! `loggos restore`: fills an empty cluster from a snapshot (decision 0051).
//!
//! One cluster owns a store, and numbers its snapshots consecutively. A restore fences it with a *claim*: an
//! empty snapshot that takes its next number for good, and begins a new *generation* of objects. The
//! *catalog* is the registry's copy of the newest header, by which the new cluster knows that it owns the
//! store. Each step keeps what it finds, so a failed restore can be repeated.
//!
//! | file | job |
//! |---|---|
//! | `mod` | the sequence |
//! | `target` | the new cluster, and whether it can take a restore |
//! | `plan` | what a snapshot becomes there (pure) |
//! | `heads` | checks the objects, and turns tails into parts |
//! | `writer` | writes the plan to the registry |

mod heads;
mod plan;

pub mod error;
pub mod target;
pub mod writer;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use loggos_inspect::model::humanize;
use loggos_protocol::acl::{ResourcePattern, ResourceType};
use loggos_protocol::ids::{Timestamp, TopicName};
use loggos_protocol::registry::access;
use loggos_protocol::registry::record::Record;
use loggos_protocol::tiering::enable_command;
use loggos_registry::{RegistryError, clock};
use loggos_runtime::exit::Failure;
use loggos_runtime::typed_time::TypedTime;
use loggos_runtime::{instant, terminal};
use loggos_tier::catalog::{self, Catalog};
use loggos_tier::choice::{self, Choice, ChoiceError, Missing, Wanted};
use loggos_tier::liveness::{self, Probe};
use loggos_tier::snapshot::{self, Header, Summary};
use loggos_tier::store::{Retrying, blocking};
use loggos_tier::{History, ownership, store};
use loggos_trust::ClusterSecret;
use serde::{Deserialize, Serialize};

use error::{RestoreError, some_of};
use heads::Heads;
use plan::{Brokers, Ends, Plan};
use target::{Target, TargetOptions};

/// The node of the [`Progress`].
const PROGRESS: &str = "/tier/restore";
const STORED_MISSING_MAX: usize = 1000;
/// How often a drill or a dry run moves on to a later snapshot of a running owner.
const CATCH_UPS_MAX: usize = 2;

const STEPS: &str = "\
Steps:
  1. Start the new cluster on empty data directories, with the same --tier URL. If the old one was
     secured, add --secure --secret FILE with a copy of its secret. Keep clients away.
  2. loggos restore URL --dry-run --data-dir DIR    shows what comes back, and what is missing
  3. loggos restore URL --data-dir DIR              takes the store from the old cluster

For a drill, add --read-only. After a failure, repeat the command. If records are missing, it restores the rest, lists
them and exits with 1.";

/// Options of `loggos restore`.
#[derive(Args)]
#[command(after_help = STEPS)]
pub struct Options {
    /// The old cluster's --tier
    #[arg(value_name = "URL")]
    url: String,

    /// Take the last snapshot up to this time, such as 2h or 2024-01-31 12:00, even if it is inexact
    /// [default: the newest in which all transactions are whole]
    #[arg(long, value_name = "TIME")]
    at: Option<TypedTime>,

    /// Check the snapshot and the cluster, and change nothing
    #[arg(long)]
    dry_run: bool,

    /// Take the store even if its owner still runs, and don't wait to find out
    #[arg(long, conflicts_with = "read_only")]
    force: bool,

    /// Look the history up in a listing instead of reading it, which misses corrupt parts
    #[arg(long)]
    quick: bool,

    #[command(flatten)]
    scope: Scope,

    /// How long to wait until all partitions are served; compacted topics are downloaded first
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = instant::duration)]
    wait: Duration,

    #[command(flatten)]
    cluster: TargetOptions,
}

/// The options that a repeated command must keep.
#[derive(Args, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Scope {
    /// A drill: neither this command nor the cluster ever writes to the store
    #[arg(long)]
    read_only: bool,

    /// Restore only these topics; a name may end with *
    #[arg(long, short, value_name = "TOPIC,…", value_delimiter = ',')]
    topic: Vec<String>,

    /// Leave these topics out; a name may end with *
    #[arg(long, value_name = "TOPIC,…", value_delimiter = ',')]
    skip_topic: Vec<String>,
}

impl Scope {
    fn selects(&self, topic: &TopicName) -> bool {
        let is_in = |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern, topic));
        // The chosen topics may need their schemas.
        (self.topic.is_empty() || is_in(&self.topic) || topic.as_str() == loggos_schema_registry::TOPIC)
            && !is_in(&self.skip_topic)
    }
}

fn matches(pattern: &str, topic: &TopicName) -> bool {
    ResourcePattern::parse(ResourceType::Topic, pattern).matches(topic.as_str())
}

/// Written before anything else in the registry, so that a repeated command continues with the same snapshot.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Progress {
    snapshot: u64,
    scope: Scope,
    /// The first of what is missing, so that a repeated command fails too.
    missing: Vec<String>,
}

impl Record for Progress {
    const WHAT: &'static str = "the progress of a restore";
}

struct Restore {
    options: Options,
    /// The value of `--at`.
    at: Option<Timestamp>,
    target: Target,
    history: Arc<History>,
}

/// A restore whose objects are not checked yet.
struct Planned {
    chosen: Summary,
    plan: Plan,
    missing: Vec<Missing>,
}

/// A restore that has changed nothing yet.
struct Prepared {
    chosen: Summary,
    plan: Plan,
    heads: Heads,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    let at = options.at.map(|at| at.accept("--at")).transpose()?;
    let store = Retrying::new(store::open(&options.url).map_err(Failure::usage)?);
    let history = Arc::new(History::new(Arc::new(store)));
    let target = Target::connect(&options.cluster).await?;
    let verdict =
        if options.dry_run { "a restore would lack records" } else { "the restored cluster lacks records" };
    let missing = Restore { options, at, target, history }.run().await?;
    if missing.is_empty() { Ok(()) } else { Err(Failure::Listed(verdict.to_owned(), missing)) }
}

/// A failed write to stdout must not end a restore.
fn say(line: &str) {
    let _ = writeln!(terminal::stdout(), "{line}");
}

/// Only the operator can tell a silent owner from a stopped one. A script goes ahead.
fn confirm_takeover() -> bool {
    if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return true;
    }

    say("Has that cluster stopped? Type yes to take its store:");
    let mut line = String::new();
    io::stdin().read_line(&mut line).is_ok() && line.trim() == "yes"
}

impl Restore {
    /// Returns what is missing.
    async fn run(&self) -> Result<Vec<String>, RestoreError> {
        let Self { options, target, .. } = self;
        let newest = self.newest().await?;
        let is_read_only = options.scope.read_only;
        let brokers = target.brokers(&options.url).await?;
        let begun = self.progress().await?;
        let (catalog, _) = catalog::read(&target.registry).await?;

        // A new cluster has an empty catalog. A restore's last write clears `is_restoring`, and a cluster
        // that takes its own snapshots never sets it.
        let is_done = (catalog.newest.number > 0 || catalog.is_read_only) && !catalog.is_restoring;
        let (ends, missing) = match begun {
            None if is_done => return Err(RestoreError::OwnsStore),
            Some(begun) if begun.scope != options.scope => return Err(RestoreError::OtherOptions),
            Some(_) if !is_read_only && newest.cluster_id != target.cluster_id => {
                return Err(RestoreError::TakenOver(newest.cluster_id));
            }
            Some(_) if is_done && self.at.is_some() => return Err(RestoreError::OwnsStore),
            Some(begun) if is_done => {
                say(&format!("The cluster was restored from snapshot {} already.", begun.snapshot));
                (Ends::new(), begun.missing)
            }
            begun => self.restore(&newest, &brokers, begun).await?,
        };
        if options.dry_run {
            say("Nothing was changed.");
            return Ok(missing);
        }

        let served = target.await_leaders(&ends, options.wait).await;
        if served.is_err()
            && is_read_only
            && let Some(begun) = self.progress().await?
        {
            self.check_is_kept(begun.snapshot).await?;
        }
        served?;

        if let Some(greatest) = target.skip_schema_ids().await? {
            say(&format!(
                "Schema ids up to {greatest} are skipped, since the old cluster may have given them."
            ));
        }

        let relation = if is_read_only { "never writes to" } else { "owns" };
        say(&format!("All partitions are served, and the cluster {relation} the store."));
        Ok(missing)
    }

    async fn on_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn store::Store) -> T + Send + 'static,
    ) -> T {
        let store = Arc::clone(self.history.store());
        blocking(move || work(&*store)).await
    }

    async fn newest(&self) -> Result<Header, RestoreError> {
        let newest = self.on_store(snapshot::newest_header).await?.filter(|header| !header.kept.is_empty());
        newest.ok_or_else(|| RestoreError::NoSnapshot(store::redacted(&self.options.url)))
    }

    /// The progress that an earlier or a concurrent attempt has stored.
    async fn progress(&self) -> Result<Option<Progress>, RegistryError> {
        let node = self.target.registry.session().get_latest(PROGRESS).await?;
        Ok(node.map(|node| Progress::from_bytes(&node.data)).transpose()?)
    }

    async fn restore(
        &self,
        newest: &Header,
        brokers: &Brokers,
        earlier: Option<Progress>,
    ) -> Result<(Ends, Vec<String>), RestoreError> {
        let Self { options, target, .. } = self;
        let begun = earlier.as_ref().map(|earlier| earlier.snapshot);
        let mut missing = earlier.map(|earlier| earlier.missing).unwrap_or_default();
        missing.extend(self.unreadable_after(newest).await?.map(|one| one.to_string()));

        // Check the snapshot and its objects before the store is taken from its owner.
        let has_claimed =
            newest.cluster_id == target.cluster_id && newest.claims.last() == Some(&newest.number);
        let mut generation = newest.generation.saturating_add(u32::from(!has_claimed));
        let planned = self.plan(&newest.kept, brokers, begun).await?;
        let probe = match self.writes() && !has_claimed && !options.force {
            true => Some(self.probe_owner(newest).await?),
            false => None,
        };
        let mut prepared = self.prepare(planned, generation).await?;
        if let Some(probe) = probe {
            // The owner may have returned while the history was read.
            self.check_is_silent(newest, probe, Duration::ZERO).await?;
        } else if !self.writes() && begun.is_none() {
            prepared = self.catch_up(prepared, newest.number, brokers, generation).await?;
        }

        let mut catalog = Catalog { is_read_only: true, ..Catalog::default() };
        target.check_empty(&prepared.plan, begun.is_some()).await?;
        if self.writes() {
            let id = target.cluster_id.clone();
            let token = rand::random();
            let now = clock::now();
            let claim =
                self.on_store(move |store| ownership::claim_for_restore(store, &id, token, now)).await?;
            // An old cluster that still ran may have taken and dropped snapshots meanwhile.
            if claim.number != newest.number + u64::from(!has_claimed) {
                generation = claim.generation;
                prepared = self.prepare(self.plan(&claim.kept, brokers, begun).await?, generation).await?;
            }
            catalog = Catalog::of(claim);
        }

        let Prepared { chosen, plan, heads } = prepared;
        say(&format!("Snapshot {} of {}", chosen.number, date(chosen.time)));
        say(&plan.summary());
        let (offsets, lowered) = plan.offsets(&heads.ends);
        let excess = target.offsets_warning(plan.offset_usage()).await;
        for note in plan.notes.iter().chain(&lowered).chain(&excess) {
            say(note);
        }
        if options.quick {
            say("The history was not read; `loggos tier verify` finds corrupt parts");
        }
        if options.dry_run && !options.scope.read_only && !has_claimed {
            let owner = &newest.cluster_id;
            let age = humanize::elapsed(newest.time, clock::now());
            say(&format!("Cluster {owner} wrote its last snapshot {age} ago, and would lose the store"));
        }

        missing.extend(plan.untiered.iter().map(|topic| {
            format!("{topic}, all records: it wasn't tiered; `{}` tiers it", enable_command(topic))
        }));
        missing.extend(heads.missing.iter().map(ToString::to_string));
        let mut seen = BTreeSet::new();
        missing.retain(|one| seen.insert(one.clone()));

        if !options.dry_run {
            let stored = missing.iter().take(STORED_MISSING_MAX).cloned().collect();
            self.begin(Progress { snapshot: chosen.number, scope: options.scope.clone(), missing: stored })
                .await?;
            // Until the second hand-over the cluster deletes no object, as its registry lacks some heads.
            self.hand_over(&catalog, true).await?;
            writer::write(&target.registry, &plan, heads.nodes, offsets, generation).await?;
            let owner = self.newest().await?.cluster_id;
            if self.writes() && owner != target.cluster_id {
                return Err(RestoreError::TakenOver(owner));
            }
            self.hand_over(&catalog, false).await?;
        }
        Ok((heads.ends, missing))
    }

    /// Whether this restore writes to the store.
    const fn writes(&self) -> bool {
        !self.options.dry_run && !self.options.scope.read_only
    }

    /// A snapshot that would have been taken, had it not been lost.
    async fn unreadable_after(&self, newest: &Header) -> Result<Option<Missing>, RestoreError> {
        let highest = self.on_store(snapshot::highest_number).await?;
        let is_wanted = self.at.is_none_or(|at| at > newest.time);
        let Some(number) = highest.filter(|number| is_wanted && *number > newest.number) else {
            return Ok(None);
        };
        let header = self.on_store(move |store| snapshot::load_header(store, number)).await;
        Ok(header.err().map(|error| Missing::Snapshot(error.to_string())))
    }

    async fn probe_owner(&self, newest: &Header) -> Result<Probe, RestoreError> {
        let owner = &newest.cluster_id;
        let timeout = liveness::timeout(newest, clock::now());
        say(&format!("Waiting {} s to see whether cluster {owner} still runs", timeout.as_secs()));
        let probe = self.on_store(Probe::send).await?;
        self.check_is_silent(newest, probe.clone(), timeout).await?;

        let age = humanize::elapsed(newest.time, clock::now());
        let also_silent = if newest.owner.is_some() {
            "a cluster that can't reach the store"
        } else {
            "an idle cluster of release 0.2.0"
        };
        say(&format!("Its last snapshot is {age} old. It doesn't respond, but neither does {also_silent}"));
        if blocking(confirm_takeover).await { Ok(probe) } else { Err(RestoreError::Unconfirmed) }
    }

    async fn check_is_silent(
        &self,
        newest: &Header,
        probe: Probe,
        timeout: Duration,
    ) -> Result<(), RestoreError> {
        let is_alive = self.on_store(move |store| probe.is_alive(store, timeout)).await?;
        if is_alive { Err(RestoreError::OwnerRuns(newest.cluster_id.clone())) } else { Ok(()) }
    }

    /// A running owner drops a snapshot within minutes, so this chooses again. It reads only the new parts.
    async fn catch_up(
        &self,
        mut prepared: Prepared,
        mut number: u64,
        brokers: &Brokers,
        generation: u32,
    ) -> Result<Prepared, RestoreError> {
        for _ in 0..CATCH_UPS_MAX {
            let newest = self.newest().await?;
            if newest.number == number {
                return Ok(prepared);
            }
            number = newest.number;
            prepared = self.prepare(self.plan(&newest.kept, brokers, None).await?, generation).await?;
        }

        if !prepared.heads.missing.is_empty() {
            self.check_is_kept(prepared.chosen.number).await?;
        }
        Ok(prepared)
    }

    async fn check_is_kept(&self, number: u64) -> Result<(), RestoreError> {
        let is_kept = self.newest().await?.kept.iter().any(|one| one.number == number);
        if is_kept { Ok(()) } else { Err(RestoreError::Dropped(number)) }
    }

    /// The old owner neither reads nor collects the parts of a later `generation`.
    async fn prepare(&self, planned: Planned, generation: u32) -> Result<Prepared, RestoreError> {
        let Planned { chosen, plan, missing } = planned;
        let mut heads =
            heads::convert(&self.history, &plan, generation, !self.writes(), !self.options.quick).await?;
        heads.missing.extend(missing);
        Ok(Prepared { chosen, plan, heads })
    }

    /// Fixes the snapshot, unless a concurrent command has fixed another.
    async fn begin(&self, progress: Progress) -> Result<(), RestoreError> {
        let nodes = [(PROGRESS.to_owned(), progress.to_bytes())].into();
        writer::write_nodes(&self.target.registry, nodes, |_, _, found| found.to_vec()).await?;
        match self.progress().await? {
            Some(other) if other.snapshot != progress.snapshot => {
                Err(RestoreError::OtherSnapshot(other.snapshot))
            }
            Some(other) if other.scope != progress.scope => Err(RestoreError::OtherOptions),
            _ => Ok(()),
        }
    }

    async fn choose(&self, kept: &[Summary], begun: Option<u64>) -> Result<Choice, RestoreError> {
        let Self { options, target, .. } = self;
        let wanted = self.at.map(Wanted::UpTo).or(begun.map(Wanted::Number)).unwrap_or(Wanted::Consistent);
        let all = kept.to_vec();
        let scope = options.scope.clone();
        let secret = target.secret.clone();
        let chosen = self.on_store(move |store| {
            choice::choose(store, &all, wanted, &|topic| scope.selects(topic), secret.as_ref())
        });

        match (chosen.await, begun) {
            (Ok(choice), Some(number)) if choice.summary.number != number => {
                Err(RestoreError::OtherSnapshot(number))
            }
            (Ok(choice), _) => Ok(choice),
            (Err(ChoiceError::NoSnapshot), Some(number)) => Err(RestoreError::OtherSnapshot(number)),
            (Err(ChoiceError::NoSnapshot), None) => {
                Err(RestoreError::TooEarly(some_of(kept.first().map(|oldest| date(oldest.time)))))
            }
            (Err(ChoiceError::Setback { consistent, reason }), _) => {
                Err(RestoreError::Setback { consistent, date: date(consistent), reason })
            }
            (Err(ChoiceError::Snapshot(error)), _) => {
                Err(RestoreError::of_snapshot(error, target.secret.as_ref().map(ClusterSecret::ids)))
            }
        }
    }

    /// Chooses a snapshot, and checks that the cluster may take it.
    async fn plan(
        &self,
        kept: &[Summary],
        brokers: &Brokers,
        begun: Option<u64>,
    ) -> Result<Planned, RestoreError> {
        let Self { options, target, .. } = self;
        let Choice { summary: chosen, snapshot, nodes, skipped, missing, paused } =
            self.choose(kept, begun).await?;
        let is_unknown = |pattern: &&String| !snapshot.topics.keys().any(|topic| matches(pattern, topic));
        if let Some(pattern) = options.scope.topic.iter().find(is_unknown) {
            return Err(RestoreError::NoTopic(pattern.clone()));
        }

        let claim = snapshot.header.claims.last().copied().unwrap_or_default();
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

        let defaults = futures::future::try_join_all(brokers.keys().map(|id| target.defaults(*id))).await?;
        plan.keep_retention(&defaults, chosen.time);
        plan.note("These topics are skipped, and expire with the old snapshots", skipped);
        plan.notes.extend(paused.iter().map(|one| format!("Never uploaded: {one}")));
        let inherited = kept.iter().rfind(|one| one.number < claim);
        plan.note(
            "The last snapshot of the owner before is still kept",
            inherited.map(|one| format!("{}, --at @{}", date(one.time), one.time)),
        );

        target.check_empty(&plan, begun.is_some()).await?;
        Ok(Planned { chosen, plan, missing })
    }

    /// Gives the cluster its catalog. While `is_restoring`, it neither takes snapshots nor deletes objects.
    async fn hand_over(&self, new: &Catalog, is_restoring: bool) -> Result<(), RegistryError> {
        let registry = &self.target.registry;
        writer::retry(async || {
            let (found, version) = catalog::read(registry).await?;

            // A concurrent command may have finished, and the cluster taken snapshots since. Its catalog must
            // not be set back.
            if found.is_restoring
                || found.newest.number < new.newest.number
                || (new.is_read_only && !found.is_read_only)
            {
                catalog::write(registry, &Catalog { is_restoring, ..new.clone() }, version).await?;
            }
            Ok(())
        })
        .await
    }
}

fn date(time: Timestamp) -> String {
    humanize::time(time, "%F %T UTC")
}
