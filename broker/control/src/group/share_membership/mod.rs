//! The membership of share groups (KIP-932). Records are delivered to the members by the partition leaders,
//! not by this module.
//!
//! | file | job |
//! |---|---|
//! | `state` | the machine: members, epochs and assignments (pure) |
//! | `assignor` | which members share a partition (pure) |
//! | `nodes` | the share partitions' nodes in the registry |
//! | `requests` | heartbeats, and changes of start offsets |
//! | `former_starts` | logs the start offsets that a reset or a deletion replaces |
//! | `tombstone` | the start offsets of an expired group |

mod assignor;
mod former_starts;
pub(crate) mod nodes;
mod requests;
pub mod state;
mod tombstone;

pub use assignor::{ASSIGNOR, Backlogs};
