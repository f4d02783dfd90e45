//! The delivery state of share groups: locks, retries, dead letters and their stored form. Pure.
//!
//! A partition's leader keeps a [`SharePartition`] for each group. Only unfinished records take space, so a
//! slow record holds up no other (decision 0052).
//!
//! | module | responsibility |
//! |---|---|
//! | `partition` | the state machine: acquire, release, expire, dead-letter, redrive; in `order`, the order by key |
//! | `acknowledgement` | what members send, and its validation |
//! | `policy` | a group's limits, the back-off, and the size of one fetch |
//! | `runs` | the unfinished records, indexed by what they wait for |
//! | `keys` | which record of each key is next, in a group that keeps the keys' order |
//! | `stored` | the form in the registry |
//! | `restored` | what a snapshot's states become in a restore or an undelete |
//! | `tally` | what has become of how many records |
//! | `writer` | which bytes to write, and the outcome of a write without a response |

mod acknowledgement;
mod keys;
mod partition;
mod policy;
mod restored;
mod runs;
mod stored;
mod tally;
mod writer;

use loggos_protocol::ids::Offset;

pub use acknowledgement::{AcknowledgeError, AcknowledgeType, Acknowledgements};
pub use keys::KeyHash;
pub use partition::{
    Acquired, CloseCounts, KeyedBatch, Letters, LogBatch, Offer, OpenRecord, OrderStatus, SessionEnd,
    SharePartition, Status,
};
pub use policy::{AT_ONCE, Now, Policy, Portion, Suspect, Turn, Uptime, WAITING_MAX};
pub use restored::{NewerState, RestoredShares};
pub use stored::{Cause, Next, OpenRun, PendingLetters, Stored, StoredError};
pub use tally::{Fate, Tally};
pub use writer::{BaseChange, NodeStat, Outcome, Write};

/// A member's id.
pub type MemberId = std::sync::Arc<str>;
/// A half-open range of offsets.
pub type Offsets = std::ops::Range<Offset>;

/// An offset that no log reaches.
pub const OFFSET_MAX: Offset = Offset::new(i64::MAX);

/// The number of offsets in a range.
pub fn len(offsets: &Offsets) -> i64 {
    offsets.end.raw().saturating_sub(offsets.start.raw()).max(0)
}
