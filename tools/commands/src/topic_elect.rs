//! `loggos topic elect-leaders`: preferred elections, and unclean ones on explicit request.

use std::collections::BTreeMap;
use std::io::Write;

use clap::Args;
use loggos_client::ErrorCode;
use loggos_client::admin::{Admin, Election, Reassignment};
use loggos_client::error::explain;
use loggos_client::metadata::{Metadata, PartitionMetadata};
use loggos_inspect::model::humanize::count;
use loggos_inspect::warn_of_hidden_topics;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};
use loggos_runtime::options::{Bootstrap, partition, topic_name};
use loggos_runtime::telemetry::complain;
use loggos_runtime::terminal;
use serde::Serialize;
use serde_json::json;

use crate::Failure;
use crate::json::{self, Shown};

pub const EXAMPLES: &str = "Examples:
  loggos topic elect-leaders                          the first replica of each partition leads again
  loggos topic elect-leaders orders --dry-run
  loggos topic elect-leaders orders --unclean         what an unclean election would lose
  loggos topic elect-leaders orders --unclean --execute";

const UNCLEAN_LOSS: &str = "An unclean election makes a replica that is out of sync the leader. The acknowledged \
    records that it lacks are lost for good, even when the old leader returns, and their offsets are given \
    to new records.";

/// Options of `elect-leaders`.
#[derive(Args)]
pub struct Options {
    /// The topics; by default all
    #[arg(value_name = "NAME", value_parser = topic_name)]
    topics: Vec<TopicName>,

    /// Only these partitions of them
    #[arg(long, short = 'p', alias = "partitions", value_name = "N,...", value_delimiter = ',', requires = "topics", value_parser = partition)]
    partition: Vec<PartitionId>,

    /// Give partitions without a leader one that is out of sync, which loses the records that it lacks; only
    /// shown without --execute
    #[arg(long, requires = "topics")]
    unclean: bool,

    /// Hold the unclean election
    #[arg(long)]
    execute: bool,

    /// Print which partitions need an election, and change nothing
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// A partition that needs an election.
#[derive(Serialize)]
struct Candidate {
    topic: TopicName,
    partition: PartitionId,
    /// Before the election.
    leader: Option<BrokerId>,
    /// The preferred replica, or for an unclean election the first live one.
    candidate: Option<BrokerId>,
    elected: bool,
    error: Option<String>,
}

pub async fn run(Shown { options, json }: Shown<Options>) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    for name in &options.topics {
        admin.describe_topic(name).await?;
    }
    if options.topics.is_empty() {
        warn_of_hidden_topics(admin.cluster(), None, "they get no election").await;
    }
    let metadata = admin.cluster().refresh_all().await?;

    // The reassignments only refine the preview, so a user who may not list them still gets one.
    let moving =
        if options.unclean { admin.reassignments().await.unwrap_or_default() } else { BTreeMap::new() };
    let mut candidates = options.candidates(&metadata, &moving)?;

    let is_dry_run = options.dry_run || (options.unclean && !options.execute);
    if !is_dry_run && !candidates.is_empty() {
        let election = if options.unclean { Election::Unclean } else { Election::Preferred };
        elect(&admin, &mut candidates, election).await?;
    }

    if options.unclean && !candidates.is_empty() {
        complain(UNCLEAN_LOSS);
    }
    let printed = if json { json::print(&json!(candidates)) } else { options.print(&candidates, is_dry_run) };

    let failures = candidates.iter().filter_map(|one| Some(format!("{}: {}", one.id(), one.error.as_ref()?)));
    let failures = Vec::from_iter(failures);
    if failures.is_empty() {
        return printed;
    }
    Err(Failure::Listed(format!("the election failed for {}", count(failures.len(), "partition")), failures))
}

impl Options {
    fn candidates(
        &self,
        metadata: &Metadata,
        moving: &BTreeMap<TopicPartition, Reassignment>,
    ) -> Result<Vec<Candidate>, Failure> {
        let mut candidates = Vec::new();
        for (name, topic) in &metadata.topics {
            if !self.topics.is_empty() && !self.topics.contains(name) {
                continue;
            }
            if let Some(missing) = self.partition.iter().find(|id| !topic.partitions.contains_key(*id)) {
                return Err(Failure::Failed(format!("there is no partition {name}-{missing}")));
            }

            for (id, partition) in &topic.partitions {
                let is_chosen = self.partition.is_empty() || self.partition.contains(id);
                if is_chosen && self.needs_election(partition) {
                    let may_lead = |broker: &BrokerId| !self.unclean || metadata.brokers.contains_key(broker);
                    // As in the broker's election, a copy that is being made comes last.
                    let reassignment = moving.get(&TopicPartition::new(name.clone(), *id));
                    let is_added =
                        |broker: &BrokerId| reassignment.is_some_and(|one| one.adding.contains(broker));
                    candidates.push(Candidate {
                        topic: name.clone(),
                        partition: *id,
                        leader: partition.leader,
                        candidate: partition.replicas.iter().copied().filter(may_lead).min_by_key(is_added),
                        elected: false,
                        error: None,
                    });
                }
            }
        }
        Ok(candidates)
    }

    fn needs_election(&self, partition: &PartitionMetadata) -> bool {
        if self.unclean {
            partition.leader.is_none()
        } else {
            partition.leader != partition.replicas.first().copied()
        }
    }

    fn print(&self, candidates: &[Candidate], is_dry_run: bool) -> Result<(), Failure> {
        let mut out = terminal::stdout();
        let shown = |broker: Option<BrokerId>| broker.map_or("none".to_owned(), |id| id.to_string());
        for one in candidates.iter().filter(|one| one.error.is_none()) {
            writeln!(out, "{}: leader {} -> {}", one.id(), shown(one.leader), shown(one.candidate))?;
        }

        match (candidates.is_empty(), self.unclean) {
            (true, true) => writeln!(out, "every partition has a leader")?,
            (true, false) => writeln!(out, "every partition has its preferred leader")?,
            (false, _) if !is_dry_run => {}
            (false, true) => writeln!(out, "nothing was changed; add --execute to accept the loss")?,
            (false, false) => writeln!(out, "nothing was changed; leave out --dry-run to make it so")?,
        }
        Ok(out.flush()?)
    }
}

impl Candidate {
    fn id(&self) -> TopicPartition {
        TopicPartition::new(self.topic.clone(), self.partition)
    }
}

/// Holds the elections, and notes each outcome. The broker elects uncleanly only where a partition still has
/// no leader, so one that has recovered meanwhile loses nothing.
async fn elect(admin: &Admin, candidates: &mut [Candidate], election: Election) -> Result<(), Failure> {
    let ids = Vec::from_iter(candidates.iter().map(Candidate::id));
    let outcomes = admin.elect_leaders(&ids, election).await?;
    let outcomes = BTreeMap::from_iter(outcomes.iter().map(|one| (&one.partition, one)));

    for (candidate, id) in candidates.iter_mut().zip(&ids) {
        match outcomes.get(id) {
            Some(outcome) if outcome.code.is_none() => candidate.elected = true,
            Some(outcome) if outcome.code == ErrorCode::ELECTION_NOT_NEEDED => {}
            Some(outcome) => candidate.error = Some(explain(outcome.code, outcome.message.as_deref())),
            None => candidate.error = Some("the broker's response doesn't name it".to_owned()),
        }
    }
    Ok(())
}
