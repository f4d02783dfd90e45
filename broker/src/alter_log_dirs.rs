//! Moves replicas to one log directory from the others, one at a time (KIP-113, decision 0078).
//!
//! A replica is copied into a *future log* while it keeps serving. The *switch* then freezes the source log,
//! makes the copy complete and durable, deletes the source, and only then serves the copy. Nothing is
//! appended while both logs are complete, so after a crash either log has every acknowledged record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_limits::TokenBucket;
use loggos_protocol::ids::LeaderEpoch;
use loggos_registry::clock;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::controller::Admin;
use crate::controller::election::LeaderAndIsr;
use crate::log::{FutureLog, LogError};
use crate::log_dirs::{OnlineDirectory, ReplicaKey};
use crate::partition::table::LogDirMove;
use crate::partition::{Partition, ReplicaManager};
use crate::tasks::blocking;

loggos_metrics::declare! {
    MOVED_BYTES_TOTAL: Counter(Bytes) = "loggos_log_dir_moved_bytes_total",
        "Bytes that were copied between this broker's log directories";
}

const STEP_BYTES: usize = 1 << 20;
/// The pause between attempts while a move waits for the throttle, a disk or the registry.
const PAUSE: Duration = Duration::from_millis(50);
/// When a leader replica switches over to its copy in the new log directory: the longest wait for the
/// followers to fetch all records before the switch, and again for the copy to accept appends after it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The task that moves replicas into the log directory `target`.
pub(crate) struct LogDirMover {
    pub table: Arc<ReplicaManager>,
    pub target: Arc<OnlineDirectory>,
    pub admin: Admin,
    /// The throttle of `replica.alter.log.dirs.io.max.bytes.per.second`, which all log directories share.
    pub throttle: Arc<Mutex<TokenBucket>>,
}

/// A move in progress: the source replica, and the future log that it is copied into.
struct ReplicaCopy {
    partition: Arc<Partition>,
    future: Arc<Mutex<FutureLog>>,
    has_caught_up: bool,
}

impl ReplicaCopy {
    async fn run<T: Send + 'static>(
        &self,
        work: fn(&mut FutureLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let future = Arc::clone(&self.future);
        blocking(LogError::Closed, move || work(&mut future.lock())).await
    }
}

impl LogDirMover {
    pub async fn run(self) {
        let mut requests = self.table.move_requests.subscribe();
        let mut copies = BTreeMap::new();
        let _ = self.table.applied().wait_for(|version| *version > 0).await;

        loop {
            let has_requests = self.follow_requests(&mut copies).await;
            let next = copies.iter_mut().find(|(_, copying)| self.may_copy(&copying.partition));
            let Some((&key, copying)) = next else {
                if has_requests {
                    sleep(PAUSE).await;
                } else {
                    let _ = requests.changed().await;
                }
                continue;
            };

            match self.step(copying).await {
                Ok(false) => {}
                Ok(true) => drop(copies.remove(&key)),
                Err(error) => self.give_up(&copying.partition, &error),
            }
        }
    }

    /// Creates and discards future logs so that exactly the requested moves have one. The future logs also
    /// tell a restarted broker which moves to resume. Returns whether any move is requested.
    async fn follow_requests(&self, copies: &mut BTreeMap<ReplicaKey, ReplicaCopy>) -> bool {
        let requested = BTreeMap::from_iter(self.table.moves_to(&self.target));
        let ended: Vec<_> = copies
            .extract_if(.., |key, one| !requested.contains_key(key) || one.partition.is_closed())
            .collect();
        for (_, copying) in ended {
            // Ignore the result. Discarding a future log can fail only once it has been finalized for the
            // switch-over, and this one was still being copied.
            let _ = copying.run(FutureLog::discard).await;
        }

        for &key in requested.keys() {
            match self.table.get_by_id(key.0, key.1) {
                _ if copies.contains_key(&key) => {}
                // The replica is assigned to this broker but not open: its recovery is pending, or it is
                // switching to another directory. Keep the request for a later call.
                None if self.table.is_assigned(&self.table.view(), key.0, key.1) => {}
                Some(partition) if !self.target.owns(partition.log()) => {
                    let target = Arc::clone(&self.target);
                    let source = Arc::clone(partition.log());
                    match blocking(LogError::Closed, move || target.create_future(&source)).await {
                        Ok(future) => {
                            let future = Arc::new(Mutex::new(future));
                            copies.insert(key, ReplicaCopy { partition, future, has_caught_up: false });
                        }
                        Err(error) => self.give_up(&partition, &error),
                    }
                }
                Some(_) if self.table.is_switching(key) => {}
                _ => self.table.update_move(key, &self.target, None),
            }
        }
        !requested.is_empty()
    }

