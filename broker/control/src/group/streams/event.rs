//! The StreamsGroupHeartbeat request and its reply, as a group's state machine receives and returns them.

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
    /// The application's topology. It is `Some` if and only if this heartbeat joins the group.
    pub(crate) topology: Option<Arc<Topology>>,
    /// The `client.id` and the host.
    pub(super) client: (String, String),
    pub(super) at: Timestamp,
}

#[derive(Clone, Debug, PartialEq)]
pub struct StreamsReply {
    pub response: Box<StreamsGroupHeartbeatResponse>,
    /// The topology's internal topics that don't exist yet. The request handler should create them, if the
    /// member is authorized to.
    pub missing_topics: Vec<TopicInfo>,
}
