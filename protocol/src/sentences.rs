//! Sentences that a broker writes and a tool recognises.
//!
//! Released brokers write these words, and tools meet brokers of any version. So never reword one.

/// The [reason](crate::facts::Departure::reason) for removing a member whose heartbeats have stopped.
pub const SESSION_TIMEOUT_EXPIRED: &str = "session timeout has expired";

/// The [reason](crate::facts::Departure::reason) for removing a member that has held up a rebalance.
pub const REBALANCE_TIMEOUT_EXPIRED: &str = "rebalance timeout has expired";

/// The message of the log line with offsets that a group has lost. `loggos group reset-offsets --from-file`
/// reads such lines.
pub const FORMER_OFFSETS: &str = "former offsets of a group";

/// The log target of the [`FORMER_OFFSETS`], which a filter of the level `warn` passes too.
pub const FORMER_OFFSETS_TARGET: &str = "loggos_control::group::offsets::former";

/// Begins the [problem](crate::tiering::StoreFacts::snapshot_problems) that garbage collection is held up.
/// A colon and the cause follow.
pub const GARBAGE_IS_LEFT: &str = "garbage is left";

/// Begins the problem that a listing of the store lacked objects. A colon and their number follow.
pub const OBJECTS_ARE_MISSING: &str = "objects are missing";

/// Begins the problem that the store keeps a topic which the registry lacks. A colon and its id follow.
pub const VANISHED_TOPIC_IS_KEPT: &str = "a vanished topic is kept";

/// Begins the error of a write to a directory store that has no space left.
pub const STORE_IS_FULL: &str = "the object store is full";

/// How a coordination server begins the reason for which it waits, in its log and in `/readyz`. `loggos
/// doctor` recognises it.
pub const NO_MEMBER_YET: &str = "this server is no member of a coordinator yet and keeps trying";
