//! A streams group's heartbeat and its reply, as the group's events and actions carry them.

use std::sync::Arc;

use loggos_protocol::ids::{MemberId, Timestamp};
use loggos_protocol::kafka::messages::streams_group_heartbeat_request::TopicInfo;
use loggos_protocol::kafka::messages::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};

use super::topology::Topology;

/// A StreamsGroupHeartbeat request that has passed validation.
#[derive(Clone, Debug)]
pub struct StreamsHeartbeat {
    pub(crate) member: MemberId,
    pub(crate) request: StreamsGroupHeartbeatRequest,
    /// The application's topology, which is present exactly if the member joins.
    pub(crate) topology: Option<Arc<Topology>>,
    /// The `client.id` and the host.
    pub(super) client: (String, String),
    pub(super) at: Timestamp,
}

#[derive(Clone, Debug, PartialEq)]
pub struct StreamsReply {
    pub response: Box<StreamsGroupHeartbeatResponse>,
    /// The internal topics that the caller should create, with the member's permissions.
    pub missing_topics: Vec<TopicInfo>,
}
