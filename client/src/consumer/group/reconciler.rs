//! Applies a group consumer's assignments. A revoked partition stops being delivered. Then the application
//! polls again, its hook runs, the offset is committed, and only then does a heartbeat release the partition.
//!
//! The *baseline* is each topic's partition count when the group subscribed. With the reset policy `Latest`,
//! a partition beyond it starts at its beginning, because all its records are newer than the subscription.
//! Members pass it on in the metadata of the committed offset of each topic's first partition.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::TopicPartition;
use loggos_protocol::kafka::ErrorCode;
use tokio::sync::watch;
use tokio::time::Instant;

use super::group_offsets::GroupOffsets;
use super::heartbeat::{Assignee, Member, Subscription};
use super::hooks::{Callback, Hooks, Revocation};
use super::requests::{is_fenced, is_transient};
use crate::config::OffsetReset;
use crate::consumer::error::ConsumerError;
use crate::consumer::mailbox::Reply;
use crate::consumer::planted::Bug;
use crate::consumer::prefetch::{Assignment, Chunks, Cursor, CursorState, Positions, Prefetch, uncommitted};
use crate::deadline::deadline_after;
use crate::error::ClientError;

/// How long a heartbeat may be delayed by looking up start offsets.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause before an unfinished reconciliation goes on.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub enum Request {
    /// Makes one attempt to commit the stored positions of these cursors.
    Commit(Vec<Arc<Cursor>>, Reply<()>),
    CommitInBackground,
    Committed(BTreeSet<TopicPartition>, Reply<Positions>),
    OnAssign(Callback<BTreeSet<TopicPartition>>),
    OnRevoke(Callback<Revocation>),
    /// Adds the member's id and epoch to offsets.
    Identify(Positions, Reply<GroupOffsets>),
    /// Stops all delivery for good, and runs the hook.
    Drain(Reply<()>),
}

/// The group consumer's part of the heartbeat task. Dropping it ends the queue.
pub struct Reconciler {
    prefetch: Arc<Prefetch>,
    queue: Chunks,
    assignment: watch::Sender<BTreeSet<TopicPartition>>,
    /// The subscription of the baseline.
    observed: Option<Subscription>,
    hooks: Hooks,
    /// Assigned partitions that wait for the hook.
    starting: Vec<Arc<Cursor>>,
    /// Partitions whose start by `Latest`, or baseline, is not committed yet. Another lookup would skip
    /// records.
    unanchored: Vec<Arc<Cursor>>,
    /// Revoked partitions that wait for the application's next poll.
    stopping: Vec<Arc<Cursor>>,
    /// Revoked partitions that wait for the hook, and then for their commit.
    releasing: Vec<Arc<Cursor>>,
    /// When the broker fences the member unless it has released them.
    release_by: Option<Instant>,
    is_closing: bool,
    drained: Option<Reply<()>>,
    /// Transactions commit the offsets, and a commit from here would overwrite theirs.
    is_transactional: bool,
}

impl Assignee for Reconciler {
    type Request = Request;

    fn owned(&self, _: &Member) -> Assignment {
        self.prefetch.assignment()
    }

    fn clear(&mut self) {
        let lost = BTreeSet::from_iter(self.prefetch.assignment().into_keys());
        self.prefetch.remove(&lost, CursorState::Lost);
        self.hooks.revoked(lost, true);

        self.starting = Vec::new();
        self.stopping = Vec::new();
        self.releasing = Vec::new();
        self.release_by = None;
        self.assignment.send_replace(BTreeSet::new());
    }

    fn left(&mut self) {
        self.prefetch.remove(self.prefetch.assignment().keys(), CursorState::Closed);
        self.clear();
    }

    async fn subscribe(
        &mut self,
        member: &mut Member,
        subscription: &Subscription,
    ) -> Result<(), ClientError> {
        member.broker.learn_session_timeout().await?;
        if self.prefetch.config.reset != OffsetReset::Latest {
            return Ok(());
        }
        // A rejoin must not count the topics that have appeared since as old ones.
        if self.observed.as_ref() == Some(subscription) {
            return Ok(());
        }

        let names = subscription.names();
        let metadata = member.broker.metadata(names).await?;
        self.observed = Some(subscription.clone());
        member.broker.baseline.is_complete = names.is_none();
        for (name, topic) in &metadata.topics {
            if matches!(topic.error, ErrorCode::NONE | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
                member.broker.baseline.observe(name, topic.id, topic.partitions.len());
            }
        }
        member.broker.baseline.retain(|topic| names.is_none_or(|names| names.contains(topic)));
        Ok(())
    }

