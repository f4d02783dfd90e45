//! The plan of a mishap in which three servers go down in turn, and start on copies of their files.

use rand::prelude::*;
use rand::rngs::SmallRng;

use super::{Kind, Mishap, Stop, draw_topic};
use crate::layout::Layout;
use crate::plan::{Plan, REDUNDANT};

#[derive(Debug)]
pub struct CopiedCluster {
    pub further_topics: usize,
    /// Whether the laggard has the longest log, with records of an earlier epoch that no follower has got.
    pub has_uncommitted_tail: bool,
    /// Whether the victim's log directories are lost, so that only one server has all records.
    pub loses_logs: bool,
}

pub fn draw_plan(rng: &mut SmallRng) -> Plan {
    let victim = rng.random_range(0..REDUNDANT);
    let copied = CopiedCluster {
        further_topics: *[0, 0, 1, 4].choose(rng).unwrap(),
        has_uncommitted_tail: rng.random_ratio(1, 3),
        loses_logs: rng.random_ratio(1, 4),
    };
    let mishap = Mishap {
        kind: Kind::CopiedCluster(copied),
        victim,
        // After a clean stop a copy is trusted, and mostly needs no election.
        stop: *[Stop::Clean, Stop::Kill, Stop::Kill, Stop::PowerCut, Stop::PowerCut].choose(rng).unwrap(),
        laggard: Some((victim + 1) % REDUNDANT),
    };

    Plan {
        lists_founders: rng.random(),
        layout: Layout::draw_small(rng),
        mishap: Some(mishap),
        ..Plan::of_three_servers(draw_topic(rng, REDUNDANT))
    }
}
