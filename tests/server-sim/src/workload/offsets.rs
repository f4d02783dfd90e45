//! Commits a group's offset and reads it back, which checks the coordinator's Paxos and ledger from outside.

use std::collections::BTreeSet;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use loggos_protocol::kafka::messages::offset_fetch_request::OffsetFetchRequestTopic;
use loggos_protocol::kafka::messages::{OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest};

use super::connection::Connection;
use super::routing::{self, Coordinator};
use super::session::{Session, Target};
use super::text;
use crate::oracle::NO_OFFSET;
use crate::plan::TopicPlan;
use crate::world::World;

/// A group with the name of its topic.
struct Group<'a> {
    topic: &'a TopicPlan,
    last_sent: i64,
    acknowledged: i64,
    /// Commits without an acknowledgement, which may take effect at any later time.
    unacknowledged: BTreeSet<i64>,
}

pub async fn run(world: &World, topic: &TopicPlan) {
    let mut group = Group { topic, last_sent: 0, acknowledged: NO_OFFSET, unacknowledged: BTreeSet::new() };
    loop {
        world.pause(50..300).await;
        let Some(mut coordinator) = routing::coordinator(world, Coordinator::Group, &topic.name).await else {
            continue;
        };

        while group.check(&mut coordinator).await.is_some() && group.commit(&mut coordinator).await.is_some()
        {
            world.reach("offset commits");
            world.pause(0..400).await;
        }
    }
}

/// Commits offsets with the longest metadata, which add 600 kB to the coordinator's ledger.
pub async fn commit_ballast(world: &World, topic: &TopicPlan) {
    let mut session = Session::new(world, topic.name.clone());
    let mut request = commit_request(&topic.name, topic, 0, 0);
    request.topics[0].partitions[0].committed_metadata = Some(text(&"x".repeat(4_000)));

    for offset in 0..150 {
        request.topics[0].partitions[0].committed_offset = offset;
        let response = session
            .call(Target::Coordinator(Coordinator::Group), 8, &request, |response, _| commit_error(response));
        assert_eq!(response.await.err(), None);
    }
}

/// Commits an offset of a topic's first partition, in the group with the topic's name.
pub async fn commit_first(world: &World, topic: &TopicPlan, offset: i64) {
    let mut session = Session::new(world, topic.name.clone());
    let request = commit_request(&topic.name, topic, 0, offset);
    let response = session
        .call(Target::Coordinator(Coordinator::Group), 8, &request, |response, _| commit_error(response));
    assert_eq!(response.await.err(), None);
}

/// The offset of a topic's first partition, in the group with the topic's name.
pub async fn fetch_first(world: &World, topic: &TopicPlan) -> Option<i64> {
    let mut coordinator = routing::coordinator(world, Coordinator::Group, &topic.name).await?;
    Some(fetch(&mut coordinator, &topic.name, topic, false).await?[0])
}

pub fn commit_error(response: &OffsetCommitResponse) -> ErrorCode {
    ErrorCode::new(response.topics[0].partitions[0].error_code)
}

/// A group's offset for each of a topic's partitions.
pub async fn fetch(
    coordinator: &mut Connection<'_>,
    group: &str,
    topic: &TopicPlan,
    requires_stable: bool,
) -> Option<Vec<i64>> {
    let partitions = OffsetFetchRequestTopic::default()
        .with_name(text(&topic.name))
        .with_partition_indexes((0..topic.partitions).collect());
    let request = OffsetFetchRequest::default()
        .with_group_id(text(group))
        .with_topics(Some(vec![partitions]))
        .with_require_stable(requires_stable);
    let mut response = coordinator.call(7, &request).await?;

    let mut results = response.topics.pop()?.partitions;
    if response.error_code != 0 || results.iter().any(|result| result.error_code != 0) {
        return None;
    }
    results.sort_by_key(|result| result.partition_index);
    Some(results.iter().map(|result| result.committed_offset).collect())
}

pub fn commit_request(group: &str, topic: &TopicPlan, partition: i32, offset: i64) -> OffsetCommitRequest {
    let partition =
        OffsetCommitRequestPartition::default().with_partition_index(partition).with_committed_offset(offset);
    let topic =
        OffsetCommitRequestTopic::default().with_name(text(&topic.name)).with_partitions(vec![partition]);
    OffsetCommitRequest::default().with_group_id(text(group)).with_topics(vec![topic])
}

impl Group<'_> {
    async fn check(&self, coordinator: &mut Connection<'_>) -> Option<()> {
        let offset = fetch(coordinator, &self.topic.name, self.topic, false).await?[0];
        let is_possible = offset == self.acknowledged || self.unacknowledged.contains(&offset);
        assert!(
            is_possible,
            "group {} has committed {}, and server-{} says {offset}",
            self.topic.name, self.acknowledged, coordinator.broker
        );
        Some(())
    }

    async fn commit(&mut self, coordinator: &mut Connection<'_>) -> Option<()> {
        self.last_sent += 1;
        self.unacknowledged.insert(self.last_sent);

        let request = commit_request(&self.topic.name, self.topic, 0, self.last_sent);
        if coordinator.call(8, &request).await?.topics[0].partitions[0].error_code != 0 {
            return None;
        }

        self.unacknowledged.remove(&self.last_sent);
        self.acknowledged = self.last_sent;
        Some(())
    }
}
