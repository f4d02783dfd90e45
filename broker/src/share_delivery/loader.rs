//! Loads the stored states of new claims, and reconciles them with the log. A claim takes ownership of its
//! node only with its first write.
//!
//! A *claim* is one share group's state of one partition, while this broker leads the partition. The state is
//! stored in a registry node. A large state is stored in a child node, the *base*, and the parent holds the
//! later changes.
//!
//! A former leader may still write after the read. The first write then fails, because it requires the
//! version that was read, and nothing is delivered before that write. If a claim ends with `LOST`, the next
//! fetch, or the background scan in `sweep`, begins a new claim.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use loggos_limits::LineBudget;
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_registry::{Registry, RegistryError, Znode, clock};
use loggos_share::{NodeStat, SharePartition, Stored, StoredError};
use tokio::sync::mpsc;

use super::claim::{LOST, SharePartitionClaim};
use super::{SharePartitionManager, now};
use crate::config::OffsetReset;
use crate::partition::remote_log::cold::{ColdReads, RemoteReadError};
use crate::planted::Bug;
use crate::tasks;

/// The most share partitions whose states one registry request reads. Each state may have a few hundred KiB.
const ROUND_CLAIMS: usize = 64;
/// How long the loader waits for one share partition's disk reads before it goes on to the next share
/// partition. The slow one, whose disk may hang, finishes loading in the background.
const DISK_WAIT: Duration = Duration::from_millis(100);

struct Nodes {
    path: String,
    node: Znode,
    base: Option<Znode>,
}

