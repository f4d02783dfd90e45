//! Tiered storage: uploads, cold reads, snapshots, restores and forks.

pub mod fixture;
mod restore;
mod transfers;
