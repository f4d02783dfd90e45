//! The console, its API and the group metrics.

mod access;
mod cluster;
mod fixture;
mod interop;
mod records;
mod stuck_groups;
