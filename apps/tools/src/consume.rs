//! `loggos consume`: records to lines on stdout, as text or as JSON. As a member of a group: see
//! `consume_group`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use loggos_client::{ClientError, ConsumerConfig, Isolation, OffsetSpec, Reader, SimpleConsumer};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, PartitionId, TopicName, TopicPartition};
use loggos_runtime::options::{Bootstrap, position, topic_name};

use crate::Failure;
use crate::consume_group::{self, Member, Selection};
use crate::ends::{self, Ends};
use crate::output::{Format, Output};

const POLL: Duration = Duration::from_secs(1);

/// Options of `loggos consume`.
#[derive(Args)]
pub struct Options {
    /// The topic
    #[arg(value_parser = topic_name)]
    topic: TopicName,

    #[command(flatten)]
    member: Member,

    /// Only this partition
    #[arg(long, value_name = "P", conflicts_with = "group", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,

    /// Where to start: beginning, end, an offset, @MILLISECONDS since 1970, or a time like
    /// 2024-01-31T12:00:00Z. In a group: beginning or end, for partitions without a committed offset
    #[arg(long, value_name = "POSITION", default_value = "end", value_parser = position)]
    from: OffsetSpec,

    /// Keep printing records as they arrive, which is the default
    #[arg(long, conflicts_with = "stop_at_end")]
    follow: bool,

    /// Stop after the last record that existed when the command started
    #[arg(long)]
    stop_at_end: bool,

    /// Stop after this many records
    #[arg(long, value_name = "N")]
    max: Option<u64>,

    /// Whether to print the records of open and aborted transactions: read_uncommitted, or read_committed
    #[arg(long, value_name = "LEVEL", default_value = "read_uncommitted", value_parser = isolation)]
    isolation_level: Isolation,

    /// The output format of a record
    #[arg(long, value_enum, default_value = "raw")]
    format: Format,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

fn isolation(text: &str) -> Result<Isolation, &'static str> {
    match text.to_ascii_lowercase().replace('-', "_").as_str() {
        "read_uncommitted" => Ok(Isolation::ReadUncommitted),
        "read_committed" => Ok(Isolation::ReadCommitted),
        _ => Err("use read_committed or read_uncommitted"),
    }
}

pub async fn run(options: Options) -> Result<(), Failure> {
    let isolation = options.isolation_level;
    if let Some(group) = options.member.group.clone() {
        let output = Output::new(options.format, options.max);
        let selection = Selection { from: options.from, stop_at_end: options.stop_at_end, isolation };
        return consume_group::run(
            options.member,
            group,
            options.topic,
            selection,
            options.bootstrap,
            output,
        )
        .await;
    }
    let cluster = options.bootstrap.cluster().await?;
    let config = ConsumerConfig { cluster: cluster.config().clone(), isolation, ..ConsumerConfig::default() };
    let consumer = SimpleConsumer::with_cluster(cluster, config);
    let partitions = chosen_partitions(&consumer, &options).await?;
    let ends = if options.stop_at_end {
        Some(ends::offsets(&consumer, partitions.clone(), OffsetSpec::Latest).await.or_error()?)
    } else {
        None
    };
    // With `--stop-at-end`, unavailable partitions are skipped; otherwise they are read when they return.
    let partitions = ends.as_ref().map_or(partitions, |ends| ends.known.keys().cloned().collect());
    let found = ends::offsets(&consumer, partitions, options.from).await;
    let found = if options.stop_at_end { found.or_error()? } else { found };
    let (mut starts, mut leaderless) = (found.known.clone(), Leaderless::of(&found));
    let missing = ends.as_ref().and_then(Ends::missing).or_else(|| found.missing());
    if let Some(missing) = missing.as_ref().filter(|_| !options.stop_at_end) {
        loggos_runtime::telemetry::complain(&format!(
            "{missing}; it is read when it has one, the others are now"
        ));
    }
    let ends = ends.map(|ends| ends.known);
    if let (OffsetSpec::Exactly(offset), Some(ends)) = (options.from, &ends) {
        check_not_after_end(consumer.clone(), offset, ends).await?;
    }
    let mut output = Output::new(options.format, options.max);
    let mut reader = Reader::new(consumer.clone(), starts.clone());
    while !output.is_full() && !is_at_end(&reader, ends.as_ref()) {
        if !options.stop_at_end {
            for (partition, offset) in leaderless.returned(&consumer, options.from).await {
                starts.insert(partition.clone(), offset);
                reader.seek(partition, offset);
            }
        }
        match reader.poll(POLL).await {
            Ok(found) => {
                for (partition, fetched) in found {
                    let end = ends.as_ref().and_then(|ends| ends.get(&partition));
                    let is_before_end = |record: &&Record| end.is_none_or(|end| record.offset < *end);
                    for record in fetched.records.iter().take_while(is_before_end) {
                        output.print(partition.partition, record)?;
                    }
                }
                output.flush()?;
            }
            Err(error) => recover(&mut reader, &starts, &options, error)?,
        }
    }
    output.flush()?;
    match missing.filter(|_| options.stop_at_end) {
        Some(missing) => Err(Failure::Failed(format!("some records are not here: {missing}"))),
        None => Ok(()),
    }
}

