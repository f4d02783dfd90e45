//! `loggos migrate`: moves from a running cluster to Loggos, and back. The mirror copies the records.
//!
//! | file | what it does |
//! |---|---|
//! | `model` (pure) | a cluster's topics and groups at one moment, and each topic's phase |
//! | `checks`, `samples` (pure) | what must hold before a topic is opened |
//! | `access` (pure) | the changes of ACLs and quotas |
//! | `finding`, `error` | what a step reports; why it ends |
//! | `side`, `groups` | batched requests to one cluster |
//! | `share_groups` | the queues that `promote` must not leave behind |
//! | `state` | what is stored in the new cluster: promotions, and the lease of `reverse` |
//! | `access_log`, `offsets` | the record of copied ACLs and quotas; group offsets at a cutover |
//! | `migration` | both clusters, and what the steps share |
//! | `plan`, `start`, `cutover`, `failover`, `reverse` | the steps; `plan` also has `status` |
//! | `output` | progress and findings on stdout |

mod access;
mod access_log;
mod checks;
mod cutover;
mod error;
mod failover;
mod finding;
mod groups;
mod migration;
mod model;
mod offsets;
mod output;
mod plan;
mod reverse;
mod samples;
mod share_groups;
mod side;
mod start;
mod state;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use loggos_runtime::exit::{self, Failure};
use loggos_runtime::telemetry;

use self::cutover::CutoverOptions;
use self::error::MigrateError;
use self::migration::{Migration, MigrationOptions};

/// A step of `loggos migrate`.
#[derive(Subcommand, Debug)]
#[command(after_help = EXAMPLES)]
pub enum Step {
    /// Show what would be copied, and all that can't come along; writes nothing
    Plan(Options),
    /// Copy topics, group offsets, ACLs and quotas, and follow changes until all topics are promoted
    Start {
        #[command(flatten)]
        options: Options,
        /// Copy what is there now, then exit
        #[arg(long)]
        once: bool,
        /// Only show what would be copied, as `plan` does
        #[arg(long)]
        dry_run: bool,
    },
    /// Show each topic's phase and lag; writes nothing
    Status(Options),
    /// Once the old cluster is quiet: catch up, verify, and open the topics in the new one
    Promote {
        #[command(flatten)]
        options: Options,
        #[command(flatten)]
        cutover: CutoverOptions,
    },
    /// If the old cluster is lost: show what the copies lack, and with --yes open them
    Failover {
        #[command(flatten)]
        options: Options,
        /// Accept the loss of all that was not copied
        #[arg(long)]
        yes: bool,
        /// Only show what the copies lack, and exit with 0
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
    },
    /// Go back: copy what was written since the promotion to the old cluster, verify, and close the topics in
    /// the new one
    Reverse {
        #[command(flatten)]
        options: Options,
        #[command(flatten)]
        cutover: CutoverOptions,
        /// Only keep the old cluster up to date, until stopped
        #[arg(long)]
        follow: bool,
    },
}

const EXAMPLES: &str = "Every step takes the same --from and --to, also reverse:
  loggos migrate plan    --from kafka:9092 --to loggos:9092
  loggos migrate start   --from kafka:9092 --to loggos:9092     leave it running
  loggos migrate status  --from kafka:9092 --to loggos:9092
  loggos migrate promote --from kafka:9092 --to loggos:9092     after stopping the applications
  loggos migrate reverse --from kafka:9092 --to loggos:9092     the way back";

/// The options of every step.
#[derive(Args, Debug)]
pub struct Options {
    #[command(flatten)]
    migration: MigrationOptions,

    /// The log level or filter on stderr
    #[arg(long, env = "LOGGOS_LOG", value_name = "FILTER", default_value = "warn")]
    log: String,
}

pub fn run(step: &Step) -> ExitCode {
    let (Step::Plan(options)
    | Step::Status(options)
    | Step::Start { options, .. }
    | Step::Promote { options, .. }
    | Step::Failover { options, .. }
    | Step::Reverse { options, .. }) = step;
    if let Err(error) = telemetry::start_for_server(&options.log) {
        return Failure::usage(error).report();
    }
    let work = async { perform(step, &options.migration).await.map_err(Failure::from) };
    exit::run(&mut tokio::runtime::Builder::new_multi_thread(), work)
}

async fn perform(step: &Step, options: &MigrationOptions) -> Result<(), MigrateError> {
    let migration = match step {
        Step::Failover { .. } => Migration::new(options)?,
        _ => Migration::new(options)?.connect().await?,
    };
    match step {
        Step::Failover { yes, dry_run, .. } => match failover::failover(&migration, *yes).await {
            Err(MigrateError::Unconfirmed) if *dry_run => Ok(()),
            outcome => outcome,
        },
        Step::Plan(_) | Step::Start { dry_run: true, .. } => plan::plan(&migration).await,
        Step::Status(_) => plan::status(&migration).await,
        Step::Start { once, .. } => start::start(&migration, *once).await,
        Step::Promote { cutover, .. } => cutover::promote(&migration, cutover).await,
        Step::Reverse { cutover, follow, .. } => reverse::reverse(&migration, cutover, *follow).await,
    }
}
