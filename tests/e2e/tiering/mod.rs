//! Tiered storage: uploads, cold reads, snapshots, restores and forks.

mod cold_reads;
mod configs;
pub mod fixture;
mod forks;
mod replay;
mod reports;
mod restore;
mod retention;
mod snapshots;
#[cfg(feature = "cloud")]
mod stores;
mod transfers;
mod uploads;
