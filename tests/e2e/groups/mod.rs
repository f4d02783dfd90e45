//! Consumer groups, run by brokers or by their members.

mod broker_run;
mod error_codes;
mod member_run;
mod paused_broker;
mod pipelined_commits;
mod rust_consumer;
mod streams_groups;
mod takeover;
mod third_party_clients;