/// The partitions that are waiting for a leader.
struct Leaderless(Vec<TopicPartition>);

impl Leaderless {
    fn of(found: &Ends) -> Self {
        Self(found.unknown.keys().cloned().collect())
    }

    /// The partitions that have a leader again, with their start offsets.
    async fn returned(
        &mut self,
        consumer: &SimpleConsumer,
        from: OffsetSpec,
    ) -> BTreeMap<TopicPartition, Offset> {
        let known = consumer.cluster().known();
        let is_led = |id: &TopicPartition| known.leader(&id.topic, id.partition).is_some();
        if !self.0.iter().any(is_led) {
            return BTreeMap::new();
        }
        let (led, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut self.0).into_iter().partition(is_led);
        let found = ends::offsets(consumer, led, from).await;
        self.0 = rest;
        self.0.extend(found.unknown.into_keys());
        found.known
    }
}

fn is_at_end(reader: &Reader, ends: Option<&BTreeMap<TopicPartition, Offset>>) -> bool {
    let has_reached_end = |(partition, end): (&TopicPartition, &Offset)| {
        reader.position(partition).is_none_or(|position| position >= *end)
    };
    ends.is_some_and(|ends| ends.iter().all(has_reached_end))
}

async fn chosen_partitions(
    consumer: &SimpleConsumer,
    options: &Options,
) -> Result<Vec<TopicPartition>, ClientError> {
    let at = |partition| TopicPartition { topic: options.topic.clone(), partition };
    let all = consumer.cluster().partitions(&options.topic).await?;
    match options.partition.map(PartitionId::new) {
        None => Ok(all.into_iter().map(at).collect()),
        Some(partition) if all.contains(&partition) => Ok(vec![at(partition)]),
        Some(partition) => Err(ClientError::UnknownPartition { partition: at(partition) }),
    }
}

/// An offset after the end of every partition is an error, not an empty result.
async fn check_not_after_end(
    consumer: SimpleConsumer,
    offset: Offset,
    ends: &BTreeMap<TopicPartition, Offset>,
) -> Result<(), ClientError> {
    match ends.iter().max_by_key(|(_, end)| **end) {
        Some((partition, &end)) if end < offset => {
            let log_start = consumer.offset(partition, OffsetSpec::Earliest).await?;
            Err(ClientError::OffsetOutOfRange { partition: partition.clone(), offset, log_start, end })
        }
        _ => Ok(()),
    }
}

/// If retention overtakes the reader, it continues at the log start offset. An explicit offset that is out of
/// range is an error.
fn recover(
    reader: &mut Reader,
    starts: &BTreeMap<TopicPartition, Offset>,
    options: &Options,
    error: ClientError,
) -> Result<(), Failure> {
    let ClientError::OffsetOutOfRange { partition, offset, log_start, .. } = &error else {
        return Err(error.into());
    };
    let is_explicit = matches!(options.from, OffsetSpec::Exactly(_)) && starts.get(partition) == Some(offset);
    if is_explicit || offset >= log_start {
        return Err(error.into());
    }
    loggos_runtime::telemetry::complain(&format!(
        "records {offset} to before {log_start} of {partition} are gone; going on"
    ));
    reader.seek(partition.clone(), *log_start);
    Ok(())
}
