//! Tiered storage below the broker (decision 0049). The store holds only immutable objects, and the
//! registry holds one pointer per partition.
//!
//! | file | job |
//! |---|---|
//! | `store` | the object stores |
//! | `name` | the names of parts (pure) |
//! | `part` | a range of a partition's batches as an object (pure) |
//! | `part_buffer` | the memory in which a part is built |
//! | `manifest` | the tree that lists a partition's parts (pure) |
//! | `head` | the pointer to a manifest (pure) |
//! | `heads` | reads and commits heads in the registry |
//! | `history` | reads manifests and parts from a store |
//! | `loss` | which offsets the store has lost |
//! | `retention` | which parts have expired |
//! | `pack` | the records after the heads, for snapshots |
//! | `snapshot` | the registry's nodes with all heads and tails, as an object |
//! | `catalog` | what the registry knows of snapshots |
//! | `ownership` | whose a bucket is |
//! | `liveness` | whether its owner still runs |
//! | `coverage` | which topics a backup should have (pure) |
//! | `choice` | which snapshot a restore takes |
//! | `decisions` | how the tails of a snapshot end, for a restore (pure) |
//! | `tails` | turns those tails into parts |
//! | `walk` | reads the registry for snapshots and garbage collection |
//! | `round` | makes a snapshot of that and the brokers' reports; which snapshots are kept (pure) |
//! | `pins` | what was deleted between two snapshots, and which ones are pinned for it (pure) |
//! | `unsaved` | the topics that were deleted without a snapshot |
//! | `deleters` | who has deleted each topic |
//! | `vanished` | which heads were removed from the registry since the last snapshot (pure) |
//! | `collect` | garbage collection |
//!
//! Calls to a store block; only those to the registry are `async`.

pub mod catalog;
pub mod choice;
pub mod collect;
pub mod coverage;
pub mod decisions;
pub mod deleters;
mod error;
mod head;
pub mod heads;
mod history;
pub mod liveness;
pub mod loss;
mod manifest;
mod name;
#[cfg(test)]
mod operator_sim;
pub mod ownership;
pub mod pack;
pub mod part;
mod part_buffer;
pub mod pins;
pub mod retention;
pub mod round;
pub mod snapshot;
pub mod store;
pub mod tails;
pub mod unsaved;
pub mod vanished;
pub mod walk;

pub use error::TierError;
pub use head::{Gaps, Head};
pub use history::History;
pub use manifest::{Entry, Location, Page};
pub use name::{PARTS, PartName, Stamp};
pub use part_buffer::{LARGE_PART_BYTES, PartBuffer};

// Unit tests are a second build of this crate, whose `Store` is not the trait that `loggos-store-sim`
// implements. So they compile that crate's source as a module.
#[cfg(test)]
extern crate self as loggos_tier;
#[cfg(test)]
#[path = "../../../tests/store-sim/src/lib.rs"]
pub mod store_sim;
