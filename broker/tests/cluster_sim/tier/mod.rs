//! Tiered storage: the calls that the tasks of `broker/src/tier_tasks` make into the production code.
//!
//! | file | job |
//! |---|---|
//! | `mod` | a broker's settling, uploads, eviction and retention; heads in the registry |
//! | `cold` | consumers and lookups before the local start |
//! | `backup` | snapshots and garbage collection |
//! | `deletion` | the fences and the snapshot before the topic's deletion |
//! | `restore` | restores and forks |
//! | `store` | the object store and its faults |
//! | `faults` | unclean elections, the loss of all disks, and changes of the topic's configs |
//! | `oracle` | what must hold |

mod backup;
mod cold;
mod deletion;
mod faults;
mod oracle;
mod restore;
mod store;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use loggos_broker::config::Configs;
use loggos_broker::log::LogDir;
use loggos_broker::partition::Partition;
use loggos_broker::partition::remote_log::cold::ColdReads;
use loggos_broker::partition::remote_log::{
    DiskSpace, HeadCommit, PartUpload, ReconciliationStep, RemoteLogReconciler, TieringError, UploadKind,
};
use loggos_broker::partition::retention::expiry_time;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId};
use loggos_registry::clock;
use loggos_tier::heads::StoredHead;
use loggos_tier::{Head, History};
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::faults::Scenario;
use crate::world::{Address, BrokerEvent, Event, PARTITIONS, World};
use backup::Backup;
use cold::Cold;
use deletion::Deletion;
pub use oracle::Known;
use store::FaultyStore;

/// How long an upload may take.
const UPLOAD_TIMEOUT: Duration = Duration::from_millis(700);

/// What the brokers share.
pub struct Tier {
    pub is_used: bool,
    store: Arc<FaultyStore>,
    heads: BTreeMap<PartitionId, StoredHead>,
    backup: Backup,
    pub deletion: Deletion,
}

impl Tier {
    pub fn new(is_used: bool) -> Self {
        let heads = PARTITIONS.map(|id| (id, StoredHead::default())).into();
        Self {
            is_used,
            store: Arc::default(),
            heads,
            backup: Backup::default(),
            deletion: Deletion::default(),
        }
    }

    pub fn head(&self, id: PartitionId) -> Head {
        self.heads[&id].head
    }
}

