//! Commits a group's offset and reads it back, which checks the coordinator's Paxos and ledger from outside.

use std::collections::BTreeSet;

use loggos_protocol::kafka::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use loggos_protocol::kafka::messages::offset_fetch_request::OffsetFetchRequestTopic;
use loggos_protocol::kafka::messages::{OffsetCommitRequest, OffsetFetchRequest};

use super::connection::Connection;
use super::routing::{self, Coordinator};
use super::text;
use crate::plan::TopicPlan;
use crate::world::World;

const NO_OFFSET: i64 = -1;

/// A group with the name of its topic.
struct Group<'a> {
    name: &'a str,
    last_sent: i64,
    acknowledged: i64,
    /// Commits without an acknowledgement, which may take effect at any later time.
    in_doubt: BTreeSet<i64>,
}

pub async fn run(world: &World, topic: &TopicPlan) {
    let mut group =
        Group { name: &topic.name, last_sent: 0, acknowledged: NO_OFFSET, in_doubt: BTreeSet::new() };
    loop {
        world.pause(50..300).await;
        let Some(mut coordinator) = routing::coordinator(world, Coordinator::Group, group.name).await else {
            continue;
        };

        while group.check(&mut coordinator).await.is_some() && group.commit(&mut coordinator).await.is_some()
        {
            world.reach("offset commits");
            world.pause(0..400).await;
        }
    }
}

impl Group<'_> {
    async fn check(&self, coordinator: &mut Connection<'_>) -> Option<()> {
        let topic =
            OffsetFetchRequestTopic::default().with_name(text(self.name)).with_partition_indexes(vec![0]);
        let request =
            OffsetFetchRequest::default().with_group_id(text(self.name)).with_topics(Some(vec![topic]));
        let response = coordinator.call(7, &request).await?;
        let result = response.topics.first()?.partitions.first()?;
        if response.error_code != 0 || result.error_code != 0 {
            return None;
        }

        let offset = result.committed_offset;
        let is_possible = offset == self.acknowledged || self.in_doubt.contains(&offset);
        assert!(
            is_possible,
            "group {} has committed {}, and server-{} says {offset}",
            self.name, self.acknowledged, coordinator.broker
        );
        Some(())
    }

    async fn commit(&mut self, coordinator: &mut Connection<'_>) -> Option<()> {
        self.last_sent += 1;
        self.in_doubt.insert(self.last_sent);

        let partition = OffsetCommitRequestPartition::default().with_committed_offset(self.last_sent);
        let topic =
            OffsetCommitRequestTopic::default().with_name(text(self.name)).with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default().with_group_id(text(self.name)).with_topics(vec![topic]);
        if coordinator.call(8, &request).await?.topics[0].partitions[0].error_code != 0 {
            return None;
        }

        self.in_doubt.remove(&self.last_sent);
        self.acknowledged = self.last_sent;
        Some(())
    }
}