    async fn reconcile(&mut self, member: &mut Member) -> Result<(), ClientError> {
        // Revoked partitions stop before the lease is renewed, since a revocation bounds the lease.
        self.stop_unless_in(&member.target);
        self.renew_lease(member);
        self.advance();
        if self.is_waiting() || self.is_closing {
            return Ok(());
        }

        // Heartbeats report a partition as owned until it is removed here. A failed commit returns before
        // that, so the partition is not released to its next owner without its offset.
        if !self.releasing.is_empty() {
            for partition in self.write(member, &self.releasing).await? {
                tracing::warn!(%partition, group = %member.broker.group, "the partition's topic was deleted; discarding its offset");
            }
            let released = partitions(&self.releasing);
            self.releasing = Vec::new();
            self.prefetch.remove(&released, CursorState::Closed);
            self.publish(member);
        }

        self.start_missing(member).await?;
        // After a failure the cursors stay listed, and the next heartbeat tries again. A transactional member
        // writes nothing here; its next transaction commits the positions.
        self.write(member, &self.unanchored).await?;
        for cursor in self.unanchored.drain(..) {
            if self.is_transactional {
                cursor.deliver_position();
            }
        }

        if member.broker.is_session_timeout_stale() {
            member.broker.learn_session_timeout().await?;
        }
        Ok(())
    }

    async fn progressed(&mut self) {
        if !self.is_waiting() {
            return std::future::pending().await;
        }
        while self.is_waiting() {
            match self.hooks.are_running() {
                true => self.hooks.finish().await,
                false => self.prefetch.finished.notified().await,
            }
            self.advance();
        }
    }

    fn is_stalled(&self, limit: Duration) -> bool {
        !self.is_closing && self.queue.unattended_for() >= limit
    }

    async fn handle(&mut self, member: &mut Member, request: Request) {
        match request {
            Request::Commit(cursors, reply) => drop(reply.send(self.commit_cursors(member, &cursors).await)),
            Request::CommitInBackground => member.commit_or_warn(self).await,
            Request::Committed(partitions, reply) => {
                drop(reply.send(member.broker.committed(&partitions).await.map_err(ConsumerError::from)));
            }
            Request::OnAssign(callback) => self.hooks.on_assign = Some(callback),
            Request::OnRevoke(callback) => self.hooks.on_revoke = Some(callback),
            Request::Identify(offsets, reply) => {
                drop(reply.send(Ok(GroupOffsets::of_member(&member.broker, offsets))))
            }
            Request::Drain(reply) => {
                self.is_closing = true;
                self.drained = Some(reply);
                self.stop_unless_in(&Assignment::new());
                self.advance();
            }
        }
    }

    async fn commit(&mut self, member: &mut Member) -> Result<(), ConsumerError> {
        self.commit_cursors(member, &self.prefetch.cursors()).await
    }
}

impl Reconciler {
    pub fn new(
        prefetch: Arc<Prefetch>,
        queue: Chunks,
        assignment: watch::Sender<BTreeSet<TopicPartition>>,
        is_transactional: bool,
    ) -> Self {
        Self {
            hooks: Hooks::new(prefetch.config.rebalance_timeout),
            prefetch,
            queue,
            assignment,
            observed: None,
            starting: Vec::new(),
            unanchored: Vec::new(),
            stopping: Vec::new(),
            releasing: Vec::new(),
            release_by: None,
            is_closing: false,
            drained: None,
            is_transactional,
        }
    }

    /// The broker removes a member that is silent for the session timeout, or that keeps a revoked partition
    /// for the rebalance timeout. A response that is lost may have begun such a revocation.
    fn renew_lease(&mut self, member: &mut Member) {
        let length = member.broker.session_timeout().min(member.rebalance_timeout);
        let is_revoking = !self.stopping.is_empty() || !self.releasing.is_empty();
        let release_by = self.release_by.unwrap_or(member.unconfirmed_since + member.rebalance_timeout);
        self.release_by = is_revoking.then_some(release_by);

        let mut removed_at = member.sent_at + length;
        if is_revoking {
            removed_at = removed_at.min(release_by);
        }
        // The margin is for clocks that run at different rates.
        let mut until = removed_at - length / 20;
        if Bug::LeaseNeverEnds.is_planted() {
            until = deadline_after(Duration::MAX);
        }

        self.prefetch.renew_lease(until);
        member.broker.lease = Some(until);
        member.next_heartbeat = member.next_heartbeat.min(member.sent_at + length / 3);
    }

