//! The protocol of KIP-848, in which the coordinator assigns, and moves one partition at a time.

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ConsumerGroupHeartbeatRequest;
use loggos_protocol::kafka::messages::consumer_group_heartbeat_request::TopicPartitions;

use super::member::Member;
use super::session_timeout;
use crate::workload::text;

const VERSION: i16 = 1;
const LEAVING: i32 = -1;

fn heartbeat(member: &Member<'_>, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(&member.group))
        .with_member_id(text(&member.id))
        .with_member_epoch(epoch)
}

/// Sends a heartbeat with all that the member knows, as a client does after a lost response. Has a result if
/// the member is in the group.
pub async fn poll(member: &mut Member<'_>) -> Option<()> {
    member.id = format!("member-{}", member.number);
    let (topic_id, _) = member.world.oracle().partitions_of(member.topic)[0];
    let mut owned = Vec::new();
    if !member.owned().is_empty() {
        owned.push(
            TopicPartitions::default()
                .with_topic_id(topic_id)
                .with_partitions(Vec::from_iter(member.owned())),
        );
    }

    let request = heartbeat(member, member.epoch)
        .with_rebalance_timeout_ms(session_timeout().as_millis() as i32)
        .with_subscribed_topic_names(Some(vec![text(&member.topic.name)]))
        .with_topic_partitions(Some(owned));
    let sent_at = member.world.now();
    let (response, error) = member.call(VERSION, &request, |response| response.error_code).await?;

    match error {
        ErrorCode::NONE => member.confirm(sent_at),
        // A group that has gone back to the classic protocol, or is deleted, is not found.
        ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::GROUP_ID_NOT_FOUND => {
            member.expel();
            return None;
        }
        _ => {
            member.check_retriable(error);
            return None;
        }
    }

    if member.epoch == 0 {
        member.world.reach("group: a KIP-848 member has joined");
    }
    if let Some(assignment) = response.assignment {
        // A consumer sometimes needs a while to finish with a partition that it has to give up.
        if member.world.one_in(3) {
            member.world.pause(0..400).await;
            member.commit().await;
        }
        member.assign(assignment.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect());
    }
    member.epoch = response.member_epoch;
    Some(())
}

pub async fn leave(member: &mut Member<'_>) -> Option<()> {
    let request = heartbeat(member, LEAVING);
    let (_, error) = member.call(VERSION, &request, |response| response.error_code).await?;
    error.ok().ok()
}
