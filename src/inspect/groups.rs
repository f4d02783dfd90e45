//! Collects consumer groups with their lag. The number of requests depends on the brokers, not on the groups.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use loggos_client::ClientError;
use loggos_client::group_admin::{self, GroupDescription};
use loggos_protocol::facts::{Commit, Query};
use loggos_protocol::ids::{BrokerId, GroupId, Offset, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::offset_fetch_request::OffsetFetchRequestGroup;
use loggos_protocol::kafka::messages::{
    self, ConsumerGroupDescribeRequest, DescribeGroupsRequest, FindCoordinatorRequest, ListGroupsRequest,
    OffsetFetchRequest,
};

use super::inspector::{EARLIEST, Inspector, LATEST, wire_text};
use super::model::group::Group;
use super::model::{health, stuck};

/// Groups whose commits are remembered for the next inspection.
const SEEN_GROUPS_MAX: usize = 20_000;

/// Which groups to collect.
#[derive(Clone, Copy)]
pub enum Scope<'a> {
    /// All.
    All,
    /// Those that a broker coordinates.
    Coordinator(BrokerId),
    /// Those that read a topic, with that topic's partitions only.
    Topic(&'a TopicName),
}

impl Inspector {
    /// Groups by name.
    pub async fn groups(&self, scope: Scope<'_>) -> Vec<Group> {
        let brokers: Vec<BrokerId> = match scope {
            Scope::Coordinator(id) => vec![id],
            _ => self.responsive.keys().copied().collect(),
        };
        let found = join_all(brokers.into_iter().map(|id| self.groups_of(id))).await;
        let mut groups: Vec<Group> = found.into_iter().flatten().collect();
        // While a group moves, two brokers may list it.
        groups.sort_by(|a, b| a.summary.group.cmp(&b.summary.group));
        groups.dedup_by(|a, b| a.summary.group == b.summary.group);
        if let Scope::Topic(topic) = scope {
            groups.iter_mut().for_each(|group| group.partitions.retain(|row| row.id.topic == *topic));
            groups.retain(|group| !group.partitions.is_empty());
        }
        self.measure(&mut groups).await;
        groups
    }

    /// One group.
    pub async fn group(&self, id: &GroupId) -> Result<Group, ClientError> {
        let refused = |code| ClientError::refused(format!("describing group '{id}'"), code);
        let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![wire_text(id.as_str())]);
        let found =
            self.ask(self.any_broker(), &request).await.and_then(|mut response| response.coordinators.pop());
        let found = found.ok_or_else(|| refused(ErrorCode::COORDINATOR_NOT_AVAILABLE))?;
        if !self.is_ok(found.error_code, "groups") {
            return Err(refused(ErrorCode::new(found.error_code)));
        }
        let coordinator = BrokerId::new(found.node_id.0);
        let mut groups = self.load(coordinator, vec![wire_text(id.as_str())]).await;
        self.measure(&mut groups).await;
        let is_certain = self.responsive.contains_key(&coordinator) && self.missing().is_empty();
        let absent =
            if is_certain { ErrorCode::GROUP_ID_NOT_FOUND } else { ErrorCode::COORDINATOR_NOT_AVAILABLE };
        groups.pop().ok_or_else(|| refused(absent))
    }

    async fn groups_of(&self, broker: BrokerId) -> Vec<Group> {
        match self.ask(broker, &ListGroupsRequest::default()).await {
            Some(listed) if self.is_ok(listed.error_code, "groups") && !listed.groups.is_empty() => {
                self.load(broker, listed.groups.into_iter().map(|group| group.group_id).collect()).await
            }
            _ => Vec::new(),
        }
    }

    /// Members and committed offsets, from the coordinator.
    async fn load(&self, broker: BrokerId, ids: Vec<messages::GroupId>) -> Vec<Group> {
        let described = self.describe(broker, ids).await;
        let query =
            Query { groups: described.iter().map(|group| group.id.clone()).collect(), ..Query::default() };
        let mut facts = self.facts(broker, &query).await.unwrap_or_default().groups;
        let without_facts = query.groups.into_iter().filter(|id| !facts.contains_key(id)).collect();
        let mut fetched = self.fetch_offsets(broker, without_facts).await;
        let group = |described: GroupDescription| match facts.remove(&described.id) {
            Some(facts) => Some(Group::from_facts(described, facts)),
            None => fetched.remove(&described.id).map(|offsets| Group::new(described, offsets)),
        };
        described.into_iter().filter_map(group).collect()
    }

    async fn describe(&self, broker: BrokerId, ids: Vec<messages::GroupId>) -> Vec<GroupDescription> {
        let is_absent = |code| {
            matches!(ErrorCode::new(code), ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::UNSUPPORTED_VERSION)
        };
        let (mut described, mut not_classic) = (Vec::new(), Vec::new());
        let response = self.ask(broker, &DescribeGroupsRequest::default().with_groups(ids)).await;
        for mut group in response.unwrap_or_default().groups {
            if is_absent(group.error_code) || (group.error_code == 0 && group.group_state.as_str() == "Dead")
            {
                not_classic.push(group.group_id);
            } else if self.is_ok(group.error_code, "groups") {
                // Connect and others assign things that are no partitions.
                if group.protocol_type.as_str() != "consumer" {
                    group.members.iter_mut().for_each(|member| member.member_assignment.clear());
                }
                described.push(group_admin::of_classic(
                    &GroupId::new(group.group_id.as_str()),
                    broker,
                    group,
                ));
            }
        }
        if not_classic.is_empty() {
            return described;
        }
        let response =
            self.ask(broker, &ConsumerGroupDescribeRequest::default().with_group_ids(not_classic)).await;
        for group in response.unwrap_or_default().groups {
            if !is_absent(group.error_code) && self.is_ok(group.error_code, "groups") {
                described.push(group_admin::of_consumer(
                    &GroupId::new(group.group_id.as_str()),
                    broker,
                    group,
                ));
            }
        }
        described
    }

    async fn fetch_offsets(
        &self,
        broker: BrokerId,
        ids: Vec<GroupId>,
    ) -> BTreeMap<GroupId, BTreeMap<TopicPartition, Offset>> {
        let mut found = BTreeMap::new();
        if ids.is_empty() {
            return found;
        }
        let all_of = |id: GroupId| {
            OffsetFetchRequestGroup::default().with_group_id(wire_text(id.as_str())).with_topics(None)
        };
        let request = OffsetFetchRequest::default().with_groups(ids.into_iter().map(all_of).collect());
        let groups = self.ask(broker, &request).await.unwrap_or_default().groups;
        for group in groups.iter().filter(|group| self.is_ok(group.error_code, "groups")) {
            let offsets = group.topics.iter().flat_map(|topic| {
                topic.partitions.iter().filter(|one| one.committed_offset >= 0).map(|one| {
                    let id = TopicPartition::new(topic.name.as_str(), PartitionId::new(one.partition_index));
                    (id, Offset::new(one.committed_offset))
                })
            });
            found.insert(GroupId::new(group.group_id.as_str()), offsets.collect());
        }
        found
    }

    /// Adds lag and findings. End offsets are read after the commits, so that a fast group isn't ahead of them.
    async fn measure(&self, groups: &mut [Group]) {
        let mut ids = BTreeSet::new();
        for group in groups.iter_mut() {
            group.partitions.retain(|row| self.metadata.topics.contains_key(&row.id.topic));
            ids.extend(group.partitions.iter().map(|row| row.id.clone()));
        }
        let ids = Vec::from_iter(ids);
        let (firsts, ends) = tokio::join!(self.offsets(&ids, EARLIEST), self.offsets(&ids, LATEST));
        let outages = health::outages(&self.metadata, &self.leaderless_since());
        for group in groups.iter_mut() {
            for row in &mut group.partitions {
                row.set_range(firsts.get(&row.id).copied(), ends.get(&row.id).copied());
                row.outage = outages.get(&row.id).cloned();
            }
            if group.facts.is_none() {
                self.recall_commits(group);
            }
        }
        self.probe_records(groups).await;
        self.probe_transactions(groups).await;
        for group in groups {
            group.sum_up();
            stuck::diagnose(group, self.now);
        }
    }

    /// Dates the commits of lagging partitions by the inspection that first saw them.
    fn recall_commits(&self, group: &mut Group) {
        let mut seen = self.seen.lock();
        if seen.len() > SEEN_GROUPS_MAX {
            seen.clear();
        }
        let seen = seen.entry(group.summary.group.clone()).or_default();
        for row in &mut group.partitions {
            let Some(offset) = row.committed.filter(|_| row.lag != Some(0)) else {
                seen.remove(&row.id);
                continue;
            };
            let commit = seen.entry(row.id.clone()).or_insert(Commit::new(offset, self.now));
            commit.update(offset, self.now);
            row.commit = Some(*commit);
        }
    }
}
