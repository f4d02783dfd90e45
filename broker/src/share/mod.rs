//! Delivery to share groups. The leader of a partition locks its records, and keeps the unfinished ones in
//! the registry (docs/decisions/0052). The rules are in the pure crate `loggos_share`.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | [`Shares`]: the claims of this broker, their configs and their timer |
//! | `claim` | One group's state of one partition, and who waits for it |
//! | `session` | Share sessions |
//! | `acquire`, `excerpts` | Reading batches and acquiring their records; parts of large batches |
//! | `loader`, `store` | Reading and writing the registry |
//! | `dead_letters` | Writing dead letters |
//! | `report` | Metrics and log lines |

mod acquire;
mod claim;
mod dead_letters;
mod excerpts;
mod loader;
mod report;
mod session;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use loggos_control::timers::Timers;
use loggos_protocol::ids::{GroupId, LeaderEpoch, PartitionId, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::{Registry, clock, lease::Moment};
use loggos_share::{Now, Policy, Status, WAITING_MAX};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::config::GroupConfig;
use crate::controller::Admin;
use crate::metadata::Metadata;
use crate::partition::tier::cold::ColdReads;
use crate::partition::{Partition, Table};
use crate::transaction::Peers;
use claim::Queues;
use dead_letters::DeadLetters;

pub(crate) use acquire::{Budget, Delivery};
pub(crate) use claim::{Claim, Failure};
pub(crate) use session::{Session, SessionGuard};

/// The resolution of locks and back-offs, and the pause before a claim that has ended is tried again.
const TICK: Duration = Duration::from_millis(50);
/// How often a busy claim records its metrics, and how long an unused one is kept.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Above this size of all states, a partition with waiting records delivers no new ones.
const MEMORY_MAX: usize = 32 << 20;

pub(crate) type PartitionKey = (TopicId, PartitionId);
type ClaimKey = (GroupId, PartitionKey);

/// The delivery of a partition to a group.
pub struct ShareStatus {
    pub partition: Arc<Partition>,
    pub status: Status,
    /// Why the last write to the dead-letter topic failed, until one succeeds.
    pub dead_letter_error: Option<String>,
}

pub struct Shares {
    registry: Registry,
    metadata: Metadata,
    table: Arc<Table>,
    cold: Arc<ColdReads>,
    /// The version of the view that the table's configs are from.
    applied: watch::Receiver<u64>,
    claims: Mutex<BTreeMap<ClaimKey, Arc<Claim>>>,
    /// A claim is in it at most once.
    loads: mpsc::UnboundedSender<Arc<Claim>>,
    queues: Arc<Queues>,
    sessions: Arc<session::Sessions>,
    excerpts: excerpts::Excerpts,
}

fn now() -> Now {
    Now { wall: clock::now().raw(), monotonic: clock::moment().since(Moment::new(0)) }
}

impl Shares {
    /// Also returns the task that must run.
    pub fn new(
        registry: Registry,
        metadata: Metadata,
        (table, cold): (Arc<Table>, Arc<ColdReads>),
        (admin, peers): (Admin, Peers),
    ) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let ((loads, to_load), (writes, to_write)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let shares = Arc::new(Self {
            registry,
            metadata,
            applied: table.applied(),
            table,
            cold,
            claims: Mutex::default(),
            loads,
            queues: Arc::new(Queues { writes, timers: Timers::default(), memory: AtomicUsize::new(0) }),
            sessions: Arc::default(),
            excerpts: excerpts::Excerpts::default(),
        });
        let (own, letters) = (Arc::clone(&shares), DeadLetters::new(Arc::clone(&shares), admin, peers));
        let task = async move {
            tokio::join!(
                loader::run(&own, to_load),
                store::run(&own, to_write),
                own.run_timer(letters),
                own.follow_views()
            );
        };
        (shares, Box::pin(task))
    }

    /// The partitions that this broker delivers to `group`.
    pub fn statuses(&self, group: &GroupId) -> Vec<ShareStatus> {
        let claims: Vec<_> = {
            let (all, first) = (self.claims.lock(), (group.clone(), (TopicId::NONE, PartitionId::new(0))));
            all.range(first..)
                .map(|(_, claim)| claim)
                .take_while(|claim| claim.group == *group)
                .cloned()
                .collect()
        };
        let status = |claim: &Arc<Claim>| {
            self.configure(claim);
            claim.advance();
            Some(ShareStatus {
                partition: Arc::clone(&claim.partition),
                status: claim.change(|state| state.status()).ok()?,
                dead_letter_error: claim.letters.lock().error.clone(),
            })
        };
        claims.iter().filter(|claim| claim.is_current()).filter_map(status).collect()
    }

    /// The claim for this broker's current leader epoch, which begins to load if it is new.
    pub(crate) fn claim(&self, group: &GroupId, partition: &Arc<Partition>) -> Result<Arc<Claim>, ErrorCode> {
        let epoch = partition.check_leader(LeaderEpoch::NONE)?;
        let (key, mut claims) = ((group.clone(), (partition.topic_id(), partition.id())), self.claims.lock());
        if let Some(claim) = claims.get(&key).filter(|claim| claim.is_current()) {
            return Ok(Arc::clone(claim));
        }
        let config = self.group_config(group);
        let claim = Claim::new(group.clone(), Arc::clone(partition), epoch, config, Arc::clone(&self.queues));
        if let Some(replaced) = claims.insert(key, Arc::clone(&claim)) {
            replaced.report();
        }
        // The receiver is gone only at shutdown.
        let _ = self.loads.send(Arc::clone(&claim));
        claim.schedule(REPORT_INTERVAL);
        Ok(claim)
    }

    /// The claim that acknowledgements apply to. They need no lease, because their write is fenced.
    pub(crate) fn existing_claim(
        &self,
        group: &GroupId,
        partition: &Partition,
    ) -> Result<Arc<Claim>, ErrorCode> {
        partition.check_committed(LeaderEpoch::NONE)?;
        let claim = self.claims.lock().get(&(group.clone(), (partition.topic_id(), partition.id()))).cloned();
        let claim = claim.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        self.configure(&claim);
        if claim.is_current() { Ok(claim) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    pub(crate) fn group_config(&self, group: &GroupId) -> Arc<GroupConfig> {
        self.metadata.view().group_config(group, &self.table.configs())
    }

    fn is_short_of_memory(&self) -> bool {
        self.queues.memory.load(Ordering::Relaxed) > MEMORY_MAX
    }

    /// Gives a claim its group's configs, if they or the shortage of memory may have changed.
    fn configure(&self, claim: &Arc<Claim>) {
        let views = self.metadata.view().version + *self.applied.borrow();
        let version = 2 * views + u64::from(self.is_short_of_memory());
        if claim.configured_at.swap(version, Ordering::Relaxed) != version {
            let config = self.group_config(&claim.group);
            let _ = claim.change(|state| state.policy = self.policy(&config, &claim.partition));
            *claim.config.lock() = config;
        }
    }

    fn policy(&self, config: &GroupConfig, partition: &Partition) -> Policy {
        let millis = |duration: Duration| i64::from(u32::try_from(duration.as_millis()).unwrap_or(u32::MAX));
        Policy {
            lock_ms: millis(config.share_record_lock_duration),
            delivery_limit: u16::try_from(config.share_delivery_count_limit).unwrap_or(u16::MAX),
            max_locks: config.share_partition_max_record_locks as i64,
            allows_renewal: config.share_renew_acknowledge_enable,
            backoff_ms: millis(config.loggos_share_retry_backoff),
            backoff_max_ms: millis(config.loggos_share_retry_backoff_max),
            has_dead_letters: dead_letters::target(config, partition).is_some(),
            waiting_max: if self.is_short_of_memory() { 1 } else { WAITING_MAX },
        }
    }

    /// Visits each claim whose timer is due. One without open records has no timer.
    async fn run_timer(&self, mut letters: DeadLetters) {
        loop {
            let max_wait = self.excerpts.expire().unwrap_or(Duration::MAX);
            for key in tokio::time::timeout(max_wait, self.queues.timers.due()).await.unwrap_or_default() {
                if let Some(claim) = self.retain_claim(&key) {
                    claim.on_timer(|| {
                        self.configure(&claim);
                        claim.advance();
                        letters.poll(&claim);
                    });
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    /// Sets the timers of the claims that a new leader or config affects before their next fetch.
    async fn follow_views(&self) {
        let mut applied = self.applied.clone();
        while applied.changed().await.is_ok() {
            let claims = Vec::from_iter(self.claims.lock().values().cloned());
            for claim in claims.into_iter().filter(|claim| !claim.is_current() || !claim.is_idle()) {
                claim.schedule(Duration::ZERO);
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Returns a claim, or removes it if it has ended, is of an earlier epoch, or is idle and unused.
    fn retain_claim(&self, key: &ClaimKey) -> Option<Arc<Claim>> {
        let mut claims = self.claims.lock();
        let claim = claims.get(key)?;
        let is_unused = Arc::strong_count(claim) == 1 && claim.is_idle();
        if !is_unused && !claim.has_ended() && claim.is_current() {
            return Some(Arc::clone(claim));
        }
        let claim = claims.remove(key)?;
        drop(claims);
        // A session must not go on with it: the broker may serve again in the same epoch, as after tiering is
        // enabled.
        claim.end(claim.durable().err().unwrap_or(claim::LOST));
        None
    }
}
