//! `loggos topic reassign --on-broker`: moves replicas between one broker's log directories (KIP-113).

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use loggos_client::ClientError;
use loggos_client::admin::{Admin, BrokerAdmin};
use loggos_inspect::model::humanize::{self, count, joined, some_of};
use loggos_inspect::wire_text;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use loggos_protocol::kafka::messages::describe_log_dirs_response::DescribeLogDirsResult;
use loggos_protocol::kafka::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use loggos_runtime::{progress, telemetry, terminal};

use crate::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After so many polls without a copy in progress, the remaining moves have failed. One is not enough,
/// because a broker lists neither log for a moment at the end of a move.
const IDLE_POLLS_MAX: usize = 10;
/// After so many polls without a copied byte, the user is told. The move of a corrupt replica waits for its
/// repair.
const STALLED_POLLS: usize = 120;

const HEADING: &str = "Between the disks of one broker";
/// The options of a move between brokers.
const BETWEEN_BROKERS: [&str; 3] = ["brokers", "replication_factor", "throttle"];

/// The options of a move between log directories.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Move replicas between the log directories of this broker, or cancel that
    #[arg(long, value_name = "ID", conflicts_with_all = BETWEEN_BROKERS, help_heading = HEADING)]
    pub on_broker: Option<i32>,

    /// The log directory to move them to
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    #[arg(requires = "on_broker", conflicts_with_all = BETWEEN_BROKERS)]
    to_dir: Option<String>,

    /// Only the replicas in this log directory; without a topic, all of them
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    #[arg(requires = "on_broker", conflicts_with_all = BETWEEN_BROKERS)]
    from_dir: Option<String>,

    /// Only these partitions of the topic
    #[arg(long, value_name = "N,...", value_delimiter = ',', help_heading = HEADING)]
    #[arg(requires = "on_broker", conflicts_with_all = BETWEEN_BROKERS)]
    partitions: Vec<i32>,
}

/// A command line that names a broker.
pub struct Command<'a> {
    pub options: &'a Options,
    pub broker: BrokerId,
    pub topic: Option<&'a TopicName>,
    pub cancels: bool,
    pub is_dry_run: bool,
}

/// A replica's log, or the copy that a move makes of it.
struct Log {
    dir: String,
    bytes: u64,
}

/// A broker's log directories, and the logs in those that are online.
#[derive(Default)]
struct Placement {
    online: BTreeSet<String>,
    offline: BTreeSet<String>,
    current: BTreeMap<TopicPartition, Log>,
    future: BTreeMap<TopicPartition, Log>,
}

/// A replica and its target. A move to its own directory cancels any other.
struct Move {
    id: TopicPartition,
    from: String,
    to: String,
    bytes: u64,
}

impl Placement {
    fn new(results: &[DescribeLogDirsResult]) -> Self {
        let mut placement = Self::default();
        for result in results {
            let dir = result.log_dir.as_str().to_owned();
            if result.error_code != 0 {
                placement.offline.insert(dir);
                continue;
            }

            for topic in &result.topics {
                for log in &topic.partitions {
                    let id = TopicPartition::new(topic.name.as_str(), PartitionId::new(log.partition_index));
                    let logs = if log.is_future_key { &mut placement.future } else { &mut placement.current };
                    logs.insert(id, Log { dir: dir.clone(), bytes: log.partition_size.unsigned_abs() });
                }
            }
            placement.online.insert(dir);
        }
        placement
    }

    /// The online directory that the user's `name` means. An entry of Kafka's `log.dirs` means its `broker/`.
    fn find(&self, option: &str, name: &str) -> Result<&String, Failure> {
        let given = Path::new(name);
        let is_named = |dir: &&String| Path::new(dir) == given || Path::new(dir) == given.join("broker");
        if let Some(dir) = self.online.iter().find(is_named) {
            return Ok(dir);
        }
        if let Some(dir) = self.offline.iter().find(is_named) {
            return Err(Failure::Failed(format!("{option}: {dir} is offline; `loggos doctor` says why")));
        }

        let all = joined(&Vec::from_iter(self.online.union(&self.offline)));
        Err(Failure::Usage(format!("{option}: the broker has no log directory {name}, but {all}")))
    }

    fn has_completed(&self, planned: &Move) -> bool {
        let has_arrived = self.current.get(&planned.id).is_some_and(|log| log.dir == planned.to);
        has_arrived && !self.future.contains_key(&planned.id)
    }
}

