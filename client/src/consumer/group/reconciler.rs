//! Applies a group consumer's assignments. A revoked partition stops being read, then the application's hook
//! runs, then its offset is committed, and only then does a heartbeat release it to the next member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::TopicPartition;
use loggos_protocol::kafka::ErrorCode;
use tokio::sync::watch;
use tokio::time::Instant;

use super::group_offsets::GroupOffsets;
use super::heartbeat::{Assignee, Member};
use super::requests::{is_fenced, is_transient};
use super::revocation::{Callback, RevokeHook};
use crate::consumer::error::ConsumerError;
use crate::consumer::mailbox::Reply;
use crate::consumer::prefetch::{Chunks, Cursor, Offsets, Positions, Prefetch};
use crate::error::ClientError;

/// How long a heartbeat may be delayed by looking up start offsets.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a heartbeat may be delayed by the revoke hook.
const HOOK_WAIT: Duration = Duration::from_millis(100);
/// The longest pause before an unfinished reconciliation goes on.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub enum Request {
    /// Commits the chosen offsets, or else the processed ones.
    Commit(Option<Offsets>, Reply<()>),
    CommitInBackground,
    Committed(BTreeSet<TopicPartition>, Reply<Offsets>),
    OnRevoke(Callback),
    /// Adds the member's id and epoch to offsets.
    Identify(Offsets, Reply<GroupOffsets>),
}

/// The group consumer's part of the heartbeat task. Dropping it ends the queue.
pub struct Reconciler {
    prefetch: Arc<Prefetch>,
    queue: Chunks,
    assignment: watch::Sender<BTreeSet<TopicPartition>>,
    /// Revoked partitions count as owned until these offsets are committed, or the deadline has passed.
    revoked: Positions,
    revoke_deadline: Option<Instant>,
    hook: RevokeHook,
    /// Transactions commit the offsets, and a commit from here would overwrite theirs.
    is_transactional: bool,
}

impl Assignee for Reconciler {
    type Request = Request;

    fn owned(&self) -> BTreeSet<TopicPartition> {
        self.prefetch.partitions().into_iter().chain(self.revoked.keys().cloned()).collect()
    }

    fn clear(&mut self) {
        let lost = BTreeSet::from_iter(self.prefetch.partitions());
        self.prefetch.revoke(&lost);
        self.hook.start(lost, true);
        (self.revoked, self.revoke_deadline) = (Positions::new(), None);
        self.assignment.send_replace(BTreeSet::new());
    }

    async fn reconcile(&mut self, member: &mut Member) -> Result<(), ClientError> {
        if !self.release_unless_in(&member.target, HOOK_WAIT).await {
            member.next_heartbeat = member.next_heartbeat.min(Instant::now() + HOOK_WAIT);
            return Ok(());
        }
        self.commit_revoked(member).await?;
        // A partition that is assigned again starts only after its revocation is committed.
        let missing = &member.target - &self.owned();
        let committed = member.broker.committed(&missing).await?;
        let starts = self.prefetch.start_offsets(Vec::from_iter(missing), &committed, START_TIMEOUT).await?;
        for (partition, start) in starts {
            let committed = committed.get(&partition).copied();
            self.prefetch.assign(Cursor::new(partition, Arc::clone(&self.queue), start, committed));
        }
        let owned = self.owned();
        if *self.assignment.borrow() != owned {
            self.assignment.send_replace(owned);
            // The broker waits for the acknowledgement.
            member.next_heartbeat = Instant::now();
        } else if owned != member.target || !self.revoked.is_empty() {
            member.next_heartbeat = member.next_heartbeat.min(Instant::now() + RETRY_PAUSE);
        }
        Ok(())
    }

    async fn handle(&mut self, member: &mut Member, request: Request) {
        match request {
            Request::Commit(chosen, reply) => drop(reply.send(self.commit_assigned(member, chosen).await)),
            Request::CommitInBackground => member.commit_or_warn(self).await,
            Request::Committed(partitions, reply) => {
                let committed =
                    member.broker.committed(&partitions).await.inspect_err(|_| member.broker.invalidate());
                drop(reply.send(committed.map_err(ConsumerError::from)));
            }
            Request::OnRevoke(callback) => self.hook.callback = Some(callback),
            Request::Identify(offsets, reply) => {
                drop(reply.send(Ok(GroupOffsets::of_member(&member.broker, offsets))))
            }
        }
    }

