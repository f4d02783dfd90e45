//! Creates a *fork*: a new topic that shares another topic's existing objects (*parts*) in remote storage.
//! The fork gets copies of the source's *heads*, the registry nodes that point to each partition's parts. The
//! fork's leaders begin like any new leader with an empty log.
//!
//! Garbage collection keeps the parts that any head reaches, even a head whose topic is yet to be created. So
//! each head is copied only while the original is unchanged, or its snapshot is kept.

mod from_snapshot;
mod groups;
mod positions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use std::time::Duration;

use loggos_config::{Key, Kind};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::record::Record;
use loggos_protocol::tiering::{
    AT_DELETION, FORK_AT, FORK_EXACT, FORK_OF, ForkReport, ForkedPartition, PartitionTier, RestoredGroups,
    TierQuery,
};
use loggos_registry::{NewTopic, Op, Registry, RegistryError};
use loggos_tier::{Head, Stamp, heads, walk};
use loggos_trust::Trust;
use tokio::time::{Instant, sleep};

use super::peers::TierPeers;
use super::status::{TierStatusReporter, snapshot_facts};
use crate::config::keys::topic as keys;
use crate::config::{Configs, layers};
use crate::controller::{Admin, AdminError, CheckedTopic, TopicPlacement, TopicSpec};
use crate::dialer::Dialer;
use crate::metadata::Metadata;
use crate::security::ClientAccess;
use from_snapshot::{ForkPartsGuard, SnapshotSelector, TopicInSnapshot};

/// The configs that a forked topic doesn't inherit from its source. They describe which of the source's
/// configs were set explicitly, and its replicas, deletion protection and paused uploads, but not its
/// records.
const NOT_INHERITED: [&str; 6] = [
    layers::EXPLICIT,
    keys::loggos_protected.name,
    keys::loggos_replicas_grow.name,
    keys::leader_replication_throttled_replicas.name,
    keys::follower_replication_throttled_replicas.name,
    keys::remote_log_copy_disable.name,
];
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long forking a topic waits for the end of the source's transactions that were open at the request.
const TRANSACTION_WAIT: Duration = Duration::from_secs(2);
/// How long forking a topic waits for an upload error in the source to clear, and for one leader's response.
const OBSTACLE_WAIT: Duration = Duration::from_secs(5);
/// The most partitions whose heads (pointers to remote objects) are copied in one registry write, and the
/// most consecutive writes that may fail because a source head has changed.
const BATCH_MAX: usize = 256;
const CONFLICTS_MAX: usize = 100;
/// An option of the request that forks a topic (creates a topic from another's tiered records). The option is
/// not stored as a topic config.
const FORK_PARTIAL: Key =
    Key::new("loggos.fork.partial", Kind::Boolean, "Accepts that the store has lost some of the records.");
const EXACT_TIME: Key = Key::new(FORK_EXACT, Kind::Boolean, "Takes no snapshot of an earlier time.");

