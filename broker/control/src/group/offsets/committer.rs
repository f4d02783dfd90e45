//! The task that writes offset commits to the registry. Commits are batched in rounds: while one round is in
//! flight, the next accumulates.
//!
//! A round is one ZooKeeper `multi` for all its groups, conditional on the version of each group's znode. If
//! one group's write fails, the round is retried without that group. Callers have validated the commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_boxed::boxed;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::record::Record;
use loggos_registry::{CommitRound, GroupStore, OffsetWrite, RegistryError, RoundFailure};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::commit_queue::{OffsetCommitQueue, OffsetCommitTicket, QueuedOffset};
use super::committed::{InFlightGuard, OffsetCache};
use crate::group::TopicNamePartition;
use crate::group::errors::code_of;

loggos_metrics::declare! {
    GROUP_COMMIT_ROUNDS_TOTAL: Counter(Count) = "loggos_group_commit_rounds_total",
        "Registry writes of committed offsets";
    GROUP_OFFSETS_WRITTEN_TOTAL: Counter(Count) = "loggos_group_offsets_written_total",
        "Committed offsets that were written";
}

/// Queues the offset commits of all groups, and writes them to the registry in batches, one ZooKeeper `multi`
/// at a time.
pub(crate) struct OffsetCommitter {
    store: GroupStore,
    commits: Mutex<OffsetCommitQueue<InFlightGuard, Responder>>,
    wake: Notify,
    /// The number of queued offsets that have been written or have failed.
    finished: watch::Sender<u64>,
}

type InFlight = QueuedOffset<InFlightGuard>;
type Responder = oneshot::Sender<Result<(), ErrorCode>>;

impl OffsetCommitter {
    pub fn new(store: GroupStore) -> Self {
        Self { store, commits: Mutex::default(), wake: Notify::new(), finished: watch::Sender::new(0) }
    }

    /// Queues commits of a group's offsets, or with `None` deletions, and notes them in the group's cache
    /// `committed`. The returned receiver completes when they are durable or have failed.
    pub(crate) fn submit(
        &self,
        group: &GroupId,
        committed: &Arc<OffsetCache>,
        changes: impl ExactSizeIterator<Item = (TopicNamePartition, Option<OffsetRecord>)>,
    ) -> Result<oneshot::Receiver<Result<(), ErrorCode>>, ErrorCode> {
        let (sender, receiver) = oneshot::channel();
        if changes.len() == 0 {
            let _ = sender.send(Ok(()));
            return Ok(receiver);
        }

        // The queue notes each change in the group's cache as it takes the change. So if the queue is full
        // and rejects the commit, the cache stays unchanged.
        let in_flight = InFlightGuard::new(committed);
        self.commits.lock().submit(sender, group, &in_flight, changes, |partition, value, waiting| {
            committed.accept(partition, value, waiting)
        })?;
        self.wake.notify_one();
        Ok(receiver)
    }

    /// Waits until everything submitted so far is written or has failed.
    pub(crate) async fn barrier(&self) {
        let queued = self.commits.lock().queued();
        // The wait can't fail, because the channel's sender lives as long as `self`.
        let _ = self.finished.subscribe().wait_for(|finished| *finished >= queued).await;
    }

    /// Waits until `condition` holds, checking it again after each batch of offsets has been written.
    pub async fn wait_for(&self, condition: impl Fn() -> bool) {
        // The wait can't fail, because the channel's sender lives as long as `self`.
        let _ = self.finished.subscribe().wait_for(|_| condition()).await;
    }

