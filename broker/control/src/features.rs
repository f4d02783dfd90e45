//! The features that a broker names in its registration, so that a cluster of mixed versions can wait until
//! all of its brokers support one (KIP-584).

/// The balancer, brokers' states, and the pins and throttles in a topic's node.
pub const BALANCE: &str = "loggos.balance";
/// Following a log that compaction has rewritten.
pub const COMPACTION: &str = "loggos.compaction";
/// Eligible leader replicas: holding the high watermark for them, and leaving them with a replaced data
/// directory.
pub const ELR: &str = "loggos.elr";
/// Named only by a broker whose log directory is on a file system that ignores case.
pub const IGNORES_CASE: &str = "loggos.ignores.case";
/// Members of groups that are stored in several nodes.
pub const LARGE_MEMBERS: &str = "loggos.large.members";
/// Validating payloads without another config, and by JSON Schemas.
pub const PAYLOAD_VALIDATION: &str = "loggos.payload.validation";
/// Serving a follower that keeps several fetches in flight.
pub const PIPELINED_FETCH: &str = "loggos.pipelined.fetch";
/// Holding retention for share groups, resuming one that has expired, and reading its pending letters.
pub const SHARE_RETENTION: &str = "loggos.share.retention";
/// Share groups; level 2 has dead-letter topics (KIP-1191).
pub const SHARE_VERSION: &str = "share.version";
/// Streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";
/// Tiered topics, whose logs start later than their partitions.
pub const TIER: &str = "loggos.tier";
/// Pinned snapshots, and the heads of read-only and partial restores.
pub const TIER_RESTORE: &str = "loggos.tier.restore";
/// Named only by a broker that was started with `--tier`.
pub const TIER_STORE: &str = "loggos.tier.store";
/// Transactions; level 2 is the protocol of KIP-890.
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The features of this broker, each with its highest level.
pub const SUPPORTED: &[(&str, i16)] = &[
    (BALANCE, 1),
    (COMPACTION, 1),
    (ELR, 1),
    (LARGE_MEMBERS, 1),
    (PAYLOAD_VALIDATION, 1),
    (PIPELINED_FETCH, 1),
    (SHARE_RETENTION, 1),
    (SHARE_VERSION, 2),
    (STREAMS_VERSION, 1),
    (TIER, 1),
    (TIER_RESTORE, 1),
    (TRANSACTION_VERSION, 2),
];

/// What no broker may use before all support it; see `Admin::require`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Balance,
    Compaction,
    /// Share groups, streams groups and group configs.
    GroupTypes,
    LargeMembers,
    PayloadValidation,
    SchemaValidation,
    ShareRetention,
    Tiering,
    Transactions,
}

impl Feature {
    /// The name by which a broker shows its support. Levels are not stored for stopped brokers, so a later
    /// extension needs a name of its own.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Balance => BALANCE,
            Self::Compaction => COMPACTION,
            // Schema validation was released together with share groups, and without a name.
            Self::GroupTypes | Self::SchemaValidation => SHARE_VERSION,
            Self::LargeMembers => LARGE_MEMBERS,
            Self::PayloadValidation => PAYLOAD_VALIDATION,
            Self::ShareRetention => SHARE_RETENTION,
            Self::Tiering => TIER,
            Self::Transactions => TRANSACTION_VERSION,
        }
    }

    pub const fn description(self) -> &'static str {
        match self {
            Self::Balance => "balancing, maintenance, retirement and throttled moves",
            Self::Compaction => "compaction",
            Self::GroupTypes => "share groups, streams groups and group configs",
            Self::LargeMembers => "group members of over 1 MiB",
            Self::PayloadValidation => "validating payloads",
            Self::SchemaValidation => "schema validation",
            Self::ShareRetention => "holding retention for share groups, and their expiry",
            Self::Tiering => "tiered storage",
            Self::Transactions => "transactions",
        }
    }
}
