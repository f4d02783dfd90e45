//! The heartbeat task of a member of a broker-run group (KIP-848): it joins, rejoins after being fenced, and
//! leaves. An [`Assignee`] acts on the assignments.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use loggos_protocol::ids::{TopicName, TopicPartition};
use loggos_protocol::kafka::messages::ConsumerGroupHeartbeatRequest;
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use loggos_protocol::registry::group::RunBy;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::requests::{
    GroupCoordinator, JOIN_EPOCH, decode_assignment, encode_partitions, is_fenced, is_transient,
};
use crate::consumer::error::ConsumerError;
use crate::consumer::mailbox::{Mailbox, Reply, commit_timer};
use crate::error::ClientError;
use crate::wire::{millis, wire_name, wire_text};

/// Heartbeats without a partition before a warning. The first few may wait for other members to release
/// theirs.
const IDLE_HEARTBEATS: u32 = 4;

/// The topics that a member reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subscription {
    /// These topics.
    Topics(Vec<TopicName>),
    /// All present and future topics that match this RE2 pattern, which the broker evaluates.
    Pattern(String),
}

impl Subscription {
    /// These topics.
    pub fn topics<T: Into<TopicName>>(names: impl IntoIterator<Item = T>) -> Self {
        Self::Topics(names.into_iter().map(Into::into).collect())
    }
}

/// The part of a member that works on partitions.
pub trait Assignee: Send + 'static {
    type Request: Send;

    /// The partitions that the broker must not give to another member yet.
    fn owned(&self) -> BTreeSet<TopicPartition>;
    /// Drops all partitions without a commit: the member was fenced or has left.
    fn clear(&mut self);
    /// Moves towards the member's target assignment, after each heartbeat.
    fn reconcile(&mut self, member: &mut Member) -> impl Future<Output = Result<(), ClientError>> + Send;
    /// Serves a request of the public handle.
    fn handle(&mut self, member: &mut Member, request: Self::Request) -> impl Future<Output = ()> + Send;
    /// Runs before the last commit of a member that leaves.
    fn prepare_to_leave(&mut self, _: &mut Member) -> impl Future<Output = ()> + Send {
        async {}
    }
    /// Commits offsets, periodically and before leaving.
    fn commit(&mut self, _: &mut Member) -> impl Future<Output = Result<(), ConsumerError>> + Send {
        async { Ok(()) }
    }
}

#[derive(Debug)]
pub enum Command<R> {
    /// `None` suspends the heartbeats.
    Subscribe(Option<Subscription>),
    Request(R),
    Leave(Reply<()>),
}

/// The task's handle. Dropping it stops the task without leaving the group.
#[derive(Debug)]
pub struct Heartbeat<R> {
    pub mailbox: Mailbox<Command<R>>,
    /// The error that ended the task. It is set before the assignee is dropped.
    pub failure: Arc<OnceLock<ConsumerError>>,
    _task: JoinSet<()>,
}

/// The task's state.
pub struct Member {
    pub broker: GroupCoordinator,
    pub rebalance_timeout: Duration,
    /// The broker's latest assignment.
    pub target: BTreeSet<TopicPartition>,
    pub next_heartbeat: Instant,
    subscription: Option<Subscription>,
    /// The broker may remember a pattern, which only an empty one clears.
    had_pattern: bool,
    failures: u32,
    idle_heartbeats: u32,
}

impl<R> Heartbeat<R> {
    /// Starts the task. It joins the group with the first subscription.
    pub fn start(
        broker: GroupCoordinator,
        rebalance_timeout: Duration,
        auto_commit: Option<Duration>,
        mut assignee: impl Assignee<Request = R>,
    ) -> Self
    where
        R: Send + 'static,
    {
        let mut member = Member {
            broker,
            rebalance_timeout,
            target: BTreeSet::new(),
            next_heartbeat: Instant::now(),
            subscription: None,
            had_pattern: false,
            failures: 0,
            idle_heartbeats: 0,
        };
        let (mailbox, mut commands) = Mailbox::new();
        let failure = Arc::new(OnceLock::new());
        let (reason, mut task) = (Arc::clone(&failure), JoinSet::new());
        task.spawn(async move {
            if let Err(error) = member.run(&mut assignee, &mut commands, auto_commit).await {
                tracing::error!(%error, group = %member.broker.group, "the group heartbeat failed permanently; the member stops");
                reason.get_or_init(|| error);
            }
        });
        Self { mailbox, failure, _task: task }
    }
}

