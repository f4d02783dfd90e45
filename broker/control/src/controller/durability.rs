//! How many replicas a new topic gets, and how many must be in sync, where nothing is configured
//! (decision 0030). Pure.

use loggos_config::{Configs, keys, layers};
use loggos_planner::REPLICAS;

const MIN_IN_SYNC: usize = 2;
/// The topic config that marks a topic as created with fewer than three replicas for lack of brokers. The
/// balancer adds replicas to such a topic as brokers join.
pub(super) const GROW: &str = keys::topic::loggos_replicas_grow.name;
pub(super) const MIN_INSYNC_REPLICAS: &str = keys::topic::min_insync_replicas.name;

/// What is known of the cluster's size.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClusterSize {
    /// The number of live brokers that accept new replicas.
    pub live: usize,
    /// The number of brokers that are live or hold a replica, without brokers that are being decommissioned.
    pub in_use: usize,
    /// The number of brokers that have ever registered, without brokers that an operator has decommissioned.
    pub ever: usize,
    /// The number of servers in the ZooKeeper-protocol ensemble, without witnesses (members that vote but
    /// hold no data). Each of these servers may also run a broker that is still starting.
    pub coordinators: usize,
}

impl ClusterSize {
    /// The replication factor that a new topic can have now: one replica per live broker, up to three.
    pub fn widest(self) -> usize {
        self.live.clamp(1, REPLICAS)
    }

    /// Whether a new topic with `factor` replicas gets `min.insync.replicas=2` from the start. A topic with
    /// three replicas does. A topic with two does only if it gains replicas as brokers join (`grows`), and
    /// the cluster seems to have a third broker. In a cluster of just two brokers, restarting either would
    /// block producers.
    pub fn requires_two_in_sync(self, factor: usize, grows: bool) -> bool {
        // A third broker exists if three are live or hold replicas, or if three have ever registered and the
        // ensemble has three servers. Those last two counts are needed together: a broker that once
        // registered may be gone for good, and an ensemble's server may run no broker.
        let has_third = self.in_use >= REPLICAS || self.ever.min(self.coordinators) >= REPLICAS;
        factor >= REPLICAS || (grows && factor >= MIN_IN_SYNC && has_third)
    }
}

/// Sets `min.insync.replicas=2`, unless the topic has that config already.
pub(super) fn require_two_in_sync(configs: &mut Configs) {
    configs.entry(MIN_INSYNC_REPLICAS.to_owned()).or_insert_with(|| MIN_IN_SYNC.to_string());
}

/// Removes `loggos.replicas.grow` and `min.insync.replicas` where Loggos, and not a user, has set them.
/// Called after a user has chosen fewer than three replicas for a partition. `widest` is the highest
/// replication factor among the topic's partitions afterwards; `min.insync.replicas` stays if that is three
/// or more.
pub(super) fn fit_to_lowered(configs: &mut Configs, widest: usize) {
    // Remove `loggos.replicas.grow`, or the balancer would add back the replica that the user has removed.
    if layers::is_implied(configs, GROW) {
        configs.remove(GROW);
    }
    if widest < REPLICAS && layers::is_implied(configs, MIN_INSYNC_REPLICAS) {
        configs.remove(MIN_INSYNC_REPLICAS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_that_has_a_third_broker_requires_two_in_sync() {
        for (what, [live, in_use, ever, coordinators], expected) in [
            ("a lone server", [1, 1, 1, 1], (1, false)),
            ("two brokers", [2, 2, 2, 1], (2, false)),
            ("five brokers", [5, 5, 5, 1], (3, true)),
            ("forming", [1, 1, 1, 3], (1, false)),
            ("two brokers beside a third coordination server", [2, 2, 2, 3], (2, false)),
            ("one server of three is down", [2, 2, 3, 3], (2, true)),
            ("a broker with replicas is down", [2, 3, 3, 1], (2, true)),
            ("a broker was decommissioned", [2, 2, 3, 1], (2, false)),
        ] {
            let size = ClusterSize { live, in_use, ever, coordinators };
            let factor = size.widest();
            assert_eq!((factor, size.requires_two_in_sync(factor, factor < REPLICAS)), expected, "{what}");
        }
    }
}
