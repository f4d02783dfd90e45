//! Replicates partitions that other brokers lead, with one fetcher per leader and one fetch session per
//! connection. The fetch offset is the flushed end, so nothing counts as replicated before it is on this
//! disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_client::connection::Connection;
use loggos_protocol::batch::{self, Limits};
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_registry::clock;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::divergence::Verdict;
use super::follower_session::{FETCH_WAIT, FollowerSession, Member};
use super::{Table, waiters};
use crate::dialer::Dialer;
use crate::log::LogError;
use crate::metadata::Metadata;

/// How much longer than the fetch's maximum wait a response may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// An unreachable leader is logged after this time, by which a dead one has lost its registration.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// The interval between further warnings.
const UNREACHABLE_EVERY: Duration = Duration::from_secs(60);
/// How long to wait for copied records to be flushed before fetching the other partitions again.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(20);
/// Responses up to this size are appended on the network thread, because a handoff costs more.
const INLINE_BYTES: usize = 256 << 10;
/// The same limit in partitions, each of which may have to open or create a file.
const INLINE_PARTITIONS: usize = 256;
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

/// Runs one fetcher for each broker that leads one of our replicas, until the task is aborted.
pub async fn run(me: BrokerId, metadata: Metadata, table: Arc<Table>, dialer: Dialer) {
    let mut applied = table.applied();
    let mut fetchers: BTreeMap<(BrokerId, BrokerEpoch), FetcherTask> = BTreeMap::new();
    loop {
        let view = metadata.view();
        let leaders = table.leaders();
        let needed: BTreeMap<(BrokerId, BrokerEpoch), String> = leaders
            .into_iter()
            .filter(|leader| *leader != me)
            .filter_map(|leader| {
                let broker = view.brokers.get(&leader)?;
                Some(((leader, broker.epoch), broker.replication.clone()))
            })
            .collect();
        fetchers.retain(|leader, _| needed.contains_key(leader));
        for (key, address) in needed {
            fetchers.entry(key).or_insert_with(|| {
                let fetcher = ReplicaFetcher {
                    me,
                    leader: key.0,
                    address,
                    table: Arc::clone(&table),
                    dialer: dialer.clone(),
                };
                FetcherTask(tokio::spawn(fetcher.run()))
            });
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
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
    address: String,
    table: Arc<Table>,
    dialer: Dialer,
}

impl ReplicaFetcher {
    async fn run(self) {
        let mut report_at = Instant::now() + UNREACHABLE_AFTER;
        loop {
            let deadline = Instant::now() + CONNECT_TIMEOUT;
            match self.dialer.connect(self.leader, deadline).await {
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
        let mut session = FollowerSession::new(self.me, self.leader);
        let mut applied = self.table.applied();
        let changes = self.table.subscribe();
        applied.mark_changed();
        loop {
            if applied.has_changed().unwrap_or(false) {
                applied.mark_unchanged();
                session.update_members(&self.table, changes.take());
            }
            if session.is_empty() {
                if applied.changed().await.is_err() {
                    return Ok(());
                }
                applied.mark_changed();
                continue;
            }
            let request = session.request(Instant::now().into_std(), || self.table.may_fetch_throttled());
            let response = connection.call_at(&request, VERSION, FETCH_WAIT + RESPONSE_TIMEOUT).await?;
            let code = ErrorCode::new(response.error_code);
            if !code.is_none() {
                return Err(FetchError::Response(code));
            }
            let failed = self.take(session.partitions_of(response)).await?;
            session.rest(&failed, Instant::now().into_std());
        }
    }

    /// Applies a response and briefly waits for its flush. Returns the members that failed.
    async fn take(&self, parts: Vec<(Member, PartitionData)>) -> Result<Vec<Member>, FetchError> {
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        for (member, data) in &parts {
            if member.partition.is_throttled_here(self.me) {
                self.table.copied(data.records.as_ref().map_or(0, Bytes::len));
            }
        }
        let (waits, failed) = if is_small(&parts) {
            take(parts)
        } else {
            // Blocking or slow work stays off the network threads.
            tokio::task::spawn_blocking(move || take(parts)).await?
        };
        let flushed = async {
            for flushed in waits {
                // A log that can't be flushed has failed, and is not fetched again.
                let _ = flushed.await;
            }
        };
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
        Ok(failed)
    }
}

/// The pending flushes, and the members that failed.
pub type Taken = (Vec<tokio::sync::oneshot::Receiver<waiters::Acknowledgement>>, Vec<Member>);

/// Whether a response has only a few records, and neither truncates a log nor moves its start.
pub fn is_small(parts: &[(Member, PartitionData)]) -> bool {
    let is_plain = |(member, data): &(Member, PartitionData)| {
        data.error_code == 0
            && data.diverging_epoch.epoch < 0
            && data.log_start_offset <= member.partition.log().log_start().raw()
    };
    let bytes: usize = parts.iter().map(|(_, data)| data.records.as_ref().map_or(0, Bytes::len)).sum();
    bytes <= INLINE_BYTES && parts.len() <= INLINE_PARTITIONS && parts.iter().all(is_plain)
}

/// Applies the parts of a fetch response to their logs. Waits for the disk if a log is truncated or its start
/// moves.
pub fn take(parts: Vec<(Member, PartitionData)>) -> Taken {
    let (mut waits, mut failed) = (Vec::new(), Vec::new());
    for (member, data) in parts {
        match take_one(&member, data) {
            Ok(true) => waits.extend(member.partition.flushed()),
            Ok(false) => {}
            Err(error) => {
                let partition = &member.partition;
                tracing::debug!(topic = %partition.topic(), partition = %partition.id(), %error, "the fetch of a partition failed");
                failed.push(member);
            }
        }
    }
    (waits, failed)
}

/// Applies one partition of a response; returns whether it had records.
fn take_one(member: &Member, data: PartitionData) -> Result<bool, FetchError> {
    let (partition, epoch) = (&member.partition, member.epoch);
    let start = Offset::new(data.log_start_offset);
    let verdict = match ErrorCode::new(data.error_code) {
        ErrorCode::OFFSET_OUT_OF_RANGE => Verdict::OutOfRange,
        code if !code.is_none() => return Err(FetchError::Response(code)),
        _ if data.diverging_epoch.epoch >= 0 => Verdict::Diverging {
            epoch: LeaderEpoch::new(data.diverging_epoch.epoch),
            end: Offset::new(data.diverging_epoch.end_offset),
        },
        _ => Verdict::Serve,
    };
    if !partition.reconcile(member.requested(), (verdict, start), epoch)? {
        return Ok(false);
    }
    let mut has_records = false;
    if let Some(records) = data.records.filter(|records| !records.is_empty()) {
        let batches = batch::validate(records, &Limits::replicated())?;
        has_records = !batches.is_empty();
        partition.copy(&batches, epoch, clock::now())?;
    }
    partition.follow_high_watermark(Offset::new(data.high_watermark), epoch)?;
    if start > partition.log().log_start() && start <= partition.log().log_end() {
        partition.log().delete_records_before(start)?;
    }
    Ok(has_records)
}
