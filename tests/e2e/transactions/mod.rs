//! The transaction coordinator: its responses, offsets in transactions, failover, and the tools.

mod error_codes;
mod failover;
pub mod java_with_peers;
mod offsets;
pub mod raw;
mod rust_client;
mod tools;
pub mod versions;
