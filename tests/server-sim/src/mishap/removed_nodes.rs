//! The plan of a mishap in which the operator removes nodes of the registry under running brokers.

use rand::prelude::*;
use rand::rngs::SmallRng;

use super::{Kind, Mishap, Stop, draw_topic};
use crate::layout::Layout;
use crate::plan::{Plan, REDUNDANT, TopicPlan};

#[derive(Debug)]
pub struct Removal {
    pub scope: Scope,
    /// Whether one transaction removes all nodes.
    pub is_atomic: bool,
    /// Whether the brokers have seen the deletion of an earlier topic of the same name.
    pub has_predecessor: bool,
    /// Whether the victim restarts while the nodes are missing.
    pub restarts: bool,
    pub remedy: Remedy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Topic,
    AllTopics,
    Registry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The operator creates the nodes again from a copy, while the brokers run.
    CreateNodes,
    /// All servers start on copies of their coordinators' directories from before the removal.
    RestoreBackup,
    /// `loggos registry rebuild`.
    Rebuild,
}

impl Scope {
    pub fn path(self, topic: &TopicPlan) -> String {
        match self {
            Self::Topic => format!("/brokers/topics/{}", topic.name),
            Self::AllTopics => "/brokers/topics".to_owned(),
            Self::Registry => "/".to_owned(),
        }
    }
}

pub fn draw_plan(rng: &mut SmallRng) -> Plan {
    let founders = *[1, REDUNDANT, REDUNDANT].choose(rng).unwrap();
    let scope = *[Scope::Topic, Scope::Topic, Scope::AllTopics, Scope::Registry].choose(rng).unwrap();

    let mut remedies = vec![Remedy::Rebuild];
    // A client can't create the nodes of the brokers' sessions.
    if scope != Scope::Registry {
        remedies.extend([Remedy::CreateNodes; 2]);
    }
    // A lone server refuses an older coordinator.
    if founders > 1 {
        remedies.extend([Remedy::RestoreBackup; 2]);
    }
    let remedy = *remedies.choose(rng).unwrap();

    // A rebuilt registry knows nothing of the tier.
    let has_tier = remedy != Remedy::Rebuild && rng.random_ratio(1, 3);
    let topic = TopicPlan { is_tiered: has_tier, ..draw_topic(rng, founders) };

    let removal = Removal {
        scope,
        is_atomic: rng.random(),
        has_predecessor: rng.random_ratio(1, 3),
        restarts: scope != Scope::Registry && rng.random_ratio(1, 3),
        remedy,
    };
    let mishap = Mishap {
        kind: Kind::RemovedNodes(removal),
        victim: rng.random_range(0..founders),
        stop: Stop::draw(rng),
        laggard: None,
    };

    Plan {
        founders,
        // Only the servers in `--servers` can rebuild a registry together.
        lists_founders: founders > 1,
        has_tier,
        layout: Layout::draw_small(rng),
        mishap: Some(mishap),
        ..Plan::of_three_servers(topic)
    }
}
