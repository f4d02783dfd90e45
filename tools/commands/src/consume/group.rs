//! `loggos consume --group`: as a member of a group, so that several processes share a topic's partitions.
//!
//! Offsets are committed only after their records are written out, so no record is lost however this process
//! ends.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures::stream::SelectAll;
use futures::{FutureExt, StreamExt};
use loggos_client::admin::Admin;
use loggos_client::{
    ClientError, Cluster, ConsumerConnector, ConsumerError, GroupConfig, GroupConsumer, Isolation, Marks,
    MessageStream, OffsetReset, OffsetSpec, Received, SimpleConsumer, StreamsConfig, Uncommitted,
};
use loggos_protocol::ids::{GroupId, Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::printable::shell_word;
use loggos_runtime::options::Bootstrap;
use loggos_runtime::signals;
use loggos_runtime::telemetry::complain;
use tokio::time::{Instant, timeout};

use super::topics::Topics;
use crate::output::Output;
use crate::{Failure, ends, registry_access};

/// How often offsets are committed while records come without a pause.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How long one wait for a record takes, at most.
const WAIT: Duration = Duration::from_millis(500);

/// The options of group membership.
#[derive(Args)]
pub struct Member {
    /// Join this consumer group: its members share the partitions, and resume at its committed offsets
    #[arg(long, short = 'g', short_alias = 'G', value_name = "GROUP")]
    pub group: Option<GroupId>,

    /// Let the group's members assign the partitions themselves, through this coordinator or ZooKeeper (the
    /// 2011 algorithm), instead of through the brokers
    #[arg(long, value_name = "HOST:PORT,...[/ROOT]", requires = "group")]
    pub registry: Option<String>,

    /// TLS and login for --registry, from `loggos registry user create NAME --group GROUP`
    #[arg(long, env = "LOGGOS_REGISTRY_CONFIG", value_name = "FILE")]
    pub registry_config: Option<PathBuf>,
}

/// Which records are printed.
pub struct Selection {
    pub topics: Topics,
    /// `None` unless the user has chosen.
    pub reset: Option<OffsetReset>,
    pub stop_at_end: bool,
    pub isolation: Isolation,
}

/// A member of either kind of group.
enum Source {
    Streams(ConsumerConnector, SelectAll<MessageStream>),
    Group(GroupConsumer),
}

impl Source {
    async fn next(&mut self) -> Option<Result<Received, ConsumerError>> {
        match self {
            Self::Streams(_, stream) => stream.next().await,
            Self::Group(consumer) => Some(consumer.recv().await),
        }
    }

    /// Commits what was printed. A retriable error is ignored, since the next commit covers it.
    async fn commit(&self) -> Result<(), ConsumerError> {
        let committed = match self {
            Self::Streams(consumer, _) => consumer.commit().await,
            Self::Group(consumer) => consumer.commit().await,
        };
        match committed {
            Err(error) if error.retriable() => {
                tracing::debug!(%error, "offsets are not committed yet");
                Ok(())
            }
            other => other,
        }
    }

    fn position(&self, partition: &TopicPartition) -> Option<Offset> {
        match self {
            Self::Streams(consumer, _) => consumer.position(partition),
            Self::Group(consumer) => consumer.position(partition),
        }
    }

    /// Whether this member has reached the initial end offsets of all its partitions.
    fn is_at_end(&self, ends: &BTreeMap<TopicPartition, Offset>) -> bool {
        let (is_stable, assigned): (bool, Vec<TopicPartition>) = match self {
            Self::Streams(consumer, _) => (
                consumer.is_settled(),
                consumer.assignment().into_iter().map(|(partition, _)| partition).collect(),
            ),
            // A member without partitions may be waiting for its first assignment.
            Self::Group(consumer) => {
                let assigned = consumer.assignment();
                (!assigned.is_empty(), assigned.into_iter().collect())
            }
        };

        // A partition that had no leader isn't waited for.
        let has_reached_end = |partition: &TopicPartition| {
            let end = ends.get(partition);
            end.is_none_or(|end| self.position(partition).is_some_and(|position| position >= *end))
        };
        is_stable && assigned.iter().all(has_reached_end)
    }

    async fn close(self) -> Result<(), ConsumerError> {
        match self {
            Self::Streams(consumer, _) => consumer.close().await,
            Self::Group(consumer) => consumer.close().await,
        }
    }
}

/// Finds the marks of records, which a group's consumer doesn't deliver, by fetching them once more.
struct Marker {
    consumer: SimpleConsumer,
    known: BTreeMap<TopicPartition, (Range<Offset>, Marks)>,
}

impl Marker {
    async fn of(&mut self, id: &TopicPartition, offset: Offset) -> Result<Option<Uncommitted>, ClientError> {
        if !self.known.get(id).is_some_and(|(offsets, _)| offsets.contains(&offset)) {
            let (fetched, marks) =
                self.consumer.fetch_available(id, offset, self.consumer.config().partition_max_bytes).await?;
            self.known.insert(id.clone(), (offset..fetched.next, marks));
        }
        Ok(self.known[id].1.of(offset))
    }
}

/// A member waits for topics that don't exist, which looks the same as a quiet topic.
pub async fn report_absent(cluster: &Cluster, names: &[TopicName]) {
    let Ok(metadata) = cluster.refresh_now(names).await else { return };
    for name in names {
        if metadata.topics.get(name).is_none_or(|topic| topic.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
        {
            complain(&format!("topic '{name}' doesn't exist; waiting until it is created"));
        }
    }
}

/// The way to the earlier records for a group that begins at the end. `--from beginning` would come too late,
/// since this run stores the group's start.
pub fn how_to_rewind(group: &GroupId, topics: &[TopicName]) -> String {
    let mut command = format!("loggos group reset-offsets {}", shell_word(group.as_str()));
    for topic in topics {
        command += &format!(" --topic {topic}");
    }
    format!("for the earlier records, run `{command} --to-earliest --execute` after this command")
}

/// Prints the records after the group's committed offsets, until the end or for ever.
pub async fn run(
    member: Member,
    group: GroupId,
    Selection { topics, reset, stop_at_end, isolation }: Selection,
    bootstrap: Bootstrap,
    output: Output,
) -> Result<(), Failure> {
    let (cluster, access) = bootstrap.connect().await?;
    let mut config = GroupConfig { auto_commit: None, ..GroupConfig::new("", group.clone()) };
    config.reset = reset.unwrap_or(OffsetReset::Latest);
    config.fetch.isolation = isolation;
    config.fetch.cluster = cluster.config().clone();
    let security = cluster.security().clone();
    let consumer = SimpleConsumer::with_cluster(cluster.clone(), config.fetch.clone());

    let names = topics.names(&cluster).await?;
    if names.is_empty() {
        // Only the brokers' groups notice new topics that match.
        topics.report_no_match(!stop_at_end && member.registry.is_none())?;
    }

    let mut missing = None;
    let ends = if stop_at_end {
        let partitions = topics.partitions(&cluster, &[]).await?;
        let ends = ends::offsets(&consumer, partitions, OffsetSpec::Latest).await.or_error()?;
        missing = ends.missing();
        Some(ends.known)
    } else {
        report_absent(&cluster, &names).await;
        None
    };

    if (stop_at_end || io::stderr().is_terminal())
        && !names.is_empty()
        && reset.is_none()
        && Admin::new(cluster).group_offsets(&group).await.is_ok_and(|offsets| offsets.is_empty())
    {
        let advice = how_to_rewind(&group, &names);
        complain(&format!("group '{group}' has no offsets, so it begins at the end; {advice}"));
    }

    let marker = if output.shows_marks() && isolation == Isolation::ReadUncommitted {
        Some(Marker { consumer, known: BTreeMap::new() })
    } else {
        None
    };

    let mut source = match member.registry {
        Some(registry) => {
            let config = StreamsConfig { group: config, ..StreamsConfig::new("", &registry, "") };
            let registry = registry_access::connect(
                &registry,
                config.session_timeout,
                member.registry_config.as_deref(),
                &access,
            )
            .await?;
            let consumer = ConsumerConnector::with_security(config, registry, security).await?;

            let mut streams = SelectAll::new();
            for name in names {
                streams.extend(consumer.create_message_streams(name, 1).await?);
            }
            Source::Streams(consumer, streams)
        }
        None => {
            let consumer = GroupConsumer::with_security(config, security);
            consumer.subscribe(topics.subscription()).await?;
            Source::Group(consumer)
        }
    };

    let printed = tokio::select! {
        printed = print(&mut source, ends.as_ref(), marker, output) => printed,
        signal = signals::next() => signal.map(|_| ()).map_err(Failure::from),
    };
    // Without `auto_commit`, neither closing nor a rebalance commits more than `print` has. Records that a
    // signal or an error has left unwritten are read again.
    let closed = source.close().await;
    printed?;
    closed?;

    match missing {
        Some(missing) => Err(Failure::Failed(format!("some records are not here: {missing}"))),
        None => Ok(()),
    }
}

/// Prints records and commits their offsets. Each record that is taken from `source` is printed before the
/// next commit, and each commit follows a successful flush, so no commit covers an unwritten record.
async fn print(
    source: &mut Source,
    ends: Option<&BTreeMap<TopicPartition, Offset>>,
    mut marker: Option<Marker>,
    mut output: Output,
) -> Result<(), Failure> {
    let mut committed = Instant::now();
    while !output.is_full() {
        // The first call may only have yielded to the runtime.
        let ready = source.next().now_or_never().or_else(|| source.next().now_or_never());
        let next = match ready {
            Some(next) => next,
            None => {
                output.flush()?;
                source.commit().await?;
                committed = Instant::now();
                if ends.is_some_and(|ends| source.is_at_end(ends)) {
                    return Ok(());
                }
                match timeout(WAIT, source.next()).await {
                    Ok(next) => next,
                    Err(_) => continue,
                }
            }
        };

        let Some(message) = next else { break };
        let Received { partition, record } = message?;
        let mark = match &mut marker {
            Some(marker) => marker.of(&partition, record.offset).await?,
            None => None,
        };
        output.print(&partition, &record, mark).await?;

        if committed.elapsed() >= COMMIT_INTERVAL {
            output.flush()?;
            source.commit().await?;
            committed = Instant::now();
        }
    }

    output.flush()?;
    Ok(source.commit().await?)
}
