//! The groups that this broker coordinates.
//!
//! | file | job |
//! |---|---|
//! | `routing` | rendezvous hashing of groups over the live brokers |
//! | `group_coordinator` | claims groups, steps their machines and replies |
//! | `slot` | a group's lock, which drops the group after a panic |
//! | `persistence` | writes their changes to the registry |
//! | `offset_requests` | commit, fetch, deletion and expiry of their offsets |
//! | `pending_offsets` | the offsets of transactions that have not ended |
//! | `pauses` | the status of a pause, and the commits and resets that it admits |
//! | `added_partitions` | offset 0 for the partitions that are created during a pause |
//! | `pause_retention` | keeps offsets from expiring during a pause, and after it |
//! | `undelete_retention` | keeps a group whose offsets an undelete may return |
//! | `liveness` | whether this broker may still act as their coordinator |
//! | `stats` | what the console shows about them |
//! | `maintenance` | takeovers, changes of topics, expiry |
//! | `share_groups` | selects share groups |
//! | `timer` | sessions and rebalance timeouts; unloads groups without members |
//! | `empty_groups` | summaries of the unloaded groups, and the order in which empty ones expire |
//! | `capacity`, `admission` | the limits of offsets and share partitions; who may add more (pure) |
//! | `listing` | lists and describes groups without loading them |

mod added_partitions;
mod admission;
mod capacity;
mod empty_groups;
pub mod group_coordinator;
pub mod listing;
mod liveness;
mod maintenance;
mod offset_requests;
mod pause_retention;
mod pauses;
pub(super) mod pending_offsets;
mod persistence;
pub mod routing;
mod share_groups;
mod slot;
mod stats;
mod timer;
mod undelete_retention;
