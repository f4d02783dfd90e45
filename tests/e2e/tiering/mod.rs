//! Tiered storage: uploads, cold reads, snapshots, restores and forks.

mod configs;
pub mod fixture;
mod forks;
mod reports;
mod restore;
mod retention;
mod snapshots;
#[cfg(feature = "cloud")]
mod stores;
mod transfers;
mod uploads;
