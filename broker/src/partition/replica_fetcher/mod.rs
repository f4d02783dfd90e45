//! The replica fetchers, which copy the partitions that other brokers lead. A leader may have several
//! fetchers, each with a connection and a fetch session. A fetcher appends while earlier records are flushed,
//! but sends the flushed end as its fetch offset, so no record counts as replicated before reaching this
//! disk.
//!
//! | file | job |
//! |---|---|
//! | `follower_session` | a fetcher's fetch session |
//! | `follower_window` | pipelined fetches on the follower (pure) |
//! | `assignment` | which partitions each of a leader's fetchers copies (pure) |
//! | `catch_up` | when a replica that is behind copies in steps (pure) |

mod assignment;
mod catch_up;
pub mod follower_session;
mod follower_window;

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Fuse, FusedFuture, OptionFuture};
use loggos_client::connection::Connection;
use loggos_protocol::batch;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::FetchResponse;
use loggos_registry::clock;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::divergence::EpochValidation;
use super::fencing::IDLE_FETCH_INTERVAL;
use super::{Partition, ReplicaManager};
use crate::config::keys;
use crate::dialer::{Dialer, LinkSymptom};
use crate::log::{Log, LogError, with_one_wakeup};
use crate::metadata::{BrokerView, ClusterView, Metadata};
use crate::tasks;
use assignment::{FetcherAssignment, FetcherResources};
use follower_session::{FollowerAppendResult, FollowerSession, ReplicaFetchData};

