//! What goes wrong when. Pure, and drawn from the seed.

use std::ops::Range;

use rand::RngExt;

use super::Tick;
use crate::support::random::seeded;

const ROUND: Tick = 170;
/// The end of a round has no new fault.
const CALM: Tick = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// All three servers are killed.
    Outage,
    ServerKilled(usize),
    /// The server of the second cluster is killed.
    TargetKilled,
    /// The brokers throttle all agents.
    Quota,
    ConsumerKilled,
    MirrorKilled,
    LoadKilled,
    AgentKilled(usize),
    /// The agent is killed a few ticks from now, and stays down for long.
    AgentDoomed(usize),
    AgentStopped(usize),
    /// The machine is reset, and its logs come back shorter.
    PowerCut(usize),
    /// The programs end, the agent is stopped at once, and a machine with an empty disk takes the name.
    MachineReplaced(usize),
    /// A reload gives the agent a rate limit below the rate of its logs, and another one lifts it.
    RateLimited(usize),
    /// Reloads change the codec and the order of the inputs, and change them back.
    Reconfigured(usize),
    /// Somebody packs logs and an excluded file, and leaves the archives among the logs.
    ForeignArchives(usize),
}

pub struct Faults {
    spans: Vec<(Fault, Range<Tick>)>,
    end: Tick,
}

impl Faults {
    pub fn draw(host_count: usize, rounds: Tick) -> Self {
        let mut random = seeded("faults");
        let mut spans = Vec::new();
        for round in 0..rounds {
            let server = random.random_range(0..3);
            let dying_parity = random.random_range(0..2);
            let mut draw = |fault: Fault, lengths: Range<Tick>| {
                let length = random.random_range(lengths);
                let start = round * ROUND + random.random_range(CALM..ROUND - CALM - length);
                spans.push((fault, start..start + length));
            };

            draw(Fault::Outage, 30..70);
            draw(Fault::ServerKilled(server), 5..50);
            draw(Fault::TargetKilled, 5..40);
            draw(Fault::Quota, 30..80);
            for fault in [Fault::ConsumerKilled, Fault::MirrorKilled, Fault::LoadKilled] {
                draw(fault, 1..20);
            }
            for host in 0..host_count {
                draw(Fault::RateLimited(host), 50..110);
                draw(Fault::Reconfigured(host), 1..60);
                draw(Fault::AgentStopped(host), 1..10);
                draw(Fault::AgentKilled(host), 1..4);
                draw(Fault::PowerCut(host), 1..5);
                if host % 2 == dying_parity {
                    draw(Fault::AgentKilled(host), 30..60);
                } else {
                    draw(Fault::MachineReplaced(host), 1..5);
                }
            }
        }

        for host in 0..host_count {
            let start = random.random_range(CALM..rounds * ROUND - CALM);
            spans.push((Fault::ForeignArchives(host), start..start + 1));
        }

        let warnings = Vec::from_iter(spans.iter().filter_map(|(fault, ticks)| match fault {
            Fault::AgentKilled(host) if ticks.len() >= 30 => {
                Some((Fault::AgentDoomed(*host), ticks.start - CALM..ticks.start))
            }
            _ => None,
        }));
        spans.extend(warnings);
        Self { spans, end: rounds * ROUND }
    }

    /// The last tick, at which nothing is wrong.
    pub const fn end(&self) -> Tick {
        self.end
    }

    pub fn at(&self, tick: Tick) -> Vec<Fault> {
        self.spans.iter().filter(|(_, ticks)| ticks.contains(&tick)).map(|(fault, _)| *fault).collect()
    }
}

impl Drop for Faults {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.spans.sort_by_key(|(_, ticks)| ticks.start);
            eprintln!("the faults and their ticks: {:?}", self.spans);
        }
    }
}
