//! The console, its API and the group metrics.

#[cfg(feature = "librdkafka-tests")]
mod access;
#[cfg(feature = "librdkafka-tests")]
mod cluster;
pub mod fixture;
mod forgery;
#[cfg(feature = "librdkafka-tests")]
mod healthy_groups;
#[cfg(feature = "librdkafka-tests")]
mod interop;
#[cfg(feature = "librdkafka-tests")]
mod previews;
mod read_only;
#[cfg(feature = "librdkafka-tests")]
mod records;
#[cfg(feature = "librdkafka-tests")]
mod schemas;
mod sending;
mod settings;
#[cfg(feature = "librdkafka-tests")]
mod stuck_groups;
#[cfg(feature = "librdkafka-tests")]
mod traffic;
