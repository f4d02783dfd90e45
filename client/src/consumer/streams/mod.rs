//! The 2011 API: a connector to a group that its members run themselves, and its message streams.
//!
//! | file | job |
//! |---|---|
//! | `assignment`, `rebalance` | the paper's Algorithm 1: the range assignment, and the steps of a rebalance (pure) |
//! | `member` | the task that performs those steps |
//! | `watches` | the registry changes that wake it |
//! | `stream` | a stream, for threads and for tasks |

mod assignment;
mod member;
mod rebalance;
mod stream;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_protocol::registry::group::RunBy;
use loggos_registry::Registry;
use loggos_trust::client::Security;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::member::{Command, Member, Status};
use super::error::ConsumerError;
use super::mailbox::Mailbox;
use super::prefetch::{Offsets, Prefetch};
use crate::config::StreamsConfig;
use crate::simple::OffsetSpec;

pub use self::stream::{MessageStream, Messages};

/// How long leaving may take: a few attempts at a commit and at letting partitions go.
const CLOSE_DEADLINE: Duration = Duration::from_secs(30);

/// A member of a group that its members run: it shares the partitions of its topics with the other members, over
/// ephemeral nodes in the coordinator's tree, with no broker in between (Algorithm 1 of the 2011 paper).
///
/// Inside a group each message goes to one member; each group gets all messages. Delivery is at-least-once: an offset
/// is committed when the reader has asked for more, and always before a partition changes hands. The unit of sharing
/// is the partition, so topics need at least as many as there will be streams; a warning tells when there are fewer.
///
/// ```no_run
/// # async fn example() -> Result<(), loggos_client::ConsumerError> {
/// use futures::StreamExt;
/// use loggos_client::{ConsumerConnector, StreamsConfig};
///
/// let config = StreamsConfig::new("127.0.0.1:9092", "127.0.0.1:2181", "billing");
/// let consumer = ConsumerConnector::connect(config).await?;
/// let mut streams = consumer.create_message_streams("orders", 1).await?;
/// while let Some(message) = streams[0].next().await {
///     println!("{:?}", message?.payload());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct ConsumerConnector {
    commands: Mailbox<Command>,
    status: watch::Receiver<Status>,
    prefetch: Arc<Prefetch>,
    member: JoinHandle<()>,
}

impl ConsumerConnector {
    /// Connects to the group's registries. Must be called within a tokio runtime, whose tasks do the work.
    ///
    /// # Errors
    /// `OtherKind` when brokers run the group; `Registry` when there's no coordinator.
    pub async fn connect(config: StreamsConfig) -> Result<Self, ConsumerError> {
        let registry = Registry::connect(&config.coordinator, config.session_timeout).await?;
        Self::with_security(config, registry, Security::plaintext()).await
    }

    /// As [`connect`](Self::connect), on a registry that is connected already, and with `security` towards brokers.
    pub async fn with_security(
        config: StreamsConfig,
        registry: Registry,
        security: Security,
    ) -> Result<Self, ConsumerError> {
        let group = config.group.group.clone();
        let run_by = registry.mark_group(&group, RunBy::Members).await?;
        if run_by != RunBy::Members {
            return Err(ConsumerError::OtherKind { group, run_by });
        }
        let prefetch = Prefetch::start(&config.group, security);
        let (sender, commands) = Mailbox::new();
        let (publisher, status) = watch::channel(Status::default());
        let member = Member::new(config, registry, Arc::clone(&prefetch), publisher);
        let member = tokio::spawn(member.run(commands));
        Ok(Self { commands: sender, status, prefetch, member })
    }

    /// Joins the readers of `topic`, with `count` streams, among which this member's share is divided. Once per topic.
    ///
    /// # Errors
    /// `Invalid`, `Closed`.
    pub async fn create_message_streams(
        &self,
        topic: impl Into<TopicName>,
        count: usize,
    ) -> Result<Vec<MessageStream>, ConsumerError> {
        let topic = topic.into();
        self.commands.call(|reply| Command::Subscribe(topic, count, reply)).await
    }

    /// The partitions that this member reads now, each with the number of its stream.
    pub fn assignment(&self) -> Vec<(TopicPartition, usize)> {
        self.status.borrow().partitions.clone().into_iter().collect()
    }

