//! `loggos topic elect-leaders`: preferred elections, and unclean ones on explicit request.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use clap::{ArgGroup, Args};
use futures::future::{join_all, select_ok};
use loggos_client::ErrorCode;
use loggos_client::admin::{Admin, Election};
use loggos_client::error::explain;
use loggos_client::metadata::{Metadata, PartitionMetadata};
use loggos_inspect::model::humanize::count;
use loggos_inspect::model::undo;
use loggos_inspect::{Inspector, warn_of_hidden_topics};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::log_end::{LogEnd, furthest};
use loggos_protocol::kafka::messages::MetadataRequest;
use loggos_protocol::tiering::TierQuery;
use loggos_runtime::options::{Bootstrap, partition, topic_name};
use loggos_runtime::telemetry::complain;
use loggos_runtime::terminal;
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

use crate::json::{self, Shown};
use crate::{Failure, preview};

pub const EXAMPLES: &str = "Examples:
  loggos topic elect-leaders                          each partition's first replica leads again
  loggos topic elect-leaders orders --dry-run
  loggos topic elect-leaders orders --unclean         where each log ends, and which would lead
  loggos topic elect-leaders orders --unclean --execute
  loggos topic elect-leaders --unclean --all-topics   after a cluster's restore from files";

const UNCLEAN_LOSS: &str = "An unclean election makes a replica that is out of sync the leader. The acknowledged \
    records that it lacks are lost for good, even when the old leader returns, and their offsets are given \
    to new records.";

/// How long the command waits for the metadata to show the new leaders, and how often it looks.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
const LEADER_INTERVAL: Duration = Duration::from_millis(100);
/// A broker that takes longer has not reported its log ends.
const LOG_END_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of `elect-leaders`.
#[derive(Args)]
#[command(group(ArgGroup::new("scope").args(["topics", "all_topics"])))]
pub struct Options {
    /// The topics; by default all
    #[arg(value_name = "NAME", value_parser = topic_name)]
    topics: Vec<TopicName>,

    /// All topics; --unclean needs this flag or the topics' names
    #[arg(long, conflicts_with = "partition")]
    all_topics: bool,

    /// Only these partitions of each topic
    #[arg(long, short = 'p', alias = "partitions", value_name = "N,...", value_delimiter = ',', requires = "topics", value_parser = partition)]
    partition: Vec<PartitionId>,

    /// In partitions without a leader, elect the most complete live replica. Records that this replica lacks
    /// are lost. Only a preview unless you add --execute
    #[arg(long, requires = "scope")]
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
    /// The preferred replica. For an unclean election, the one that would lead if that is known, and
    /// afterwards the one that does.
    candidate: Option<BrokerId>,
    /// Before an unclean election.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<Replica>,
    elected: bool,
    error: Option<String>,
}

#[derive(Serialize)]
struct Replica {
    broker: BrokerId,
    /// Whether its broker runs, and it is not offline there.
    is_live: bool,
    /// `None` if the broker has not reported it.
    log: Option<LogEnd>,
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

    let mut candidates = options.candidates(&metadata)?;
    if options.unclean {
        exclude_offline(&admin, &metadata, &mut candidates).await?;
        compare_logs(&admin, &mut candidates).await;
    }

    let is_dry_run = options.dry_run || (options.unclean && !options.execute);
    if options.unclean && !candidates.is_empty() {
        name_forks(&admin, &candidates, is_dry_run).await;
    }

