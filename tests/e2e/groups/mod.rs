//! Consumer groups, run by brokers or by their members.

#[cfg(feature = "librdkafka-tests")]
mod broker_run;
pub mod error_codes;
mod large;
mod many;
#[cfg(feature = "librdkafka-tests")]
mod member_run;
mod paused_broker;
mod pipelined_commits;
mod rust_consumer;
mod streams_groups;
mod takeover;
#[cfg(feature = "librdkafka-tests")]
mod third_party_clients_with_peers;
mod upgrade;