/// The configs that a tiered topic has in addition.
pub fn topic_configs(scenario: Scenario, is_compacted: bool, rng: &mut SmallRng) -> Configs {
    let is_enabled = scenario != Scenario::Reconfiguration || rng.random();
    let mut configs = vec![
        ("remote.storage.enable", is_enabled.to_string()),
        ("local.retention.bytes", rng.random_range(0..2_000).to_string()),
        ("local.retention.ms", "1000".to_owned()),
    ];
    match rng.random_range(0..6) {
        0 if is_enabled && !is_compacted => configs.push(("retention.ms", "2500".to_owned())),
        1 if is_enabled && !is_compacted => configs.push(("retention.bytes", "4000".to_owned())),
        _ => {}
    }
    configs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// A read of a head, after a commit unless it is for `Purpose::Read`.
#[derive(Debug)]
pub struct HeadRequest {
    id: PartitionId,
    purpose: Purpose,
    commit: Option<HeadCommit>,
}

#[derive(Clone, Copy, Debug)]
#[expect(clippy::large_enum_variant, reason = "its request is boxed")]
enum Purpose {
    /// With the epoch in which the broker has to settle.
    Read(Option<LeaderEpoch>),
    /// With the head that the part ends.
    Upload(Head),
    Delete(Offset),
    Expire,
}

/// What one process has in memory.
pub struct Tasks {
    history: Arc<History>,
    cold: Option<Cold>,
    /// Each with the tiered end that it has read.
    settling: BTreeMap<PartitionId, (RemoteLogReconciler, Offset)>,
    uploads: BTreeMap<PartitionId, Uploading>,
}

impl Tasks {
    pub fn new(tier: &Tier, dir: &LogDir) -> Self {
        let history = Arc::new(History::new(tier.store.clone()));
        let cold =
            tier.is_used.then(|| Cold { reads: ColdReads::new(Arc::clone(&history), dir), jobs: Vec::new() });
        Self { history, cold, settling: BTreeMap::new(), uploads: BTreeMap::new() }
    }
}

struct Uploading {
    upload: PartUpload,
    /// Each part's head, and when its PUT ends and whether well.
    parts: VecDeque<(Head, (i64, bool))>,
    is_committing: bool,
    began: i64,
}

impl World {
    /// One step of each task of a broker.
    pub fn run_tier_tasks(&mut self, broker: BrokerId) {
        if !self.is_hung(broker) {
            self.read_cold(broker);
        }
        for partition in self.process(broker).partitions() {
            self.check_replica_start(broker, &partition);
            if !partition.remote.has_head() {
                continue;
            }
            let (id, epoch) = (partition.id(), partition.remote.unsettled_epoch());
            if epoch.is_some() || self.rng.random_bool(0.1) {
                self.request_head(broker, HeadRequest { id, purpose: Purpose::Read(epoch), commit: None });
            }
            if self.is_hung(broker) {
                continue;
            }
            self.settle(broker, &partition);
            self.upload(broker, &partition);
            match self.rng.random_range(0..16) {
                0..4 => self.evict(&partition),
                4 | 5 => self.expire(broker, &partition),
                6 => self.inherit_producers(broker, &partition),
                7..11 => self.retry_late(&partition),
                11 => self.end_orphans(&partition),
                _ => {}
            }
        }
    }

    fn history_of(&self, broker: BrokerId) -> Arc<History> {
        Arc::clone(&self.running[&broker].tier.history)
    }

    fn request_head(&mut self, broker: BrokerId, request: HeadRequest) {
        let is_late = request.commit.is_some() && !self.is_healing && self.rng.random_bool(0.08);
        let event = Event::Head(self.running[&broker].address, Box::new(request));
        if self.reaches_coordinator(broker) && is_late {
            let delay = self.rng.random_range(100..1_500);
            self.after(delay, event);
        } else if self.reaches_coordinator(broker) {
            self.send(event);
        }
    }

    /// Sends the commit of a head; false if there is nothing to commit.
    fn change_head(
        &mut self,
        (broker, partition): (BrokerId, &Partition),
        (epoch, purpose): (LeaderEpoch, Purpose),
        change: impl Fn(Head) -> Option<Head>,
    ) -> bool {
        let Some(commit) = partition.remote.propose(epoch, change) else { return false };
        self.request_head(broker, HeadRequest { id: partition.id(), purpose, commit: Some(commit) });
        true
    }

    /// The coordinator applies a request's commit if its conditions hold, and responds with the head.
    pub fn serve_head(&mut self, from: Address, request: Box<HeadRequest>) {
        let (id, before) = (request.id, self.tier.heads[&request.id]);
        if let Some(HeadCommit { leader, version, head }) = &request.commit {
            if self.registry.passes(id, &leader.check()) && *version == before.version {
                self.trace(format_args!("broker {} commits {id}: {head:?}", from.broker));
                let version = Some(version.map_or(0, |version| version + 1));
                self.tier.heads.insert(id, StoredHead { head: *head, version });
                self.check_commit((from.broker, id), before.head, *head);
            } else {
                self.count("commit fenced");
            }
        }
        let is_lost = request.commit.is_some() && !self.is_healing && self.rng.random_bool(0.05);
        if self.reaches_coordinator(from.broker) && !is_lost {
            self.send(Event::Broker(from, BrokerEvent::Head(request, Box::new(self.tier.heads[&id]))));
        }
    }

    pub fn take_head(&mut self, broker: BrokerId, request: &HeadRequest, stored: StoredHead) {
        let (id, is_hung) = (request.id, self.is_hung(broker));
        let Some(partition) = self.process(broker).partition(id) else { return };
        let is_committed =
            request.commit.as_ref().is_some_and(|commit| partition.remote.conclude(commit, stored));
        match request.purpose {
            Purpose::Read(epoch) => {
                // Several reads are in flight here, so an earlier one may have settled the leader.
                let unsettled = epoch.filter(|epoch| partition.remote.unsettled_epoch() == Some(*epoch));
                if let Some(settler) = RemoteLogReconciler::after_read(&partition.remote, unsettled, stored) {
                    self.process(broker).tier.settling.insert(id, (settler, stored.head.end));
                }
            }
            Purpose::Upload(built) => {
                let uploads = &mut self.process(broker).tier.uploads;
                let is_awaited =
                    |running: &&mut Uploading| running.parts.front().is_some_and(|(head, _)| *head == built);
                match uploads.get_mut(&id).filter(is_awaited) {
                    Some(running) if is_committed => {
                        running.upload.committed(built);
                        running.parts.pop_front();
                        running.is_committing = false;
                    }
                    Some(_) => drop(uploads.remove(&id)),
                    None => {}
                }
            }
            Purpose::Delete(offset) if is_committed && !is_hung => self.delete_locally(&partition, offset),
            _ => {}
        }
    }

    fn settle(&mut self, broker: BrokerId, partition: &Partition) {
        let (id, end) = (partition.id(), partition.log().log_end());
        let Some((settler, tiered_end)) = self.process(broker).tier.settling.remove(&id) else { return };
        let settled = settler.settle(&self.history_of(broker), clock::now());
        self.trace(format_args!("broker {broker} settles {:?} from {end}: {settled:?}", partition.log()));
        match settled {
            Ok(ReconciliationStep::Downloading) => {
                self.count("downloaded");
                self.process(broker).tier.settling.insert(id, (settler, tiered_end));
            }
            Ok(ReconciliationStep::Done) if end < tiered_end => self.count("restarted from the tier"),
            // A leader on a disk that was rolled back may need the store.
            Err(TieringError::Tier(_)) if self.plan.scenario == Scenario::Corruption => {
                self.faults.changed_at = self.now;
            }
            _ => {}
        }
    }

    fn upload(&mut self, broker: BrokerId, partition: &Arc<Partition>) {
        let (id, now) = (partition.id(), self.now);
        let running = self.process(broker).tier.uploads.remove(&id);
        let Some(mut running) = running.or_else(|| self.begin_upload(broker, partition)) else { return };
        while !running.is_committing
            && let Some(&(head, (_, is_stored))) = running.parts.front().filter(|(_, (at, _))| *at <= now)
        {
            let put = if is_stored { Ok(()) } else { Err(()) };
            let Ok(may_commit) = running.upload.may_commit(&head, put) else { return };
            if !may_commit {
                running.parts.pop_front();
                continue;
            }
            let (upload, purpose) = (&running.upload, Purpose::Upload(head));
            if !self.change_head((broker, partition), (upload.epoch(), purpose), upload.change_to(head)) {
                return;
            }
            running.is_committing = true;
        }

        let elapsed = Duration::from_millis(now.abs_diff(running.began));
        let timeout = PartUpload::put_timeout(&self.history_of(broker), UPLOAD_TIMEOUT);
        if !running.parts.is_empty() && elapsed < timeout {
            self.process(broker).tier.uploads.insert(id, running);
        }
    }

    fn begin_upload(&mut self, broker: BrokerId, partition: &Arc<Partition>) -> Option<Uploading> {
        if !self.is_healing && self.rng.random_bool(0.15) {
            partition.remote.request_upload();
        }
        let kind = partition.remote.backlog(clock::now()).ok()?.due?;
        let mut upload = PartUpload::begin(partition, kind, 1, &self.history_of(broker)).ok()??;
        upload.part_bytes = self.rng.random_range(if kind == UploadKind::Rewrite { 900 } else { 200 }..3_000);
        let mut parts = VecDeque::new();
        while let Ok(Some(built)) = upload.next(self.rng.random(), clock::now()) {
            parts.push_back((built.head, self.put(built.name.to_string(), built.content)));
        }
        Some(Uploading { upload, parts, is_committing: false, began: self.now })
    }

    fn evict(&mut self, partition: &Partition) {
        // The records before the head's start are deleted, and don't count as evicted.
        let start = partition.log().log_start().max(partition.remote.head().unwrap_or_default().start);
        let disk = DiskSpace { total_bytes: u64::MAX, is_short: self.rng.random_bool(0.1) };
        let _ = partition.remote.trim(disk, true);
        if partition.log().log_start() > start {
            self.trace(format_args!("{:?} evicts before {}", partition.log(), partition.log().log_start()));
            self.count("evicted");
        }
    }

    fn expire(&mut self, broker: BrokerId, partition: &Partition) {
        let Some((epoch, head)) = partition.remote.led_head() else { return };
        let now = expiry_time();
        let expired = if self.rng.random() {
            partition.retention.expire_locally(head, now).ok().flatten()
        } else {
            partition.retention.expire_parts(head, &self.history_of(broker), now).ok().flatten()
        };
        let Some(expired) = expired else { return };
        self.check_expiry(partition, head, expired.start);
        let change = |current: Head| current.expired_like(&head, expired);
        self.change_head((broker, partition), (epoch, Purpose::Expire), change);
    }

    fn inherit_producers(&mut self, broker: BrokerId, partition: &Partition) {
        if !partition.remote.may_inherit_producers() {
            return;
        }
        if partition.remote.inherit_producers(&self.history_of(broker)).is_ok() {
            self.count("producers inherited");
        }
    }

    /// Delivers DeleteRecords to a partition that may have a head.
    pub fn delete_tiered_records(&mut self, broker: BrokerId, partition: &Partition, offset: Offset) {
        let Some((epoch, _)) =
            partition.remote.led_head().filter(|_| partition.retention.deletion_point(offset).is_ok())
        else {
            return;
        };
        let history = self.histories.get_mut(&partition.id()).unwrap();
        history.deleted_end = history.deleted_end.max(offset);
        if !partition.retention.deletes_in_head() {
            return self.delete_locally(partition, offset);
        }
        let change = |current: Head| Some(current.deleting_before(offset));
        self.change_head((broker, partition), (epoch, Purpose::Delete(offset)), change);
    }

    fn delete_locally(&mut self, partition: &Partition, offset: Offset) {
        if partition.retention.delete_records(offset).is_ok() {
            self.count("tiered records deleted");
            self.histories.get_mut(&partition.id()).unwrap().tier.erased(offset);
        }
    }
}