    if !is_dry_run && !candidates.is_empty() {
        if options.unclean {
            elect(&admin, &mut candidates, Election::Unclean).await?;
            find_leaders(&admin, &mut candidates).await;
        } else {
            elect(&admin, &mut candidates, Election::Preferred).await?;
        }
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
    fn candidates(&self, metadata: &Metadata) -> Result<Vec<Candidate>, Failure> {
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
                    let replica = |broker: &BrokerId| Replica {
                        broker: *broker,
                        is_live: metadata.brokers.contains_key(broker),
                        log: None,
                    };
                    let (candidate, replicas) = if self.unclean {
                        (None, partition.replicas.iter().map(replica).collect())
                    } else {
                        (partition.replicas.first().copied(), Vec::new())
                    };
                    candidates.push(Candidate {
                        topic: name.clone(),
                        partition: *id,
                        leader: partition.leader,
                        candidate,
                        replicas,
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
            let is_open = one.candidate.is_none() && one.live_replicas().next().is_some();
            let next = if is_open { "unknown".to_owned() } else { shown(one.candidate) };
            writeln!(out, "{}: leader {} -> {next}", one.id(), shown(one.leader))?;

            for replica in &one.replicas {
                writeln!(out, "  {}", replica.describe())?;
            }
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

    fn live_replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.is_live)
    }

    /// The winner of an unclean election by the brokers' rule; `None` if it takes a log end that is missing.
    fn expected_winner(&self) -> Option<BrokerId> {
        if let [only] = Vec::from_iter(self.live_replicas())[..] {
            return Some(only.broker);
        }

        let logs: Option<Vec<_>> = self.live_replicas().map(|one| Some((one.broker, one.log?))).collect();
        furthest(&logs?)
    }
}

impl Replica {
    fn describe(&self) -> String {
        let broker = self.broker;
        let log = match self.log {
            Some(log) => log,
            None if self.is_live => return format!("broker {broker} has not reported its log end"),
            None => return format!("broker {broker} is down, or its replica is offline"),
        };

        let end = log.end_offset;
        let corruption = if log.is_corrupt { ", and is corrupt" } else { "" };
        match log.last_epoch {
            Some(epoch) => {
                format!("broker {broker} ends at offset {end} in leader epoch {epoch}{corruption}")
            }
            None => format!("broker {broker} ends at offset {end} without records{corruption}"),
        }
    }
}

/// Names the fork of each tiered topic that saves what the election drops. That is the last snapshot before
/// the election, which the election pins.
async fn name_forks(admin: &Admin, candidates: &[Candidate], is_dry_run: bool) {
    let topics = Vec::from_iter(candidates.iter().map(|one| one.topic.clone()));
    let collect = async |inspector: &Inspector| {
        let tiered = inspector.tiered_among(&topics).await;
        if tiered.is_empty() || is_dry_run {
            return (tiered, "now".to_owned());
        }

        // A round that is running may come to see the new leader, so the last finished one is named.
        let tiering = inspector.tiering(&TierQuery::default()).await;
        let last = tiering.store().and_then(|store| store.snapshots.last());
        (tiered, format!("@{}", last.map_or(inspector.now, |last| last.time)))
    };

    let (tiered, at) = preview::briefly(admin, collect).await.unwrap_or_default();
    for topic in &tiered {
        complain(&undo::of_unclean_election(topic, &at));
    }
}

/// Notes the replicas that are offline on a running broker. They take no part in the election.
async fn exclude_offline(
    admin: &Admin,
    metadata: &Metadata,
    candidates: &mut [Candidate],
) -> Result<(), Failure> {
    if candidates.is_empty() || metadata.brokers.is_empty() {
        return Ok(());
    }

    let request = MetadataRequest::default().with_topics(None);
    let calls = metadata.brokers.keys().map(|broker| Box::pin(admin.broker(*broker).call(&request)));
    let (response, _) = select_ok(calls).await?;

    let mut offline = BTreeSet::new();
    for topic in &response.topics {
        let Some(name) = &topic.name else { continue };
        for partition in &topic.partitions {
            let id = TopicPartition::new(name.as_str(), PartitionId::new(partition.partition_index));
            offline.extend(
                partition.offline_replicas.iter().map(|broker| (id.clone(), BrokerId::new(broker.0))),
            );
        }
    }

    for candidate in candidates {
        let id = candidate.id();
        for replica in &mut candidate.replicas {
            replica.is_live &= !offline.contains(&(id.clone(), replica.broker));
        }
    }
    Ok(())
}

/// Requests the log end of each live replica, and notes who would win. It warns if that can't be told.
async fn compare_logs(admin: &Admin, candidates: &mut [Candidate]) {
    let mut held: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
    for candidate in candidates.iter() {
        for replica in candidate.live_replicas() {
            held.entry(replica.broker).or_default().push(candidate.id());
        }
    }

    let calls = held.iter().map(|(broker, ids)| async move {
        let response = admin.broker(*broker).with_timeout(LOG_END_TIMEOUT).call(&LogEnd::request(ids)).await;
        (*broker, response.as_ref().map(LogEnd::all_in).unwrap_or_default())
    });
    let reports = BTreeMap::from_iter(join_all(calls).await);

    let mut uncompared = 0;
    for candidate in candidates {
        let id = candidate.id();
        for replica in &mut candidate.replicas {
            replica.log = reports.get(&replica.broker).and_then(|ends| *ends.get(&id)?);
        }

        candidate.candidate = candidate.expected_winner();
        if candidate.candidate.is_none() && candidate.live_replicas().next().is_some() {
            uncompared += 1;
        }
    }

    if uncompared > 0 {
        complain(&format!(
            "In {}, a live replica has not reported its log end. If its broker is still recovering the log, the \
             election waits, and fails until that is done. If it doesn't respond or has a hung disk, the \
             election doesn't compare the logs, and may take a shorter one: it prefers a replica that \
             has fallen out of sync, then a copy that a move was making, and last one on a replaced directory. To \
             see the ends, you need Describe on the cluster.",
            count(uncompared, "partition")
        ));
    }
}

/// Replaces the expected winners by the real leaders, once the metadata has them.
async fn find_leaders(admin: &Admin, candidates: &mut [Candidate]) {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    let mut waiting = Vec::from_iter(candidates.iter_mut().filter(|one| one.error.is_none()));
    let mut unexpected = 0;
    while !waiting.is_empty() && Instant::now() < deadline {
        if let Ok(metadata) = admin.cluster().refresh_all().await {
            waiting.retain_mut(|one| {
                let Some(leader) = metadata.leader(&one.topic, one.partition) else { return true };
                if one.elected && one.candidate.is_some_and(|expected| expected != leader) {
                    unexpected += 1;
                }
                one.candidate = Some(leader);
                false
            });
        }
        if !waiting.is_empty() {
            tokio::time::sleep(LEADER_INTERVAL).await;
        }
    }

    for one in waiting {
        one.candidate = None;
        one.error = Some("it was accepted, but the partition shows no leader yet".to_owned());
    }
    if unexpected > 0 {
        complain(&format!(
            "In {}, the leader is not the replica whose log went furthest. A broker has returned meanwhile, or \
             the one that held the election could not compare the logs.",
            count(unexpected, "partition")
        ));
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
