//! `loggos consume --group`: as a member of a group, so that several processes share a topic's partitions.
//!
//! Offsets are committed only after their records are written out, so no record is lost however this process
//! ends.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures::{FutureExt, StreamExt};
use loggos_client::{
    ConsumerConnector, ConsumerError, GroupConfig, GroupConsumer, Isolation, MessageStream, OffsetReset,
    OffsetSpec, Received, SimpleConsumer, StreamsConfig, Subscription,
};
use loggos_protocol::ids::{GroupId, Offset, PartitionId, TopicName, TopicPartition};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::signals;
use tokio::time::{Instant, timeout};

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
    #[arg(long, value_name = "GROUP")]
    pub group: Option<GroupId>,

    /// The group is run by its members, over this coordinator or ZooKeeper (the 2011 algorithm), and not by
    /// the brokers
    #[arg(long, value_name = "HOST:PORT,...[/ROOT]", requires = "group")]
    pub registry: Option<String>,

    /// TLS and login for --registry, from `loggos registry user create NAME --group GROUP`
    #[arg(long, env = "LOGGOS_REGISTRY_CONFIG", value_name = "FILE")]
    pub registry_config: Option<PathBuf>,
}

/// Which records are printed.
pub struct Selection {
    pub from: OffsetSpec,
    pub stop_at_end: bool,
    pub isolation: Isolation,
}

/// A member of either kind of group.
enum Source {
    Streams(ConsumerConnector, MessageStream),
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
    fn is_at_end(&self, ends: &BTreeMap<PartitionId, Offset>) -> bool {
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
            let end = ends.get(&partition.partition);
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

/// Prints the records after the group's committed offsets, until the end or for ever.
pub async fn run(
    member: Member,
    group: GroupId,
    topic: TopicName,
    Selection { from, stop_at_end, isolation }: Selection,
    bootstrap: Bootstrap,
    output: Output,
) -> Result<(), Failure> {
    let reset = match from {
        OffsetSpec::Earliest => OffsetReset::Earliest,
        OffsetSpec::Latest => OffsetReset::Latest,
        _ => {
            let why = "--from: a group begins at the beginning or at the end; rewind it to go elsewhere";
            return Err(Failure::Usage(why.to_owned()));
        }
    };
    let (cluster, access) = bootstrap.connect().await?;
    let mut config = GroupConfig { reset, auto_commit: None, ..GroupConfig::new("", group) };
    config.fetch.isolation = isolation;
    config.fetch.cluster = cluster.config().clone();
    let security = cluster.security().clone();
    let mut missing = None;
    let ends = if stop_at_end {
        let consumer = SimpleConsumer::with_cluster(cluster, config.fetch.clone());
        let partitions = ends::partitions(&consumer, &topic).await?;
        let ends = ends::offsets(&consumer, partitions, OffsetSpec::Latest).await.or_error()?;
        missing = ends.missing();
        Some(ends.known.into_iter().map(|(id, end)| (id.partition, end)).collect::<BTreeMap<_, _>>())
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
            let mut streams = consumer.create_message_streams(topic, 1).await?;
            Source::Streams(consumer, streams.remove(0))
        }
        None => {
            let consumer = GroupConsumer::with_security(config, security);
            consumer.subscribe(Subscription::topics([topic])).await?;
            Source::Group(consumer)
        }
    };
    let printed = tokio::select! {
        printed = print(&mut source, ends.as_ref(), output) => printed,
        signal = signals::next() => signal.map(|_| ()).map_err(Failure::from),
    };
    let closed = source.close().await;
    printed?;
    closed?;
    match missing {
        Some(missing) => Err(Failure::Failed(format!("some records are not here: {missing}"))),
        None => Ok(()),
    }
}

async fn print(
    source: &mut Source,
    ends: Option<&BTreeMap<PartitionId, Offset>>,
    mut output: Output,
) -> Result<(), Failure> {
    let mut committed = Instant::now();
    while !output.is_full() {
        let ready = source.next().now_or_never();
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
        output.print(partition.partition, &record)?;
        if committed.elapsed() >= COMMIT_INTERVAL {
            output.flush()?;
            source.commit().await?;
            committed = Instant::now();
        }
    }
    output.flush()?;
    Ok(source.commit().await?)
}
