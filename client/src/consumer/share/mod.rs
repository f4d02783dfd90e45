//! A member of a share group (KIP-932), which reads topics as a queue.
//!
//! | file | job |
//! |---|---|
//! | `config` | the settings |
//! | `member` | heartbeats, and which broker leads what |
//! | `session` | the fetches, acknowledgements and renewals at one broker |
//! | `state` | what these tasks and the handle share |
//! | `locks`, `acquired` | held records and unsent acknowledgements; the records and gaps of a response (pure) |

mod acquired;
mod config;
mod locks;
mod member;
mod session;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use loggos_boxed::boxed;
use loggos_protocol::ids::{TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

pub use self::config::{AcquireMode, ShareConfig};
use self::locks::{AckType, Reply};
use self::state::{Leader, Ready, ShareState, Shared};
use super::closing::{CLOSE_TIMEOUT, Closing};
use super::error::ConsumerError;
use super::received::Received;
use crate::Security;
use crate::cluster::Cluster;
use crate::error::ClientError;
use crate::wire::wire_text;

/// A member of a share group. It fetches only while [`recv`](Self::recv) waits, and renews the locks of the
/// records that it holds. Dropping it without [`close`](Self::close) loses unsent acknowledgements.
#[derive(Debug)]
pub struct ShareConsumer {
    shared: Arc<Shared>,
    task: JoinSet<()>,
}

impl ShareConsumer {
    /// Joins the group for `topics`, in the background. Call it inside a Tokio runtime.
    pub fn new<T: Into<TopicName>>(config: ShareConfig, topics: impl IntoIterator<Item = T>) -> Self {
        Self::with_security(config, topics, Security::plaintext())
    }

    /// As [`new`](Self::new), with TLS and a login as `security` says.
    pub fn with_security<T: Into<TopicName>>(
        config: ShareConfig,
        topics: impl IntoIterator<Item = T>,
        security: Security,
    ) -> Self {
        Self::start(config, topics.into_iter().map(Into::into).collect(), security)
    }

    fn start(config: ShareConfig, topics: Vec<TopicName>, security: Security) -> Self {
        // Kafka's brokers expect a UUID in the form in which topic ids are written.
        let member = loggos_protocol::ids::TopicId::new(uuid::Uuid::new_v4()).to_string();
        let shared = Arc::new(Shared {
            cluster: Cluster::with_security(config.cluster.clone(), security),
            group: wire_text(config.group.as_str()).into(),
            member: wire_text(&member),
            state: Mutex::new(ShareState { max_records: config.max_records, ..ShareState::default() }),
            changed: Notify::new(),
            reroute: Notify::new(),
            topics,
            config,
        });

        let mut task = JoinSet::new();
        task.spawn(member::run(Arc::clone(&shared)));
        Self { shared, task }
    }

    /// Waits for a record. Several tasks may call it at once, and cancelling it loses nothing.
    ///
    /// # Errors
    /// Transient errors are retried here. After an error of a fetch, such as a corrupt batch, the consumer
    /// goes on. An error of a heartbeat, such as a missing ACL, is final.
    pub async fn recv(&self) -> Result<Acquired, ConsumerError> {
        if let Some(found) = self.try_recv() {
            return found;
        }

        let mut demand = Demand::new(&self.shared);
        // The demand ends together with the take, or a session would see it once more and fetch too much.
        self.shared
            .wait_for(|state| {
                let found = self.take(state)?;
                demand.end(state);
                Some(found)
            })
            .await
    }

    /// As [`recv`](Self::recv), for a record that is fetched already. It starts no fetch.
    pub fn try_recv(&self) -> Option<Result<Acquired, ConsumerError>> {
        self.take(&mut self.shared.state.lock())
    }

    /// The next record whose lock is still held, or else an error.
    fn take(&self, state: &mut ShareState) -> Option<Result<Acquired, ConsumerError>> {
        let now = Instant::now();
        while let Some(ready) = state.ready.pop_front() {
            if state.ready.is_empty() {
                self.shared.changed.notify_waiters();
            }
            if state.leader(ready.broker).locks.holds(ready.lock, now) {
                return Some(Ok(Acquired {
                    shared: Arc::clone(&self.shared),
                    ready,
                    is_acknowledged: false,
                }));
            }
        }

        if let Some(failure) = &state.failure {
            return Some(Err(failure.clone()));
        }
        let error = state.fetch_error.take()?;
        Some(Err(ConsumerError::from(error)))
    }

    /// Changes `max_records` for the fetches to come.
    pub fn set_max_records(&self, max_records: u32) {
        self.shared.state.lock().max_records = max_records;
    }

    /// The id under which the group lists this member.
    pub fn member_id(&self) -> &str {
        &self.shared.member
    }

    /// The partitions that this member fetches from. Other members may fetch from them too.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        let state = self.shared.state.lock();
        state.assignment.iter().filter_map(|key| state.names.get(key).cloned()).collect()
    }

    /// Waits for the results of all acknowledgements so far.
    ///
    /// # Errors
    /// The first failure of an acknowledgement since the last call. Its record may be delivered again.
    #[boxed]
    pub async fn flush(&self) -> Result<(), ConsumerError> {
        let mut awaited = BTreeMap::new();
        let error = self.shared.wait_for(|state| {
            let mut is_done = true;
            for (broker, leader) in &state.leaders {
                let is_pending = !leader.locks.pending.is_empty();
                // A session's next request with acknowledgements takes all that are pending. Its number is
                // fixed at the first look, so later acknowledgements don't prolong the flush.
                let last = *awaited.entry(*broker).or_insert(leader.acks_begun + u64::from(is_pending));
                is_done &= leader.acks_ended >= last || !leader.has_unconfirmed_acks();
            }
            if is_done { Some(state.ack_error.take()) } else { None }
        });

        match error.await {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Sends the last acknowledgements, releases the records that it still holds, and leaves the group. It
    /// takes at most 10 s.
    ///
    /// # Errors
    /// As [`flush`](Self::flush), or a `Timeout` if acknowledgements are still unconfirmed.
    pub async fn close(self) -> Result<(), ConsumerError> {
        self.close_within(CLOSE_TIMEOUT).await
    }

    /// As [`close`](Self::close), with another timeout.
    #[boxed]
    pub async fn close_within(mut self, timeout: Duration) -> Result<(), ConsumerError> {
        self.shared.update(|state| state.is_closing = true);
        let ended = Closing::within(timeout).step("the last acknowledgements", self.task.join_next()).await;

        let mut state = self.shared.state.lock();
        if let Some(error) = state.ack_error.take() {
            return Err(error.into());
        }
        match ended {
            Ok(_) => Ok(()),
            Err(timeout) if state.leaders.values().any(Leader::has_unconfirmed_acks) => Err(timeout.into()),
            Err(_) => {
                tracing::warn!("failed to leave the share group in time; the member will time out");
                Ok(())
            }
        }
    }
}

impl Drop for ShareConsumer {
    /// Fails the confirmations that nothing would send any more.
    fn drop(&mut self) {
        self.task.abort_all();
        self.shared.update(|state| {
            state.leaders = BTreeMap::new();
            state.is_closing = true;
        });
    }
}

/// Lets the sessions fetch while it exists.
struct Demand<'a>(Option<&'a Shared>);

impl<'a> Demand<'a> {
    fn new(shared: &'a Shared) -> Self {
        shared.update(|state| state.receivers += 1);
        Self(Some(shared))
    }

    fn end(&mut self, state: &mut ShareState) {
        if self.0.take().is_some() {
            state.receivers -= 1;
        }
    }
}

impl Drop for Demand<'_> {
    fn drop(&mut self) {
        if let Some(shared) = self.0 {
            shared.update(|state| self.end(state));
        }
    }
}

