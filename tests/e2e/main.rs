//! The binary as a user runs it, with real clients on the other side of the wire. Everything listens on free
//! loopback ports, lives in a temporary directory, and ends with its test.
#![cfg_attr(not(feature = "librdkafka-tests"), expect(dead_code, reason = "fixtures serve those tests too"))]

mod authentication;
mod authorization;
mod broker;
mod chaos;
mod clients;
mod compaction;
mod console;
mod ensemble;
mod groups;
mod http_records;
mod moving;
mod partition_transactions;
mod queues;
mod replication;
mod schemas;
mod secured_clients;
mod shipping;
mod support;
mod tiering;
mod tools;
mod transactions;
