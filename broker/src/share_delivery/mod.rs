//! Delivers records to share groups (KIP-932). A partition's leader locks the delivered records, and keeps
//! the state of unfinished records in the registry (decision 0052). The rules are in the pure crate
//! `loggos_share`. A *claim* is one group's state of one partition, loaded on that partition's leader.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | [`SharePartitionManager`]: the claims of this broker, their configs and their timer |
//! | `claim` | One group's state of one partition, and who waits for it |
//! | `session` | Share sessions |
//! | `acquire` | Reading batches and acquiring their records |
//! | `excerpts`, `decoded` | Sending only the acquired records of a batch; the cache for that |
//! | `read_ahead`, `lock_write` | For the order by key: reading keys; storing locks before a response |
//! | `drain` | For the order by key: awaiting acknowledgements before a handover or a stop |
//! | `poison_records` | Isolating a possible poison record on a member of its own |
//! | `close_counts` | The clean closes per record, kept after a claim has ended |
//! | `loader`, `store`, `states` | Claiming and writing states in the registry; reading them without a claim |
//! | `dead_letter_batch`, `dead_letters` | Building and writing dead letters |
//! | `account` | A group's configs, memory, counters and log lines |
//! | `sweep`, `retention_holds` | A leader's work for groups without members; what retention keeps for them |
//! | `lag_monitor` | A coordinator's work that needs the lag: assignment by backlog, and expiry |
//!
//! [`SharePartitionManager`] itself uses neither the registry nor a socket, so that the cluster simulation
//! can run it.

