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

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use loggos_protocol::ids::{GroupId, LeaderEpoch, PartitionId, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::{Registry, clock, lease::Moment};
use loggos_share::{Now, Policy, Status, WAITING_MAX};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use crate::config::GroupConfig;
use crate::controller::Admin;
use crate::metadata::Metadata;
use crate::partition::tier::cold::ColdReads;
use crate::partition::{Partition, Table};
use crate::transaction::Peers;
use dead_letters::DeadLetters;

pub(crate) use acquire::{Budget, Delivery};
pub(crate) use claim::{Claim, Failure};
pub(crate) use session::{Session, SessionGuard};

/// The resolution of locks and back-offs, and the pause before a claim that has ended is tried again.
const TICK: Duration = Duration::from_millis(50);
/// Metrics are recorded, and broker-wide defaults read, once in so many ticks.
const TICKS_PER_REPORT: u64 = 10;
/// Above this size of all states, a partition with waiting records delivers no new ones.
const MEMORY_MAX: usize = 32 << 20;

pub(crate) type PartitionKey = (TopicId, PartitionId);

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
    claims: Mutex<HashMap<(GroupId, PartitionKey), Arc<Claim>>>,
    /// Starts the timer, which runs only while there are claims.
    has_claims: Notify,
    /// A claim is in each of these two queues at most once.
    loads: mpsc::UnboundedSender<Arc<Claim>>,
    writes: mpsc::UnboundedSender<Arc<Claim>>,
    is_short_of_memory: AtomicBool,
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
            table,
            cold,
            claims: Mutex::default(),
            has_claims: Notify::new(),
            loads,
            writes,
            is_short_of_memory: AtomicBool::new(false),
            sessions: Arc::default(),
            excerpts: excerpts::Excerpts::default(),
        });
        let (own, letters) = (Arc::clone(&shares), DeadLetters::new(Arc::clone(&shares), admin, peers));
        let task = async move {
            tokio::join!(loader::run(&own, to_load), store::run(&own, to_write), own.run_timer(letters));
        };
        (shares, Box::pin(task))
    }

    /// The partitions that this broker delivers to `group`.
    pub fn statuses(&self, group: &GroupId) -> Vec<ShareStatus> {
        let claims: Vec<_> =
            self.claims.lock().values().filter(|claim| claim.group == *group).cloned().collect();
        let status = |claim: &Arc<Claim>| {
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
        let claim = Claim::new(group.clone(), Arc::clone(partition), epoch, config, self.writes.clone());
        if let Some(replaced) = claims.insert(key, Arc::clone(&claim)) {
            replaced.report();
        }
        // The receiver is gone only at shutdown.
        let _ = self.loads.send(Arc::clone(&claim));
        self.has_claims.notify_one();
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
        self.configure(&claim, false);
        if claim.is_current() { Ok(claim) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    pub(crate) fn group_config(&self, group: &GroupId) -> Arc<GroupConfig> {
        self.metadata.view().group_config(group, &self.table.configs())
    }

    /// Gives a claim its group's configs, if they may have changed or if `is_forced`.
    fn configure(&self, claim: &Arc<Claim>, is_forced: bool) {
        let version = self.metadata.view().version;
        if claim.configured_at.swap(version, Ordering::Relaxed) != version || is_forced {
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
            waiting_max: if self.is_short_of_memory.load(Ordering::Relaxed) { 1 } else { WAITING_MAX },
        }
    }

    async fn run_timer(&self, mut letters: DeadLetters) {
        for tick in 0u64.. {
            if self.claims.lock().is_empty() {
                self.excerpts.expire(true);
                self.has_claims.notified().await;
            }
            tokio::time::sleep(TICK).await;
            let (is_report_due, now, mut memory) = (tick % TICKS_PER_REPORT == 0, now(), 0);
            let claims: Vec<_> = self.claims.lock().values().cloned().collect();
            for claim in claims {
                self.configure(&claim, is_report_due);
                // A follower's log may start after records that only the tier has.
                let log_start =
                    is_report_due.then(|| claim.partition.log_start()).filter(|_| claim.is_current());
                let _ = claim.change(|state| {
                    state.advance(now);
                    if let Some(start) = log_start.filter(|start| state.status().start < start.raw()) {
                        state.retain_from(start.raw());
                    }
                    memory += state.memory();
                });
                letters.poll(&claim);
                if is_report_due {
                    claim.report();
                }
                tokio::task::consume_budget().await;
            }
            self.is_short_of_memory.store(memory > MEMORY_MAX, Ordering::Relaxed);
            self.remove_claims(is_report_due);
            self.excerpts.expire(false);
        }
    }

    /// Removes the claims that have ended or are of an earlier epoch, and with `unused` the idle ones.
    fn remove_claims(&self, unused: bool) {
        let mut claims = self.claims.lock();
        let is_over = |claim: &Arc<Claim>| {
            claim.has_ended()
                || !claim.is_current()
                || unused && Arc::strong_count(claim) == 1 && claim.is_idle()
        };
        let removed: Vec<_> = claims.extract_if(|_, claim| is_over(claim)).collect();
        drop(claims);
        for (_, claim) in removed {
            // A session must not go on with it: the broker may serve again in the same epoch, as after
            // tiering is enabled.
            claim.end(claim.durable().err().unwrap_or(claim::LOST));
        }
    }
}
