//! The tiered storage part of `loggos topic`: the request and the report of `fork` and `undelete`, and the
//! rows of `describe`.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use loggos_client::{Admin, ClientError, Cluster, OffsetSpec};
use loggos_inspect::model::humanize::{self, count};
use loggos_inspect::wire_text;
use loggos_protocol::ids::{Offset, PartitionId, Timestamp, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::CreateTopicsRequest;
use loggos_protocol::kafka::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use loggos_protocol::tiering::{
    self, AT_DELETION, FORK_AT, FORK_EXACT, FORK_OF, ForkReport, PartitionTier, Tagged,
};
use loggos_runtime::options::now;
use loggos_runtime::telemetry::complain;

use crate::{Failure, ends, table};

/// How long the broker may wait for the source's uploads.
const FORK_TIMEOUT: Duration = Duration::from_secs(60);

/// Which state of its source a fork begins with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    Present,
    /// That in the last snapshot up to this time.
    UpTo(Timestamp),
    /// That in the snapshot of this very time.
    At(Timestamp),
    /// That in the last snapshot before its deletion.
    Deletion,
}

pub struct Fork {
    pub source: TopicName,
    pub name: TopicName,
    pub moment: Moment,
    pub replication_factor: Option<i16>,
    pub configs: Vec<(String, String)>,
}

impl Fork {
    pub async fn request(&self, cluster: &Cluster) -> Result<ForkReport, Failure> {
        let at = match self.moment {
            Moment::Present => None,
            Moment::UpTo(time) | Moment::At(time) => Some(time.to_string()),
            Moment::Deletion => Some(AT_DELETION.to_owned()),
        };
        let exact = matches!(self.moment, Moment::At(_)).then(|| true.to_string());
        let fork_configs = [(FORK_OF, Some(self.source.to_string())), (FORK_AT, at), (FORK_EXACT, exact)];
        let fork_configs = fork_configs.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
        let configs = self.configs.iter().cloned().chain(fork_configs).map(|(key, value)| {
            CreatableTopicConfig::default().with_name(wire_text(&key)).with_value(Some(wire_text(&value)))
        });
        let topic = CreatableTopic::default()
            .with_name(wire_text(self.name.as_str()))
            .with_num_partitions(-1)
            .with_replication_factor(self.replication_factor.unwrap_or(-1))
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(FORK_TIMEOUT.as_millis() as i32);

        let timeout = FORK_TIMEOUT + cluster.config().request_timeout;
        let response = cluster.any().await?.call(&request, timeout).await?;

        let result = response.topics.first();
        if let Some(result) = result
            && result.error_code != 0
        {
            let message = result.error_message.as_ref().map(ToString::to_string);
            // A broker without forks rejects their configs as unknown. That gets its own message below.
            let is_unknown =
                |message: &String| message.starts_with("Unknown") && message.contains("loggos.fork.");
            if message.as_ref().is_some_and(|message| is_unknown(message) && message.contains(FORK_EXACT)) {
                return Err(Failure::failed(
                    "this broker is too old for --exact; leave that out, and check the time of the snapshot",
                ));
            }
            if !message.as_ref().is_some_and(is_unknown) {
                return Err(self.refused(ErrorCode::new(result.error_code), message));
            }
        }

        let report = result
            .and_then(|result| ForkReport::from_bytes(result.unknown_tagged_fields.get(&tiering::TAG)?));
        report.ok_or_else(|| {
            Failure::failed("this broker has no forks: it is Apache Kafka, or an older Loggos")
        })
    }

    fn refused(&self, code: ErrorCode, message: Option<String>) -> Failure {
        let Self { source, name, .. } = self;
        // The code's usual advice is to look in the list of topics, which has no snapshots or deleted topics.
        if code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            && self.is_undo()
            && let Some(message) = message
        {
            return Failure::Failed(message);
        }
        if self.moment != Moment::Deletion {
            return ClientError::Refused { what: format!("forking topic '{source}'"), code, message }.into();
        }

        if code == ErrorCode::TOPIC_ALREADY_EXISTS {
            return Failure::Failed(format!(
                "a topic {name} exists, which a producer may have created again; `loggos topic undelete {source} \
                 --as {name}-restored` brings the deleted one back beside it"
            ));
        }
        ClientError::Refused { what: format!("undeleting topic '{source}'"), code, message }.into()
    }

