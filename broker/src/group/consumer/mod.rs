//! The consumer protocol (KIP-848), in which the broker assigns. Pure.
//!
//! | file | job |
//! |---|---|
//! | `state` | the group: epochs, target assignment, owners |
//! | `heartbeat` | ConsumerGroupHeartbeat |
//! | `newcomers` | members that join at the same time and are answered together |
//! | `member` | one member and its reconciliation |
//! | `record` | conversion to and from the registry's values |

mod heartbeat;
pub mod member;
mod newcomers;
pub(super) mod record;
pub mod state;
