//! How many replicas a new topic gets, and how many must be in sync, where nothing is configured
//! (decision 0030). Pure.

use loggos_config::{Configs, keys};

/// The replication factor that survives the loss of one broker.
pub const REPLICAS: usize = 3;
const MIN_IN_SYNC: usize = 2;
/// The topic config that marks a topic as short of replicas.
pub(super) const GROW: &str = keys::topic::loggos_replicas_grow.name;
pub(super) const MIN_INSYNC_REPLICAS: &str = keys::topic::min_insync_replicas.name;

/// What is known of the cluster's size.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClusterSize {
    /// The registered brokers.
    pub live: usize,
    /// The brokers that are registered or hold a replica. A decommissioned broker holds none.
    pub in_use: usize,
    /// The brokers that have ever registered.
    pub ever: usize,
    /// The coordination servers, which may each have a broker that is still starting.
    pub coordinators: usize,
}

impl ClusterSize {
    /// Whether the cluster has three brokers, or may have them soon.
    pub fn may_be_replicated(self) -> bool {
        self.live.max(self.in_use).max(self.ever).max(self.coordinators) >= REPLICAS
    }

    /// The replicas that a new topic can have now.
    pub fn widest(self) -> usize {
        self.live.clamp(1, REPLICAS)
    }

    /// Whether a topic with `factor` replicas, which grows if it has too few, is to require two in sync from
    /// the start. A cluster that stays at two brokers could then not restart one.
    pub fn requires_two_in_sync(self, factor: usize, grows: bool) -> bool {
        // `ever` also counts brokers that are gone for good, and a coordination server may have no broker, so
        // neither is enough alone.
        let has_third = self.in_use >= REPLICAS || self.ever.min(self.coordinators) >= REPLICAS;
        factor >= REPLICAS || (grows && factor >= MIN_IN_SYNC && has_third)
    }
}

/// Sets `min.insync.replicas`, unless the topic has it.
pub(super) fn require_two_in_sync(configs: &mut Configs) {
    configs.entry(MIN_INSYNC_REPLICAS.to_owned()).or_insert_with(|| MIN_IN_SYNC.to_string());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_that_has_a_third_broker_requires_two_in_sync() {
        for (what, [live, in_use, ever, coordinators], expected) in [
            ("a lone server", [1, 1, 1, 1], (false, false)),
            ("two brokers", [2, 2, 2, 1], (false, false)),
            ("five brokers", [5, 5, 5, 1], (true, true)),
            ("forming", [1, 1, 1, 3], (true, false)),
            ("two brokers beside a third coordination server", [2, 2, 2, 3], (true, false)),
            ("one server of three is down", [2, 2, 3, 3], (true, true)),
            ("a broker with replicas is down", [2, 3, 3, 1], (true, true)),
            ("a broker was decommissioned", [2, 2, 3, 1], (true, false)),
        ] {
            let size = ClusterSize { live, in_use, ever, coordinators };
            let replicated = size.may_be_replicated();
            assert_eq!(
                (replicated, size.requires_two_in_sync(size.widest(), replicated)),
                expected,
                "{what}"
            );
        }
    }
}
