//! From the broker's configs to what groups' machines obey. Called by `table`.

use std::sync::Arc;
use std::time::Duration;

use super::assignor::Topics;
use crate::config::{BrokerConfig, MigrationPolicy};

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
pub(super) fn setting_of(configs: &BrokerConfig, topics: Arc<Topics>) -> Setting {
    let policy = configs.group_consumer_migration_policy;
    Setting {
        classic: Limits {
            session_min: configs.group_min_session_timeout,
            session_max: configs.group_max_session_timeout,
            members: configs.group_max_size,
            initial_delay: configs.group_initial_rebalance_delay,
        },
        consumer: ConsumerLimits {
            session: configs.group_consumer_session_timeout,
            interval: configs.group_consumer_heartbeat_interval,
            members: configs.group_consumer_max_size,
        },
        migration: Migration {
            upgrade: matches!(policy, MigrationPolicy::Bidirectional | MigrationPolicy::Upgrade),
            downgrade: matches!(policy, MigrationPolicy::Bidirectional | MigrationPolicy::Downgrade),
        },
        topics,
    }
}
