//! The features that a broker names in its registration, so that a cluster of mixed versions can wait until
//! all of its brokers support one (KIP-584, decision 0058).

/// Share groups; level 2 has dead-letter topics (KIP-1191).
pub const SHARE_VERSION: &str = "share.version";
/// Streams groups (KIP-1071).
pub const STREAMS_VERSION: &str = "streams.version";
/// Transactions; level 2 is the protocol of KIP-890.
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// The features of every broker since 0.7.0, each with its highest level. This version uses them without a
/// check, and so joins no cluster in which a live broker lacks one.
///
/// Every registration must name them all: a broker of 0.9.0 doesn't start while a live broker lacks any.
pub const BASELINE: &[(&str, i16)] = &[
    ("loggos.balance", 1),
    ("loggos.compaction", 1),
    ("loggos.elr", 1),
    ("loggos.group.pause", 1),
    ("loggos.handover", 1),
    ("loggos.idle.fetch", 1),
    ("loggos.large.members", 1),
    ("loggos.links", 1),
    ("loggos.payload.validation", 1),
    ("loggos.pipelined.fetch", 1),
    ("loggos.protection", 1),
    ("loggos.share.order", 1),
    ("loggos.share.retention", 1),
    ("loggos.streams.static", 1),
    ("loggos.tier", 1),
    ("loggos.tier.restore", 1),
    (SHARE_VERSION, 2),
    (STREAMS_VERSION, 1),
    (TRANSACTION_VERSION, 2),
];

/// Named only by a broker whose log directory is on a file system that ignores case.
pub const IGNORES_CASE: &str = "loggos.ignores.case";
/// Named only by a broker that was started with `--tier`.
pub const TIER_STORE: &str = "loggos.tier.store";
