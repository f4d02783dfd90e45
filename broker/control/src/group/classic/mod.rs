//! The classic protocol, in which one member assigns. Pure.
//!
//! | file | job |
//! |---|---|
//! | `state` | the group: heartbeats, leaving, timeouts |
//! | `rebalance` | JoinGroup and SyncGroup |
//! | `member` | one member |

pub mod member;
mod rebalance;
pub mod state;