#[derive(Debug, thiserror::Error)]
enum ForkError {
    #[error("{FORK_AT} needs {FORK_OF}, and a time in milliseconds since 1970 or `{AT_DELETION}`.")]
    InvalidTime,
    #[error(
        "There is no topic '{0}'. `loggos topic undelete {0}` brings a deleted one back, and --at ({FORK_AT}) \
         forks an earlier snapshot."
    )]
    NoTopic(TopicName),
    #[error(
        "No kept snapshot up to that time has a tiered topic '{0}'; `loggos tier status` says how far they go back."
    )]
    NoSnapshot(TopicName),
    #[error(
        "No kept snapshot has a deleted topic '{0}'. Only a tiered topic can be undeleted, for \
         loggos.tier.snapshots.hours or until over 50 later deletions displace its snapshot. `loggos topic fork \
         --at` needs a kept snapshot too."
    )]
    NoDeleted(TopicName),
    #[error(
        "The snapshot of the deletion of '{topic}' {why}. An older one lacks all that was written after it: `loggos \
         topic fork {topic} {topic}-older --at @{older} --exact` brings back what that has."
    )]
    OnlyOlder { topic: TopicName, why: &'static str, older: Timestamp },
    #[error(
        "No kept snapshot of that very time has a tiered topic '{0}'; it has expired, or later deletions have \
         displaced it. Without --exact ({FORK_EXACT}) you get an older one, which lacks all that was written after it."
    )]
    NoExactSnapshot(TopicName),
    #[error("Topic '{0}' is not tiered; set remote.storage.enable=true on it first.")]
    Untiered(TopicName),
    #[error("A fork is tiered, and has the {0} partition(s) of its source.")]
    Unlike(usize),
    #[error(
        "The uploads of '{0}' are paused by remote.log.copy.disable; resume them, or fork a snapshot with --at."
    )]
    Paused(TopicName),
    #[error("The last records of {0}-{1} are not tiered: {2}.")]
    Upload(TopicName, PartitionId, String),
    #[error("Can't use the snapshots: {0}.")]
    Store(String),
    #[error("The object store didn't respond in time.")]
    Timeout,
    #[error("This broker may not write to the store now; `loggos tier status` says why.")]
    NotOwner,
    #[error("The source or the snapshots changed meanwhile; try again.")]
    Overtaken,
    #[error("The groups of '{0}' kept changing, or another undelete of it has begun; try again.")]
    GroupChanged(TopicName),
    #[error(
        "The store has lost {0} range(s) of the source, first {1}. Set loggos.fork.partial=true to fork the rest."
    )]
    Lost(usize, String),
    #[error(
        "Records of '{0}' are deleted; forking them needs delete or alter on that topic, and a right \
         on it at the snapshot's time, or else alter on the cluster."
    )]
    Deleted(TopicName),
    #[error(
        "That topic '{0}' is deleted. Its records need alter on the cluster, or the user who is recorded as its \
         deleter, with delete or alter on the topic."
    )]
    DeletedTopic(TopicName),
}

impl From<ForkError> for AdminError {
    fn from(error: ForkError) -> Self {
        let code = match error {
            ForkError::NoTopic(_)
            | ForkError::NoSnapshot(_)
            | ForkError::NoDeleted(_)
            | ForkError::OnlyOlder { .. }
            | ForkError::NoExactSnapshot(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ForkError::Upload(..)
            | ForkError::Store(_)
            | ForkError::Timeout
            | ForkError::NotOwner
            | ForkError::GroupChanged(_)
            | ForkError::Overtaken => ErrorCode::KAFKA_STORAGE_ERROR,
            ForkError::Deleted(_) | ForkError::DeletedTopic(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            _ => ErrorCode::INVALID_CONFIG,
        };
        Self::new(code, error.to_string())
    }
}

/// Creates forks for one request. A fork is a new topic that begins with a tiered topic's records, by sharing
/// its objects in remote storage.
pub struct Forker<'a> {
    pub me: BrokerId,
    pub reporter: &'a TierStatusReporter,
    pub admin: &'a Admin,
    pub metadata: &'a Metadata,
    pub dialer: &'a Dialer,
    pub trust: &'a Trust,
    pub deadline: Instant,
    pub access: &'a ClientAccess,
}

/// The tiered topic whose records a new topic (a fork) begins with, in its current state or as of a backup
/// snapshot.
pub struct ForkSource {
    name: TopicName,
    id: TopicId,
    configs: Configs,
    replication_factor: usize,
    /// The highest leader epoch of the source's partitions.
    leader_epoch: LeaderEpoch,
    partitions: Vec<PartitionId>,
    snapshot: Option<TopicInSnapshot>,
}

impl ForkSource {
    /// Marks which of the new topic's configs count as explicit overrides rather than defaults: those that
    /// were `requested`, and those that are overrides in the source topic.
    pub fn keep_layers(&self, fork: &mut NewTopic, requested: &Configs) {
        let overrides = layers::overrides(&self.configs);
        layers::mark_overrides(&mut fork.configs, |name| {
            requested.contains_key(name) || overrides.contains_key(name)
        });
    }
}

/// The records that a forked topic gets from one partition of its source. `head` points to the remote
/// objects, and `source_end` is the source's end offset, if known.
#[derive(Clone, Copy, Debug)]
struct ForkedHead {
    head: Head,
    source_end: Option<Offset>,
    /// Whether the new partition starts later than the snapshot does, because the client isn't authorized to
    /// get deleted records.
    omits_deleted: bool,
}

/// Where a forked topic's records come from: the live source topic once it has uploaded them, or a snapshot
/// whose records were converted to remote log objects.
enum ForkOrigin {
    Live(Vec<UploadTarget>),
    Converted(Vec<ForkedHead>, ForkPartsGuard),
}

/// How far a partition of the source topic must upload its log before the topic can be forked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct UploadTarget {
    /// The high watermark when the fork was requested.
    high_watermark: Offset,
    /// The offset to upload to: the last stable offset, but at most `high_watermark`.
    end: Offset,
    log_start: Offset,
}

