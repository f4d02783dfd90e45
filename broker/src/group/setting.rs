//! From the broker's configs to what groups' machines obey. Called by `table`.

use std::sync::Arc;
use std::time::Duration;

use super::assignor::Topics;
use crate::config::BrokerConfigs;

/// Bounds that the broker's configs set.
#[derive(Clone, Debug)]
pub struct Limits {
    /// `group.min.session.timeout.ms`.
    pub session_min: Duration,
    /// `group.max.session.timeout.ms`.
    pub session_max: Duration,
    /// `group.max.size`.
    pub members: usize,
    /// `group.initial.rebalance.delay.ms`: how long an empty group waits for more members.
    pub initial_delay: Duration,
}

/// Bounds that the broker's configs set.
#[derive(Clone, Debug)]
pub struct ConsumerLimits {
    /// `group.consumer.session.timeout.ms`.
    pub session: Duration,
    /// `group.consumer.heartbeat.interval.ms`.
    pub interval: Duration,
    /// `group.consumer.max.size`.
    pub members: usize,
}

/// Which conversions are made: `group.consumer.migration.policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Migration {
    /// From classic to consumer.
    pub upgrade: bool,
    /// And back.
    pub downgrade: bool,
}

/// The broker's configs and topics, as the machines take them.
#[derive(Clone, Debug)]
pub struct Setting {
    /// Bounds of the classic protocol.
    pub classic: Limits,
    /// Bounds of KIP-848's.
    pub consumer: ConsumerLimits,
    /// Conversions.
    pub migration: Migration,
    /// Topics.
    pub topics: Arc<Topics>,
}

/// Builds the machines' setting from the configs.
pub(super) fn setting_of(configs: &BrokerConfigs, topics: Arc<Topics>) -> Setting {
    let count = |name: &str| usize::try_from(configs.number(name)).unwrap_or(usize::MAX);
    let policy = configs.text("group.consumer.migration.policy").to_lowercase();
    Setting {
        classic: Limits {
            session_min: configs.duration("group.min.session.timeout.ms"),
            session_max: configs.duration("group.max.session.timeout.ms"),
            members: count("group.max.size"),
            initial_delay: configs.duration("group.initial.rebalance.delay.ms"),
        },
        consumer: ConsumerLimits {
            session: configs.duration("group.consumer.session.timeout.ms"),
            interval: configs.duration("group.consumer.heartbeat.interval.ms"),
            members: count("group.consumer.max.size"),
        },
        migration: Migration {
            upgrade: policy == "bidirectional" || policy == "upgrade",
            downgrade: policy == "bidirectional" || policy == "downgrade",
        },
        topics,
    }
}