    /// Writes the queued offsets to the registry, one batch at a time, until the task is cancelled.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        let rounds_total = GROUP_COMMIT_ROUNDS_TOTAL.handle();
        let offsets_total = GROUP_OFFSETS_WRITTEN_TOTAL.handle();
        loop {
            self.wake.notified().await;
            loop {
                let round = self.commits.lock().take_round();
                if round.is_empty() {
                    break;
                }

                let parts = round.len() as u64;
                rounds_total.increment(1);
                offsets_total.increment(parts);
                self.write(round).await;
                self.finished.send_modify(|finished| *finished += parts);
            }
        }
    }

    /// Writes a batch of offsets to the registry. If some offsets fail, the others are written without them.
    ///
    /// An offset is acknowledged only after the registry has written it, on the condition that the group's
    /// znode has the version that this broker knows. A broker that takes the group over raises that version
    /// before it reads, and so loads every acknowledged offset.
    async fn write(&self, round: Vec<InFlight>) {
        let mut work = vec![round];
        let mut frozen = BTreeMap::new();
        while let Some(mut parts) = work.pop() {
            self.drop_invalid(&mut parts);
            if parts.is_empty() {
                continue;
            }
            // While the registry is disconnected, fail the commits at once. The write would block until the
            // session expires, and another broker may already coordinate the groups.
            if !self.store.session().is_connected() {
                self.fail(parts, ErrorCode::COORDINATOR_NOT_AVAILABLE);
                continue;
            }

            match self.store.commit_round(round_of(&parts)).await {
                Ok(()) => self.on_written(parts).await,
                Err(RoundFailure::Fenced(group, version)) => {
                    // The version check of the group's znode has failed. The cause may be a rebalance on this
                    // broker, and not a takeover by another broker. So take the `changing` lock, which waits
                    // for the rebalance's write and blocks further writes of the znode until the retry is
                    // done.
                    if !frozen.contains_key(&group)
                        && let Some(part) = parts.iter().find(|part| part.group == group)
                    {
                        frozen.insert(group.clone(), Arc::clone(&part.committed.changing).lock_owned().await);
                    }

                    let is_ours = |part: &InFlight| {
                        part.group != group || part.committed.fence.version() != Some(version)
                    };
                    let (retried, fenced): (Vec<_>, Vec<_>) = parts.into_iter().partition(is_ours);
                    if !fenced.is_empty() {
                        tracing::info!(%group, "an offset commit was fenced by another claim of the group; its members must retry");
                    }
                    self.fail(fenced, ErrorCode::NOT_COORDINATOR);
                    work.push(retried);
                }
                Err(RoundFailure::Part(at, error)) if parts.len() > 1 => {
                    tracing::warn!(group = %parts[at].group, %error, "an offset commit failed in a batch; retrying it alone");
                    let alone = parts.swap_remove(at);
                    work.extend([vec![alone], parts]);
                }
                Err(RoundFailure::Whole(error)) if parts.len() > 1 && !error.retriable() => {
                    tracing::warn!(%error, parts = parts.len(), "a batch of offset commits failed; retrying it in two halves");
                    let half = parts.split_off(parts.len() / 2);
                    work.extend([half, parts]);
                }
                Err(RoundFailure::Part(_, error) | RoundFailure::Whole(error)) => {
                    self.fail(parts, code_of(&error));
                }
            }
        }
    }

    /// Removes from `parts` the offsets that must not or need not be written. Offsets whose group's cache is
    /// invalid, as after a takeover, fail with `NOT_COORDINATOR`.
    fn drop_invalid(&self, parts: &mut Vec<InFlight>) {
        let is_valid =
            |part: &InFlight| !part.committed.is_invalid() && part.committed.fence.version().is_some();
        self.fail(parts.extract_if(.., |part| !is_valid(part)).collect(), ErrorCode::NOT_COORDINATOR);

        // Deleting an offset that isn't stored needs no write, so acknowledge such deletions at once.
        let is_noop = |part: &InFlight| part.value.is_none() && !part.committed.contains(&part.partition);
        for part in parts.extract_if(.., |part| is_noop(part)) {
            part.committed.written(&part.partition, part.position, None);
            self.respond(&part.tickets, Ok(()));
        }
    }

    async fn on_written(&self, parts: Vec<InFlight>) {
        let mut written = Vec::with_capacity(parts.len());
        for QueuedOffset { group, partition, value, committed, position, tickets } in parts {
            if committed.written(&partition, position, value) {
                match self.store.drop_offsets_topic(&group, &partition.0).await {
                    Ok(()) => committed.dropped(&partition.0),
                    Err(RegistryError::NotEmpty) => {}
                    Err(error) => {
                        tracing::debug!(%error, "can't delete a topic's empty offsets node");
                        committed.invalidate();
                    }
                }
            }
            written.extend_from_slice(&tickets);
        }

        // Respond only now that the loop has dropped each offset's `InFlightGuard`. Otherwise a client's next
        // request could find that its acknowledged commit still counts as in flight.
        self.respond(&written, Ok(()));
    }

    /// Fails the commits that wait for the offsets in `parts`, and forces a reload of their groups. Each
    /// group's cache has noted a change that the registry may or may not have.
    fn fail(&self, parts: Vec<InFlight>, code: ErrorCode) {
        for part in parts {
            part.committed.invalidate();
            self.respond(&part.tickets, Err(code));
        }
    }

    fn respond(&self, tickets: &[OffsetCommitTicket], outcome: Result<(), ErrorCode>) {
        let completed = self.commits.lock().complete(tickets, outcome);
        for responder in completed {
            // The request that waited for the commit may have been cancelled.
            let _ = responder.send(outcome);
        }
    }
}

/// Converts a batch of queued offsets to registry writes, which create the znodes that don't exist yet.
fn round_of(parts: &[InFlight]) -> CommitRound {
    let mut round = CommitRound::with_capacity(parts.len());
    let mut created_topics = BTreeSet::new();
    for QueuedOffset { group, partition, value, committed, .. } in parts {
        let write = match value {
            None => OffsetWrite::Delete,
            Some(record) if committed.contains(partition) => OffsetWrite::Set(record.to_bytes()),
            Some(record) => {
                let topic = &partition.0;
                let is_first_of_topic = !committed.has_topic(topic) && created_topics.insert((group, topic));
                OffsetWrite::Create { data: record.to_bytes(), is_first_of_topic }
            }
        };

        // The version is never `None` here: `drop_invalid` has removed the offsets of groups without a znode,
        // and a group with commits in flight is not deleted.
        round.add(group, || committed.fence.version().unwrap_or_default(), partition, write);
    }
    round
}
