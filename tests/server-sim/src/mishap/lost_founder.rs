//! The plan of a mishap in which the founder leaves, and all other servers have a default that deletes more
//! records or committed offsets than the founder's.

use rand::prelude::*;
use rand::rngs::SmallRng;

use super::{Kind, Mishap, Stop, draw_topic};
use crate::kernel::agenda::Host;
use crate::plan::{Change, Plan, REDUNDANT};

pub const FOUNDER: Host = 0;

#[derive(Debug)]
pub struct LostFounder {
    pub dissent: Dissent,
    pub departure: Departure,
    /// Whether another server then restarts, with the default that it had before.
    pub restarts_another: bool,
    /// Whether the founder ends the dissent by a restart. Otherwise `loggos config set` does.
    pub gives_in: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// Its machine dies for good, and the others rebuild its replicas.
    Loss,
    /// It returns after the others have rebuilt its replicas.
    LongOutage,
    Retirement,
    /// A new machine gets its name, and the others' default.
    Replacement,
}

/// A default on which the founder and the others differ.
#[derive(Clone, Copy, Debug)]
pub struct Dissent {
    /// The topic config that gets this default; `None` for a config that decides on committed offsets.
    pub topic_config: Option<&'static str>,
    pub broker_config: &'static str,
    /// With this value, the cluster keeps every record and offset.
    pub of_founder: &'static str,
    pub of_others: &'static str,
    /// The configs of all servers, with which the others' value soon deletes some.
    pub shared: &'static [&'static str],
}

pub const OFFSETS_RETENTION: &str = "offsets.retention.minutes";

const DISSENTS: [Dissent; 6] = [
    Dissent {
        topic_config: Some("retention.ms"),
        broker_config: "log.retention.ms",
        of_founder: "-1",
        of_others: "500",
        shared: &[],
    },
    Dissent {
        topic_config: Some("retention.bytes"),
        broker_config: "log.retention.bytes",
        of_founder: "1000000000",
        of_others: "1",
        shared: &[],
    },
    Dissent {
        topic_config: Some("cleanup.policy"),
        broker_config: "log.cleanup.policy",
        of_founder: "compact",
        of_others: "delete",
        shared: &["log.retention.ms=500", "log.cleaner.min.compaction.lag.ms=86400000"],
    },
    Dissent {
        topic_config: Some("cleanup.policy"),
        broker_config: "log.cleanup.policy",
        of_founder: "delete",
        of_others: "compact",
        shared: &["log.cleaner.max.compaction.lag.ms=1000"],
    },
    Dissent {
        topic_config: None,
        broker_config: OFFSETS_RETENTION,
        of_founder: "525600",
        of_others: "1",
        shared: &["offsets.retention.check.interval.ms=1000"],
    },
    Dissent {
        topic_config: None,
        broker_config: "loggos.group.offsets.max",
        of_founder: "3000",
        of_others: "3",
        shared: &[],
    },
];

impl Dissent {
    /// The `--set` flags of a server that has this value.
    pub fn configs_with(self, value: &str) -> Vec<String> {
        let shared = self.shared.iter().map(|config| (*config).to_owned());
        shared.chain([format!("{}={value}", self.broker_config)]).collect()
    }
}

pub fn draw_plan(rng: &mut SmallRng) -> Plan {
    use Departure::*;
    let departure = *[Loss, Loss, LongOutage, LongOutage, Retirement, Replacement].choose(rng).unwrap();
    let lost = LostFounder {
        dissent: *DISSENTS.choose(rng).unwrap(),
        departure,
        restarts_another: rng.random(),
        gives_in: departure == LongOutage && rng.random(),
    };

    // Three servers are left afterwards.
    let joins = if departure == Replacement { REDUNDANT - 1 } else { REDUNDANT };
    let mishap =
        Mishap { kind: Kind::LostFounder(lost), victim: FOUNDER, stop: Stop::draw(rng), laggard: None };

    Plan {
        founders: 1,
        lists_founders: false,
        life: vec![Change::Join; joins],
        mishap: Some(mishap),
        ..Plan::of_three_servers(draw_topic(rng, 1))
    }
}
