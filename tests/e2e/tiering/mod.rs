//! Tiered storage: uploads, cold reads, snapshots, restores and forks.

mod backlog;
#[cfg(feature = "librdkafka-tests")]
mod cold_reads;
mod configs;
pub mod fixture;
#[cfg(feature = "librdkafka-tests")]
mod forks;
mod mistakes;
#[cfg(feature = "librdkafka-tests")]
mod replay;
mod reports;
mod restore;
mod retention;
mod snapshots;
#[cfg(feature = "cloud")]
mod stores_with_peers;
mod transfers;
mod undeleted_groups;
mod under_load;
mod uploads;
