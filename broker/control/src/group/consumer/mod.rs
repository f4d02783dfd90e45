//! The consumer group protocol (KIP-848), in which the broker assigns the partitions. Pure.
//!
//! | file | job |
//! |---|---|
//! | `state` | the group: epochs, target assignment, owners |
//! | `heartbeat` | ConsumerGroupHeartbeat |
//! | `new_members` | members that join at the same time and share one assignment |
//! | `member` | one member and its reconciliation |
//! | `record` | conversion to and from the registry's records |

mod heartbeat;
pub mod member;
mod new_members;
pub(super) mod record;
pub mod state;