impl UploadTarget {
    fn updated(known: Option<Self>, leader: &PartitionTier, waits_for_transactions: bool) -> Self {
        let high_watermark = known.map_or(leader.high_watermark, |known| known.high_watermark);
        let end = match known {
            Some(known) if !waits_for_transactions => known.end,
            _ => leader.stable_end,
        };
        Self { high_watermark, end: end.min(high_watermark), log_start: leader.log_start }
    }

    fn is_reached_by(&self, tiered_end: Offset) -> bool {
        tiered_end.max(self.log_start) >= self.end
    }
}

impl Forker<'_> {
    fn registry(&self) -> &Registry {
        &self.reporter.tier.registry
    }

    /// If `spec` requests a fork, finds the source topic, and fills in `spec` from the source.
    pub async fn source_of(&self, spec: &mut TopicSpec) -> Result<Option<ForkSource>, AdminError> {
        let at = spec.configs.remove(FORK_AT);
        let source = match (spec.configs.remove(FORK_OF).map(TopicName::new), at) {
            (None, None) => return Ok(None),
            (Some(name), None) => self.live(name).await?,
            (Some(name), Some(at)) => {
                let wanted = match at.trim() {
                    AT_DELETION => SnapshotSelector::Deleted { live: self.live_id(&name).await? },
                    millis => {
                        let time = Timestamp::new(millis.parse().map_err(|_| ForkError::InvalidTime)?);
                        if EXACT_TIME.is_enabled(&spec.configs) {
                            SnapshotSelector::At(time)
                        } else {
                            SnapshotSelector::UpTo(time)
                        }
                    }
                };
                let is_partial = FORK_PARTIAL.is_enabled(&spec.configs);
                spec.configs.remove(FORK_PARTIAL.name);
                spec.configs.remove(FORK_EXACT);
                self.in_snapshot(name, wanted, is_partial).await?
            }
            (None, Some(_)) => return Err(ForkError::InvalidTime.into()),
        };

        for (key, value) in source.configs.iter().filter(|(key, _)| !NOT_INHERITED.contains(&key.as_str())) {
            spec.configs.entry(key.clone()).or_insert_with(|| value.clone());
        }

        let count = source.partitions.len();
        let requested = match &mut spec.placement {
            TopicPlacement::Explicit(assigned) => assigned.len(),
            TopicPlacement::Automatic { partitions, factor } => {
                // Use the source's replication factor only if that was chosen explicitly, and enough brokers
                // exist. With `loggos.replicas.grow`, the source took the default factor, which grows with
                // the cluster. The new topic then takes the default too, and grows as well.
                let is_chosen = !keys::loggos_replicas_grow.is_enabled(&source.configs);
                let fits = source.replication_factor <= self.metadata.view().staying_brokers().count();
                if *factor == -1 && is_chosen && fits {
                    *factor = source.replication_factor as i16;
                }
                if *partitions == -1 {
                    *partitions = count as i32;
                }
                *partitions as usize
            }
        };

        if requested != count || !keys::remote_storage_enable.is_enabled(&spec.configs) {
            return Err(ForkError::Unlike(count).into());
        }
        Ok(Some(source))
    }

    /// The id of the topic that has this name now.
    async fn live_id(&self, name: &TopicName) -> Result<Option<TopicId>, RegistryError> {
        // Validate the name, which becomes a part of a registry path.
        if !TopicName::is_valid(name.as_str()) {
            return Ok(None);
        }

        self.registry().session().sync().await?;
        Ok(self.registry().topic_partitions(name).await?.map(|(id, _)| id))
    }

    async fn live(&self, name: TopicName) -> Result<ForkSource, AdminError> {
        self.registry().session().sync().await?;
        // Validate the name, which becomes a part of a registry path.
        let topic =
            if TopicName::is_valid(name.as_str()) { self.registry().topic(&name).await? } else { None };
        let topic = topic.ok_or_else(|| ForkError::NoTopic(name.clone()))?;
        if !keys::remote_storage_enable.is_enabled(&topic.configs) {
            return Err(ForkError::Untiered(name).into());
        }

        let states = topic.partitions.values().filter_map(|one| one.state.as_ref());
        let factors =
            topic.partitions.values().map(|one| one.replicas.len().saturating_sub(one.removing.len()));
        Ok(ForkSource {
            name,
            id: topic.id,
            replication_factor: factors.max().unwrap_or(1),
            leader_epoch: states.map(|stored| stored.state.leader_epoch).max().unwrap_or_default(),
            partitions: topic.partitions.keys().copied().collect(),
            configs: topic.configs,
            snapshot: None,
        })
    }

    /// Creates the `checked` topic as a fork of `source`. After an error there is no topic, unless the
    /// registry's response was lost.
    pub async fn create(
        &self,
        checked: &CheckedTopic,
        source: &ForkSource,
    ) -> Result<ForkReport, AdminError> {
        let topic = &checked.topic;
        let copied = match &source.snapshot {
            Some(kept) => self.copy_snapshot(topic, source, kept).await,
            None => {
                let goals = self.upload_tails(source).await?;
                self.copy_heads(topic.id, source, &ForkOrigin::Live(goals)).await
            }
        };

        let created = match copied {
            Ok(shares) => match self.create_with_groups(checked, source, &shares).await {
                // After most errors the topic may have been created anyway, so keep its pointers to the
                // remote objects. Only a name conflict proves that no attempt has created the topic.
                Err(error) if error.code != ErrorCode::TOPIC_ALREADY_EXISTS => return Err(error),
                created => created.map(|groups| report(source, &shares, groups)),
            },
            Err(error) => Err(error),
        };

        // After the remaining errors the new topic is known not to exist, so remove its pointers to the
        // remote objects, which nothing uses.
        if created.is_err() {
            let _ = walk::remove_heads(self.registry().session(), topic.id).await;
        }
        created
    }

    /// Creates the topic whose heads are written. If it takes the name of its deleted source, the source's
    /// groups first get their positions back.
    async fn create_with_groups(
        &self,
        checked: &CheckedTopic,
        source: &ForkSource,
        shares: &[ForkedHead],
    ) -> Result<Option<RestoredGroups>, AdminError> {
        let topic = &checked.topic;
        // The fork begins in a leader epoch above all of the source's, so that the epochs in the fork's log
        // never decrease.
        let epoch =
            shares.iter().map(|share| share.head.last_epoch).fold(source.leader_epoch, Ord::max).next();
        // Create the topic only if the registry still has its pointers to the remote objects (heads). Garbage
        // collection removes the heads of a fork that takes so long that it looks abandoned.
        let has_heads = Op::Check { path: heads::topic_path(topic.id), version: -1 };

        let Some(restoration) = self.begin_restoration(topic, source, shares).await? else {
            self.admin.create_topic_in(checked, epoch, &[has_heads]).await?;
            return Ok(None);
        };

        let checks = [has_heads, restoration.guard()];
        let outcome = match self.restore_groups(&topic.name, &restoration).await {
            Ok(groups) => self.admin.create_topic_in(checked, epoch, &checks).await.map(|()| Some(groups)),
            Err(error) => {
                self.discard_positions(topic).await;
                Err(error)
            }
        };
        self.end_restoration(topic, restoration, outcome).await
    }

    /// Makes the source's leaders upload all their current records, and waits for the uploads.
    async fn upload_tails(&self, source: &ForkSource) -> Result<Vec<UploadTarget>, ForkError> {
        let mut query = TierQuery::partitions_of(Some(source.name.clone()));
        query.upload = true;
        let began = Instant::now();
        let mut goals = BTreeMap::new();
        let mut peers = TierPeers::new(self.me, self.reporter, self.dialer);
        let mut pending: BTreeSet<PartitionId> = source.partitions.iter().copied().collect();

        loop {
            let topic = self.metadata.view().topic_by_id(source.id).cloned();
            let leader_of = |id: &PartitionId| Some(topic.as_ref()?.partitions.get(id)?.leader);
            let leaders: BTreeSet<BrokerId> = pending.iter().filter_map(leader_of).collect();
            let responses = peers.query(leaders, &query, Instant::now() + OBSTACLE_WAIT).await;

            let waits_for_transactions = began.elapsed() < TRANSACTION_WAIT;
            let mut obstacle = None;
            for mut facts in responses.into_values() {
                let store = facts.store.unwrap_or_default();
                for (id, leader) in facts.topics.remove(&source.name).unwrap_or_default() {
                    if !pending.contains(&id) {
                        continue;
                    }
                    let why = store.refusal.as_ref().or(store.outage.as_ref()).or(leader.obstacle.as_ref());
                    obstacle = obstacle.or(why.map(|why| (id, why.clone())));
                    if !leader.is_serving || !store.is_owner {
                        continue;
                    }

                    let goal =
                        UploadTarget::updated(goals.get(&id).copied(), &leader, waits_for_transactions);
                    goals.insert(id, goal);
                    if goal.is_reached_by(leader.tiered_end) {
                        if goal.end == goal.high_watermark || !waits_for_transactions {
                            pending.remove(&id);
                        }
                    } else if keys::remote_log_copy_disable.is_enabled(&source.configs) {
                        return Err(ForkError::Paused(source.name.clone()));
                    }
                }
            }

            let Some(&first) = pending.first() else { return Ok(goals.into_values().collect()) };
            let obstacle =
                obstacle.filter(|(id, _)| pending.contains(id) && began.elapsed() >= OBSTACLE_WAIT);
            if obstacle.is_some() || Instant::now() >= self.deadline {
                let why = if goals.contains_key(&first) {
                    "the upload goes on; try again"
                } else {
                    "no leader serves"
                };
                let (id, why) = obstacle.unwrap_or((first, why.to_owned()));
                return Err(ForkError::Upload(source.name.clone(), id, why));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes the heads (the registry nodes that point to each partition's remote objects) of the new topic
    /// `id`, and returns them in the order of their partitions.
    async fn copy_heads(
        &self,
        id: TopicId,
        source: &ForkSource,
        originals: &ForkOrigin,
    ) -> Result<Vec<ForkedHead>, AdminError> {
        let session = self.registry().session();
        session.create_path(&heads::topic_path(id)).await?;

        let mut copied = Vec::new();
        let mut batch_len = BATCH_MAX;
        let mut conflicts = 0;
        while copied.len() < source.partitions.len() {
            let batch = copied.len()..source.partitions.len().min(copied.len() + batch_len);
            let (shares, mut ops) = self.shares(source, originals, batch.clone()).await?;
            ops.extend(source.partitions[batch].iter().zip(&shares).map(|(partition, share)| {
                Op::create(
                    heads::path(id, *partition),
                    Head { stamp: Stamp::default(), ..share.head }.to_bytes(),
                )
            }));

            match session.multi(&ops).await {
                Ok(_) => {
                    copied.extend(shares);
                    batch_len = (batch_len * 2).min(BATCH_MAX);
                    conflicts = 0;
                }
                // A source partition's node has changed since it was read, so retry with fewer partitions. In
                // a busy topic some node changes all the time, but a given node rarely does.
                Err(RegistryError::Refused { .. }) if conflicts < CONFLICTS_MAX => {
                    batch_len = batch_len.div_ceil(4);
                    conflicts += 1;
                }
                Err(RegistryError::Refused { .. }) => return Err(ForkError::Overtaken.into()),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(copied)
    }

    /// The new topic's heads (pointers to remote objects) for the partitions at the indexes `batch`. Also
    /// returns the registry checks which prove, when the heads are written, that garbage collection hasn't
    /// deleted those objects.
    async fn shares(
        &self,
        source: &ForkSource,
        originals: &ForkOrigin,
        batch: Range<usize>,
    ) -> Result<(Vec<ForkedHead>, Vec<Op>), AdminError> {
        let goals = match originals {
            ForkOrigin::Live(goals) => goals,
            ForkOrigin::Converted(shares, guard) => {
                return Ok((shares[batch].to_vec(), guard.checks(self.registry()).await?));
            }
        };

        let keys: Vec<_> = source.partitions[batch.clone()].iter().map(|id| (source.id, *id)).collect();
        let stored = heads::read(self.registry(), &keys).await?;

        let mut shares = Vec::new();
        let mut checks = Vec::new();
        for ((&(id, partition), stored), goal) in keys.iter().zip(stored).zip(&goals[batch]) {
            // The source's remote log no longer reaches the offset that was uploaded, as after the source
            // topic's deletion.
            if !goal.is_reached_by(stored.head.end) {
                return Err(ForkError::Overtaken.into());
            }
            shares.push(ForkedHead {
                head: stored.head.starting_at(goal.log_start),
                source_end: Some(goal.high_watermark),
                omits_deleted: false,
            });
            checks.extend(
                stored.version.map(|version| Op::Check { path: heads::path(id, partition), version }),
            );
        }
        Ok((shares, checks))
    }
}

fn report(source: &ForkSource, shares: &[ForkedHead], groups: Option<RestoredGroups>) -> ForkReport {
    let mut report = ForkReport::default();
    report.groups = groups;
    report.snapshot = source.snapshot.as_ref().map(|kept| snapshot_facts(&kept.summary));
    report.predecessor =
        source.snapshot.as_ref().and_then(|kept| kept.predecessor.as_ref()).map(snapshot_facts);
    report.source_id = source.id.to_string();
    report.omits_deleted = shares.iter().any(|share| share.omits_deleted);
    report.partitions.extend(shares.iter().map(|ForkedHead { head, source_end, .. }| {
        let mut one = ForkedPartition::default();
        one.start = head.start;
        one.end = head.end;
        one.bytes = head.bytes;
        one.source_end = *source_end;
        one
    }));
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(log_start: i64, stable_end: i64, high_watermark: i64) -> PartitionTier {
        let mut leader = PartitionTier::default();
        [leader.log_start, leader.stable_end, leader.high_watermark] =
            [log_start, stable_end, high_watermark].map(Offset::new);
        leader
    }

    #[test]
    fn a_goal_follows_open_transactions_for_a_while_and_later_records_never() {
        let first = UploadTarget::updated(None, &leader(0, 5, 10), true);
        assert_eq!((first.end.raw(), first.high_watermark.raw()), (5, 10));
        assert_eq!(UploadTarget::updated(Some(first), &leader(0, 50, 60), true).end.raw(), 10);
        assert_eq!(UploadTarget::updated(Some(first), &leader(0, 50, 60), false), first);
        assert!(first.is_reached_by(Offset::new(5)) && !first.is_reached_by(Offset::new(4)));
    }

    #[test]
    fn records_that_expired_before_their_upload_are_not_awaited() {
        assert!(UploadTarget::updated(None, &leader(10, 10, 10), true).is_reached_by(Offset::ZERO));
    }
}
