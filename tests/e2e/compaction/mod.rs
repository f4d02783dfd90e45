//! Compacted topics: their policies, replicas and readers, and the frameworks that depend on them.

mod connect;
mod erasure;
pub mod jvm;
#[cfg(feature = "librdkafka-tests")]
mod policies;
#[cfg(feature = "librdkafka-tests")]
mod readers;
mod replicas;
mod streams;
pub mod topic;