impl Command<'_> {
    /// Makes or cancels the moves, and waits for them.
    pub async fn run(&self, admin: &Admin) -> Result<(), Failure> {
        self.check_options()?;
        if !admin.cluster().refresh_now(&[]).await?.brokers.contains_key(&self.broker) {
            return Err(Failure::Usage(format!("--on-broker: broker {} is not there", self.broker)));
        }

        let assigned = self.assigned_replicas(admin).await?;
        let broker = admin.broker(self.broker);
        let placement = describe(broker).await?;
        let mut moves = self.plan(&placement)?;
        self.check_all_are_listed(&assigned, &placement)?;

        if moves.is_empty() && self.cancels {
            return Err(Failure::usage("none of these replicas is moving between log directories"));
        }
        if moves.is_empty() {
            return Ok(writeln!(terminal::stdout(), "no replica needs to move")?);
        }

        // New replicas can land in the source directory meanwhile.
        while !moves.is_empty() {
            self.print(&moves)?;
            if self.is_dry_run {
                break;
            }

            request(broker, &moves).await?;
            let placement = wait(broker, &moves).await?;
            moves = self.plan(&placement)?;
        }
        Ok(())
    }

    fn check_options(&self) -> Result<(), Failure> {
        if self.options.to_dir.is_some() == self.cancels {
            return Err(Failure::usage("--on-broker needs either --to-dir or --cancel"));
        }
        if self.topic.is_none() && !self.options.partitions.is_empty() {
            return Err(Failure::usage("--partitions needs a topic"));
        }
        Ok(())
    }

    fn selects(&self, id: &TopicPartition) -> bool {
        let partitions = &self.options.partitions;
        self.topic.is_none_or(|topic| id.topic == *topic)
            && (partitions.is_empty() || partitions.contains(&id.partition.raw()))
    }

    /// The selected replicas that the metadata gives to the broker. Fails if it lacks a named one.
    async fn assigned_replicas(&self, admin: &Admin) -> Result<Vec<TopicPartition>, Failure> {
        let topics = match self.topic {
            Some(name) => vec![(name.clone(), admin.describe_topic(name).await?)],
            None => Vec::from_iter(admin.list_topics().await?),
        };

        let mut assigned = Vec::new();
        for (name, topic) in &topics {
            for (partition, state) in &topic.partitions {
                let id = TopicPartition::new(name.as_str(), *partition);
                if state.replicas.contains(&self.broker) && self.selects(&id) {
                    assigned.push(id);
                }
            }
        }

        let Some(topic) = self.topic else { return Ok(assigned) };
        let is_assigned = |index: i32| assigned.iter().any(|id| id.partition.raw() == index);
        if let Some(index) = self.options.partitions.iter().find(|index| !is_assigned(**index)) {
            return Err(Failure::Usage(format!("broker {} has no replica of {topic}-{index}", self.broker)));
        }
        if assigned.is_empty() {
            return Err(Failure::Usage(format!("broker {} has no replica of {topic}", self.broker)));
        }
        Ok(assigned)
    }

    /// Refuses to begin if a replica that might have to move is unlisted, since success would be a guess.
    fn check_all_are_listed(
        &self,
        assigned: &[TopicPartition],
        placement: &Placement,
    ) -> Result<(), Failure> {
        let unlisted = Vec::from_iter(assigned.iter().filter(|id| !placement.current.contains_key(*id)));
        if unlisted.is_empty() {
            return Ok(());
        }

        let problem = format!(
            "these replicas of broker {} are offline or not recovered yet: {}",
            self.broker,
            some_of(&unlisted)
        );
        // An offline disk must not keep the user from emptying another one, or from cancelling.
        if self.cancels || (self.options.from_dir.is_some() && !placement.offline.is_empty()) {
            telemetry::complain(&format!("{problem}; they are left as they are"));
            return Ok(());
        }
        Err(Failure::Failed(format!("nothing was moved, because {problem}")))
    }

    fn plan(&self, placement: &Placement) -> Result<Vec<Move>, Failure> {
        let Options { from_dir, to_dir, .. } = self.options;
        let source = from_dir.as_deref().map(|name| placement.find("--from-dir", name)).transpose()?;
        let target = to_dir.as_deref().map(|name| placement.find("--to-dir", name)).transpose()?;
        if source.is_some() && source == target {
            return Err(Failure::usage("--from-dir and --to-dir name the same log directory"));
        }

        let mut moves = Vec::new();
        for (id, log) in &placement.current {
            let is_in_source = source.is_none_or(|source| *source == log.dir);
            let is_bound_for_source = placement.future.get(id).is_some_and(|copy| Some(&copy.dir) == source);
            if !self.selects(id) || !(is_in_source || is_bound_for_source) {
                continue;
            }

            // A replica that is on its way into the source stays where it is.
            let to = if is_in_source { target.unwrap_or(&log.dir) } else { &log.dir };
            let planned = Move { id: id.clone(), from: log.dir.clone(), to: to.clone(), bytes: log.bytes };
            if !placement.has_completed(&planned) {
                moves.push(planned);
            }
        }
        Ok(moves)
    }

    fn print(&self, moves: &[Move]) -> Result<(), Failure> {
        let mut out = terminal::stdout();
        for Move { id, from, to, bytes } in moves {
            if from == to {
                let verb = if self.is_dry_run { "would be" } else { "is" };
                writeln!(out, "{id}: stays in {from}, and its move {verb} cancelled")?;
            } else {
                writeln!(out, "{id}: {from} -> {to} ({})", humanize::bytes(*bytes as f64))?;
            }
        }
        Ok(out.flush()?)
    }
}

