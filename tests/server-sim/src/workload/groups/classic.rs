//! The classic protocol, with eager rebalances: a member gives up all of its partitions before it joins.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::consumer_protocol::{self, Partitions};
use loggos_protocol::kafka::messages::join_group_request::JoinGroupRequestProtocol;
use loggos_protocol::kafka::messages::leave_group_request::MemberIdentity;
use loggos_protocol::kafka::messages::sync_group_request::SyncGroupRequestAssignment;
use loggos_protocol::kafka::messages::{
    ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    SyncGroupRequest,
};
use loggos_protocol::kafka::{Encodable, ErrorCode};

use super::member::Member;
use super::session_timeout;
use crate::workload::text;

const PROTOCOL_TYPE: &str = "consumer";
const ASSIGNOR: &str = "roundrobin";

/// Sends a heartbeat, or joins. Has a result if the member is in the group's current generation.
pub async fn poll(member: &mut Member<'_>) -> Option<()> {
    if member.epoch > 0 && heartbeat(member).await? == ErrorCode::NONE {
        return Some(());
    }

    member.assign(BTreeSet::new());
    member.epoch = 0;
    let joined = join(member).await?;
    sync(member, &joined).await
}

/// Returns `NONE`, or an error after which the member must join again.
async fn heartbeat(member: &mut Member<'_>) -> Option<ErrorCode> {
    let request = HeartbeatRequest::default()
        .with_group_id(text(&member.group))
        .with_member_id(text(&member.id))
        .with_generation_id(member.epoch);
    let sent_at = member.world.now();
    let (_, error) = member.call(4, &request, |response| response.error_code).await?;

    match error {
        ErrorCode::NONE => member.confirm(sent_at),
        // A consumer commits before it gives up its partitions.
        ErrorCode::REBALANCE_IN_PROGRESS => _ = member.commit().await,
        _ => handle_error(member, error)?,
    }
    Some(error)
}

/// Has a result if the member must join again, and none if it may repeat its request.
fn handle_error(member: &mut Member<'_>, error: ErrorCode) -> Option<()> {
    match error {
        ErrorCode::REBALANCE_IN_PROGRESS => {}
        ErrorCode::ILLEGAL_GENERATION => member.expel(),
        ErrorCode::UNKNOWN_MEMBER_ID => {
            member.expel();
            member.id.clear();
        }
        _ => {
            member.check_retriable(error);
            return None;
        }
    }
    Some(())
}

fn subscription(topic: &str) -> Bytes {
    const VERSION: i16 = 1;
    let mut bytes = BytesMut::new();
    bytes.put_i16(VERSION);
    ConsumerProtocolSubscription::default()
        .with_topics(vec![text(topic)])
        .encode(&mut bytes, VERSION)
        .unwrap();
    bytes.freeze()
}

async fn join(member: &mut Member<'_>) -> Option<JoinGroupResponse> {
    let assignor = JoinGroupRequestProtocol::default()
        .with_name(text(ASSIGNOR))
        .with_metadata(subscription(&member.topic.name));
    let mut request = JoinGroupRequest::default()
        .with_group_id(text(&member.group))
        .with_session_timeout_ms(session_timeout().as_millis() as i32)
        .with_rebalance_timeout_ms(session_timeout().as_millis() as i32)
        .with_protocol_type(text(PROTOCOL_TYPE))
        .with_protocols(vec![assignor]);

    loop {
        request.member_id = text(&member.id);
        let (response, error) = member.call(9, &request, |response| response.error_code).await?;
        match error {
            ErrorCode::NONE => return Some(response),
            ErrorCode::MEMBER_ID_REQUIRED => member.id = response.member_id.to_string(),
            _ => {
                handle_error(member, error);
                return None;
            }
        }
    }
}

/// The leader's assignment. It turns with each generation, so that partitions change their owners often.
fn assignments(member: &Member<'_>, joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
    let count = joined.members.len() as i32;
    let assign = |(index, other): (i32, _)| {
        let is_own = |partition: &i32| (partition + joined.generation_id) % count == index;
        let own = (0..member.topic.partitions).filter(is_own).map(PartitionId::new).collect();
        let partitions = Partitions::from([(TopicName::new(member.topic.name.as_str()), own)]);

        SyncGroupRequestAssignment::default()
            .with_member_id(other)
            .with_assignment(consumer_protocol::write_assignment(&partitions))
    };
    (0..).zip(joined.members.iter().map(|other| other.member_id.clone())).map(assign).collect()
}

async fn sync(member: &mut Member<'_>, joined: &JoinGroupResponse) -> Option<()> {
    let request = SyncGroupRequest::default()
        .with_group_id(text(&member.group))
        .with_member_id(text(&member.id))
        .with_generation_id(joined.generation_id)
        .with_protocol_type(Some(text(PROTOCOL_TYPE)))
        .with_protocol_name(Some(text(ASSIGNOR)))
        .with_assignments(assignments(member, joined));
    let (response, error) = member.call(5, &request, |response| response.error_code).await?;
    if !error.is_none() {
        handle_error(member, error);
        return None;
    }

    let assigned = consumer_protocol::assignment(&response.assignment).unwrap_or_default();
    member.epoch = joined.generation_id;
    member.assign(assigned.values().flatten().map(|partition| partition.raw()).collect());
    member.world.reach("group: a classic member has joined");
    Some(())
}

pub async fn leave(member: &mut Member<'_>) -> Option<()> {
    let request = LeaveGroupRequest::default()
        .with_group_id(text(&member.group))
        .with_members(vec![MemberIdentity::default().with_member_id(text(&member.id))]);
    let (response, error) = member.call(5, &request, |response| response.error_code).await?;

    (error.is_none() && response.members.iter().all(|left| left.error_code == 0)).then_some(())
}
