//! The broker configs, by name. Called by `keys`.

use super::topic::{COMPRESSION, EXPOSE, POLICY, TIMESTAMP};
use super::{Key, Set};
use crate::config::value::{ANY, Kind, at_least, between};

/// All broker configs.
pub const BROKER_KEYS: &[Key] = &[
    Key::new(
        "allow.everyone.if.no.acl.found",
        Kind::Boolean,
        "false",
        "Whether a resource without any ACL is open to every principal.",
    )
    .only(Set::AtStart),
    Key::new(
        "authorizer.class.name",
        Kind::Word(&[
            "",
            "kafka.security.authorizer.AclAuthorizer",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ]),
        "",
        "Either of Kafka's classes enforces ACLs even where security is not required.",
    )
    .only(Set::AtStart),
    Key::new(
        "auto.create.topics.enable",
        Kind::Boolean,
        "true",
        "Whether asking for an unknown topic's metadata creates it.",
    ),
    Key::new(
        "auto.leader.rebalance.enable",
        Kind::Boolean,
        "true",
        "Whether preferred replicas regain leadership automatically.",
    ),
    Key::new(
        "compression.gzip.level",
        Kind::Int(between(1, 9).or(-1)),
        "-1",
        "Default compression.gzip.level of topics.",
    ),
    Key::new(
        "compression.lz4.level",
        Kind::Int(between(1, 17)),
        "9",
        "Default compression.lz4.level of topics.",
    ),
    Key::new("compression.type", COMPRESSION, "producer", "Default compression.type of topics."),
    Key::new(
        "compression.zstd.level",
        Kind::Int(between(-131_072, 22)),
        "3",
        "Default compression.zstd.level of topics.",
    ),
    Key::new(
        "connections.max.idle.ms",
        Kind::Long(ANY),
        "600000",
        "How long an idle connection is kept; less than 0 is unlimited.",
    ),
    Key::new(
        "default.replication.factor",
        Kind::Int(at_least(1)),
        "1",
        "Default number of replicas of a new topic.",
    ),
    Key::new("delete.topic.enable", Kind::Boolean, "true", "Whether topics can be deleted."),
    Key::new(
        "fetch.max.bytes",
        Kind::Int(at_least(1024)),
        "57671680",
        "The largest fetch response, in bytes.",
    ),
    Key::new(
        "follower.replication.throttled.rate",
        Kind::Long(at_least(0)),
        "9223372036854775807",
        "Bytes per second that this broker fetches for throttled replicas.",
    ),
    Key::new(
        "group.consumer.heartbeat.interval.ms",
        Kind::Int(at_least(1)),
        "5000",
        "Heartbeat interval in KIP-848 groups.",
    ),
    Key::new(
        "group.consumer.max.size",
        Kind::Int(at_least(1)),
        "2147483647",
        "Maximum members of a KIP-848 group.",
    ),
    Key::new(
        "group.consumer.migration.policy",
        Kind::AnyCase(&["DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"]),
        "bidirectional",
        "Which groups change their protocol while they are in use.",
    ),
    Key::new(
        "group.consumer.session.timeout.ms",
        Kind::Int(at_least(1)),
        "45000",
        "Session timeout in KIP-848 groups.",
    ),
    Key::new(
        "group.initial.rebalance.delay.ms",
        Kind::Int(at_least(0)),
        "0",
        "How long an empty group waits for more members.",
    ),
    Key::new(
        "group.max.session.timeout.ms",
        Kind::Int(at_least(1)),
        "1800000",
        "The longest session timeout that a member may ask for.",
    ),
    Key::new("group.max.size", Kind::Int(at_least(1)), "2147483647", "Maximum members of a classic group."),
    Key::new(
        "group.min.session.timeout.ms",
        Kind::Int(at_least(1)),
        "6000",
        "The shortest session timeout that a member may ask for.",
    ),
    Key::new(
        "leader.imbalance.check.interval.seconds",
        Kind::Long(at_least(1)),
        "300",
        "Interval of the preferred leader check.",
    ),
    Key::new(
        "leader.imbalance.per.broker.percentage",
        Kind::Int(at_least(0)),
        "10",
        "Percentage of a broker's preferred partitions that others may lead.",
    ),
    Key::new(
        "leader.replication.throttled.rate",
        Kind::Long(at_least(0)),
        "9223372036854775807",
        "Bytes per second that this broker sends for throttled replicas.",
    ),
    Key::new(
        "log.cleaner.delete.retention.ms",
        Kind::Long(at_least(0)),
        "86400000",
        "Default delete.retention.ms of topics.",
    ),
    Key::new(
        "log.cleaner.max.compaction.lag.ms",
        Kind::Long(at_least(1)),
        "9223372036854775807",
        "Default max.compaction.lag.ms of topics.",
    ),
    Key::new(
        "log.cleaner.min.cleanable.ratio",
        Kind::Share,
        "0.5",
        "Default min.cleanable.dirty.ratio of topics.",
    ),
    Key::new(
        "log.cleaner.min.compaction.lag.ms",
        Kind::Long(at_least(0)),
        "0",
        "Default min.compaction.lag.ms of topics.",
    ),
    Key::new("log.cleanup.policy", POLICY, "delete", "Default cleanup.policy of topics."),
    Key::new(
        "log.flush.interval.messages",
        Kind::Long(at_least(1)),
        "1",
        "Default flush.messages of topics.",
    ),
    Key::unset("log.flush.interval.ms", Kind::Long(at_least(0)), "Default flush.ms of topics."),
    Key::new(
        "log.index.interval.bytes",
        Kind::Int(at_least(0)),
        "4096",
        "Default index.interval.bytes of topics.",
    ),
    Key::new(
        "log.index.size.max.bytes",
        Kind::Int(at_least(4)),
        "10485760",
        "Default segment.index.bytes of topics.",
    ),
    Key::new(
        "log.local.retention.bytes",
        Kind::Long(at_least(-2)),
        "-2",
        "Default local.retention.bytes of topics.",
    ),
    Key::new(
        "log.local.retention.ms",
        Kind::Long(at_least(-2)),
        "-2",
        "Default local.retention.ms of topics.",
    ),
    Key::new(
        "log.message.timestamp.after.max.ms",
        Kind::Long(at_least(0)),
        "3600000",
        "Default message.timestamp.after.max.ms of topics.",
    ),
    Key::new(
        "log.message.timestamp.before.max.ms",
        Kind::Long(at_least(0)),
        "9223372036854775807",
        "Default message.timestamp.before.max.ms of topics.",
    ),
    Key::new(
        "log.message.timestamp.type",
        TIMESTAMP,
        "CreateTime",
        "Default message.timestamp.type of topics.",
    ),
    Key::new("log.preallocate", Kind::Boolean, "false", "Default preallocate of topics."),
    Key::new("log.retention.bytes", Kind::Long(ANY), "-1", "Default retention.bytes of topics."),
    Key::new(
        "log.retention.check.interval.ms",
        Kind::Long(at_least(1)),
        "300000",
        "Interval of the retention check.",
    ),
    Key::new("log.retention.hours", Kind::Int(ANY), "168", "Default retention.ms of topics, in hours."),
    Key::unset("log.retention.minutes", Kind::Int(ANY), "Default retention.ms in minutes; overrides hours."),
    Key::unset("log.retention.ms", Kind::Long(ANY), "Default retention.ms; overrides minutes and hours."),
    Key::new("log.roll.hours", Kind::Int(at_least(1)), "168", "Default segment.ms of topics, in hours."),
    Key::new(
        "log.roll.jitter.hours",
        Kind::Int(at_least(0)),
        "0",
        "Default segment.jitter.ms of topics, in hours.",
    ),
    Key::unset("log.roll.jitter.ms", Kind::Long(at_least(0)), "Overrides the matching config in hours."),
    Key::unset("log.roll.ms", Kind::Long(at_least(1)), "Overrides the matching config in hours."),
    Key::new("log.segment.bytes", Kind::Int(at_least(14)), "1073741824", "Default segment.bytes of topics."),
    Key::new(
        "log.segment.delete.delay.ms",
        Kind::Long(at_least(0)),
        "60000",
        "Default file.delete.delay.ms of topics.",
    ),
    Key::new(
        "loggos.audit",
        Kind::Word(&["auto", "off", "on", "all"]),
        "auto",
        "The audit log: auto is on while ACLs are enforced; all adds allowed requests.",
    )
    .only(Set::AtStart),
    Key::new(
        "loggos.checkpoint.interval.ms",
        Kind::Long(at_least(10)),
        "60000",
        "Checkpoint interval; a half-full journal also triggers one.",
    )
    .only(Set::AtStart),
    Key::new("loggos.expose", EXPOSE, "flushed", "Default loggos.expose of topics."),
    Key::new(
        "loggos.group.offsets.max",
        Kind::Int(at_least(1)),
        "200000",
        "Committed offsets that all groups may have; each broker has its share.",
    ),
    Key::new(
        "loggos.journal",
        Kind::Word(&["direct", "none"]),
        "direct",
        "Whether appends go through the commit journal, or each flush syncs each segment.",
    )
    .only(Set::AtStart),
    Key::new(
        "loggos.journal.bytes",
        Kind::Long(at_least(8 << 20)),
        "268435456",
        "The size of the commit journal.",
    )
    .only(Set::AtStart),
    Key::new(
        "loggos.scrub.bytes.per.second",
        Kind::Long(at_least(0)),
        "4194304",
        "Rate at which flushed data is checked for corruption; 0 disables it.",
    ),
    Key::new(
        "loggos.transaction.ids.max",
        Kind::Int(at_least(1)),
        "200000",
        "Transactional ids above which the longest idle are evicted. At twice as many, new ones are refused.",
    ),
    Key::new(
        "loggos.transaction.ids.min.idle.ms",
        Kind::Long(at_least(1)),
        "3600000",
        "How long a transactional id must be idle before it may be evicted.",
    ),
    Key::new("max.connections", Kind::Int(at_least(1)), "2147483647", "Maximum open connections."),
    Key::new("message.max.bytes", Kind::Int(at_least(0)), "1048588", "Default max.message.bytes of topics."),
    Key::new("min.insync.replicas", Kind::Int(at_least(1)), "1", "Default min.insync.replicas of topics."),
    Key::new("num.partitions", Kind::Int(at_least(1)), "1", "Default number of partitions of a new topic."),
    Key::new(
        "offset.metadata.max.bytes",
        Kind::Int(at_least(0)),
        "4096",
        "Maximum metadata size of a committed offset.",
    ),
    Key::new(
        "offsets.retention.check.interval.ms",
        Kind::Long(at_least(1)),
        "600000",
        "How often expired offsets are looked for.",
    ),
    Key::new(
        "offsets.retention.minutes",
        Kind::Int(at_least(1)),
        "10080",
        "How long offsets outlive their group's last member.",
    ),
    Key::new(
        "producer.id.expiration.ms",
        Kind::Int(at_least(1)),
        "86400000",
        "How long an idle producer's sequence is remembered.",
    ),
    Key::new(
        "quota.window.num",
        Kind::Int(at_least(1)),
        "11",
        "A client may save up its quota of this many windows for a burst.",
    )
    .only(Set::AtStart),
    Key::new("quota.window.size.seconds", Kind::Int(at_least(1)), "1", "The length of a quota window.")
        .only(Set::AtStart),
    Key::new(
        "replica.lag.time.max.ms",
        Kind::Long(at_least(1)),
        "30000",
        "How long a follower may lag and be in sync.",
    ),
    Key::new(
        "request.timeout.ms",
        Kind::Int(ANY),
        "30000",
        "Stored only; each request carries its own timeout.",
    ),
    Key::new("socket.request.max.bytes", Kind::Int(at_least(1)), "104857600", "The largest request."),
    Key::new("super.users", Kind::Text, "", "Principals that ACLs do not apply to, as User:a;User:b.")
        .only(Set::AtStart),
    Key::new(
        "transaction.max.timeout.ms",
        Kind::Int(at_least(1)),
        "900000",
        "The longest transaction.timeout.ms that a producer may ask for.",
    ),
    Key::new(
        "unclean.leader.election.enable",
        Kind::Boolean,
        "false",
        "Default unclean.leader.election.enable of topics.",
    ),
];
