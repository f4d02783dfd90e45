//! Checks this broker's partitions twice a second for two conditions that only polling can detect: followers
//! that make no progress, and requests that still wait although the broker's lease has expired, so that it
//! may no longer lead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::disk_health::DiskState;
use loggos_registry::clock;
use loggos_registry::lease::Moment;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::ReplicaManager;
use super::changes::{PartitionSubscription, ReplicaMap};
use super::failure_detector::{
    FailingFollowers, FollowerFailureDetector, FollowerObservation, FollowerProgress, FollowerTimeouts,
};
use super::fencing::BrokerLeaseState;
use crate::metadata::{ClusterView, Metadata};

const INTERVAL: Duration = Duration::from_millis(500);
/// With very many partitions, the pause between checks is this multiple of a check's duration, up to
/// `INTERVAL_MAX`.
const REST_FACTOR: u32 = 100;
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Checks the followers periodically until the task is aborted. Sends the failing followers to `verdicts`
/// whenever an ISR may have to change.
pub(super) async fn run(
    metadata: &Metadata,
    table: &ReplicaManager,
    session_timeout: Duration,
    verdicts: watch::Sender<FailingFollowers>,
) {
    let mut surveyor = FollowerMonitor::new(table);
    loop {
        let began = Instant::now();
        let timeouts = FollowerTimeouts::new(table.configs().replica_lag_time_max, session_timeout);
        let found = surveyor.survey(table, &metadata.view(), timeouts).await;
        let pause = (began.elapsed() * REST_FACTOR).clamp(INTERVAL, INTERVAL_MAX);

        let before = verdicts.borrow().clone();
        for follower in found.silent.difference(&before.silent) {
            tracing::warn!(%follower, "a registered follower makes no progress: check its link and its disk");
        }
        for follower in before.silent.difference(&found.silent) {
            tracing::info!(%follower, "a follower no longer counts as silent");
        }
        // If a follower is stalled in some partition, send the result even if it is unchanged. The result
        // doesn't name the stalled partitions, and those may have changed.
        if found != before || found.stall_max_ms.is_some() {
            verdicts.send_replace(found);
        }

        tokio::time::sleep(pause).await;
    }
}

/// Periodically checks this broker's followers and its lease, and keeps the state between checks.
pub struct FollowerMonitor {
    changes: PartitionSubscription,
    /// The partitions that this broker leads, and that have followers.
    followed: ReplicaMap,
    judge: FollowerFailureDetector,
    /// Whether the last check found a follower that makes no progress.
    was_any_silent: bool,
    /// This broker's own epoch when `judge`, the failure detector, was last reset. A new registration resets
    /// the detector.
    broker_epoch: BrokerEpoch,
    surveyed_at: Moment,
    standing: BrokerLeaseState,
}

impl FollowerMonitor {
    pub fn new(table: &ReplicaManager) -> Self {
        Self {
            changes: table.subscribe(),
            followed: ReplicaMap::new(),
            judge: FollowerFailureDetector::default(),
            was_any_silent: false,
            broker_epoch: table.epoch(),
            surveyed_at: clock::moment(),
            standing: BrokerLeaseState::Leased,
        }
    }

    /// Wakes or fails waiting requests if the lease's state has changed, and detects failing followers. Waits
    /// for nothing, but yields to other tasks.
    pub async fn survey(
        &mut self,
        table: &ReplicaManager,
        view: &ClusterView,
        timeouts: FollowerTimeouts,
    ) -> FailingFollowers {
        for (key, partition) in self.changes.take() {
            if partition.leader.has_followers() {
                self.followed.insert(key, partition);
            } else {
                partition.leader.set_silent(&BTreeSet::new());
                self.followed.remove(&key);
            }
        }
        if self.broker_epoch != table.epoch() {
            self.broker_epoch = table.epoch();
            self.judge = FollowerFailureDetector::default();
        }

        let now = clock::moment();
        let standing = table.fencing().standing(now);
        if standing != self.standing {
            self.standing = standing;
            self.end_waits(table).await;
        }

        // Count no time against the followers while this broker's lease has expired, because its metadata may
        // then list dead brokers as live. Count none while this broker's disk is unhealthy either, because
        // the same cause may slow the followers.
        let has_healthy_disk = table.disk_health().borrow().state == DiskState::Healthy;
        let may_judge = standing == BrokerLeaseState::Leased && has_healthy_disk;
        let step_ms = if may_judge { timeouts.counted_ms(now.since(self.surveyed_at)) } else { 0 };
        self.surveyed_at = now;

        let mut copying: BTreeMap<BrokerId, FollowerProgress> = BTreeMap::new();
        for (&(topic, id), partition) in &self.followed {
            partition.leader.survey(step_ms, timeouts.lag_ms, |follower, found| {
                if view.is_online(follower, topic, id) {
                    copying.entry(follower).or_default().add(found);
                }
            });
            consume_budget().await;
        }

        let evidence = |(follower, copying): (BrokerId, FollowerProgress)| {
            let broker_epoch = view.brokers.get(&follower)?.epoch;
            let confirmed = table.fencing().confirmed_by(follower);
            Some((follower, FollowerObservation { broker_epoch, confirmed, copying }))
        };
        let found: BTreeMap<BrokerId, FollowerObservation> =
            copying.into_iter().filter_map(evidence).collect();
        let verdicts = self.judge.judge(&found, step_ms, timeouts);

        self.announce_silent(&verdicts.silent).await;
        verdicts
    }

    /// Tells each led partition which followers are `silent` (make no progress). A partition delays `acks=1`
    /// produces while all its in-sync followers are silent.
    async fn announce_silent(&mut self, silent: &BTreeSet<BrokerId>) {
        if silent.is_empty() && !self.was_any_silent {
            return;
        }
        self.was_any_silent = !silent.is_empty();

        for partition in self.followed.values() {
            partition.leader.set_silent(silent);
            consume_budget().await;
        }
    }

    /// If the broker's lease has expired, wakes the waiting fetches, so that they check the leadership again:
    /// a fetch session would otherwise not read an idle partition. If the broker is also cut off from a
    /// partition's followers, fails the waiting produces, which would otherwise wait for their request
    /// timeout.
    async fn end_waits(&self, table: &ReplicaManager) {
        if self.standing == BrokerLeaseState::Leased {
            return;
        }

        let is_cut_off = matches!(self.standing, BrokerLeaseState::CutOff(_));
        for partition in table.all() {
            let progress = &partition.replica.progress;
            if is_cut_off && partition.leads() && !partition.leader.is_confirmed() {
                progress.fail_waiters(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            } else {
                progress.fetches.moved();
            }
            consume_budget().await;
        }
    }
}