pub(super) async fn run(
    shares: &Arc<SharePartitionManager>,
    registry: &Registry,
    mut queue: mpsc::UnboundedReceiver<Arc<SharePartitionClaim>>,
) {
    let mut claims = Vec::new();
    let mut lines = LineBudget::default();
    while queue.recv_many(&mut claims, ROUND_CLAIMS).await > 0 {
        let claims = std::mem::take(&mut claims);
        let nodes = match read(registry, &claims).await {
            Ok(nodes) => nodes,
            Err(error) => {
                if !error.retriable() && lines.take(Instant::now()) {
                    tracing::warn!(%error, "can't read the states of share groups; retrying");
                }
                claims.iter().for_each(|claim| claim.end(LOST));
                continue;
            }
        };

        for (claim, nodes) in claims.into_iter().zip(nodes) {
            let Some(nodes) = nodes else {
                claim.end(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                continue;
            };
            match Stored::decode(&nodes.node.data, nodes.base.as_ref().map(|base| &base.data[..])) {
                Ok(stored) => {
                    let shares = Arc::clone(shares);
                    let node = NodeStat { version: nodes.node.version, has_base: nodes.base.is_some() };
                    let task =
                        tasks::spawn_blocking(move || shares.activate(&claim, stored, node, nodes.path));
                    let _ = tokio::time::timeout(DISK_WAIT, task).await;
                }
                Err(error) => {
                    if lines.take(Instant::now()) {
                        tracing::warn!(path = nodes.path, %error, "can't deliver to a share group; if this lasts, reset its offsets");
                    }
                    // A large state is stored in two nodes, and `OtherBase` means that they don't match. A
                    // write between the two reads can cause that too, so fail with the retriable `LOST`.
                    claim.end(if error == StoredError::OtherBase {
                        LOST
                    } else {
                        ErrorCode::UNKNOWN_SERVER_ERROR
                    });
                }
            }
        }
    }
}

/// Reads the registry nodes that store each share partition's state. An entry is `None` if the group
/// coordinator has not created that share partition's node.
async fn read(
    registry: &Registry,
    claims: &[Arc<SharePartitionClaim>],
) -> Result<Vec<Option<Nodes>>, RegistryError> {
    let session = registry.session();
    session.sync().await?;

    let groups: BTreeSet<_> = claims.iter().map(|claim| &claim.group).collect();
    let parents: Vec<_> = groups.iter().map(|group| path::shares(group)).collect();
    let listings: Vec<_> = parents.iter().map(|parent| session.children(parent)).collect();
    let topics: BTreeMap<_, _> = groups.into_iter().zip(try_join_all(listings).await?).collect();

    let path_of = |claim: &Arc<SharePartitionClaim>| {
        let is_its_own = |name: &&String| path::share_topic_of(name) == Some(claim.partition.topic_id());
        let name = topics.get(&claim.group)?.iter().find(is_its_own)?;
        Some(path::share_partition(&claim.group, name, claim.partition.id()))
    };
    let paths: Vec<_> = claims.iter().map(path_of).collect();
    let both: Vec<_> =
        paths.iter().flatten().flat_map(|path| [path.clone(), path::share_base(path)]).collect();
    let mut found = if both.is_empty() { Vec::new() } else { session.get_many(&both).await? }.into_iter();

    let nodes = paths.into_iter().map(|path| {
        let path = path?;
        let node = found.next()?;
        let base = found.next()?;
        Some(Nodes { path, node: node?, base })
    });
    Ok(nodes.collect())
}

impl SharePartitionManager {
    /// Puts a share partition into service with `stored`, the state that was read from the registry node at
    /// `path`. Without a stored state, delivery starts as `share.auto.offset.reset` says. Blocks on disk I/O.
    pub fn activate(
        &self,
        claim: &Arc<SharePartitionClaim>,
        stored: Option<Stored>,
        node: NodeStat,
        path: String,
    ) {
        claim.contain(|| self.restore(claim, stored, node, path));
    }

    fn restore(
        &self,
        claim: &Arc<SharePartitionClaim>,
        stored: Option<Stored>,
        node: NodeStat,
        path: String,
    ) {
        self.queues.quarantine.fail_point("share-load");
        let fitted = match stored {
            Some(stored) => fit(&self.cold, claim, stored),
            None => {
                resolve_start(&self.cold, claim, claim.account.config(&self.table).share_auto_offset_reset)
                    .map(Stored::starting_at)
            }
        };

        match fitted {
            Ok(mut stored) => {
                if Bug::ForgetsPendingLetters.is_planted() {
                    stored.pending = None;
                }

                // Store the last delivered record's leader epoch, which a later leader needs to detect a
                // truncation.
                let epoch = claim.partition.log().epoch_of(stored.end.plus(-1));
                stored.end_epoch = epoch.unwrap_or(stored.end_epoch);
                let state = SharePartition::new(stored, node, claim.epoch(), self.policy(claim), now());
                claim.activate(state, path);
                claim.advance();
            }
            Err(RemoteReadError::Failed(code)) => claim.end(code),
            Err(RemoteReadError::Pending) => claim.end(LOST),
        }
    }
}

/// The offset at which a group without a stored state starts in this partition, according to
/// `share.auto.offset.reset`.
fn resolve_start(
    cold: &ColdReads,
    claim: &SharePartitionClaim,
    reset: OffsetReset,
) -> Result<Offset, RemoteReadError> {
    let partition = &claim.partition;
    partition.leader.check_leased(claim.epoch()).or(Err(RemoteReadError::Pending))?;
    Ok(match reset {
        OffsetReset::Earliest => partition.log_start(),
        _ if !partition.replica.knows_high_watermark() => return Err(RemoteReadError::Pending),
        OffsetReset::Latest => partition.high_watermark(),
        OffsetReset::ByDuration(age) => {
            let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
            let time = Timestamp::new(clock::now().raw().saturating_sub(age).max(0));
            let end = partition.high_watermark();
            cold.offset_at(partition, time, end)?.map_or(end, |found| found.offset)
        }
    })
}

/// Cuts the stored state back to where an unclean election truncated the log, so that the records that reuse
/// those offsets are delivered.
fn fit(cold: &ColdReads, claim: &SharePartitionClaim, mut stored: Stored) -> Result<Stored, RemoteReadError> {
    let partition = &claim.partition;
    let mut end = partition.log().log_end();

    // The log may have been truncated and have grown again, so its end offset proves nothing. Use a
    // follower's truncation check: the log still has the delivered records only up to the end offset of
    // `end_epoch`, the leader epoch of the last delivered record.
    if stored.end_epoch > LeaderEpoch::NONE && stored.end_epoch < claim.epoch() {
        end = end.min(cold.epoch_end(partition, stored.end_epoch)?.1);
    }

    if end < stored.end {
        // Cut the share state back only if this broker is confirmed as the current leader, and knows the high
        // watermark. A leader that is about to hand over to a replica with a longer log would wrongly take
        // the missing records as truncated.
        partition.leader.check_latest(claim.epoch()).or(Err(RemoteReadError::Pending))?;
        if !partition.replica.knows_high_watermark() {
            return Err(RemoteReadError::Pending);
        }

        let group = &claim.group;
        let topic = partition.topic();
        tracing::warn!(%group, %topic, partition = %partition.id(), stored = stored.end.raw(), log = %end, "a share group is ahead of the log, which was truncated; delivery continues at the truncation");
        stored.truncate(end);
    }
    Ok(stored)
}
