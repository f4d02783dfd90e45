//! The tiered storage part of `loggos topic`: the request and the report of `fork`, and the rows of
//! `describe`.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use loggos_client::{ClientError, Cluster};
use loggos_inspect::model::humanize::{self, count};
use loggos_inspect::wire_text;
use loggos_protocol::ids::{Offset, PartitionId, Timestamp, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::CreateTopicsRequest;
use loggos_protocol::kafka::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use loggos_protocol::tiering::{self, FORK_AT, FORK_OF, ForkReport, PartitionTier, Tagged};

use crate::{Failure, table};

/// How long the broker may wait for the source's uploads.
const FORK_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Fork {
    pub source: TopicName,
    pub name: TopicName,
    pub at: Option<Timestamp>,
    pub replication_factor: Option<i16>,
    pub configs: Vec<(String, String)>,
}

impl Fork {
    pub async fn request(&self, cluster: &Cluster) -> Result<ForkReport, Failure> {
        let fork_configs =
            [(FORK_OF, Some(self.source.to_string())), (FORK_AT, self.at.map(|at| at.to_string()))];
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
            if !message.as_ref().is_some_and(is_unknown) {
                let what = format!("forking topic '{}'", self.source);
                return Err(
                    ClientError::Refused { what, code: ErrorCode::new(result.error_code), message }.into()
                );
            }
        }

        let report = result
            .and_then(|result| ForkReport::from_bytes(result.unknown_tagged_fields.get(&tiering::TAG)?));
        report.ok_or_else(|| {
            Failure::failed("this broker has no forks: it is Apache Kafka, or an older Loggos")
        })
    }

    /// Says how far the fork reaches.
    pub fn print(&self, out: &mut impl Write, report: &ForkReport) -> io::Result<()> {
        let Self { source, name, .. } = self;
        let bytes = report.partitions.iter().fold(0.0, |sum, one| sum + one.bytes as f64);
        let partitions = count(report.partitions.len(), "partition");
        let bytes = humanize::bytes(bytes);
        writeln!(out, "forked topic {source} as {name}: {partitions}, {bytes} shared")?;

        let mut rows = vec![["partition", "first", "next", "left-out"].map(str::to_owned)];
        let mut is_short = false;
        for (id, one) in report.partitions.iter().enumerate() {
            let left_out = one.source_end.map(|end| end.raw().saturating_sub(one.end.raw()).max(0));
            is_short |= left_out > Some(0);
            let left_out = left_out.map_or("?".to_owned(), |offsets| offsets.to_string());
            rows.push([id.to_string(), one.start.to_string(), one.end.to_string(), left_out]);
        }
        table::print(out, &rows)?;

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
