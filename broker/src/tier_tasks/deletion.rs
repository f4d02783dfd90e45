//! Takes the last backup snapshot of tiered topics that are about to be deleted.
//!
//! The replicas are *fenced* before and after the snapshot: they refuse appends, and each leader confirms its
//! committed log end. A snapshot for which all leaders have reported has all records that were committed at
//! its request. So if the log ends are the same both times, the snapshot has every acknowledged record,
//! whatever has happened to leaders in between, and the second fence keeps that true until the deletion.
//!
//! A deletion never fails for lack of that proof. The registry then records the doubt, so that a later
//! undelete doesn't pass as complete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::ids::{Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::tiering::{TierQuery, Undo};
use loggos_tier::unsaved::{self, LastSnapshot};
use tokio::time::{Instant, sleep};

use super::RemoteLogManager;
use super::peers::TierPeers;
use super::pre_deletion_snapshot::{PreDeletionSnapshot, SNAPSHOT_TIMEOUT};
use super::status::FENCE_LEASE;
use crate::metadata::Metadata;

/// How long to wait for all leaders to confirm that they refuse appends to the topics that are to be deleted.
const FENCE_TIMEOUT: Duration = Duration::from_secs(3);
const FENCE_POLL: Duration = Duration::from_millis(25);
/// Replicas refuse appends for `FENCE_LEASE`. A deletion must happen this long before that time ends, so that
/// the leaders learn of the deletion before they accept appends again.
const LEASE_MARGIN: Duration = Duration::from_secs(5);

/// Each partition's log end, for the topics whose leaders have all confirmed that they refuse appends.
type FencedEnds = BTreeMap<TopicId, BTreeMap<PartitionId, Offset>>;

/// The backup snapshot that is taken before a request deletes tiered topics, and for which of those topics it
/// is known to have every record.
pub struct TopicDeletionFence<'a> {
    tier: &'a RemoteLogManager,
    snapshot: PreDeletionSnapshot,
    /// The topics whose logs have not grown since the snapshot was requested.
    confirmed: BTreeSet<TopicId>,
    /// Until when a deletion can rely on the replicas still refusing appends.
    fenced_until: Instant,
}

impl<'a> TopicDeletionFence<'a> {
    /// Makes the replicas of the `topics` refuse appends, and waits for a backup snapshot. Call this only
    /// after the topics' deletion has passed every check.
    pub async fn take(
        tier: &'a RemoteLogManager,
        mut peers: TierPeers<'_>,
        metadata: &Metadata,
        topics: &[(TopicName, TopicId)],
    ) -> Self {
        let (names, ids): (Vec<_>, Vec<_>) = topics.iter().cloned().unzip();
        let mut before = fence(&mut peers, metadata, &ids).await;

        let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
        let snapshot = tier.snapshot_before_deletion(&names, SNAPSHOT_TIMEOUT).await;
        let mut taken = Self { tier, snapshot, confirmed: BTreeSet::new(), fenced_until: Instant::now() };

        while taken.snapshot.has_snapshot() {
            taken.fenced_until = Instant::now() + FENCE_LEASE - LEASE_MARGIN;
            let after = fence(&mut peers, metadata, &ids).await;
            taken.confirmed = after.keys().copied().filter(|id| before.get(id) == after.get(id)).collect();

            // Take another snapshot if a topic's log ends differ before and after this snapshot, as when a
            // transaction marker was appended, or a leader has confirmed only the second time.
            let time_left = deadline.saturating_duration_since(Instant::now());
            if taken.confirmed.len() == after.len() || time_left.is_zero() {
                break;
            }
            let again = tier.snapshot_before_deletion(&names, time_left).await;
            if !again.has_snapshot() {
                break;
            }
            taken.snapshot = again;
            before = after;
        }

        // Leave out the topics that another request has deleted meanwhile. They have no leader left to
        // confirm this snapshot, and that request has recorded what its own snapshot may lack.
        let mut remaining = topics.to_vec();
        remaining.retain(|(_, id)| metadata.view().topic_by_id(*id).is_some());

        // Record in the registry whether the snapshot has all records of each topic. Do that before the
        // deletions, so that no crash leaves a deleted topic without that record.
        taken.note(&remaining).await;
        taken
    }

    /// Called when a topic is deleted. Returns the snapshot from which the topic can be undeleted. The
    /// snapshot is marked as possibly incomplete if so much time has passed that the replicas may have
    /// accepted appends again.
    pub async fn conclude(&mut self, name: &TopicName, id: TopicId) -> Undo {
        if Instant::now() >= self.fenced_until && self.confirmed.remove(&id) {
            self.note(&[(name.clone(), id)]).await;
        }

        let mut undo = self.snapshot.undo_of(name);
        if let Some(snapshot) = &mut undo.snapshot {
            snapshot.is_exact &= self.confirmed.contains(&id);
        }
        undo
    }

    /// Stores in the registry, for each of `topics`, whether the last backup snapshot is known to have all
    /// the topic's records, so that a later undelete knows.
    async fn note(&self, topics: &[(TopicName, TopicId)]) {
        let mut deletions = Vec::new();
        for (name, id) in topics {
            let last = if !self.snapshot.has_snapshot() {
                LastSnapshot::Missing
            } else if self.confirmed.contains(id) {
                LastSnapshot::Confirmed
            } else {
                tracing::warn!(topic = %name, "a leader has not confirmed that it takes no more records, so an undelete may lack the newest");
                LastSnapshot::Unconfirmed
            };
            deletions.push((name.clone(), *id, last));
        }

        if let Err(error) = unsaved::record(&self.tier.registry, &deletions).await {
            tracing::warn!(?deletions, %error, "can't record whether an undelete would lack these topics' newest records");
        }
    }
}

/// Tells all live replicas of the `topics` to refuse appends, and repeats that until every leader has
/// confirmed with its log end, or the time is up.
async fn fence(peers: &mut TierPeers<'_>, metadata: &Metadata, topics: &[TopicId]) -> FencedEnds {
    let deadline = Instant::now() + FENCE_TIMEOUT;
    let mut query = TierQuery::default();
    query.fence = topics.iter().map(ToString::to_string).collect();

    let mut fenced = FencedEnds::new();
    loop {
        let mut brokers = BTreeSet::new();
        for topic in topics.iter().filter_map(|id| metadata.view().topic_by_id(*id).cloned()) {
            brokers.extend(topic.partitions.values().flat_map(|partition| &partition.replicas));
        }
        let responses = peers.query(brokers, &query, deadline).await;

        // Take the leaders from the current metadata, read after the responses, so that a deposed leader's
        // response doesn't count for its successor.
        let mut is_worth_waiting = false;
        for topic in topics.iter().filter_map(|id| metadata.view().topic_by_id(*id).cloned()) {
            let key = topic.id.to_string();
            let mut ends = BTreeMap::new();
            for (id, partition) in topic.partitions.iter() {
                let of_leader = responses.get(&partition.leader).and_then(|facts| facts.fenced_ends.as_ref());
                if let Some(end) = of_leader.and_then(|all| all.get(&key)?.get(id)) {
                    ends.insert(*id, *end);
                }
            }

            if ends.len() == topic.partitions.len() {
                fenced.insert(topic.id, ends);
            } else if !fenced.contains_key(&topic.id) {
                is_worth_waiting = true;
            }
        }

        if !is_worth_waiting || Instant::now() + FENCE_POLL >= deadline {
            return fenced;
        }
        sleep(FENCE_POLL).await;
    }
}
