//! The features that a broker names in its registration, so that a cluster of mixed versions can wait until
//! all of its brokers support one (KIP-584).

/// Declares features. A row is `CONSTANT = ("name", highest level) gates Variant("description");`, and
/// yields the constant and an entry of [`SUPPORTED`]. Each `gates` adds a variant to [`Feature`].
macro_rules! features {
    ($(
        $(#[$doc:meta])+
        $constant:ident = ($name:literal, $level:literal) $(gates $variant:ident($description:literal))*;
    )+) => {
        $($(#[$doc])+ pub const $constant: &str = $name;)+

        /// The features of this broker, each with its highest level.
        pub const SUPPORTED: &[(&str, i16)] = &[$(($constant, $level)),+];

        /// What no broker may use before all support it; see `Admin::require`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[doc = $description] $variant,)*)+
        }

        impl Feature {
            /// Every variant.
            pub const ALL: &[Self] = &[$($(Self::$variant,)*)+];

            /// The name by which a broker shows its support. Levels are not stored for stopped brokers, so a
            /// later extension needs a name of its own.
            pub const fn name(self) -> &'static str {
                match self {
                    $($(Self::$variant => $constant,)*)+
                }
            }

            /// What the feature allows, for error messages.
            pub const fn description(self) -> &'static str {
                match self {
                    $($(Self::$variant => $description,)*)+
                }
            }
        }
    };
}

features! {
    /// The balancer, brokers' states, and the pins and throttles in a topic's node.
    BALANCE = ("loggos.balance", 1)
        gates Balance("balancing, maintenance, retirement and throttled moves");
    /// Following a log that compaction has rewritten.
    COMPACTION = ("loggos.compaction", 1)
        gates Compaction("compaction");
    /// Eligible leader replicas: holding the high watermark for them, and leaving them with a replaced data
    /// directory.
    ELR = ("loggos.elr", 1);
    /// Following `loggos.group.paused.until`, and taking resets under a pause.
    GROUP_PAUSE = ("loggos.group.pause", 1)
        gates GroupPause("pausing groups");
    /// Handing a partition over to the successor that its state announces.
    HANDOVER = ("loggos.handover", 1);
    /// Holding an empty response back for as long as an idle follower allows.
    IDLE_FETCH = ("loggos.idle.fetch", 1);
    /// Members of groups that are stored in several nodes.
    LARGE_MEMBERS = ("loggos.large.members", 1)
        gates LargeMembers("group members of over 1 MiB");
    /// Probing the links to other brokers, and stepping aside for a bad one.
    LINKS = ("loggos.links", 1);
    /// Validating payloads without another config, and by JSON Schemas.
    PAYLOAD_VALIDATION = ("loggos.payload.validation", 1)
        gates PayloadValidation("validating payloads");
    /// Serving a follower that keeps several fetches in flight.
    PIPELINED_FETCH = ("loggos.pipelined.fetch", 1);
    /// Refusing to delete a topic with `loggos.protected`, or its records.
    PROTECTION = ("loggos.protection", 1)
        gates Protection("protected topics");
    /// Following `loggos.share.delivery.order`. An older leader would read the state, and ignore the order.
    SHARE_ORDER = ("loggos.share.order", 1)
        gates ShareOrder("share groups that keep each key's order");
    /// Holding retention for share groups, resuming one that has expired, and reading its pending letters.
    SHARE_RETENTION = ("loggos.share.retention", 1)
        gates ShareRetention("holding retention for share groups, and their expiry");
    /// Share groups; level 2 has dead-letter topics (KIP-1191).
    /// Schema validation was released together with share groups, and without a name.
    SHARE_VERSION = ("share.version", 2)
        gates GroupTypes("share groups, streams groups and group configs")
        gates SchemaValidation("schema validation");
    /// Static members in streams groups.
    STREAMS_STATIC = ("loggos.streams.static", 1)
        gates StaticStreamsMembers("static members in streams groups");
    /// Streams groups (KIP-1071).
    STREAMS_VERSION = ("streams.version", 1);
    /// Tiered topics, whose logs start later than their partitions.
    TIER = ("loggos.tier", 1)
        gates Tiering("tiered storage");
    /// Pinned snapshots, and the heads of read-only and partial restores.
    TIER_RESTORE = ("loggos.tier.restore", 1);
    /// Transactions; level 2 is the protocol of KIP-890.
    TRANSACTION_VERSION = ("transaction.version", 2)
        gates Transactions("transactions");
}

/// Named only by a broker whose log directory is on a file system that ignores case.
pub const IGNORES_CASE: &str = "loggos.ignores.case";
/// Named only by a broker that was started with `--tier`.
pub const TIER_STORE: &str = "loggos.tier.store";
