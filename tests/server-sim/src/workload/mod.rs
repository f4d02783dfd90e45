//! Kafka clients, which send frames over the simulated network and show each response to the oracle.

pub mod admin;
pub mod backfill;
mod batches;
pub mod checks;
mod connection;
pub mod consumer;
mod cursor;
pub mod dead_letters;
mod divergence;
pub mod forks;
pub mod groups;
pub mod key_order;
pub mod load;
pub mod log_dirs;
pub mod offsets;
pub mod operator;
pub mod placement;
pub mod producer;
pub mod queue;
pub mod routing;
mod session;
pub mod steady;
pub mod stopped_jobs;
pub mod transactions;
pub mod wide_producer;
pub mod zookeeper;

use loggos_protocol::kafka::StrBytes;

/// A name or a string in a request.
fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}
