//! Kafka's wire: messages, versions, error codes. The only place that names the crate `kafka_protocol`.
//!
//! | file | job |
//! |---|---|
//! | `api` | the table API key → versions, and which of them are flexible |
//! | `codec` | frames to requests and back: headers and bodies |
//! | [`consumer_protocol`] | subscriptions and assignments inside JoinGroup and SyncGroup |
//! | `private_tag` | the table of our own tagged fields |
//! | [`commit_topic_id`] | a topic's id inside OffsetCommit and TxnOffsetCommit |
//! | [`compaction`] | a replica's compaction status inside DescribeLogDirs |
//! | [`disk_health`] | a disk's health inside DescribeLogDirs |
//! | [`corruption`] | repairs inside Fetch, and missing offsets inside DescribeLogDirs |
//! | `group_names` | the types and the states of groups |
//! | [`group_pause`] | a pause's status inside DescribeGroups, and the mark of a reset inside OffsetCommit |
//! | [`log_end`] | where a replica's log ends, inside DescribeLogDirs |
//! | [`strays`] | records that are set aside, inside DescribeLogDirs and AlterReplicaLogDirs |
//! | [`produce`] | a Produce request from batches |
//! | `produce_in_place`, `commit_in_place`, `cursor` | the broker's side of Produce and OffsetCommit, without message structs |
//! | [`redrive`] | reopening a share group's records inside ShareAcknowledge |
//! | `older` | translates the versions that Kafka 4 has dropped |
//! | `unsupported_version` | the response to ApiVersions in an unsupported version |
//! | `guard` | rejects false lengths before memory is reserved for them |
//! | [`fetch_response`] | a fetch response around file slices |
//! | `error_code` | every code, its name, whether a retry can help |
//!
//! A request's path: `frame` → [`decode_request`] → [`Request::body`] for the type that the key names →
//! [`encode_response`]. Messages are [`messages`]' structs, one module per message.

pub mod api;
mod codec;
pub mod commit_in_place;
pub mod commit_topic_id;
pub mod compaction;
pub mod consumer_protocol;
pub mod corruption;
mod cursor;
pub mod disk_health;
pub mod error_code;
pub mod fetch_response;
pub mod given_offsets;
pub mod group_names;
pub mod group_pause;
mod guard;
pub mod log_end;
pub mod older;
mod private_tag;
pub mod produce;
pub mod produce_in_place;
pub mod redrive;
pub mod strays;
mod unsupported_version;

pub use api::{Api, ApiKey, VersionRange};
pub use codec::{
    KafkaRequest, Request, RequestHeader, correlation_id, decode_body, decode_request, decode_response,
    encode_body, encode_request, encode_response, recycle_response,
};
pub use error_code::ErrorCode;
pub use private_tag::PrivateTag;

pub use kafka_protocol::messages;
pub use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, StrBytes};
pub use unsupported_version::refuse;

/// The resource type of a group in the requests that describe, list and alter configs.
pub const GROUP_RESOURCE: i8 = 32;

/// The internal topic that shows the groups' committed offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
