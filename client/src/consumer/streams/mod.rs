//! The 2011 API: a connector to a group that its members run themselves, and its message streams.
//!
//! | file | job |
//! |---|---|
//! | `assignment`, `rebalance` | the paper's Algorithm 1: the range assignment, and the steps of a rebalance (pure) |
//! | `member` | the task that performs those steps |
//! | `watches` | the registry changes that wake it |
//! | `lease` | the probes without which delivery stops |
//! | `stream`, `readers` | a stream, for threads and for tasks; which streams are being read |

mod assignment;
mod lease;
mod member;
mod readers;
mod rebalance;
mod stream;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use loggos_boxed::boxed;
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_protocol::registry::group::RunBy;
use loggos_registry::{Registry, RegistryError};
use loggos_trust::client::Security;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::member::{Command, Member, Status};
use super::closing::{CLOSE_TIMEOUT, Closing};
use super::error::ConsumerError;
use super::mailbox::Mailbox;
use super::metrics::ConsumerMetrics;
use super::prefetch::{Cursor, Offsets, Prefetch, check_committed};
use crate::config::StreamsConfig;
use crate::error::{ClientError, ConnectionError};
use crate::simple::OffsetSpec;

pub use self::stream::{MessageStream, Messages};

/// A member of a group that its members run: it shares the partitions of its topics with the other members,
/// over ephemeral nodes in the coordinator's tree, with no broker in between (Algorithm 1 of the 2011 paper).
///
/// Inside a group each message goes to one member; each group gets all messages. Delivery is at-least-once:
/// an offset is committed when the reader has requested more, and always before a partition changes hands.
/// The unit of sharing is the partition, so topics need at least as many as there will be streams; a warning
/// is logged when there are fewer.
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
    /// `OtherKind` if the group is broker-run; `Registry` if the coordinator is unreachable.
    pub async fn connect(config: StreamsConfig) -> Result<Self, ConsumerError> {
        let registry = Registry::connect(&config.coordinator, config.session_timeout).await?;
        Self::with_security(config, registry, Security::plaintext()).await
    }

    /// As [`connect`](Self::connect), on a registry that is connected already, and with `security` towards
    /// brokers.
    #[boxed]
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

        let prefetch = Prefetch::start(config.group.clone(), security, true);
        let (sender, commands) = Mailbox::new();
        let (publisher, status) = watch::channel(Status::default());
        let member = Member::new(config, registry, Arc::clone(&prefetch), publisher);
        let member = tokio::spawn(member.run(commands));
        Ok(Self { commands: sender, status, prefetch, member })
    }

    /// Subscribes to `topic`, and divides this member's partitions among `count` streams. Call it once per
    /// topic.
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

    /// A stream of assignment changes, which may be coalesced. By then a revoked partition delivers no more
    /// messages.
    pub fn assignments(&self) -> impl Stream<Item = Vec<(TopicPartition, usize)>> + Send + Unpin + use<> {
        Box::pin(futures::stream::unfold(self.status.clone(), |mut status| async move {
            status.changed().await.ok()?;
            let now = status.borrow_and_update().partitions.clone().into_iter().collect();
            Some((now, status))
        }))
    }

    /// Whether the group is balanced, as far as this member knows.
    pub fn is_settled(&self) -> bool {
        self.status.borrow().is_stable
    }

    /// Waits until the group is balanced, as far as this member knows. It may change in the next moment.
    ///
    /// # Errors
    /// `Closed`.
    pub async fn settled(&self) -> Result<(), ConsumerError> {
        let mut status = self.status.clone();
        status.wait_for(|status| status.is_stable).await.map_err(|_| ConsumerError::Closed)?;
        Ok(())
    }

    /// The offset of the next message to deliver.
    pub fn position(&self, partition: &TopicPartition) -> Option<Offset> {
        self.prefetch.cursor(partition).ok()?.position()
    }

    /// The counters and the lag of all streams together.
    pub fn metrics(&self) -> ConsumerMetrics {
        self.prefetch.metrics()
    }

    /// Commits all delivered messages, the latest included: call it after processing them. The automatic
    /// commit leaves out the latest.
    ///
    /// # Errors
    /// `Registry` after retries, and the next commit includes this one; `Fenced` if the messages' partitions
    /// were lost; `Closed`.
    #[boxed]
    pub async fn commit(&self) -> Result<(), ConsumerError> {
        // Marked before the command is queued, so that a rebalance in progress commits them too.
        self.prefetch.store(|progress| progress.delivered);
        self.prefetch.report_lost(self.commit_stored(self.prefetch.cursors()).await)
    }

    /// Commits exactly these offsets. Each is that of the *next* record to read: `record.offset().next()`.
    /// Reading positions do not move. Set `auto_commit` to `None`, or automatic commits overwrite them.
    ///
    /// # Errors
    /// `NotAssigned` or `Invalid` (a negative offset), and nothing is committed; those of
    /// [`commit`](Self::commit).
    pub async fn commit_offsets(&self, offsets: Offsets) -> Result<(), ConsumerError> {
        let cursors = self.prefetch.store_offsets(&offsets)?;
        self.commit_stored(cursors.clone()).await?;
        check_committed(&cursors)
    }

    async fn commit_stored(&self, cursors: Vec<Arc<Cursor>>) -> Result<(), ConsumerError> {
        let mut retry = self.prefetch.consumer.cluster().retry("committing offsets");
        loop {
            match self.commands.call(|reply| Command::Commit(cursors.clone(), reply)).await {
                Err(ConsumerError::Registry(error)) if error.retriable() => {
                    let cause = ClientError::Disconnected {
                        address: "the coordinator".to_owned(),
                        reason: ConnectionError::Coordinator(error.to_string()),
                    };
                    retry.failed(cause).await.map_err(|_| ConsumerError::Registry(error))?;
                }
                other => return other,
            }
        }
    }

    /// Seeks to `spec` in all partitions of `topic` that this member reads. Prefetched messages are
    /// discarded. The new offsets are committed, so that a rebalance doesn't undo it. Other members rewind
    /// their own partitions. It first waits for the partitions that this member is about to get.
    ///
    /// # Errors
    /// `Client` if that wait or the offset lookup fails, and nothing has changed; `Registry` if the offsets
    /// are not committed yet; `Closed`.
    pub async fn rewind(
        &self,
        topic: impl Into<TopicName>,
        spec: OffsetSpec,
    ) -> Result<Offsets, ConsumerError> {
        let topic = topic.into();
        self.assigned(|_| false).await?;

        let mine = self.status.borrow().partitions.clone().into_keys();
        let mine = mine.filter(|partition| partition.topic == topic).collect();
        self.commands.call(|reply| Command::Rewind(mine, spec, reply)).await
    }

    /// Waits until no partition is on its way to this member, or the status `suffices`.
    async fn assigned(&self, suffices: impl Fn(&Status) -> bool) -> Result<(), ConsumerError> {
        let mut status = self.status.clone();
        let after = self.prefetch.consumer.cluster().config().request_timeout;
        let waited = timeout(after, status.wait_for(|status| !status.is_acquiring || suffices(status))).await;
        match waited {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ConsumerError::Closed),
            Err(_) => Err(ClientError::Timeout { what: "the group's rebalance".to_owned(), after }.into()),
        }
    }

    /// Moves one assigned partition to `spec`, and commits and returns that offset. Its prefetched messages
    /// are discarded.
    ///
    /// # Errors
    /// `NotAssigned`; those of [`rewind`](Self::rewind).
    pub async fn seek(&self, partition: TopicPartition, spec: OffsetSpec) -> Result<Offset, ConsumerError> {
        self.assigned(|status| status.partitions.contains_key(&partition)).await?;
        let offsets =
            self.commands.call(|reply| Command::Rewind(vec![partition.clone()], spec, reply)).await?;
        offsets.get(&partition).copied().ok_or(ConsumerError::NotAssigned { partition })
    }

    /// Commits the processed messages, releases the partitions and leaves the group. The streams end. It
    /// takes at most 10 s.
    ///
    /// # Errors
    /// As [`close_within`](Self::close_within).
    pub async fn close(self) -> Result<(), ConsumerError> {
        self.close_within(CLOSE_TIMEOUT).await
    }

    /// As [`close`](Self::close), with another timeout.
    ///
    /// # Errors
    /// If the commit failed, `Client` with a `Timeout` that names the offsets, or `Fenced`; their messages
    /// may be read again. Otherwise `Registry` if the coordinator doesn't respond in time. After a timeout,
    /// the other members wait for the session to expire.
    #[boxed]
    pub async fn close_within(mut self, timeout: Duration) -> Result<(), ConsumerError> {
        let closing = Closing::within(timeout);
        // Taken before the first wait: a partition that is lost meanwhile has missed its commit.
        let cursors = self.prefetch.cursors();

        let leave = async {
            // The task may have ended already.
            let _ = self.commands.send(Command::Close).await;
            let _ = (&mut self.member).await;
        };
        if closing.step("leaving the group", leave).await.is_err() {
            self.member.abort();
            self.prefetch.close();
            return Err(closing.name_failed_commit(&cursors, RegistryError::Timeout.into()));
        }

        if cursors.iter().any(|cursor| cursor.progress().is_lost()) {
            return Err(ConsumerError::Fenced { group: self.prefetch.config.group.clone() });
        }
        Ok(())
    }
}

#[cfg(test)]
mod rebalance_sim;
