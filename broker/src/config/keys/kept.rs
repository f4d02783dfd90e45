//! Broker configs that are accepted without effect, because tools, charts and old `server.properties` set
//! them: each sizes a part of Kafka that Loggos doesn't have. Configs that are unsafe to ignore (access
//! control, encryption) are refused. Called by `keys`.

use super::Key;
use crate::config::value::{ANY, Kind, at_least};

const THREADS: &str = "Stored only; there are no such thread pools.";
const COMPACTION: &str = "Stored only; the cleaner has one thread and sizes its own buffers.";
const OFFSETS: &str = "Stored only; committed offsets are in the registry, not in a topic.";
const TRANSACTIONS: &str =
    "Stored only; transactions are in the registry, always verified, and aborted on time.";
const SHARES: &str = "Stored only until share groups exist.";
const BUFFERS: &str = "Stored only; memory is allocated on demand.";
const COPYING: &str = "Stored only; followers use built-in limits.";
const CHECKPOINTS: &str = "Stored only; the commit journal takes the place of such checkpoints.";
const MOVES: &str = "Stored only; there is one log directory.";
const STOP: &str = "Stored only; a stop always transfers leadership.";
const PURGATORY: &str = "Stored only; there is no purgatory to purge.";
const VERSIONS: &str = "Stored only; there is one format, and ApiVersions says what is served.";

const fn kept(name: &'static str, kind: Kind, why: &'static str) -> Key {
    Key::unset(name, kind, why)
}

/// Configs that are only stored and reported.
pub const KEPT_KEYS: &[Key] = &[
    kept("background.threads", Kind::Int(at_least(1)), THREADS),
    kept("controlled.shutdown.enable", Kind::Boolean, STOP),
    kept("delete.records.purgatory.purge.interval.requests", Kind::Int(ANY), PURGATORY),
    kept("fetch.purgatory.purge.interval.requests", Kind::Int(ANY), PURGATORY),
    kept("group.coordinator.background.threads", Kind::Int(at_least(1)), THREADS),
    kept("group.coordinator.threads", Kind::Int(at_least(1)), THREADS),
    kept("inter.broker.protocol.version", Kind::Text, VERSIONS),
    kept("log.cleaner.io.buffer.load.factor", Kind::Double, COMPACTION),
    kept("log.cleaner.io.buffer.size", Kind::Int(at_least(0)), COMPACTION),
    kept("log.cleaner.threads", Kind::Int(at_least(0)), COMPACTION),
    kept("log.flush.offset.checkpoint.interval.ms", Kind::Int(at_least(0)), CHECKPOINTS),
    kept("log.flush.scheduler.interval.ms", Kind::Long(ANY), CHECKPOINTS),
    kept("log.flush.start.offset.checkpoint.interval.ms", Kind::Int(at_least(0)), CHECKPOINTS),
    kept("log.message.downconversion.enable", Kind::Boolean, VERSIONS),
    kept("log.message.format.version", Kind::Text, VERSIONS),
    kept("max.incremental.fetch.session.cache.slots", Kind::Int(at_least(0)), BUFFERS),
    kept("num.io.threads", Kind::Int(at_least(1)), THREADS),
    kept("num.network.threads", Kind::Int(at_least(1)), THREADS),
    kept("num.recovery.threads.per.data.dir", Kind::Int(at_least(1)), THREADS),
    kept("num.replica.alter.log.dirs.threads", Kind::Int(ANY), THREADS),
    kept("num.replica.fetchers", Kind::Int(at_least(1)), THREADS),
    kept("offsets.commit.timeout.ms", Kind::Int(at_least(1)), OFFSETS),
    kept("offsets.load.buffer.size", Kind::Int(at_least(1)), OFFSETS),
    kept("offsets.topic.compression.codec", Kind::Int(ANY), OFFSETS),
    kept("offsets.topic.num.partitions", Kind::Int(at_least(1)), OFFSETS),
    kept("offsets.topic.replication.factor", Kind::Int(at_least(1)), OFFSETS),
    kept("offsets.topic.segment.bytes", Kind::Int(at_least(1)), OFFSETS),
    kept("producer.purgatory.purge.interval.requests", Kind::Int(ANY), PURGATORY),
    kept("queued.max.requests", Kind::Int(at_least(1)), BUFFERS),
    kept("replica.alter.log.dirs.io.max.bytes.per.second", Kind::Long(at_least(0)), MOVES),
    kept("replica.fetch.backoff.ms", Kind::Int(at_least(0)), COPYING),
    kept("replica.fetch.max.bytes", Kind::Int(at_least(0)), COPYING),
    kept("replica.fetch.min.bytes", Kind::Int(ANY), COPYING),
    kept("replica.fetch.response.max.bytes", Kind::Int(at_least(0)), COPYING),
    kept("replica.fetch.wait.max.ms", Kind::Int(ANY), COPYING),
    kept("replica.high.watermark.checkpoint.interval.ms", Kind::Long(ANY), CHECKPOINTS),
    kept("replica.socket.receive.buffer.bytes", Kind::Int(ANY), BUFFERS),
    kept("replica.socket.timeout.ms", Kind::Int(ANY), COPYING),
    kept("share.coordinator.state.topic.min.isr", Kind::Int(at_least(1)), SHARES),
    kept("share.coordinator.state.topic.num.partitions", Kind::Int(at_least(1)), SHARES),
    kept("share.coordinator.state.topic.replication.factor", Kind::Int(at_least(1)), SHARES),
    kept("share.coordinator.state.topic.segment.bytes", Kind::Int(at_least(1)), SHARES),
    kept("socket.listen.backlog.size", Kind::Int(at_least(1)), BUFFERS),
    kept("socket.receive.buffer.bytes", Kind::Int(ANY), BUFFERS),
    kept("socket.send.buffer.bytes", Kind::Int(ANY), BUFFERS),
    kept("transaction.abort.timed.out.transaction.cleanup.interval.ms", Kind::Int(at_least(1)), TRANSACTIONS),
    kept("transaction.partition.verification.enable", Kind::Boolean, TRANSACTIONS),
    kept("transaction.remove.expired.transaction.cleanup.interval.ms", Kind::Int(at_least(1)), TRANSACTIONS),
    kept("transaction.state.log.load.buffer.size", Kind::Int(at_least(1)), TRANSACTIONS),
    kept("transaction.state.log.min.isr", Kind::Int(at_least(1)), TRANSACTIONS),
    kept("transaction.state.log.num.partitions", Kind::Int(at_least(1)), TRANSACTIONS),
    kept("transaction.state.log.replication.factor", Kind::Int(at_least(1)), TRANSACTIONS),
    kept("transaction.state.log.segment.bytes", Kind::Int(at_least(1)), TRANSACTIONS),
    kept(
        "transactional.id.expiration.ms",
        Kind::Int(at_least(1)),
        "Stored only; see loggos.transaction.ids.max.",
    ),
];
