//! Kafka's classic group protocol, in which the group's leader, a client, assigns the partitions. Pure.
//!
//! | file | job |
//! |---|---|
//! | `state` | the group: heartbeats, leaving, timeouts |
//! | `rebalance` | JoinGroup and SyncGroup |
//! | `member` | one member |

pub mod member;
mod rebalance;
pub mod state;
