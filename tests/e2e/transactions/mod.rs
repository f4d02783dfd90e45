//! The transaction coordinator: its responses, offsets in transactions, failover, and the tools.

mod error_codes;
mod failover;
pub mod java;
mod offsets;
pub mod raw;
mod rust_client;
mod tools;
pub mod versions;