    const fn is_undo(&self) -> bool {
        matches!(self.moment, Moment::At(_) | Moment::Deletion)
    }

    /// Fails for an undo that lacks its groups' offsets, or that may lack records, and lists their offsets.
    pub async fn check_complete(&self, admin: &Admin, report: &ForkReport) -> Result<(), Failure> {
        if !self.is_undo() {
            return Ok(());
        }

        let Self { source, name, .. } = self;
        let mut missing = self.not_backed_up(report);
        let mut summary = format!("{name} was created");
        if !missing.is_empty() {
            summary += ", but without the records that could not be backed up";
        }

        let mut gaps = self.in_neither_topic(admin, report).await;
        gaps.retain(|gap| !missing.contains(gap));
        if !gaps.is_empty() {
            summary += &format!(
                ". Some offsets are in neither {name} nor {source}, which has deleted them since the snapshot; \
                 ordinary expiry or transaction markers may explain them"
            );
        }

        missing.append(&mut gaps);
        if !missing.is_empty() {
            return Err(Failure::Listed(summary, missing));
        }

        if self.moment == Moment::Deletion && name == source && report.groups.is_none() {
            return Err(Failure::Failed(format!(
                "{summary}, but this broker is too old to return groups' offsets"
            )));
        }
        Ok(())
    }

    /// The ends that the snapshot lacks, or may. What an exact one leaves out belongs to open transactions.
    fn not_backed_up(&self, report: &ForkReport) -> Vec<String> {
        if report.snapshot.is_none_or(|snapshot| snapshot.is_exact) {
            return Vec::new();
        }

        let source = &self.source;
        Vec::from_iter(report.partitions.iter().enumerate().filter_map(|(id, one)| {
            let Some(end) = one.source_end else {
                return Some(format!("{source}-{id}, any offsets from {} on", one.end));
            };
            if end <= one.end {
                return None;
            }
            Some(format!("{source}-{id}, offsets {}-{}", one.end, end.plus(-1)))
        }))
    }

    /// The offsets from the fork's end to the log start of its source, if that topic still exists. Compaction
    /// moves no log start, so its gaps don't count.
    async fn in_neither_topic(&self, admin: &Admin, report: &ForkReport) -> Vec<String> {
        let source = &self.source;
        // An undelete's source is gone.
        let Moment::At(_) = self.moment else { return Vec::new() };
        let topic = match admin.describe_topic(source).await {
            Ok(topic) if topic.id.to_string() == report.source_id => topic,
            Ok(_) => return Vec::new(),
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => return Vec::new(),
            Err(error) => return vec![format!("{source}, unknown offsets: {error}")],
        };

        let partitions =
            Vec::from_iter(topic.partitions.keys().map(|id| TopicPartition::new(source.clone(), *id)));
        let starts = ends::offsets(&ends::consumer(admin), partitions, OffsetSpec::Earliest).await;
        // The fork lacks the partitions that were added after the snapshot.
        let fork_end = |id: &TopicPartition| {
            report.partitions.get(id.partition.raw() as usize).map_or(Offset::ZERO, |one| one.end)
        };

        let mut gaps = Vec::new();
        for (id, start) in &starts.known {
            if *start > fork_end(id) {
                gaps.push(format!("{id}, offsets {}-{}", fork_end(id), start.plus(-1)));
            }
        }
        for (id, error) in &starts.unknown {
            gaps.push(format!("{id}, perhaps offsets from {} on: {error}", fork_end(id)));
        }
        gaps
    }

