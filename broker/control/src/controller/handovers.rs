//! Times out planned leader handovers. In a handover, the partition's state names a successor, and the leader
//! elects that successor once it has caught up. The timeout covers a leader that is registered but does not
//! act, as on a hung disk. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{LeaderEpoch, PartitionId, TopicId};

use crate::metadata::TopicView;

/// Added to a handover's timeout: time for the leader to see that the partition's state names a successor,
/// and to write the state that elects the successor.
const MARGIN: Duration = Duration::from_secs(10);

/// When this controller first saw each pending handover (a partition state that names the leader's
/// successor). Naming a successor bumps the leader epoch, so the epoch in the key tells one handover from the
/// next.
#[derive(Default)]
pub(super) struct HandoverDeadlines(BTreeMap<(TopicId, PartitionId, LeaderEpoch), Instant>);

impl HandoverDeadlines {
    /// Notes which partitions of `topics` have a pending handover (their state names the leader's successor),
    /// forgets all other handovers, and returns the partitions whose handover has timed out.
    ///
    /// A healthy leader never times out. Its successor catches up or leaves the ISR within `lag`, which is
    /// `replica.lag.time.max.ms`, and the leader checks that at least twice in that time.
    pub fn overdue<'a>(
        &mut self,
        topics: &'a [TopicView],
        lag: Duration,
        now: Instant,
    ) -> Vec<(&'a TopicView, PartitionId)> {
        let timeout = lag.saturating_mul(2).saturating_add(MARGIN);
        let known = std::mem::take(&mut self.0);

        let mut overdue = Vec::new();
        for topic in topics {
            for (id, partition) in topic.partitions.iter().filter(|(_, one)| one.successor.is_some()) {
                let key = (topic.id, *id, partition.leader_epoch);
                let since = known.get(&key).copied().unwrap_or(now);
                self.0.insert(key, since);

                if now.duration_since(since) > timeout {
                    overdue.push((topic, *id));
                }
            }
        }
        overdue
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{BrokerId, TopicName};

    use super::*;
    use crate::metadata::PartitionView;

    #[test]
    fn each_announcement_has_its_own_deadline() {
        let began = Instant::now();
        let mut handovers = HandoverDeadlines::default();
        let mut is_overdue = |successor: Option<i32>, epoch: i32, seconds: u64| {
            let partition = PartitionView {
                successor: successor.map(BrokerId::new),
                leader_epoch: LeaderEpoch::new(epoch),
                ..PartitionView::default()
            };
            let topics = [TopicView {
                name: TopicName::new("t"),
                id: TopicId::NONE,
                configs: Default::default(),
                partitions: [(PartitionId::new(0), partition)].into_iter().collect(),
                placement: Default::default(),
                version: 0,
            }];
            let now = began + Duration::from_secs(seconds);
            !handovers.overdue(&topics, Duration::from_secs(30), now).is_empty()
        };

        assert!(!is_overdue(Some(2), 1, 0) && !is_overdue(Some(2), 1, 70));
        assert!(is_overdue(Some(2), 1, 71));
        assert!(!is_overdue(Some(2), 3, 72));
        assert!(!is_overdue(None, 3, 999));
        assert!(handovers.is_empty());
    }
}