/// A connection is closed if no byte arrives for this long. A response that keeps arriving has no time limit.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(6);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the fetcher checks whether a response has arrived. At the second check without a response, the
/// network link to the leader is probed. That is up to a second after the last response, and a whole second
/// if the follower is idle.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const _: () = assert!(IDLE_FETCH_INTERVAL.as_millis() < SILENCE_CHECK_INTERVAL.as_millis());
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// An unreachable leader is logged only after this time, by which a dead broker has lost its registration.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// The interval between repeated warnings about an unreachable leader.
const UNREACHABLE_EVERY: Duration = Duration::from_secs(60);
/// Responses up to this size are appended on the network thread, because passing them to a blocking thread
/// would cost more.
const INLINE_BYTES: usize = 256 << 10;
/// The most partitions that are appended on the network thread, as each may have to open or create a file.
const INLINE_PARTITIONS: usize = 256;
/// The unflushed fetched records of all fetchers together take at most the broker's memory limit divided by
/// this number.
const MEMORY_DIVISOR: u64 = 32;
/// The Fetch version with topic ids and the follower's broker epoch.
const VERSION: i16 = 17;

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Connection(#[from] loggos_client::ClientError),
    #[error("the leader responded {0:?}")]
    Response(ErrorCode),
    #[error(transparent)]
    Batch(#[from] batch::BatchError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Runs the fetchers for each broker that leads one of our replicas, until the task is aborted.
pub async fn run(me: BrokerId, metadata: Metadata, table: Arc<ReplicaManager>, dialer: Dialer) {
    let mut applied = table.applied();
    let mut fetchers: BTreeMap<(BrokerId, BrokerEpoch, FetcherAssignment), FetcherTask> = BTreeMap::new();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut peers = 1;
    loop {
        let view = metadata.view();
        let configs = table.configs();
        let is_set = configs.sources().is_set(keys::broker::num_replica_fetchers);
        // Never lower the number of other brokers, by which the fetchers and their memory are divided.
        // Otherwise one broker's failure would resize and restart the fetchers for all other brokers.
        peers = view.brokers.len().saturating_sub(1).max(peers);
        let memory_bytes = loggos_budget::fitted(usize::MAX, MEMORY_DIVISOR);
        let resources = FetcherResources { dirs: table.dirs().open.len(), cores, memory_bytes, peers };
        let configured = is_set.then_some(configs.num_replica_fetchers);
        let shares = FetcherAssignment::divide(resources, configured);

        let mut needed = BTreeMap::new();
        for (leader, broker) in leaders(me, &table, &view) {
            needed.extend(shares.iter().map(|share| ((leader, broker.epoch, *share), &broker.replication)));
        }

        fetchers.retain(|leader, _| needed.contains_key(leader));
        for (key, address) in needed {
            fetchers.entry(key).or_insert_with(|| {
                let fetcher = ReplicaFetcher {
                    me,
                    leader: key.0,
                    share: key.2,
                    address: address.clone(),
                    table: Arc::clone(&table),
                    dialer: dialer.clone(),
                };
                FetcherTask(tokio::spawn(tasks::child(fetcher.run())))
            });
        }

        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// The registered brokers from which `me` has to fetch.
pub fn leaders<'a>(
    me: BrokerId,
    table: &ReplicaManager,
    view: &'a ClusterView,
) -> Vec<(BrokerId, &'a BrokerView)> {
    let others = table.leaders().into_iter().filter(|leader| *leader != me);
    others.filter_map(|leader| Some((leader, view.brokers.get(&leader)?))).collect()
}

/// A fetcher task that is aborted on drop.
struct FetcherTask(JoinHandle<()>);

impl Drop for FetcherTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct ReplicaFetcher {
    me: BrokerId,
    leader: BrokerId,
    share: FetcherAssignment,
    address: String,
    table: Arc<ReplicaManager>,
    dialer: Dialer,
}

impl ReplicaFetcher {
    async fn run(self) {
        let mut report_at = Instant::now() + UNREACHABLE_AFTER;
        loop {
            let deadline = Instant::now() + CONNECT_TIMEOUT;
            let opened = self.dialer.connect(self.leader, deadline).await;
            match opened.inspect_err(|_| self.dialer.suspect(self.leader, LinkSymptom::NoConnection)) {
                Ok(connection) => {
                    if let Err(error) = self.copy(&connection).await {
                        tracing::debug!(leader = %self.leader, %error, "the replica fetcher reconnects");
                    }
                    report_at = Instant::now() + UNREACHABLE_AFTER;
                }
                Err(error) if Instant::now() >= report_at => {
                    report_at = Instant::now() + UNREACHABLE_EVERY;
                    tracing::warn!(
                        leader = %self.leader, address = self.address, %error,
                        "a registered broker can't be reached, so that nothing is copied from it: check the network, and its \
                         --advertise or --replication-advertise"
                    );
                }
                Err(error) => tracing::debug!(leader = %self.leader, %error, "the leader can't be reached"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Fetches until the connection breaks.
    async fn copy(&self, connection: &Connection) -> Result<(), FetchError> {
        let mut session = FollowerSession::of_share(self.me, self.leader, IDLE_FETCH_INTERVAL, self.share);
        let mut applied = self.table.applied();
        let changes = self.table.subscribe();
        let mut in_flight = VecDeque::new();
        let mut oldest = pin!(Fuse::terminated());
        let mut silence_check = pin!(tokio::time::sleep(SILENCE_CHECK_INTERVAL));
        let mut checks_since_response = 0_u32;
        applied.mark_changed();

        loop {
            if applied.has_changed().unwrap_or(false) {
                applied.mark_unchanged();
                session.update_members(&self.table, changes.take());
            }

            while let Some(request) = session.request(now(), || self.table.may_fetch_throttled()) {
                in_flight.push_back(connection.begin_at(&request, VERSION, SILENCE_TIMEOUT).await?);

                if !session.idle_wait().is_zero() {
                    // The leader may delay its response to an idle follower. Restart the timer, or that
                    // expected delay would use up most of the time after which the link is suspected.
                    silence_check.set(tokio::time::sleep(SILENCE_CHECK_INTERVAL));
                }
            }
            if oldest.is_terminated()
                && let Some(pending) = in_flight.pop_front()
            {
                oldest.set(pending.answer().fuse());
            }

            let retry = OptionFuture::from(session.retry_at().map(|at| tokio::time::sleep_until(at.into())));
            tokio::select! {
                biased;
                response = &mut oldest => {
                    checks_since_response = 0;
                    self.take(&mut session, response?).await?;
                }
                () = session.flushed() => {}
                changed = applied.changed() => match changed {
                    Ok(()) => applied.mark_changed(),
                    Err(_) => return Ok(()),
                },
                Some(()) = retry => {}
                () = &mut silence_check, if !oldest.is_terminated() => {
                    silence_check.set(tokio::time::sleep(SILENCE_CHECK_INTERVAL));
                    checks_since_response = checks_since_response.saturating_add(1);
                    // Probe the network link at the second check without a response, and not again for this
                    // response: probes would slow a large response on a poor link.
                    if checks_since_response == 2 {
                        self.dialer.suspect(self.leader, LinkSymptom::Silence);
                    }
                }
            }
        }
    }

    /// Applies a response, without waiting for its flush.
    async fn take(&self, session: &mut FollowerSession, response: FetchResponse) -> Result<(), FetchError> {
        ErrorCode::new(response.error_code).ok().map_err(FetchError::Response)?;
        let parts = session.parts_of(response, now());

        for part in parts.iter().filter(|part| part.partition.follower.is_throttled(self.me)) {
            self.table.copied(records_len(part));
        }
        // Tell the disk's scheduler about the appends that producers wait for, which are those beyond the
        // high watermark. A lagging replica's catch-up doesn't count as such load.
        let awaited = parts.iter().filter(|part| part.data.high_watermark <= part.next.offset.raw());
        for part in awaited {
            part.partition.log().device().note_append(records_len(part));
        }

        // Append on this network thread only if the response is small, and the broker has one log directory.
        // With several, a hung disk must not block a thread that also serves the other disks.
        let dirs = self.table.dirs();
        let outcomes = if parts.is_empty() || (is_small(&parts) && !dirs.are_several()) {
            take(parts)
        } else {
            // Wait until the disk has room for more writes. The fetch session's own limit on unflushed bytes
            // isn't enough, since it doesn't count topics with `loggos.expose=appended`.
            dirs.of(parts[0].partition.log()).backpressure().wait().await;
            // Blocking or slow work stays off the network threads.
            tasks::spawn_blocking(move || take(parts)).await?
        };
        session.applied(outcomes, now(), loggos_scheduler::is_busy);
        Ok(())
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

fn records_len(part: &ReplicaFetchData) -> usize {
    part.data.records.as_ref().map_or(0, Bytes::len)
}

/// Whether a response is cheap enough to apply on the network thread: it has few records and partitions,
/// needs no decompression, and neither truncates a log nor moves a log start.
pub fn is_small(parts: &[ReplicaFetchData]) -> bool {
    let is_plain = |ReplicaFetchData { partition, data, .. }: &ReplicaFetchData| {
        data.error_code == 0
            && data.diverging_epoch.epoch < 0
            && data.log_start_offset <= partition.log().log_start().raw()
    };
    // To append a compressed batch whose header lacks the max timestamp, the log must decompress it, which is
    // too slow for the network thread.
    let decompresses = |part: &ReplicaFetchData| {
        batch::scan(part.data.records.as_deref().unwrap_or_default()).flatten().any(|view| {
            !view.header.has_max_timestamp() && view.header.compression() != Ok(batch::Compression::None)
        })
    };

    let bytes: usize = parts.iter().map(records_len).sum();
    bytes <= INLINE_BYTES
        && parts.len() <= INLINE_PARTITIONS
        && parts.iter().all(is_plain)
        && !parts.iter().any(decompresses)
}

/// Applies each partition of a fetch response to its log. Waits for the disk if a log is truncated or its
/// start moves.
pub fn take(parts: Vec<ReplicaFetchData>) -> Vec<(Arc<Partition>, FollowerAppendResult)> {
    let failed = |ReplicaFetchData { partition, .. }: &ReplicaFetchData, error: FetchError| {
        tracing::debug!(topic = %partition.topic(), partition = %partition.id(), %error, "the fetch of a partition failed");
        FollowerAppendResult::Failed
    };

    let mut outcomes = Vec::with_capacity(parts.len());
    let mut moved_indexes = Vec::new();
    let mut starts = Vec::new();
    // Wake the journal only after the last partition, so that all of them share a flush.
    let taken: Vec<_> = with_one_wakeup(|| parts.iter().map(take_one).collect());
    for (index, (part, taken)) in parts.iter().zip(taken).enumerate() {
        let outcome = taken.unwrap_or_else(|error| failed(part, error));

        // Advance the log start offset to the leader's, but only if this response shows no divergence.
        let log: &Log = part.partition.log();
        let start = Offset::new(part.data.log_start_offset);
        let is_served =
            matches!(outcome, FollowerAppendResult::Empty | FollowerAppendResult::Appended { .. });
        if is_served && start > log.log_start() && start <= log.log_end() {
            moved_indexes.push(index);
            starts.push((log, start));
        }
        outcomes.push((Arc::clone(&part.partition), outcome));
    }

    for (index, result) in moved_indexes.into_iter().zip(Log::move_starts(&starts)) {
        if let Err(error) = result {
            outcomes[index].1 = failed(&parts[index], error.into());
        }
    }
    outcomes
}

/// Appends one partition's fetched records, or truncates the log where it diverges from the leader's. An
/// outdated response does neither: `reconcile` acts only in the fetch's leader epoch, and only if the log
/// still ends where the response assumes.
fn take_one(part: &ReplicaFetchData) -> Result<FollowerAppendResult, FetchError> {
    let ReplicaFetchData { partition, epoch, data, .. } = part;
    let start = Offset::new(data.log_start_offset);
    let verdict = match ErrorCode::new(data.error_code) {
        ErrorCode::OFFSET_OUT_OF_RANGE => EpochValidation::OutOfRange,
        code if !code.is_none() => return Err(FetchError::Response(code)),
        _ if data.diverging_epoch.epoch >= 0 => EpochValidation::Diverging {
            epoch: LeaderEpoch::new(data.diverging_epoch.epoch),
            end: Offset::new(data.diverging_epoch.end_offset),
        },
        _ => EpochValidation::Serve,
    };

    // Records are appended at `part.next`. But the leader has checked only `part.start`, the partition's
    // first fetch offset, for divergence, so the log is truncated only if it still ends there. That end is
    // flushed, unless the topic has `loggos.expose=appended`.
    let position = if verdict == EpochValidation::Serve { part.next } else { part.start };
    let may_append = partition.follower.reconcile(position, verdict, start, *epoch)?;
    if !may_append {
        return Ok(FollowerAppendResult::Restart);
    }

    let mut outcome = FollowerAppendResult::Empty;
    if let Some(records) = data.records.as_ref().filter(|records| !records.is_empty()) {
        partition.follower.copy(&batch::validate_replicated(records)?, *epoch, clock::now())?;
        outcome = FollowerAppendResult::Appended {
            bytes: records_len(part),
            high_watermark: Offset::new(data.high_watermark),
        };
    }

    partition.follower.follow_high_watermark(Offset::new(data.high_watermark), *epoch)?;
    Ok(outcome)
}