    async fn prepare_to_leave(&mut self, member: &mut Member) {
        if self.hook.callback.is_some() {
            // The first round may only finish an earlier revocation.
            while self.release_unless_in(&BTreeSet::new(), member.rebalance_timeout).await
                && !self.prefetch.partitions().is_empty()
            {}
        }
    }

    async fn commit(&mut self, member: &mut Member) -> Result<(), ConsumerError> {
        if self.is_transactional {
            return Ok(());
        }
        let assigned = self.commit_assigned(member, None).await;
        assigned.and(self.commit_revoked(member).await.map_err(ConsumerError::from))
    }
}

impl Reconciler {
    pub fn new(
        prefetch: Arc<Prefetch>,
        queue: Chunks,
        assignment: watch::Sender<BTreeSet<TopicPartition>>,
        is_transactional: bool,
    ) -> Self {
        let (revoked, revoke_deadline, hook) = Default::default();
        Self { prefetch, queue, assignment, revoked, revoke_deadline, hook, is_transactional }
    }

    /// Stops reading the partitions that `target` lacks. Returns `false` if they still wait for the hook
    /// after `max_wait`.
    async fn release_unless_in(&mut self, target: &BTreeSet<TopicPartition>, max_wait: Duration) -> bool {
        if !self.hook.is_running() {
            let leaving = &BTreeSet::from_iter(self.prefetch.partitions()) - target;
            for cursor in leaving.iter().filter_map(|partition| self.prefetch.cursor(partition).ok()) {
                cursor.progress().paused = true;
            }
            self.hook.start(leaving, false);
        }
        let Some(released) = self.hook.finish(max_wait).await else { return false };
        let uncommitted = self.prefetch.revoke(&released);
        if !self.is_transactional {
            self.revoked.extend(uncommitted);
        }
        true
    }

    async fn commit_assigned(
        &self,
        member: &mut Member,
        chosen: Option<Offsets>,
    ) -> Result<(), ConsumerError> {
        let mut positions = self.prefetch.to_commit(chosen)?;
        let deleted = member.broker.commit(&positions).await.map_err(|error| {
            if is_transient(&error) {
                member.broker.invalidate();
            }
            let group = member.broker.group.clone();
            if is_fenced(&error) { ConsumerError::Fenced { group } } else { error.into() }
        })?;
        positions.retain(|partition, _| !deleted.contains(partition));
        self.prefetch.mark_committed(&positions);
        deleted.first().map_or(Ok(()), |partition| {
            let what = format!("committing the offset of {partition}");
            Err(ClientError::refused(what, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).into())
        })
    }

    /// After a transient failure the offsets are kept for the next call, up to the rebalance timeout.
    async fn commit_revoked(&mut self, member: &mut Member) -> Result<(), ClientError> {
        let group = member.broker.group.clone();
        match member.broker.commit(&self.revoked).await {
            Ok(deleted) => {
                for partition in deleted {
                    tracing::warn!(%partition, %group, "the partition's topic was deleted; discarding its offset");
                }
            }
            Err(error) if is_transient(&error) => {
                member.broker.invalidate();
                let now = Instant::now();
                if now < *self.revoke_deadline.get_or_insert(now + member.rebalance_timeout) {
                    tracing::debug!(%error, %group, "failed to commit offsets of revoked partitions; retrying");
                    return Ok(());
                }
                tracing::warn!(
                    %error, %group, partitions = self.revoked.len(),
                    "failed to commit offsets of revoked partitions; releasing them, so some records will be read again"
                );
            }
            Err(error) => return Err(error),
        }
        (self.revoked, self.revoke_deadline) = (Positions::new(), None);
        Ok(())
    }
}

impl Drop for Reconciler {
    fn drop(&mut self) {
        self.queue.close();
    }
}
