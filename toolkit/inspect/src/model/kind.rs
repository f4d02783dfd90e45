//! Every kind of finding, with its name in JSON and in metric labels. Released names don't change.
//!
//! `tests/tidy/findings.rs` requires an end-to-end test for each kind.

use std::fmt;

use serde::{Serialize, Serializer};

macro_rules! kinds {
    ($($kind:ident = $name:literal,)*) => {
        /// What a finding, or a check of `loggos doctor`, is about.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($kind,)*
        }

        impl Kind {
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    // The coordinator.
    NoQuorum = "no_quorum",
    ForeignRegistry = "foreign_registry",
    VoterOutOfSync = "voter_out_of_sync",
    ClosedPort = "closed_port",
    SlowLookups = "slow_lookups",
    Voters = "voters",
    ZoneHasMajority = "zone_has_majority",
    OtherEnsemble = "other_ensemble",
    ServerNotJoined = "server_not_joined",
    RegistryMemory = "registry_memory",

    // Brokers and partitions.
    BrokerCutOff = "broker_cut_off",
    BadLink = "bad_link",
    BrokerDown = "broker_down",
    BrokerUnresponsive = "broker_unresponsive",
    NoLeader = "no_leader",
    UnderMinIsr = "under_min_isr",
    UnderReplicated = "under_replicated",
    RefusedClient = "refused_client",
    CertificateExpires = "certificate_expires",
    Quarantine = "quarantine",
    GroupOffsets = "group_offsets",

    // Disks and their records.
    DiskFull = "disk_full",
    DiskFilling = "disk_filling",
    DiskHung = "disk_hung",
    LogDirOffline = "log_dir_offline",
    Corruption = "corruption",
    StrayRegistryBehind = "stray_registry_behind",
    StrayUnknownPartition = "stray_unknown_partition",
    StrayUnidentified = "stray_unidentified",
    StrayUnverified = "stray_unverified",
    StrayTruncated = "stray_truncated",
    Stray = "stray",

    // The balancer.
    BalanceStalled = "balance_stalled",
    BalancerOff = "balancer_off",
    Maintenance = "maintenance",
    UnfitBroker = "unfit_broker",
    NoRoomForRepair = "no_room_for_repair",

    // Tiered storage.
    Tier = "tier",
    TierBacklog = "tier_backlog",
    TierGarbage = "tier_garbage",
    TierLostObject = "tier_lost_object",
    TierMissingObjects = "tier_missing_objects",
    TierObstacle = "tier_obstacle",
    TierRefused = "tier_refused",
    TierStaleSnapshot = "tier_stale_snapshot",

    // Groups.
    CatchingUp = "catching_up",
    CommitsDropped = "commits_dropped",
    FallingBehind = "falling_behind",
    IdleMembers = "idle_members",
    MaybeStuck = "maybe_stuck",
    MembersLeaving = "members_leaving",
    NeverCommits = "never_commits",
    NoMembers = "no_members",
    NotCommitting = "not_committing",
    NotFetching = "not_fetching",
    OffsetOutOfRange = "offset_out_of_range",
    OpenTransaction = "open_transaction",
    Paused = "paused",
    RebalanceBlocked = "rebalance_blocked",
    RecordsDeleted = "records_deleted",
    Unassigned = "unassigned",

    // Share groups.
    DeadLetters = "dead_letters",
    DeadLettersFailing = "dead_letters_failing",
    KeyBlocks = "key_blocks",
    LocksExpired = "locks_expired",
    RetentionNear = "retention_near",
    TooManyWaiting = "too_many_waiting",
    WindowFull = "window_full",

    // Settings, which only `doctor` checks.
    Addresses = "addresses",
    Clocks = "clocks",
    CordonedLogDirs = "cordoned_log_dirs",
    Expiry = "expiry",
    MinInsyncReplicas = "min_insync_replicas",
    MissingReplicas = "missing_replicas",
    OneReplica = "one_replica",
    TopicDefaults = "topic_defaults",
    Uncompressed = "uncompressed",
    Unflushed = "unflushed",
    UntieredTopic = "untiered_topic",
    Versions = "versions",

    // What `doctor` could not see.
    Cluster = "cluster",
    Incomplete = "incomplete",
    Rights = "rights",

    // The machine that runs `doctor`.
    Machine = "machine",
    Descriptors = "descriptors",
    DiskLatency = "disk_latency",
    DiskSpace = "disk_space",
    FileSystem = "file_system",
    Memory = "memory",
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl Serialize for Kind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}
