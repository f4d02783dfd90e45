//! Transactions as partitions see them: Produce, markers, `read_committed`, and the clients and tools that
//! read them.

mod clients;
pub mod producer;
mod readers;
mod replicas;
mod requests;
