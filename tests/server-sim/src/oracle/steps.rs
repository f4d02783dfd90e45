//! After a step that the cluster takes by itself, it survives each loss of a server or a zone that it
//! survived before, and no replica has gone to a server that is unfit for it.
//!
//! Clients see only some states. Each rule therefore holds for a series of steps if it holds for each.

use std::collections::{BTreeMap, BTreeSet};

use super::PartitionId;
use crate::kernel::agenda::Host;

pub type Hosts = BTreeSet<Host>;

/// What the cluster has had to cope with. The less that is, the more rules apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conditions {
    /// A fault or a retirement. A partition may be down to one copy, and take any disk.
    #[default]
    Troubled,
    /// One server has stopped cleanly. Its replicas may be rebuilt in a zone that has one already.
    OneAway,
    Calm,
}

/// What the operator knows of the machines.
pub struct Machines {
    /// Each server alone, and the servers of each zone.
    pub losses: Vec<Hosts>,
    pub without_listener: Option<Host>,
    /// The server whose disk is above 80 %.
    pub nearly_full: Option<Host>,
}

struct Seen {
    hosts: Hosts,
    /// The worst since it was seen.
    conditions: Conditions,
}

#[derive(Default)]
pub struct Steps {
    conditions: Conditions,
    replicas: BTreeMap<PartitionId, Seen>,
    voters: Option<Seen>,
}

impl Steps {
    pub fn is_calm(&self) -> bool {
        self.conditions == Conditions::Calm
    }

    /// No move that an earlier fault has caused is under way or planned.
    pub const fn calm_down(&mut self) {
        self.conditions = Conditions::Calm;
    }

    pub fn worsen(&mut self, conditions: Conditions) {
        self.conditions = self.conditions.min(conditions);
        for seen in self.replicas.values_mut().chain(&mut self.voters) {
            seen.conditions = seen.conditions.min(conditions);
        }
    }

    /// All servers agree that a partition has these replicas, and that all are in sync. It `is_large` if it
    /// matters to a small disk.
    pub fn see_replicas(&mut self, machines: &Machines, id: PartitionId, after: &Hosts, is_large: bool) {
        let now = Seen { hosts: after.clone(), conditions: self.conditions };
        let Some(Seen { hosts: before, conditions }) = self.replicas.insert(id, now) else { return };
        let step = format!("partition {id:?} has moved from the servers {before:?} to {after:?}");
        let has_gained = |host: Host| after.contains(&host) && !before.contains(&host);

        assert!(!machines.without_listener.is_some_and(has_gained), "{step}, of which one lacks a listener");
        if conditions >= Conditions::OneAway && is_large {
            assert!(!machines.nearly_full.is_some_and(has_gained), "{step}, and fills a disk past 80 %");
        }
        if conditions < Conditions::Calm {
            return;
        }

        // This also forbids the move of a sole copy.
        for lost in &machines.losses {
            let is_harmed = after.is_subset(lost) && !before.is_subset(lost);
            assert!(!is_harmed, "{step}, and no longer survives the loss of {lost:?}");
        }

        // Writes need `min.insync.replicas` of them.
        let fewest_left = |hosts: &Hosts| machines.losses.iter().map(|lost| (hosts - lost).len()).min();
        assert!(fewest_left(after) >= fewest_left(&before), "{step}, so one loss leaves it fewer copies");
    }

    /// All servers agree on these voters.
    pub fn see_voters(&mut self, machines: &Machines, after: &Hosts) {
        let now = Seen { hosts: after.clone(), conditions: self.conditions };
        let Some(Seen { hosts: before, conditions: Conditions::Calm }) = self.voters.replace(now) else {
            return;
        };

        for lost in &machines.losses {
            let keeps_majority = |voters: &Hosts| (voters - lost).len() > voters.len() / 2;
            assert!(
                keeps_majority(after) || !keeps_majority(&before),
                "the voters were {before:?}, and as {after:?} no longer survive the loss of {lost:?}"
            );
        }
    }
}
