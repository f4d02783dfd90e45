//! Compacted topics: their policies, replicas and readers, and the frameworks that depend on them.

mod connect;
mod erasure;
pub mod jvm;
mod policies;
mod readers;
mod replicas;
mod streams;
pub mod topic;
