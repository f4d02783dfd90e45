//! The groups that this broker runs.
//!
//! | file | job |
//! |---|---|
//! | `runner` | rendezvous hashing of groups over the live brokers |
//! | `table` | claims groups, steps their machines, persists and replies |
//! | `liveness` | whether this broker may still speak for its groups |
//! | `facts` | what the console is told about them |
//! | `upkeep` | timers, take-overs, expiry |

mod facts;
mod liveness;
pub mod runner;
pub mod table;
mod upkeep;
