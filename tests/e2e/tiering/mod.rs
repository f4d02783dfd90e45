//! Tiered storage: uploads, cold reads, snapshots, restores and forks.

pub mod fixture;
mod forks;
mod reports;
mod restore;
mod transfers;
