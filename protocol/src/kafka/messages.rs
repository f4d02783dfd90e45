//! Kafka's messages: those of `kafka-protocol`, except where `schema` declares newer versions.

pub use kafka_protocol::messages::*;

pub use super::schema::describe_share_group_offsets_request::{self, DescribeShareGroupOffsetsRequest};
pub use super::schema::describe_share_group_offsets_response::{self, DescribeShareGroupOffsetsResponse};
pub use super::schema::share_acknowledge_request::{self, ShareAcknowledgeRequest};
pub use super::schema::share_acknowledge_response::{self, ShareAcknowledgeResponse};
pub use super::schema::share_fetch_request::{self, ShareFetchRequest};
pub use super::schema::share_fetch_response::{self, ShareFetchResponse};
pub use super::schema::streams_group::{
    self, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
};
pub use super::schema::write_txn_markers_request::{self, WriteTxnMarkersRequest};
pub use super::schema::write_txn_markers_response::{self, WriteTxnMarkersResponse};