    fn may_copy(&self, partition: &Partition) -> bool {
        let rate = self.table.configs().replica_alter_log_dirs_io_max_bytes_per_second as f64;

        self.table.may_move(partition)
            // Copy only while the broker has its lease, and so a working registry session. A leader replica
            // that has moved can't lead again until it has written a new leader epoch to the registry.
            && self.table.lease().holds(clock::moment())
            && self.throttle.lock().has_token(rate, Instant::now())
    }

    /// Copies the next batches to the future log. Once that has caught up, replaces the source log with it.
    /// Returns whether the move is finished.
    async fn step(&self, copying: &mut ReplicaCopy) -> Result<bool, LogError> {
        // Give up if either log directory has failed. Even a readable source won't do: the move ends by
        // deleting the source log, which a failed directory can't do.
        if let Some(error) =
            self.table.dirs().of(copying.partition.log()).failure().or_else(|| self.target.failure())
        {
            return Err(error);
        }

        let began = Instant::now();
        let (bytes, size, lag) =
            copying.run(|future| Ok((future.copy(STEP_BYTES)?, future.size(), future.lag()))).await?;
        MOVED_BYTES_TOTAL.increment(bytes as u64);
        self.throttle.lock().take(bytes as f64, Instant::now());
        let progress = LogDirMove { target: self.target.index, size, lag };
        self.table.update_move(copying.partition.key(), &self.target, Some(progress));

        if bytes >= STEP_BYTES {
            sleep(loggos_scheduler::pause_after(
                copying.partition.log().device(),
                began.elapsed(),
                bytes,
                None,
            ))
            .await;
            return Ok(false);
        }
        if !copying.has_caught_up {
            // The future log has just caught up. Checkpoint the target directory now, while appends continue.
            // The switch-over to the future log blocks appends and needs a checkpoint too, which then has
            // little left to flush.
            let target = Arc::clone(&self.target);
            blocking(LogError::Closed, move || target.checkpoint()).await?;
            copying.has_caught_up = true;
            return Ok(false);
        }
        if !self.table.begin_switch(&copying.partition, &self.target) {
            sleep(PAUSE).await;
            return Ok(false);
        }

        if copying.partition.leads() {
            self.switch_leader(copying).await?;
        } else {
            self.switch(copying).await?;
        }
        Ok(true)
    }

    /// Replaces a leader's log with its caught-up future log. Produce requests are held back meanwhile, so
    /// that none fails unless the followers lag.
    async fn switch_leader(&self, copying: &ReplicaCopy) -> Result<(), LogError> {
        let source = &copying.partition;
        let log = source.log();
        let _pause = self.table.producer_pauses.begin(log.id());

        // Let pending appends be acknowledged first, because closing the replica would fail their requests.
        log.flush_for_waiter();
        let awaits_flush = || log.flushed_end() < log.log_end() && !log.exposes_appended(&source.config());
        settle(|| source.high_watermark() >= log.log_end() && !awaits_flush()).await;
        self.switch(copying).await?;

        // Keep holding back Produce requests until the moved replica accepts appends. That is once a follower
        // has fetched from it, and so checked that their logs agree.
        if let Some(moved) = self.table.get_by_id(source.topic_id(), source.id()) {
            settle(|| moved.leader.check_writable(LeaderEpoch::NONE).is_ok()).await;
        }
        Ok(())
    }