impl Member {
    async fn run<A: Assignee>(
        &mut self,
        assignee: &mut A,
        commands: &mut mpsc::Receiver<Command<A::Request>>,
        auto_commit: Option<Duration>,
    ) -> Result<(), ConsumerError> {
        let mut commits = commit_timer(auto_commit);
        loop {
            tokio::select! {
                command = commands.recv() => match command {
                    Some(Command::Subscribe(new)) if new == self.subscription => {}
                    Some(Command::Subscribe(new)) => (self.subscription, self.next_heartbeat) = (new, Instant::now()),
                    Some(Command::Request(request)) => assignee.handle(self, request).await,
                    Some(Command::Leave(reply)) => {
                        drop(reply.send(self.leave(assignee).await));
                        return Ok(());
                    }
                    None => return Ok(()),
                },
                () = sleep_until(self.next_heartbeat), if self.subscription.is_some() => {
                    match self.heartbeat(assignee).await {
                        Ok(()) => self.failures = 0,
                        Err(error) => self.recover(assignee, error)?,
                    }
                }
                _ = commits.tick() => self.commit_or_warn(assignee).await,
            }
        }
    }

    /// Commits when no caller waits for the result.
    pub async fn commit_or_warn(&mut self, assignee: &mut impl Assignee) {
        if let Err(error) = assignee.commit(self).await {
            tracing::warn!(%error, group = %self.broker.group, "failed to commit offsets; the next commit includes them");
        }
    }

    async fn heartbeat(&mut self, assignee: &mut impl Assignee) -> Result<(), ClientError> {
        // An omitted field keeps its value, so the other kind of subscription is cleared explicitly.
        let (names, pattern) = match &self.subscription {
            Some(Subscription::Topics(names)) => (names.as_slice(), self.had_pattern.then(StrBytes::default)),
            Some(Subscription::Pattern(pattern)) => (&[][..], Some(wire_text(pattern))),
            None => return Ok(()),
        };
        self.had_pattern |= pattern.is_some();
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_member_epoch(self.broker.epoch)
            .with_rebalance_timeout_ms(millis(self.rebalance_timeout))
            .with_subscribed_topic_names(Some(names.iter().map(wire_name).collect()))
            .with_subscribed_topic_regex(pattern)
            .with_topic_partitions(Some(encode_partitions(&self.broker.cluster, &assignee.owned())));
        let response = self.broker.heartbeat(request).await?;
        self.broker.epoch = response.member_epoch;
        let interval_ms = response.heartbeat_interval_ms.max(1).unsigned_abs();
        self.next_heartbeat = Instant::now() + Duration::from_millis(interval_ms.into());
        if let Some(assignment) = response.assignment {
            self.target = decode_assignment(&self.broker.cluster, &assignment).await?;
        }
        self.idle_heartbeats =
            if self.target.is_empty() { self.idle_heartbeats.saturating_add(1) } else { 0 };
        if self.idle_heartbeats == IDLE_HEARTBEATS {
            tracing::warn!(
                group = %self.broker.group, member = %self.broker.member,
                "this member gets no partition and stays idle: the group has more members than there are partitions"
            );
        }
        assignee.reconcile(self).await
    }

    /// Schedules the next attempt after a failed heartbeat, or returns the error if it is permanent.
    fn recover(&mut self, assignee: &mut impl Assignee, error: ClientError) -> Result<(), ConsumerError> {
        let group = self.broker.group.clone();
        if is_fenced(&error) {
            tracing::warn!(%error, %group, "the member was fenced; dropping its partitions and rejoining the group");
            assignee.clear();
            self.target.clear();
            (self.broker.epoch, self.next_heartbeat) = (JOIN_EPOCH, Instant::now());
        } else if is_transient(&error) {
            tracing::debug!(%error, %group, "a heartbeat failed; retrying");
            self.broker.invalidate();
            self.failures += 1;
            self.next_heartbeat = Instant::now() + self.broker.cluster.backoff(self.failures);
        } else if error.code() == Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) {
            return Err(ConsumerError::OtherKind { group, run_by: RunBy::Members });
        } else {
            return Err(error.into());
        }
        Ok(())
    }

    async fn leave(&mut self, assignee: &mut impl Assignee) -> Result<(), ConsumerError> {
        if self.broker.epoch == JOIN_EPOCH {
            return Ok(());
        }
        assignee.prepare_to_leave(self).await;
        let committed = assignee.commit(self).await;
        self.broker.leave().await?;
        assignee.clear();
        committed
    }
}
