//! The topic configs, by name. Called by `keys`.

use super::Key;
use crate::config::value::{ANY, Kind, at_least, between};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 3_600_000;

pub(super) const COMPRESSION: Kind =
    Kind::Word(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
pub(super) const EXPOSE: Kind = Kind::Word(&["flushed", "appended"]);
pub(super) const POLICY: Kind = Kind::List(&["compact", "delete"]);
pub(super) const TIMESTAMP: Kind = Kind::Word(&["CreateTime", "LogAppendTime"]);

const fn topic(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    broker: &'static [(&'static str, i64)],
    doc: &'static str,
) -> Key {
    Key { broker, ..Key::new(name, kind, default, doc) }
}

/// All topic configs.
pub const TOPIC_KEYS: &[Key] = &[
    topic(
        "cleanup.policy",
        POLICY,
        "delete",
        &[("log.cleanup.policy", 1)],
        "Whether old segments are deleted, compacted to the latest record of each key, or both.",
    ),
    topic(
        "compression.gzip.level",
        Kind::Int(between(1, 9).or(-1)),
        "-1",
        &[("compression.gzip.level", 1)],
        "Stored only; batches stay as they were produced.",
    ),
    topic(
        "compression.lz4.level",
        Kind::Int(between(1, 17)),
        "9",
        &[("compression.lz4.level", 1)],
        "Stored only; batches stay as they were produced.",
    ),
    topic(
        "compression.type",
        COMPRESSION,
        "producer",
        &[("compression.type", 1)],
        "Stored only; batches stay as they were produced.",
    ),
    topic(
        "compression.zstd.level",
        Kind::Int(between(-131_072, 22)),
        "3",
        &[("compression.zstd.level", 1)],
        "Stored only; batches stay as they were produced.",
    ),
    topic(
        "delete.retention.ms",
        Kind::Long(at_least(0)),
        "86400000",
        &[("log.cleaner.delete.retention.ms", 1)],
        "How long a compacted topic keeps tombstones.",
    ),
    topic(
        "file.delete.delay.ms",
        Kind::Long(at_least(0)),
        "60000",
        &[("log.segment.delete.delay.ms", 1)],
        "Stored only; files are deleted at once, and reads in progress continue.",
    ),
    topic(
        "flush.messages",
        Kind::Long(at_least(1)),
        "1",
        &[("log.flush.interval.messages", 1)],
        "Number of records that triggers a flush, which exposes them; 1 flushes at once, by group commit.",
    ),
    topic(
        "flush.ms",
        Kind::Long(at_least(0)),
        "9223372036854775807",
        &[("log.flush.interval.ms", 1)],
        "How long a record may wait for others before it is flushed, and so exposed.",
    ),
    topic(
        "follower.replication.throttled.replicas",
        Kind::Replicas,
        "",
        &[],
        "Followers that are throttled while they catch up: PARTITION:BROKER,… or *.",
    ),
    topic(
        "index.interval.bytes",
        Kind::Int(at_least(0)),
        "4096",
        &[("log.index.interval.bytes", 1)],
        "Bytes of log per index entry.",
    ),
    topic(
        "leader.replication.throttled.replicas",
        Kind::Replicas,
        "",
        &[],
        "Leaders that throttle followers that are catching up: PARTITION:BROKER,… or *.",
    ),
    topic(
        "local.retention.bytes",
        Kind::Long(at_least(-2)),
        "-2",
        &[("log.local.retention.bytes", 1)],
        "Stored only; there is no tiered storage.",
    ),
    topic(
        "local.retention.ms",
        Kind::Long(at_least(-2)),
        "-2",
        &[("log.local.retention.ms", 1)],
        "Stored only; there is no tiered storage.",
    ),
    topic(
        "loggos.append.offsets",
        Kind::Word(&["assigned", "given"]),
        "assigned",
        &[],
        "Whether the broker assigns offsets, or accepts only a batch that carries the next offset (given).",
    ),
    topic(
        "loggos.expose",
        EXPOSE,
        "flushed",
        &[("loggos.expose", 1)],
        "What consumers see and producers wait for: flushed records, or appended ones as in Kafka.",
    ),
    topic(
        "loggos.replicas.grow",
        Kind::Boolean,
        "false",
        &[],
        "Set on a topic created while brokers were absent. It gets three replicas when three brokers are live.",
    ),
    topic(
        "max.compaction.lag.ms",
        Kind::Long(at_least(1)),
        "9223372036854775807",
        &[("log.cleaner.max.compaction.lag.ms", 1)],
        "The age at which a record is compacted whatever the dirty ratio.",
    ),
    topic(
        "max.message.bytes",
        Kind::Int(at_least(0)),
        "1048588",
        &[("message.max.bytes", 1)],
        "The largest batch, in bytes.",
    ),
    topic(
        "message.timestamp.after.max.ms",
        Kind::Long(at_least(0)),
        "3600000",
        &[("log.message.timestamp.after.max.ms", 1)],
        "How far in the future a record's time may lie.",
    ),
    topic(
        "message.timestamp.before.max.ms",
        Kind::Long(at_least(0)),
        "9223372036854775807",
        &[("log.message.timestamp.before.max.ms", 1)],
        "How far in the past a record's time may lie.",
    ),
    topic(
        "message.timestamp.type",
        TIMESTAMP,
        "CreateTime",
        &[("log.message.timestamp.type", 1)],
        "Whether the producer or the broker sets timestamps.",
    ),
    topic(
        "min.cleanable.dirty.ratio",
        Kind::Share,
        "0.5",
        &[("log.cleaner.min.cleanable.ratio", 1)],
        "The uncompacted share of a log at which it is compacted.",
    ),
    topic(
        "min.compaction.lag.ms",
        Kind::Long(at_least(0)),
        "0",
        &[("log.cleaner.min.compaction.lag.ms", 1)],
        "The age below which a record is not compacted.",
    ),
    topic(
        "min.insync.replicas",
        Kind::Int(at_least(1)),
        "1",
        &[("min.insync.replicas", 1)],
        "Replicas that must be in sync for acks=all to be accepted.",
    ),
    topic(
        "preallocate",
        Kind::Boolean,
        "false",
        &[("log.preallocate", 1)],
        "Stored only; space is reserved as segments grow.",
    ),
    topic("remote.log.copy.disable", Kind::Boolean, "false", &[], "Stored only; there is no tiered storage."),
    topic(
        "remote.log.delete.on.disable",
        Kind::Boolean,
        "false",
        &[],
        "Stored only; there is no tiered storage.",
    ),
    topic(
        "remote.storage.enable",
        Kind::Boolean,
        "false",
        &[],
        "There is no tiered storage: true is refused.",
    ),
    topic(
        "retention.bytes",
        Kind::Long(ANY),
        "-1",
        &[("log.retention.bytes", 1)],
        "Bytes per partition beyond which old segments are deleted; -1 is unlimited.",
    ),
    topic(
        "retention.ms",
        Kind::Long(at_least(-1)),
        "604800000",
        &[("log.retention.ms", 1), ("log.retention.minutes", MINUTE), ("log.retention.hours", HOUR)],
        "How long records are kept; -1 is unlimited.",
    ),
    topic(
        "segment.bytes",
        Kind::Int(at_least(14)),
        "1073741824",
        &[("log.segment.bytes", 1)],
        "The largest segment file.",
    ),
    topic(
        "segment.index.bytes",
        Kind::Int(at_least(4)),
        "10485760",
        &[("log.index.size.max.bytes", 1)],
        "Stored only; an index is as large as its segment needs.",
    ),
    topic(
        "segment.jitter.ms",
        Kind::Long(at_least(0)),
        "0",
        &[("log.roll.jitter.ms", 1), ("log.roll.jitter.hours", HOUR)],
        "Stored only.",
    ),
    topic(
        "segment.ms",
        Kind::Long(at_least(1)),
        "604800000",
        &[("log.roll.ms", 1), ("log.roll.hours", HOUR)],
        "How old a segment's first record may get before a new segment begins.",
    ),
    topic(
        "unclean.leader.election.enable",
        Kind::Boolean,
        "false",
        &[("unclean.leader.election.enable", 1)],
        "Whether a replica that isn't in sync may lead when no other is left, which may lose records.",
    ),
];
