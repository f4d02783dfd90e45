//! `loggos tier`.
//!
//! | file | job |
//! |---|---|
//! | `mod` | the subcommands; `snapshot` and `reset` |
//! | `status` | what the brokers report |
//! | `verify` | checks the objects that a snapshot reaches |

mod status;
mod verify;

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use loggos_client::{ClientError, Cluster};
use loggos_inspect::model::humanize;
use loggos_inspect::{Inspector, warn_of_hidden_topics};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_protocol::tiering::{self, SnapshotFacts, StoreFacts, Tagged, TierFacts, TierQuery};
use loggos_runtime::exit::Failure;
use loggos_runtime::json::Shown;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use loggos_tier::catalog::{self, Purpose};

use crate::restore::target;

/// How long a broker waits for a requested snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Subcommand)]
pub enum Command {
    /// Show the store, the age of the last exact snapshot, each topic's bytes and all problems
    Status(Shown<Bootstrap>),
    /// Check that the objects of the last snapshot exist and are intact; exits with 1 otherwise
    Verify(verify::Options),
    /// Take a snapshot now and wait for it; exits with 1 unless it is exact
    Snapshot(Bootstrap),
    /// Begin anew in a store that is lost, or that a restore has taken, and upload what the disks still have
    Reset(Reset),
}

#[derive(Args)]
pub struct Reset {
    /// Give up the records and snapshots that only the lost store had
    #[arg(long)]
    execute: bool,

    /// Only show those records, which is the default
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,

    #[command(flatten)]
    cluster: target::TargetOptions,
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Status(Shown { options, json }) => status::run(&options, json).await,
        Command::Verify(options) => {
            let url = match &options.url {
                Some(url) => url.clone(),
                None => directory_of(&options.bootstrap.cluster().await?).await?,
            };
            let verified = tokio::task::spawn_blocking(move || verify::run(&url, &options)).await;
            verified.map_err(Failure::failed)?
        }
        Command::Reset(options) => reset(&options).await,
        Command::Snapshot(bootstrap) => snapshot(&bootstrap.cluster().await?).await,
    }
}

/// Brokers report a bucket's URL without its options, so that could lead to another endpoint.
async fn directory_of(cluster: &Cluster) -> Result<String, Failure> {
    let url = store_facts(cluster, &TierQuery::default()).await?.url;
    if url.contains("://") && !url.starts_with("file://") {
        return Err(Failure::Usage(format!(
            "name the store as the brokers' --tier does: {url}, with any options"
        )));
    }
    Ok(url)
}

async fn snapshot(cluster: &Cluster) -> Result<(), Failure> {
    let mut query = TierQuery::default();
    query.snapshot_timeout_ms = Some(SNAPSHOT_TIMEOUT.as_millis() as i32);
    let store = store_facts(cluster, &query).await?;
    let last = store.snapshots.last().ok_or_else(|| Failure::failed("the cluster has no snapshot"))?;
    if !last.is_exact {
        return Err(Failure::Listed(format!("{} is inexact", named(last)), store.snapshot_problems));
    }

    let collect = async |inspector: &Inspector| Ok(inspector.tiering(&TierQuery::default()).await);
    let tiering = Inspector::collect(cluster, collect).await?;
    let untiered = tiering.untiered_findings().into_iter();
    let untiered = Vec::from_iter(untiered.map(|finding| format!("{} {}", finding.message, finding.remedy)));
    let lost = Vec::from_iter(tiering.brokers.into_values().flat_map(|store| store.lost_objects));
    if !lost.is_empty() {
        let summary = format!("{} lacks records that the store has lost", named(last));
        return Err(Failure::Listed(summary, [lost, untiered].concat()));
    }
    if !untiered.is_empty() {
        return Err(Failure::Listed(
            format!("{} lacks the topics that are not tiered", named(last)),
            untiered,
        ));
    }

    let mut out = terminal::stdout();
    writeln!(out, "{} is exact and current", named(last))?;
    Ok(store.snapshot_problems.iter().try_for_each(|problem| writeln!(out, "note: {problem}"))?)
}

async fn reset(options: &Reset) -> Result<(), Failure> {
    let cluster = options.cluster.bootstrap.cluster().await?;
    let collect = async |inspector: &Inspector| Ok(inspector.tiering(&TierQuery::partitions_of(None)).await);
    let tiering = Inspector::collect(&cluster, collect).await?;
    let url = &tiering.store().ok_or_else(|| Failure::failed(status::UNUSED))?.url;
    if let Some((id, store)) = tiering.brokers.iter().find(|(_, store)| store.is_owner) {
        return Err(Failure::Failed(format!(
            "broker {id} finds the snapshots in {}, so that store isn't lost",
            store.url
        )));
    }

    warn_of_hidden_topics(&cluster, None, "what they lose is not listed").await;
    let mut out = terminal::stdout();
    for (topic, partitions) in &tiering.topics {
        for (id, one) in partitions.iter().filter(|(_, one)| one.log_start < one.local_start) {
            writeln!(
                out,
                "{topic}-{id}, offsets {}-{}: on no disk",
                one.log_start,
                one.local_start.plus(-1)
            )?;
        }
    }
    if !options.execute {
        return Ok(writeln!(out, "Nothing was changed. With --execute, the cluster begins anew in {url}.")?);
    }

    let registry = target::Target::connect(&options.cluster).await?.registry;
    let status = catalog::request_snapshot(&registry, Purpose::Reset, SNAPSHOT_TIMEOUT).await;
    match status.map_err(Failure::failed)?.obstacle {
        Some(obstacle) => Err(Failure::Failed(obstacle)),
        None => Ok(writeln!(out, "The cluster owns {url}, and uploads what its disks have.")?),
    }
}

/// The store as any broker sees it.
async fn store_facts(cluster: &Cluster, query: &TierQuery) -> Result<StoreFacts, Failure> {
    let request = DescribeClusterRequest::default().with_unknown_tagged_field(tiering::TAG, query.to_bytes());
    let timeout = SNAPSHOT_TIMEOUT + cluster.config().request_timeout;
    let response = cluster.any().await?.call(&request, timeout).await?;
    if response.error_code != 0 {
        let code = ErrorCode::new(response.error_code);
        let message = response.error_message.map(|text| text.to_string());
        return Err(ClientError::Refused { what: "taking a snapshot".to_owned(), code, message }.into());
    }

    let facts = response.unknown_tagged_fields.get(&tiering::TAG).and_then(TierFacts::from_bytes);
    let facts = facts
        .ok_or_else(|| Failure::failed("this broker has no tier: it is Apache Kafka, or an older Loggos"))?;
    facts.store.ok_or_else(|| Failure::failed(status::UNUSED))
}

fn named(snapshot: &SnapshotFacts) -> String {
    format!("snapshot {} of {}", snapshot.number, humanize::time(snapshot.time, "%F %T UTC"))
}