/// A record that this member holds, until it is accepted, released or rejected. Dropping it releases it.
#[derive(Debug)]
#[must_use = "a record that is dropped is released, and delivered again"]
pub struct Acquired {
    shared: Arc<Shared>,
    ready: Ready,
    is_acknowledged: bool,
}

impl Acquired {
    /// How often the group has delivered the record, this time included.
    pub const fn delivery_count(&self) -> u16 {
        self.ready.delivery_count
    }

    /// Acknowledges the record as processed.
    pub fn accept(self) -> Confirmation {
        self.finish(AckType::Accept)
    }

    /// Hands the record back for another attempt, after the group's back-off and up to its delivery count
    /// limit.
    pub fn release(self) -> Confirmation {
        self.finish(AckType::Release)
    }

    /// Says that no attempt can succeed. The record goes to the group's dead-letter topic, if there is one.
    pub fn reject(self) -> Confirmation {
        self.finish(AckType::Reject)
    }

    fn finish(mut self, kind: AckType) -> Confirmation {
        let (reply, result) = oneshot::channel();
        self.acknowledge(kind, Some(reply));
        Confirmation(result)
    }

    fn acknowledge(&mut self, kind: AckType, reply: Option<Reply>) {
        self.is_acknowledged = true;
        let Ready { message, broker, lock, .. } = &self.ready;
        self.shared.update(|state| {
            let queued = state.leader(*broker).locks.acknowledge(*lock, kind, Instant::now());
            match (queued, reply) {
                (Some(acks), reply) => acks.replies.extend(reply),
                (None, None) => {}
                (None, Some(reply)) => {
                    let what = format!("acknowledging record {} of {}", lock.offset, message.partition);
                    let error = ClientError::refused(what, ErrorCode::INVALID_RECORD_STATE);
                    let _ = reply.send(Err(error.clone().into()));
                    state.ack_error.get_or_insert(error);
                }
            }
        });
    }
}

impl Deref for Acquired {
    type Target = Received;

    fn deref(&self) -> &Received {
        &self.ready.message
    }
}

impl Drop for Acquired {
    fn drop(&mut self) {
        if !self.is_acknowledged {
            self.acknowledge(AckType::Release, None);
        }
    }
}

/// Completes when the broker has stored an acknowledgement. After an error the record may be delivered again.
/// The acknowledgement is sent whether or not this is awaited.
#[derive(Debug)]
pub struct Confirmation(oneshot::Receiver<Result<(), ConsumerError>>);

impl Future for Confirmation {
    type Output = Result<(), ConsumerError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context).map(|result| result.unwrap_or(Err(ConsumerError::Closed)))
    }
}
