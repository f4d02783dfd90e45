//! What a broker has observed of the cluster over time, which no single view or report shows. Pure.

use std::sync::Arc;
use std::time::Instant;

use super::absences::BrokerAbsences;
use super::disk_quotas::InferredDiskQuotas;
use super::recent_moves::RecentMoves;
use crate::metadata::ClusterView;

/// What the balancer has observed over time: absent brokers, recent moves and disk quotas.
#[derive(Clone, Debug)]
pub struct BalancerHistory {
    pub absences: BrokerAbsences,
    pub departures: RecentMoves,
    pub quotas: InferredDiskQuotas,
}

impl BalancerHistory {
    pub fn new(now: Instant) -> Self {
        Self {
            absences: BrokerAbsences::new(now),
            departures: RecentMoves::default(),
            quotas: InferredDiskQuotas::default(),
        }
    }

    /// Updates the history from the newest metadata view.
    pub fn observe(&mut self, view: &Arc<ClusterView>, now: Instant) {
        self.absences.observe(view, now);
        self.departures.observe(view, now);
    }
}