    /// Says on stderr in which way the fork may not be the one that the user wants.
    pub fn warn(&self, report: &ForkReport) {
        let Self { source, name, .. } = self;
        if let (Moment::UpTo(wanted), Some(snapshot)) = (self.moment, report.snapshot) {
            let gap_ms = humanize::elapsed_ms(snapshot.time, wanted.min(now()));
            if gap_ms > 0 {
                let gap = humanize::duration(gap_ms);
                complain(&format!(
                    "the last snapshot of {source} is {gap} older than --at, so {name} lacks any records that were \
                     written in between"
                ));
            }
        }

        if report.omits_deleted {
            complain(&format!(
                "{name} lacks the records that {source} has deleted since the snapshot; forking them needs delete or \
                 alter on {source}, and a right on it at the snapshot's time"
            ));
        }

        if let Some(earlier) = report.predecessor {
            let time = humanize::time(earlier.time, "%F %T UTC");
            complain(&format!(
                "another topic {source} was deleted before this one, at about {time}; `loggos topic fork {source} \
                 {source}-earlier --at @{}` brings that one back",
                earlier.time
            ));
        }

        match report.groups {
            Some(groups) if groups.gone > 0 => {
                complain(&format!("left out the offsets of {}", count(groups.gone, "deleted group")));
            }
            None if self.moment == Moment::Deletion => complain(&format!(
                "no group has offsets in {name}; set them with the command group reset-offsets before consumers start"
            )),
            _ => {}
        }
    }

    /// Says how far the fork reaches.
    pub fn print(&self, out: &mut impl Write, report: &ForkReport) -> io::Result<()> {
        let Self { source, name, .. } = self;
        let bytes = report.partitions.iter().fold(0.0, |sum, one| sum + one.bytes as f64);
        let partitions = count(report.partitions.len(), "partition");
        let bytes = humanize::bytes(bytes);
        let verb = if self.moment == Moment::Deletion { "undeleted" } else { "forked" };
        writeln!(out, "{verb} topic {source} as {name}: {partitions}, {bytes} shared")?;

        let mut rows = vec![["partition", "first", "next", "left-out"].map(str::to_owned)];
        let mut is_short = false;
        for (id, one) in report.partitions.iter().enumerate() {
            let left_out = one.source_end.map(|end| end.raw().saturating_sub(one.end.raw()).max(0));
            is_short |= left_out > Some(0);
            let left_out = left_out.map_or("?".to_owned(), |offsets| offsets.to_string());
            rows.push([id.to_string(), one.start.to_string(), one.end.to_string(), left_out]);
        }
        table::print(out, &rows)?;

        if let Some(groups) = report.groups.filter(|groups| groups.restored > 0) {
            writeln!(out, "returned the offsets of {}", count(groups.restored, "group"))?;
        }

        match report.snapshot {
            Some(snapshot) => {
                let number = snapshot.number;
                let time = humanize::time(snapshot.time, "%F %T UTC");
                let rest = match (snapshot.is_exact, is_short) {
                    (false, _) => {
                        "; that one is inexact, so records and parts of transactions may be missing"
                    }
                    (true, true) => "; what is left out was written after that",
                    (true, false) => "",
                };
                writeln!(out, "it has the topic as at snapshot {number}, of {time}{rest}")
            }
            None if is_short => {
                writeln!(out, "it ends before the first transaction that is open in {source}")
            }
            None => Ok(()),
        }
    }
}

/// One row per partition.
pub fn print(out: &mut impl Write, partitions: &BTreeMap<PartitionId, PartitionTier>) -> io::Result<()> {
    let range = |start: Offset, end: Offset| {
        if start < end { format!("{start}-{}", end.plus(-1)) } else { "-".to_owned() }
    };
    let mut rows = vec![
        ["tier", "tiered", "tiered-bytes", "local", "local-bytes", "backlog", "state"].map(str::to_owned),
    ];
    rows.extend(partitions.iter().map(|(id, one)| {
        [
            format!("partition {id}"),
            range(one.log_start, one.tiered_end),
            one.tiered_bytes.to_string(),
            range(one.local_start, one.high_watermark),
            one.local_bytes.to_string(),
            one.backlog_bytes.to_string(),
            one.obstacle.clone().unwrap_or_else(|| if one.is_serving { "ok" } else { "loading" }.to_owned()),
        ]
    }));

    writeln!(out)?;
    table::print(out, &rows)
}