async fn describe(broker: BrokerAdmin<'_>) -> Result<Placement, ClientError> {
    let response = broker.call(&DescribeLogDirsRequest::default().with_topics(None)).await?;
    let code = ErrorCode::new(response.error_code);
    if !code.is_none() {
        return Err(ClientError::refused(
            format!("describing the log directories of broker {}", broker.id()),
            code,
        ));
    }
    Ok(Placement::new(&response.results))
}

async fn request(broker: BrokerAdmin<'_>, moves: &[Move]) -> Result<(), Failure> {
    let mut by_dir: BTreeMap<&str, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
    for Move { id, to, .. } in moves {
        let topics = by_dir.entry(to.as_str()).or_default();
        topics.entry(id.topic.as_str()).or_default().push(id.partition.raw());
    }

    let mut dirs = Vec::new();
    for (dir, topics) in by_dir {
        let topics = topics.into_iter().map(|(name, partitions)| {
            AlterReplicaLogDirTopic::default().with_name(wire_text(name)).with_partitions(partitions)
        });
        dirs.push(AlterReplicaLogDir::default().with_path(wire_text(dir)).with_topics(topics.collect()));
    }
    let response = broker.call(&AlterReplicaLogDirsRequest::default().with_dirs(dirs)).await?;

    let mut refusals = Vec::new();
    for topic in &response.results {
        for partition in topic.partitions.iter().filter(|partition| partition.error_code != 0) {
            let why = refusal(ErrorCode::new(partition.error_code));
            refusals.push(format!("{}-{}: {why}", topic.topic_name.as_str(), partition.partition_index));
        }
    }
    if refusals.is_empty() {
        return Ok(());
    }

    let message =
        format!("broker {} refused {} of {}", broker.id(), refusals.len(), count(moves.len(), "move"));
    Err(Failure::Listed(message, refusals))
}

fn refusal(code: ErrorCode) -> String {
    match code {
        ErrorCode::INVALID_REPLICA_ASSIGNMENT => "the target is listed in cordoned.log.dirs".to_owned(),
        ErrorCode::KAFKA_STORAGE_ERROR => "the target is full or sick, or the source has failed".to_owned(),
        _ => code.to_string(),
    }
}

/// Waits until all moves have completed, and returns the placement after them.
async fn wait(broker: BrokerAdmin<'_>, moves: &[Move]) -> Result<Placement, Failure> {
    let total_bytes: u64 = moves.iter().map(|planned| planned.bytes).sum();
    let bar = progress::bytes(total_bytes);
    let mut idle_polls = 0;
    let mut stalled_polls = 0;
    let mut last_missing_bytes = total_bytes;
    loop {
        let placement = describe(broker).await?;
        let pending = Vec::from_iter(moves.iter().filter(|planned| !placement.has_completed(planned)));
        if pending.is_empty() {
            return Ok(placement);
        }

        let mut missing_bytes: u64 = 0;
        idle_polls += 1;
        for planned in &pending {
            let copy = placement.future.get(&planned.id).filter(|copy| copy.dir == planned.to);
            missing_bytes += planned.bytes.saturating_sub(copy.map_or(0, |copy| copy.bytes));
            if copy.is_some() {
                idle_polls = 0;
            }
        }

        if idle_polls >= IDLE_POLLS_MAX {
            let message = format!(
                "{} of {} failed or were cancelled; see the log of broker {}",
                pending.len(),
                count(moves.len(), "move"),
                broker.id()
            );
            return Err(Failure::Listed(
                message,
                pending.iter().map(|planned| planned.id.to_string()).collect(),
            ));
        }

        stalled_polls = if missing_bytes == last_missing_bytes { stalled_polls + 1 } else { 0 };
        last_missing_bytes = missing_bytes;
        if stalled_polls == STALLED_POLLS {
            let waiting = some_of(&Vec::from_iter(pending.iter().map(|planned| &planned.id)));
            let message = format!("still waiting for {waiting}; check the throttle, and run `loggos doctor`");
            bar.suspend(|| telemetry::complain(&message));
        }

        bar.set_position(total_bytes.saturating_sub(missing_bytes));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
