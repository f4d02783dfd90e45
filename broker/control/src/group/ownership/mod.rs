//! The groups that this broker coordinates.
//!
//! | file | job |
//! |---|---|
//! | `routing` | rendezvous hashing of groups over the live brokers |
//! | `table` | claims groups, steps their machines, persists and replies |
//! | `liveness` | whether this broker may still act as their coordinator |
//! | `facts` | what the console shows about them |
//! | `maintenance` | timers, takeovers, expiry |

mod facts;
mod liveness;
mod maintenance;
pub mod routing;
pub mod table;
