//! The plan of a seed in which three servers, on default timeouts, suffer one long fault of their network.

use std::time::Duration;

use rand::prelude::*;
use rand::rngs::SmallRng;

use crate::plan::{Plan, TopicPlan};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// No packet passes between two servers.
    CutLink,
    /// No packet passes from one server to another.
    CutDirection,
    /// A firewall drops the connections that one server opens to another.
    Firewall,
    /// One direction of one link drops large packets.
    LargePackets,
    /// All links between one server and the others drop large packets.
    WrongMtu,
    /// A link is slow in both directions.
    SlowLink,
    /// A server has missed some MiB, and must copy them over slow links.
    SlowCatchUp,
    /// One server reaches no other, but clients reach it.
    Isolation,
    /// Each lookup takes five seconds, and a server needs new connections.
    SlowLookups,
    /// Each lookup fails, and a server needs new connections.
    FailedLookups,
}

impl Kind {
    const ALL: [Self; 10] = [
        Self::CutLink,
        Self::CutDirection,
        Self::Firewall,
        Self::LargePackets,
        Self::WrongMtu,
        Self::SlowLink,
        Self::SlowCatchUp,
        Self::Isolation,
        Self::SlowLookups,
        Self::FailedLookups,
    ];

    /// Ten seeds in a row have all kinds.
    pub const fn of_seed(seed: u64) -> Self {
        Self::ALL[(seed % Self::ALL.len() as u64) as usize]
    }
}

/// The shortest fault, which is long enough to show a gap that is too long.
pub const SHORTEST: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug)]
pub struct NetworkFault {
    pub kind: Kind,
    pub duration: Duration,
    /// Whether the operator then stops a server that allows it, before the network is repaired.
    pub ends_with_stop: bool,
}

pub fn draw_plan(rng: &mut SmallRng, kind: Kind) -> Plan {
    let durations = [SHORTEST, SHORTEST, Duration::from_secs(40), Duration::from_secs(150)];
    let fault =
        NetworkFault { kind, duration: *durations.choose(rng).unwrap(), ends_with_stop: rng.random() };

    // The steady clients' values have at least half of this size, and so fill a packet.
    let topic = TopicPlan { value_bytes: 3_000, ..TopicPlan::plain(*[1, 3].choose(rng).unwrap()) };
    Plan { network_fault: Some(fault), ..Plan::of_three_servers(topic) }
}
