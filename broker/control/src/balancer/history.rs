//! What a broker has observed of the cluster over time, which no single view or report shows. Pure.

use std::sync::Arc;
use std::time::Instant;

use super::absences::Absences;
use super::departures::Departures;
use super::quotas::Quotas;
use crate::metadata::View;

/// What the balancer has observed over time: absent brokers, recent moves and disk quotas.
#[derive(Clone, Debug)]
pub struct History {
    pub absences: Absences,
    pub departures: Departures,
    pub quotas: Quotas,
}

impl History {
    pub fn new(now: Instant) -> Self {
        Self { absences: Absences::new(now), departures: Departures::default(), quotas: Quotas::default() }
    }

    /// Updates the history from the newest metadata view.
    pub fn observe(&mut self, view: &Arc<View>, now: Instant) {
        self.absences.observe(view, now);
        self.departures.observe(view, now);
    }
}
