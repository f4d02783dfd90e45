//! Schemas: the schema registry, decoding, and validation by the broker.

mod api;
mod clients_with_peers;
pub mod cluster;
mod commands;
mod consume_and_produce;
mod contracts;
mod load;
mod moving;
mod racing;
mod rights;
mod seams;
mod secured;
mod storage;
#[cfg(feature = "librdkafka-tests")]
mod validation;
