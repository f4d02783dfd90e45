//! Kafka's messages: those of `kafka-protocol`, except where `schema` declares newer versions.

pub use kafka_protocol::messages::*;

pub use super::schema::write_txn_markers_request::{self, WriteTxnMarkersRequest};
pub use super::schema::write_txn_markers_response::{self, WriteTxnMarkersResponse};
