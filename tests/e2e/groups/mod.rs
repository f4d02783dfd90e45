//! Consumer groups, run by brokers or by their members.

mod agreed_configs;
#[cfg(feature = "librdkafka-tests")]
mod broker_run;
pub mod error_codes;
mod large;
mod many;
#[cfg(feature = "librdkafka-tests")]
mod member_run;
mod pause;
#[cfg(feature = "librdkafka-tests")]
mod pause_judge;
mod paused_broker;
mod pipelined_commits;
#[cfg(feature = "librdkafka-tests")]
mod rewind;
#[cfg(feature = "librdkafka-tests")]
mod rewind_with_peers;
mod rust_consumer;
mod streams_groups;
mod takeover;
#[cfg(feature = "librdkafka-tests")]
mod third_party_clients_with_peers;
#[cfg(feature = "librdkafka-tests")]
mod uncommitted;
mod upgrade;