    async fn switch(&self, copying: &ReplicaCopy) -> Result<(), LogError> {
        let partition = &copying.partition;
        let completed = async {
            let copy = copying.run(FutureLog::complete).await?;
            let table = Arc::clone(&self.table);
            let source = Arc::clone(partition);
            blocking(LogError::Closed, move || {
                if table.close_for_switch(&source) { Ok(copy) } else { Err(LogError::Closed) }
            })
            .await
        };
        let copy = match completed.await {
            Ok(copy) => copy,
            Err(error) => {
                // The switch-over has failed. Let the source log take appends again only once the copy is
                // deleted: a restart would prefer the copy, and lose those appends. If the target disk has
                // failed, this loop lasts until the restart, and the replica leaves the ISR with that disk's
                // other replicas.
                while copying.run(FutureLog::discard).await.is_err() {
                    sleep(PAUSE).await;
                }
                self.table.cancel_switch(partition.key());
                return Err(error);
            }
        };

        loop {
            let table = Arc::clone(&self.table);
            let source = Arc::clone(partition);
            let copy = copy.clone();
            match blocking(LogError::Closed, move || table.finish_switch(&source, &copy)).await {
                Ok(epoch) => {
                    tracing::info!(log = %partition.log().id(), dir = self.target.name, "moved a replica to another log directory");
                    self.renew_leadership(partition, epoch).await;
                    return Ok(());
                }
                Err(error) if error.takes_offline() => {
                    // A disk has failed while the source log was being deleted. Keep the copy, since that
                    // deletion may already be durable, and the copy is then the only log.
                    tracing::error!(log = %partition.log().id(), %error, "a disk failed at the end of a move; the replica is offline until the broker restarts");
                    self.table.update_move(partition.key(), &self.target, None);
                    return Ok(());
                }
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    /// After a replica has moved to another log directory, raises the partition's leader epoch above `ended`,
    /// the epoch in which the old replica was closed. Does nothing unless this broker is the leader. The
    /// reopened replica must not lead in `ended`, because it has forgotten the ISR changes that were in
    /// flight.
    ///
    /// The write is safe: leader, ISR and ELR stay the same, and the write is conditional on the state that
    /// they were read from, so it undoes no other change.
    async fn renew_leadership(&self, moved: &Partition, ended: LeaderEpoch) {
        loop {
            let view = self.table.view();
            let state =
                view.topic_by_id(moved.topic_id()).and_then(|topic| topic.partitions.get(&moved.id()));
            let Some(state) =
                state.filter(|state| state.leader == self.table.me() && state.leader_epoch <= ended)
            else {
                return;
            };

            let elected = LeaderAndIsr {
                leader: state.leader,
                leader_epoch: state.leader_epoch.next(),
                isr: state.isr.clone(),
                elr: state.elr.clone(),
            };
            let elections = vec![((moved.topic().clone(), moved.id()), elected)];
            if let Err(error) = self.admin.write_elections(&view, elections).await {
                tracing::debug!(%error, "can't begin a moved leader's epoch; retrying");
            }
            sleep(PAUSE).await;
        }
    }

    fn give_up(&self, partition: &Partition, error: &LogError) {
        if !partition.is_closed() {
            tracing::error!(log = %partition.log().id(), dir = self.target.name, %error, "can't move a replica; it stays in its log directory");
        }
        self.table.update_move(partition.key(), &self.target, None);
    }
}

/// Waits until `is_settled` returns true, for at most `SETTLE_TIMEOUT`. Sleeps before the first check too, so
/// that Produce requests that are already being handled reach the log first.
async fn settle(is_settled: impl Fn() -> bool) {
    let began = Instant::now();
    loop {
        sleep(PAUSE).await;
        if is_settled() || began.elapsed() >= SETTLE_TIMEOUT {
            return;
        }
    }
}