mod account;
mod acquire;
mod claim;
mod close_counts;
pub mod dead_letter_batch;
mod dead_letters;
mod decoded;
mod drain;
mod excerpts;
mod lag_monitor;
mod loader;
mod lock_write;
mod poison_records;
mod read_ahead;
pub mod retention_holds;
mod session;
pub(crate) mod states;
mod store;
mod sweep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use loggos_control::quarantine::Quarantine;
use loggos_control::timers::Timers;
use loggos_limits::LineBudget;
use loggos_protocol::ids::{GroupId, LeaderEpoch, PartitionId, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::{Registry, clock, lease::Moment};
use loggos_share::{Now, Policy, Status, Turn, Uptime, WAITING_MAX};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::config::{DeliveryOrder, GroupConfig};
use crate::controller::Admin;
use crate::group::ownership::group_coordinator::GroupCoordinator;
use crate::partition::remote_log::cold::ColdReads;
use crate::partition::{Partition, ReplicaManager};
use crate::transaction::BrokerConnectionPool;
use account::ShareGroupAccount;
use claim::ClaimContext;
use dead_letters::DeadLetters;

pub use account::counters;
pub use acquire::{ShareDelivery, ShareFetchBudget};
pub use claim::{SharePartitionClaim, ShareRequestError};
pub use lock_write::LockWrite;
pub use session::{ShareSession, ShareSessionGuard};

/// With key order, the broker reads records ahead, to find some whose key isn't locked. It may keep this many
/// waiting records of a partition in memory even if the group is over its memory budget. An ordinary backlog
/// can exceed the budget, and one slow record must not block all other keys of its partition then.
const READ_AHEAD_MIN: i64 = 200;
/// The timer resolution for record locks and retry back-offs. Also the pause before a share partition whose
/// state was dropped can be loaded again.
const TICK: Duration = Duration::from_millis(50);
/// How often a busy share partition updates its metrics, and how long an unused share partition stays in
/// memory.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A partition from which share groups fetch, by topic id and partition.
pub(crate) type SharePartitionKey = (TopicId, PartitionId);
type ClaimKey = (GroupId, SharePartitionKey);

/// The status of a share group's delivery from one partition.
pub struct ShareStatus {
    pub partition: Arc<Partition>,
    pub status: Status,
    /// Why the last write to the dead-letter topic failed; cleared by the next successful write.
    pub dead_letter_error: Option<String>,
    pub is_over_budget: bool,
    /// The time since a member last fetched or acknowledged.
    pub idle_ms: i64,
}

impl ShareStatus {
    /// The number of records up to the high watermark that the share partition hasn't reached: they were
    /// neither delivered, nor read to learn their keys.
    pub fn unread(&self) -> i64 {
        loggos_share::len(&(self.status.end.max(self.partition.log_start())..self.partition.high_watermark()))
    }

    /// For a key-ordered group, the number of records that additional members could acquire now, because
    /// their keys aren't locked. Records whose keys are not read yet count too, if there is room to read
    /// them. `None` without key order.
    pub fn free(&self) -> Option<i64> {
        let order = self.status.order?;
        Some(order.free + if order.can_read_ahead { self.unread() } else { 0 })
    }
}

/// The receiving ends of two queues of share partitions: those whose state must be loaded from the registry,
/// and those with changes to write to the registry.
pub struct ClaimReceivers {
    pub loads: mpsc::UnboundedReceiver<Arc<SharePartitionClaim>>,
    pub writes: mpsc::UnboundedReceiver<Arc<SharePartitionClaim>>,
}

/// The registry, group coordinator and connections that the share groups' background tasks use.
pub(crate) struct ShareServices {
    pub registry: Registry,
    pub admin: Admin,
    pub groups: Arc<GroupCoordinator>,
    pub peers: BrokerConnectionPool,
}

/// This broker's share sessions, and the share partitions that it leads, as in Kafka's
/// `SharePartitionManager`.
pub struct SharePartitionManager {
    table: Arc<ReplicaManager>,
    cold: Arc<ColdReads>,
    /// Whether a shutdown has stopped the delivery to key-ordered groups, to wait for their outstanding
    /// acknowledgements.
    drains_all: AtomicBool,
    is_stopping: AtomicBool,
    accounts: Mutex<BTreeMap<GroupId, Arc<ShareGroupAccount>>>,
    claims: Mutex<BTreeMap<ClaimKey, Arc<SharePartitionClaim>>>,
    /// The share partitions whose state must be loaded from the registry. Each is queued at most once, which
    /// bounds the queue.
    loads: mpsc::UnboundedSender<Arc<SharePartitionClaim>>,
    queues: Arc<ClaimContext>,
    sessions: session::ShareSessionCache,
    excerpts: excerpts::ExcerptEncoder,
    /// Rate-limits the warnings about key order.
    lines: Arc<Mutex<LineBudget>>,
}

fn now() -> Now {
    Now { wall: clock::now(), monotonic: Uptime(clock::moment().since(Moment::new(0))) }
}

impl SharePartitionManager {
    pub fn new(
        table: Arc<ReplicaManager>,
        cold: Arc<ColdReads>,
        quarantine: Arc<Quarantine>,
    ) -> (Arc<Self>, ClaimReceivers) {
        let (loads, to_load) = mpsc::unbounded_channel();
        let (writes, to_write) = mpsc::unbounded_channel();
        let shares = Arc::new(Self {
            table,
            cold,
            drains_all: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            accounts: Mutex::default(),
            claims: Mutex::default(),
            loads,
            queues: Arc::new(ClaimContext {
                writes,
                timers: Timers::default(),
                memory: account::ShareStateMemory::default(),
                close_counts: close_counts::UnloadedCloseCounts::default(),
                quarantine,
            }),
            sessions: Mutex::default(),
            excerpts: excerpts::ExcerptEncoder::default(),
            lines: Arc::default(),
        });
        (shares, ClaimReceivers { loads: to_load, writes: to_write })
    }

    pub(crate) async fn run(self: Arc<Self>, inbox: ClaimReceivers, services: ShareServices) {
        let services = Arc::new(services);
        let registry = &services.registry;

        // Run the periodic scans of share groups in a separate task, so that they don't delay the registry
        // writes that acknowledgements wait for.
        let mut upkeep = tokio::task::JoinSet::new();
        let shares = Arc::clone(&self);
        let own = Arc::clone(&services);
        upkeep.spawn(crate::tasks::child(async move {
            tokio::join!(
                sweep::run(&shares, &own),
                shares.close_accounts(&own.registry),
                lag_monitor::run(&shares, &own)
            );
        }));

        tokio::join!(
            loader::run(&self, registry, inbox.loads),
            store::run(&self, registry, inbox.writes),
            self.run_timer(DeadLetters::new(Arc::clone(&self), Arc::clone(&services))),
            self.follow_views()
        );
    }

    /// Begins a shutdown: from now on, a closed connection doesn't count as a delivery attempt of its
    /// member's records.
    pub fn begin_shutdown(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    /// At shutdown, adds each share partition's not yet reported record counts to the metrics and the log.
    /// Also warns of the record locks that members of key-ordered groups still hold.
    pub(crate) fn report_at_shutdown(&self) {
        let claims = Vec::from_iter(self.claims.lock().values().cloned());
        for claim in claims {
            claim.count_locks_left_behind();
            claim.report();
        }
    }

    /// The delivery status of each of `group`'s share partitions that this broker leads and has loaded.
    pub fn statuses(&self, group: &GroupId) -> Vec<ShareStatus> {
        let claims: Vec<_> = {
            let all = self.claims.lock();
            let first = (group.clone(), (TopicId::NONE, PartitionId::new(0)));
            all.range(first..)
                .map(|(_, claim)| claim)
                .take_while(|claim| claim.group == *group)
                .cloned()
                .collect()
        };

        let status = |claim: &Arc<SharePartitionClaim>| {
            self.configure(claim);
            claim.advance();
            Some(ShareStatus {
                partition: Arc::clone(&claim.partition),
                status: claim.change(|state| state.status()).ok()?,
                dead_letter_error: claim.letters.lock().error.clone(),
                is_over_budget: claim.account.is_over_budget.load(Ordering::Relaxed),
                idle_ms: now().ms_since(claim.used_at()),
            })
        };
        claims.iter().filter(|claim| claim.is_current()).filter_map(status).collect()
    }

    /// Returns the share partition (claim) of `group` and `partition`. If there is none from this broker's
    /// current leadership, creates one, and queues the loading of its state from the registry.
    pub fn claim(
        &self,
        group: &GroupId,
        partition: &Arc<Partition>,
    ) -> Result<Arc<SharePartitionClaim>, ErrorCode> {
        let epoch = partition.leader.check_leased(LeaderEpoch::NONE)?;
        let key = (group.clone(), (partition.topic_id(), partition.id()));
        let mut claims = self.claims.lock();
        if let Some(claim) = claims.get(&key).filter(|claim| claim.is_current()) {
            return Ok(Arc::clone(claim));
        }
        if self.queues.quarantine.contains(&claim::subject(group, partition), Instant::now()) {
            // This share partition is out of service for a while, because it has caused repeated panics.
            // Clients retry this error, as for an offline partition.
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }

        let claim = SharePartitionClaim::new(
            self.account(group),
            Arc::clone(partition),
            epoch,
            Arc::clone(&self.queues),
        );
        if let Some(replaced) = claims.insert(key, Arc::clone(&claim)) {
            replaced.count_locks_left_behind();
            replaced.report();
        }
        // The receiver is gone only at shutdown.
        let _ = self.loads.send(Arc::clone(&claim));
        claim.schedule(REPORT_INTERVAL);
        Ok(claim)
    }

    /// Returns the already created share partition (claim), to apply acknowledgements to. Unlike a fetch,
    /// this doesn't check the leader's lease: an acknowledgement is confirmed only after a conditional
    /// registry write, which fails once a new leader has taken over the state.
    pub fn existing_claim(
        &self,
        group: &GroupId,
        partition: &Partition,
    ) -> Result<Arc<SharePartitionClaim>, ErrorCode> {
        if !partition.leads() {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        let claim = self.claims.lock().get(&(group.clone(), (partition.topic_id(), partition.id()))).cloned();
        let claim = claim.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        self.configure(&claim);
        if claim.is_current() { Ok(claim) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    pub(crate) fn group_config(&self, group: &GroupId) -> Arc<GroupConfig> {
        let account = self.accounts.lock().get(group).cloned();
        account.map_or_else(
            || self.table.view().group_config(group, &self.table.configs()),
            |account| account.config(&self.table),
        )
    }

    /// Applies the group's configs to a share partition again if they may have changed, or if the group has
    /// crossed its memory budget in either direction.
    fn configure(&self, claim: &Arc<SharePartitionClaim>) {
        let limit = self.table.configs().loggos_share_state_max_bytes;
        // Combine both inputs into one number, so that one comparison detects a change of either: the cluster
        // metadata's version in the upper bits, and whether the group is over its memory budget in the lowest
        // bit.
        let version =
            2 * self.table.view().version + u64::from(self.queues.memory.check(&claim.account, limit));
        if claim.configured_at.swap(version, Ordering::Relaxed) != version {
            let policy = self.policy(claim);
            let _ = claim.change(|state| state.set_policy(policy));
        }
    }

    fn policy(&self, claim: &SharePartitionClaim) -> Policy {
        let config = claim.account.config(&self.table);
        let view = self.table.view();
        let millis = |duration: Duration| i64::from(u32::try_from(duration.as_millis()).unwrap_or(u32::MAX));
        let is_ordered = config.loggos_share_delivery_order == DeliveryOrder::Key;
        let waiting_max = match claim.account.is_over_budget.load(Ordering::Relaxed) {
            false => WAITING_MAX,
            true if is_ordered => READ_AHEAD_MIN,
            true => 1,
        };

        Policy {
            lock_ms: millis(config.share_record_lock_duration),
            delivery_limit: u16::try_from(config.share_delivery_count_limit).unwrap_or(u16::MAX),
            max_locks: config.share_partition_max_record_locks as i64,
            allows_renewal: config.share_renew_acknowledge_enable,
            backoff_ms: millis(config.loggos_share_retry_backoff),
            backoff_max_ms: millis(config.loggos_share_retry_backoff_max),
            has_dead_letters: dead_letter_batch::target(&config, &claim.partition).is_some(),
            waiting_max,
            extra_attempts: config.loggos_share_extra_attempts as u16,
            turn: Turn {
                position: view.brokers.range(..self.table.me()).count() as u16,
                brokers: view.brokers.len() as u16,
            },
            is_ordered,
            ordered_fetch_max: i64::from(config.loggos_share_order_max_fetch_records),
        }
    }

    /// Runs the timed work, such as lock expiry and writing dead letters, of each share partition whose timer
    /// is due. A share partition with nothing to do sets no timer, and so costs nothing here.
    async fn run_timer(&self, mut letters: DeadLetters) {
        loop {
            let max_wait = self.excerpts.expire().unwrap_or(Duration::MAX);
            for key in tokio::time::timeout(max_wait, self.queues.timers.due()).await.unwrap_or_default() {
                self.visit(&key, &mut |claim| letters.poll(claim));
                tokio::task::consume_budget().await;
            }
        }
    }

    /// Runs the timed work of the share partition `key`: applies config changes, expires record locks, and
    /// calls `write_letters` to start writing its dead letters. Unloads the share partition instead if it is
    /// no longer needed.
    pub fn visit(&self, key: &ClaimKey, write_letters: &mut dyn FnMut(&Arc<SharePartitionClaim>)) {
        if let Some(claim) = self.retain_claim(key) {
            claim.contain(|| {
                claim.on_timer(|| {
                    self.configure(&claim);
                    claim.advance();
                    write_letters(&claim);
                });
            });
        }
    }

    /// After each change of the cluster metadata, fires the timers of the share partitions that are busy or
    /// that this broker no longer leads. They then react to a new leader or config without waiting for their
    /// next fetch.
    async fn follow_views(&self) {
        let mut applied = self.table.applied();
        while applied.changed().await.is_ok() {
            let claims = Vec::from_iter(self.claims.lock().values().cloned());
            for claim in claims.into_iter().filter(|claim| !claim.is_current() || !claim.is_idle()) {
                claim.schedule(Duration::ZERO);
                self.wake_if_draining(&claim);
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Returns the share partition for `key` if it is still needed. Otherwise removes it, and returns `None`:
    /// its state was dropped, it belongs to an earlier leadership, or it is idle and unused.
    fn retain_claim(&self, key: &ClaimKey) -> Option<Arc<SharePartitionClaim>> {
        let mut claims = self.claims.lock();
        let claim = claims.get(key)?;
        // Sessions and queues hold clones of the `Arc`, so a count of 1 means that only the map refers to
        // this share partition. The count can't rise meanwhile, since the map is locked.
        let is_unused = Arc::strong_count(claim) == 1 && claim.is_idle() && !claim.has_ended();
        if !is_unused && !claim.has_ended() && claim.is_current() {
            return Some(Arc::clone(claim));
        }

        let claim = claims.remove(key)?;
        drop(claims);

        let code = claim.durable().err().unwrap_or(claim::LOST);
        if !is_unused && code == claim::LOST {
            self.sweep_again(&claim.partition);
        }
        // Drop the state explicitly, so that no session that still refers to it keeps using it. A session's
        // epoch check isn't enough, since this broker may lead again in the same leader epoch.
        claim.end(code);
        None
    }
}
