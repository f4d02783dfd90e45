//! The plan of a seed in which nothing fails: readers of a backlog fill the servers' links, while a producer
//! writes with `acks=1`. The servers have their default timeouts.

use std::time::Duration;

use rand::prelude::*;
use rand::rngs::SmallRng;

use crate::plan::{Plan, REDUNDANT, TopicPlan};

pub const SHORTEST: Duration = Duration::from_secs(12);
/// This outlasts `replica.lag.time.max.ms`, so followers that lag leave the ISR.
const LONGEST: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug)]
pub struct FullLink {
    pub readers: u32,
    /// The bytes per second of each connection, while all readers are busy.
    pub share: u32,
    pub writes: Writes,
    pub duration: Duration,
}

/// Either way, a response to a follower soon takes longer than the three seconds of a follower's silence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// Small records come faster than a follower can copy them.
    Backlog,
    /// Followers can keep up, but a batch has up to 900 kB.
    LargeRecords,
}

impl FullLink {
    pub const fn link_bytes_per_second(self) -> u32 {
        self.readers * self.share
    }

    pub const fn written_bytes_per_second(self) -> u32 {
        match self.writes {
            Writes::Backlog => 3 * self.share,
            Writes::LargeRecords => self.share * 3 / 4,
        }
    }
}

pub fn draw_plan(rng: &mut SmallRng) -> Plan {
    let full_link = FullLink {
        readers: *[6, 6, 12, 24].choose(rng).unwrap(),
        share: *[50_000, 100_000].choose(rng).unwrap(),
        writes: *[Writes::Backlog, Writes::LargeRecords].choose(rng).unwrap(),
        duration: *[SHORTEST, SHORTEST, LONGEST].choose(rng).unwrap(),
    };

    let value_bytes = match full_link.writes {
        Writes::Backlog => 10_000,
        Writes::LargeRecords => 300_000,
    };
    let founders = *[2, REDUNDANT, REDUNDANT, REDUNDANT].choose(rng).unwrap();
    let topic = TopicPlan { value_bytes, segment_bytes: 3 << 20, ..TopicPlan::plain_for(founders, 1) };

    Plan {
        founders,
        lists_founders: founders == REDUNDANT,
        full_link: Some(full_link),
        ..Plan::of_three_servers(topic)
    }
}
