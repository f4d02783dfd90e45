//! Tracks the reassignments in progress: how far each has got, when it will end, and whether all are stalled.
//! Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_planner::messages::Progress;
use loggos_planner::{Cluster, Move, Obstacle, Partition, Reason};
use loggos_protocol::ids::{TopicName, TopicPartition};

use super::decision::milliseconds;
use super::report::{BrokerDiskReports, GAP_MAX};

/// The observed progress of one reassignment.
#[derive(Clone, Copy, Debug)]
struct ObservedReassignment {
    first_seen: Instant,
    first_missing_bytes: u64,
    least_missing_bytes: u64,
}

/// Tracks the progress of all reassignments, for estimates of the time left and for stall alerts.
#[derive(Debug, Default)]
pub struct ReassignmentTracker {
    observed_at: Option<Instant>,
    courses: BTreeMap<TopicPartition, ObservedReassignment>,
    /// Since when no reassignment has advanced, although some are in progress or a needed repair is blocked;
    /// `None` if there is no such work.
    stalled_since: Option<Instant>,
}

impl ReassignmentTracker {
    /// Records the progress of the reassignments in `moving`, and sets each one's estimated time left.
    pub fn observe(&mut self, moving: &mut [Progress], obstacles: &[Obstacle], now: Instant) {
        if self.observed_at.is_some_and(|at| now.saturating_duration_since(at) > GAP_MAX) {
            *self = Self::default();
        }
        self.observed_at = Some(now);

        let mut earlier = std::mem::take(&mut self.courses);
        let mut has_advanced = false;
        for progress in moving.iter_mut() {
            let partition = &progress.reassignment.partition;
            let missing = missing_bytes(progress);
            let new = ObservedReassignment {
                first_seen: now,
                first_missing_bytes: missing,
                least_missing_bytes: missing,
            };
            let mut course = earlier.remove(partition).unwrap_or(new);

            // Count progress only when fewer bytes are missing than ever before. A new replica that merely
            // copies as fast as producers write will never finish.
            if missing < course.least_missing_bytes {
                course.least_missing_bytes = missing;
                has_advanced = true;
            }
            self.courses.insert(partition.clone(), course);
            progress.time_left_ms = time_left(course, missing, now).map(milliseconds);
        }
        let has_one_ended = !earlier.is_empty();

        let is_work_due = !moving.is_empty() || obstacles.iter().any(blocks_repair);
        if !is_work_due {
            self.stalled_since = None;
        } else if has_advanced || has_one_ended || self.stalled_since.is_none() {
            self.stalled_since = Some(now);
        }
    }

    pub fn stalled_for(&self, now: Instant) -> Duration {
        self.stalled_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

/// Whether the planner's `obstacle` blocks a necessary move: replacing a lost replica, or emptying a retiring
/// broker or a full disk. Only such obstacles count as a stall, since a cluster may forever stay uneven, or
/// have too few brokers for a topic's intended replication factor.
const fn blocks_repair(obstacle: &Obstacle) -> bool {
    matches!(obstacle.reason, Reason::LostReplica | Reason::Retirement | Reason::FullDisk)
}

fn time_left(course: ObservedReassignment, missing_bytes: u64, now: Instant) -> Option<Duration> {
    let gained_bytes = course.first_missing_bytes.checked_sub(missing_bytes)?;
    let elapsed = now.saturating_duration_since(course.first_seen).as_secs_f64();
    // Extrapolate from the speed so far. If `gained_bytes` is 0, the quotient is infinite or NaN, which gives
    // `None`.
    Duration::try_from_secs_f64(elapsed * missing_bytes as f64 / gained_bytes as f64).ok()
}

pub const fn missing_bytes(progress: &Progress) -> u64 {
    progress.reassignment.bytes.saturating_sub(progress.copied_bytes)
}

/// All reassignments in progress, without estimates of the time left.
pub fn moving(cluster: &Cluster, reports: &BrokerDiskReports) -> Vec<Progress> {
    let mut moving = Vec::new();
    for topic in &cluster.topics {
        let partitions = topic.partitions.iter().filter(|partition| partition.is_reassigning());
        moving.extend(partitions.map(|partition| progress_of(&topic.name, partition, reports)));
    }
    moving
}

fn progress_of(topic: &TopicName, partition: &Partition, reports: &BrokerDiskReports) -> Progress {
    let replica_bytes = partition.bytes.unwrap_or(0);
    let copied_to = |broker| {
        if partition.isr.contains(broker) {
            return replica_bytes;
        }
        let reported = reports.get(broker).and_then(|report| report.size(topic, partition.id));
        reported.unwrap_or(0).min(replica_bytes)
    };

    let reassignment = Move {
        partition: TopicPartition::new(topic.clone(), partition.id),
        from: partition.origin().to_vec(),
        to: partition.target().to_vec(),
        reason: partition.reason.unwrap_or(Reason::Requested),
        bytes: replica_bytes.saturating_mul(partition.adding.len() as u64),
    };
    let copied_bytes = partition.adding.iter().map(copied_to).fold(0, u64::saturating_add);
    Progress { reassignment, copied_bytes, time_left_ms: None }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::PartitionId;

    use super::*;

    fn copying(bytes: u64, copied_bytes: u64) -> [Progress; 1] {
        let reassignment = Move {
            partition: TopicPartition::new("t", PartitionId::new(0)),
            from: Vec::new(),
            to: Vec::new(),
            reason: Reason::Retirement,
            bytes,
        };
        [Progress { reassignment, copied_bytes, time_left_ms: None }]
    }

    #[test]
    fn the_time_left_follows_the_gain_and_keeping_up_is_a_stall() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut tracker = ReassignmentTracker::default();
        let mut observe = |seconds, bytes, copied_bytes| {
            let mut moving = copying(bytes, copied_bytes);
            tracker.observe(&mut moving, &[], at(seconds));
            (moving[0].time_left_ms, tracker.stalled_for(at(seconds)).as_secs())
        };

        assert_eq!(observe(0, 1000, 0), (None, 0));
        assert_eq!(observe(10, 1000, 250), (Some(30_000), 0));
        assert_eq!(observe(70, 2000, 1250), (Some(210_000), 60));
        assert_eq!(observe(1000, 2000, 1250), (None, 0), "a long gap forgets the course");

        tracker.observe(&mut [], &[], at(1010));
        assert_eq!(tracker.stalled_for(at(1020)), Duration::ZERO);
    }
}
