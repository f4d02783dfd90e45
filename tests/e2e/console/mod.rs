//! The console, its API and the group metrics.

mod access;
mod cluster;
mod fixture;
mod healthy_groups;
mod interop;
mod previews;
mod records;
mod schemas;
mod stuck_groups;
