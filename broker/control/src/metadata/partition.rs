//! A topic partition in a view: its replicas, and its state in the registry.

use std::collections::BTreeMap;

use loggos_config::planted::Bug;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Zxid};
use loggos_protocol::registry::record::Elr;
use loggos_registry::StoredState;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// The partition's replicas, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// The replicas that a reassignment in progress adds.
    pub adding: Vec<BrokerId>,
    /// The replicas that a reassignment in progress removes when it completes.
    pub removing: Vec<BrokerId>,
    /// The leader, or `NONE`.
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub isr: Vec<BrokerId>,
    pub elr: Elr,
    /// During a planned leadership transfer: the in-sync replica that the leader must elect once that replica
    /// has caught up.
    pub successor: Option<BrokerId>,
    /// The leader epoch that began with the partition's last unclean election, if there was one.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Brokers that had all of the partition's records, but then restarted on a different data directory.
    /// Each has the id of its last run (incarnation) on the old directory. While the partition has no leader,
    /// such a broker is elected cleanly if it returns with that directory.
    pub awaited: BTreeMap<BrokerId, String>,
    /// The version of the partition's state node; `None` if the node doesn't exist yet.
    pub state_version: Option<i32>,
    /// The zxid of the last write of the partition's state.
    pub state_written: Zxid,
    /// The epoch of the controller that elected the partition's leader.
    pub controller_epoch: i32,
}

impl Default for PartitionView {
    /// A partition without replicas, leader or state node.
    fn default() -> Self {
        Self {
            replicas: Vec::new(),
            adding: Vec::new(),
            removing: Vec::new(),
            leader: BrokerId::NONE,
            leader_epoch: LeaderEpoch::NONE,
            isr: Vec::new(),
            elr: Elr::NONE,
            successor: None,
            unclean_epoch: None,
            awaited: BTreeMap::new(),
            state_version: None,
            state_written: Zxid::new(0),
            controller_epoch: 0,
        }
    }
}

impl PartitionView {
    pub fn set_state(&mut self, stored: StoredState) {
        self.leader = stored.state.leader;
        self.leader_epoch = stored.state.leader_epoch;
        self.isr = stored.state.isr;
        self.elr = stored.state.elr;
        // Ignore a stored `successor` (the next leader in a planned transfer) that is outside the ISR or
        // already leads. The leader would wait forever to hand over to it.
        let is_electable = |successor: &BrokerId| *successor != self.leader && self.isr.contains(successor);
        self.successor = stored.state.successor.filter(is_electable);
        self.unclean_epoch = stored.state.unclean_epoch;
        self.awaited = stored.state.awaited;
        self.controller_epoch = stored.state.controller_epoch;
        self.state_version = Some(stored.version);
        self.state_written = stored.written;
    }

    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Whether a reassignment may have changed the replica list between this cached state and the `later`
    /// state. The caller must then check the topic's node, which stores the list. Two signs suffice: removing
    /// a replica always raises the leader epoch, and an added replica matters only once it is in the ISR.
    pub(super) fn may_be_reassigned_in(&self, later: &StoredState) -> bool {
        later.state.leader_epoch != self.leader_epoch
            || later.state.isr.iter().any(|broker| !self.replicas.contains(broker))
    }

    /// The number of replicas, not counting replicas that a reassignment is adding.
    pub fn replication_factor(&self) -> usize {
        self.replicas.len().saturating_sub(self.adding.len())
    }

    /// The replicas after the reassignment.
    pub fn target(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|replica| !self.removing.contains(replica)).collect()
    }

    /// Whether this partition state was written before its leader's last restart that may have lost records.
    /// `epoch` is the broker epoch that began with that restart; broker epochs are zxids, so the two compare.
    /// If so, the broker may have lost records that it served in this leader epoch, and must not lead in the
    /// same leader epoch again (decision 0005).
    pub fn is_older_than(&self, epoch: BrokerEpoch) -> bool {
        self.state_written.raw() < epoch.raw() && !Bug::KeepsEpochAfterRestart.is_planted()
    }
}
