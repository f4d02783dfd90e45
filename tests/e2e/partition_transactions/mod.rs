//! Transactions as partitions see them: Produce, markers, `read_committed`, and the clients and tools that
//! read them.

mod clients_with_peers;
pub mod producer;
mod readers;
mod replicas;
mod requests;
