//! The configs that the group state machines need, extracted from the broker's and the group's configs.

use std::sync::Arc;
use std::time::Duration;

use super::assignor::AssignableTopics;
use loggos_config::{BrokerConfig, MigrationPolicy};

/// The broker configs that apply to classic groups.
#[derive(Clone, Debug)]
pub struct ClassicLimits {
    /// `group.min.session.timeout.ms`.
    pub session_min: Duration,
    /// `group.max.session.timeout.ms`.
    pub session_max: Duration,
    /// `group.max.size`.
    pub members: usize,
    /// `group.initial.rebalance.delay.ms`: how long an empty group waits for more members.
    pub initial_delay: Duration,
}

#[derive(Clone, Debug, Default)]
pub struct ConsumerLimits {
    /// `group.consumer.session.timeout.ms`.
    pub session: Duration,
    /// `group.consumer.heartbeat.interval.ms`.
    pub interval: Duration,
    /// `group.consumer.max.size`.
    pub members: usize,
}

#[derive(Clone, Debug, Default)]
pub struct StreamsLimits {
    /// `streams.session.timeout.ms`.
    pub session: Duration,
    /// `streams.heartbeat.interval.ms`.
    pub interval: Duration,
    /// `streams.initial.rebalance.delay.ms`.
    pub initial_delay: Duration,
    /// `streams.num.standby.replicas`.
    pub standbys: usize,
    /// `group.streams.max.size`.
    pub members: usize,
}

/// Which online conversions between group protocols are allowed: `group.consumer.migration.policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AllowedMigrations {
    /// Whether a classic group may become a consumer group (KIP-848).
    pub upgrade: bool,
    /// Whether a consumer group (KIP-848) may become a classic group.
    pub downgrade: bool,
}

/// The configs and topics that a group's state machine receives with each event.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    pub classic: ClassicLimits,
    pub consumer: ConsumerLimits,
    /// `consumer.assignment.interval.ms`.
    pub assignment_interval: Duration,
    pub streams: StreamsLimits,
    pub migration: AllowedMigrations,
    /// The session timeout, heartbeat interval and maximum size of share groups.
    pub share: ConsumerLimits,
    pub topics: Arc<AssignableTopics>,
    /// Whether an operator has paused the group: its config `loggos.group.paused.until` lies in the future.
    pub is_paused: bool,
}

/// Builds a state machine's config from the broker's configs and the group's own configs.
pub(super) fn config_of(
    configs: &BrokerConfig,
    own: &loggos_config::GroupConfig,
    topics: Arc<AssignableTopics>,
    is_paused: bool,
) -> GroupConfig {
    let policy = configs.group_consumer_migration_policy;
    GroupConfig {
        classic: ClassicLimits {
            session_min: configs.group_min_session_timeout,
            session_max: configs.group_max_session_timeout,
            members: configs.group_max_size,
            initial_delay: configs.group_initial_rebalance_delay,
        },
        consumer: ConsumerLimits {
            session: own.consumer_session_timeout,
            interval: own.consumer_heartbeat_interval,
            members: configs.group_consumer_max_size,
        },
        assignment_interval: own.consumer_assignment_interval,
        streams: StreamsLimits {
            session: own.streams_session_timeout,
            interval: own.streams_heartbeat_interval,
            initial_delay: own.streams_initial_rebalance_delay,
            standbys: own.streams_num_standby_replicas,
            members: configs.group_streams_max_size,
        },
        share: ConsumerLimits {
            session: own.share_session_timeout,
            interval: own.share_heartbeat_interval,
            members: configs.group_share_max_size,
        },
        migration: AllowedMigrations {
            upgrade: matches!(policy, MigrationPolicy::Bidirectional | MigrationPolicy::Upgrade),
            downgrade: matches!(policy, MigrationPolicy::Bidirectional | MigrationPolicy::Downgrade),
        },
        topics,
        is_paused,
    }
}