    fn stop_unless_in(&mut self, target: &Assignment) {
        for cursor in self.prefetch.cursors() {
            let progress = cursor.progress();
            if progress.state < CursorState::Revoking
                && target.get(&cursor.partition) != Some(&progress.delivered.topic)
            {
                drop(progress);
                cursor.enter(CursorState::Revoking);
                self.stopping.push(cursor);
            }
        }
    }

    /// Whether it is the application's turn.
    fn is_waiting(&self) -> bool {
        self.hooks.are_running() || !self.stopping.is_empty() || self.drained.is_some()
    }

    /// Takes the steps that the application has made possible.
    fn advance(&mut self) {
        if self.hooks.are_running() {
            return;
        }

        for cursor in self.starting.drain(..) {
            cursor.enter(CursorState::Reading);
        }
        if self.stopping.iter().any(|cursor| cursor.progress().is_processing)
            && !Bug::RevocationIgnoresProcessing.is_planted()
        {
            return;
        }

        self.hooks.revoked(partitions(&self.stopping), false);
        self.releasing.append(&mut self.stopping);
        if !self.hooks.are_running()
            && let Some(reply) = self.drained.take()
        {
            drop(reply.send(Ok(())));
        }
    }

    async fn start_missing(&mut self, member: &mut Member) -> Result<(), ClientError> {
        let missing = member.target.iter().filter(|(partition, _)| self.prefetch.cursor(partition).is_err());
        let missing: Assignment = missing.map(|(partition, topic)| (partition.clone(), *topic)).collect();
        let committed = member.broker.committed(&missing.keys().cloned().collect()).await?;

        let is_latest = self.prefetch.config.reset == OffsetReset::Latest;
        let outdated =
            if is_latest { member.broker.inherit_baseline(&missing).await? } else { BTreeSet::new() };
        let starts = self
            .prefetch
            .start_positions(&missing, &committed, &member.broker.baseline, START_TIMEOUT)
            .await?;
        if starts.len() < missing.len() {
            member.next_heartbeat = member.next_heartbeat.min(Instant::now() + RETRY_PAUSE);
        }
        if starts.is_empty() {
            return Ok(());
        }

        for (partition, start) in starts {
            let is_committed = committed.contains_key(&partition) && !outdated.contains(&partition);
            let cursor = self.prefetch.assign(partition, &self.queue, start, is_committed);
            if !is_committed && is_latest {
                self.unanchored.push(Arc::clone(&cursor));
            }
            self.starting.push(cursor);
        }

        self.publish(member);
        self.hooks.assigned(partitions(&self.starting));
        self.advance();
        Ok(())
    }

    fn publish(&self, member: &mut Member) {
        self.assignment.send_replace(self.prefetch.assignment().into_keys().collect());
        // The broker waits for the acknowledgement.
        member.next_heartbeat = Instant::now();
    }

    async fn commit_cursors(
        &self,
        member: &mut Member,
        cursors: &[Arc<Cursor>],
    ) -> Result<(), ConsumerError> {
        let fenced = ConsumerError::Fenced { group: member.broker.group.clone() };
        if cursors.iter().any(|cursor| cursor.progress().is_lost()) {
            return Err(fenced);
        }

        let deleted = match self.write(member, cursors).await {
            Ok(deleted) => deleted,
            Err(error) => {
                if is_fenced(&error) || is_transient(&error) {
                    // A heartbeat finds the coordinator and the member's epoch.
                    member.next_heartbeat = Instant::now();
                }
                return Err(if is_fenced(&error) { fenced } else { error.into() });
            }
        };

        if let Some(partition) = deleted.first() {
            let what = format!("committing the offset of {partition}");
            return Err(ClientError::refused(what, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).into());
        }
        Ok(())
    }

    /// Commits the stored positions, and returns the partitions whose topics are deleted.
    async fn write(
        &self,
        member: &mut Member,
        cursors: &[Arc<Cursor>],
    ) -> Result<BTreeSet<TopicPartition>, ClientError> {
        if self.is_transactional {
            return Ok(BTreeSet::new());
        }

        let mut positions = uncommitted(cursors);
        let deleted = member.broker.commit(&positions).await;

        if let Ok(deleted) = &deleted {
            positions.retain(|partition, _| !deleted.contains(partition));
        }
        self.prefetch.record_commit(&positions, deleted.is_ok());
        deleted
    }
}

fn partitions(cursors: &[Arc<Cursor>]) -> BTreeSet<TopicPartition> {
    cursors.iter().map(|cursor| cursor.partition.clone()).collect()
}

impl Drop for Reconciler {
    fn drop(&mut self) {
        self.prefetch.close();
    }
}