    /// The same, anew whenever it changes; changes that come together may come as one. Nothing is handed out any more of
    /// a partition that has gone.
    pub fn assignments(&self) -> impl Stream<Item = Vec<(TopicPartition, usize)>> + Send + Unpin + use<> {
        Box::pin(futures::stream::unfold(self.status.clone(), |mut status| async move {
            status.changed().await.ok()?;
            let now = status.borrow_and_update().partitions.clone().into_iter().collect();
            Some((now, status))
        }))
    }

    /// Whether the group is balanced, as far as this member knows.
    pub fn is_settled(&self) -> bool {
        self.status.borrow().settled
    }

    /// Waits until the group is balanced, as far as this member knows. It may change in the next moment.
    ///
    /// # Errors
    /// `Closed`.
    pub async fn settled(&self) -> Result<(), ConsumerError> {
        let mut status = self.status.clone();
        status.wait_for(|status| status.settled).await.map_err(|_| ConsumerError::Closed)?;
        Ok(())
    }

    /// The offset that is handed out next.
    pub fn position(&self, partition: &TopicPartition) -> Option<Offset> {
        Some(self.prefetch.cursor(partition).ok()?.progress().position.0)
    }

    /// Commits all delivered messages, the latest included: call it after processing them. The automatic commit leaves
    /// out what is in hand.
    ///
    /// # Errors
    /// `Registry`, and the next commit includes this one; `Closed`.
    pub async fn commit(&self) -> Result<(), ConsumerError> {
        // At once, and not in its turn: a rebalance that is under way commits it too.
        self.prefetch.mark_processed();
        self.commands.call(|reply| Command::Commit(None, reply)).await
    }

    /// Commits exactly these offsets. Each is that of the *next* record to read: `record.offset().next()`. Reading
    /// positions do not move. Set `auto_commit` to `None`, or automatic commits overwrite them.
    ///
    /// # Errors
    /// `NotAssigned` or `Invalid` (a negative offset), and nothing is committed; those of [`commit`](Self::commit).
    pub async fn commit_offsets(&self, offsets: Offsets) -> Result<(), ConsumerError> {
        self.commands.call(|reply| Command::Commit(Some(offsets), reply)).await
    }

    /// Goes back, or forward, to `place` in all partitions of `topic` that this member reads: to an offset, a time, the
    /// beginning or the end. Prefetched messages are discarded, and delivery resumes there. The new offsets are
    /// committed, so that a rebalance doesn't undo it. Other members rewind their own partitions.
    ///
    /// # Errors
    /// `Client` when the offsets can't be found out, and nothing has changed; `Registry` when they are not committed
    /// yet; `Closed`.
    pub async fn rewind(
        &self,
        topic: impl Into<TopicName>,
        place: OffsetSpec,
    ) -> Result<Offsets, ConsumerError> {
        let topic = topic.into();
        let mine = self.status.borrow().partitions.clone().into_keys();
        let mine = mine.filter(|partition| partition.topic == topic).collect();
        self.commands.call(|reply| Command::Rewind(mine, place, reply)).await
    }

    /// The same for one partition.
    ///
    /// # Errors
    /// `NotAssigned`; those of [`rewind`](Self::rewind).
    pub async fn seek(&self, partition: TopicPartition, place: OffsetSpec) -> Result<Offset, ConsumerError> {
        let offsets =
            self.commands.call(|reply| Command::Rewind(vec![partition.clone()], place, reply)).await?;
        offsets.get(&partition).copied().ok_or(ConsumerError::NotAssigned { partition })
    }

    /// Commits the processed messages, releases the partitions and leaves the group. The streams end.
    ///
    /// # Errors
    /// `Registry` when the coordinator didn't answer in time: the others wait for the session to expire.
    pub async fn close(self) -> Result<(), ConsumerError> {
        // If it's gone already, so be it.
        let _ = self.commands.send(Command::Close).await;
        let ended = timeout(CLOSE_DEADLINE, self.member).await;
        ended.map(|_| ()).map_err(|_| ConsumerError::from(loggos_registry::RegistryError::Timeout))
    }
}

#[cfg(test)]
mod rebalance_sim;
