//! Collects consumer groups with their lag. The number of requests depends on the brokers, not on the groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_client::ClientError;
use loggos_client::admin::{BrokerAdmin, EARLIEST, LATEST};
use loggos_client::group_admin::{CommittedOffsets, GroupDescription, is_other_kind};
use loggos_protocol::facts::{Commit, ITEMS_MAX, Query};
use loggos_protocol::ids::{BrokerId, GroupId, Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;

use crate::inspector::{GROUPS, Inspector};
use crate::model::group::{Group, PartitionLag};
use crate::model::{health, stuck};

/// Groups whose commits are remembered for the next inspection.
const SEEN_GROUPS_MAX: usize = 20_000;

/// The rows that one inspection adds for partitions that are neither assigned nor committed. Many groups with
/// one commit each in a large topic would otherwise fill the memory.
const UNCOMMITTED_ROWS_MAX: usize = 50_000;

/// Which groups to collect.
#[derive(Clone, Copy)]
pub enum Scope<'a> {
    All,
    /// Some of the groups that a broker coordinates.
    Coordinator(BrokerId, &'a [GroupId]),
    /// The groups that read a topic, with that topic's partitions only.
    Topic(&'a TopicName),
}

impl Inspector {
    /// Groups by name.
    #[boxed]
    pub async fn groups(&self, scope: Scope<'_>) -> Vec<Group> {
        let mut groups = self.groups_with_lag(scope).await;
        self.diagnose(&mut groups).await;
        groups
    }

    /// The offsets of each broker's groups, and its share of their limit.
    pub fn group_offsets(&self) -> BTreeMap<BrokerId, (usize, usize)> {
        self.extra.iter().filter_map(|(id, extra)| Some((*id, extra.group_offsets?))).collect()
    }

    /// The memory of each broker's offsets, and the most that they may take. Older brokers have no entry.
    pub fn group_offset_bytes(&self) -> BTreeMap<BrokerId, (usize, usize)> {
        self.extra.iter().filter_map(|(id, extra)| Some((*id, extra.group_offset_bytes?))).collect()
    }

    /// Whether the groups that were collected are all that the user may see.
    pub fn knows_all_groups(&self) -> bool {
        self.responsive.len() == self.metadata.brokers.len() && !self.lacks_groups.load(Ordering::Relaxed)
    }

    /// Groups with only their partitions' lag in records, for which no broker reads a log.
    pub(super) async fn groups_with_lag(&self, scope: Scope<'_>) -> Vec<Group> {
        let found = match scope {
            Scope::Coordinator(broker, ids) => vec![self.load(broker, ids).await],
            _ => join_all(self.responsive.keys().map(|id| self.groups_of(*id))).await,
        };
        let mut groups: Vec<Group> = found.into_iter().flatten().collect();

        // While a group moves, two brokers may list it.
        groups.sort_by(|a, b| a.summary.group.cmp(&b.summary.group));
        groups.dedup_by(|a, b| a.summary.group == b.summary.group);

        if let Scope::Topic(topic) = scope {
            for group in &mut groups {
                group.partitions.retain(|row| row.id.topic == *topic);
            }
            groups.retain(|group| !group.partitions.is_empty());
        }

        self.measure(&mut groups).await;
        groups
    }

    #[boxed]
    pub async fn group(&self, id: &GroupId) -> Result<Group, ClientError> {
        let error_of = |code| ClientError::refused(format!("describing group '{id}'"), code);
        let found = self.try_call(self.any_broker(), |admin| admin.find_group_coordinator(id)).await;
        let found = found.ok_or_else(|| error_of(ErrorCode::COORDINATOR_NOT_AVAILABLE))?;
        let code = found.as_ref().err().and_then(ClientError::code).unwrap_or(ErrorCode::NONE);
        let coordinator = self.accept(found, GROUPS).ok_or_else(|| error_of(code))?;

        let mut groups = self.load(coordinator, std::slice::from_ref(id)).await;
        self.measure(&mut groups).await;
        self.diagnose(&mut groups).await;

        let is_certain = self.responsive.contains_key(&coordinator) && self.missing().is_empty();
        let absent =
            if is_certain { ErrorCode::GROUP_ID_NOT_FOUND } else { ErrorCode::COORDINATOR_NOT_AVAILABLE };
        groups.pop().ok_or_else(|| error_of(absent))
    }

    async fn groups_of(&self, broker: BrokerId) -> Vec<Group> {
        let listed = self.try_call(broker, BrokerAdmin::list_groups).await;
        let listed = listed.and_then(|listed| self.accept(listed, GROUPS));
        let is_listed = listed.is_some();
        let ids: Vec<GroupId> = listed.into_iter().flatten().map(|(group, _)| group.id).collect();
        let groups = if ids.is_empty() { Vec::new() } else { self.load(broker, &ids).await };

        // A group may also have been deleted in between, which leaves no note.
        let is_partial = groups.len() < ids.len() && !self.missing().is_empty();
        self.lacks_groups.fetch_or(!is_listed || is_partial, Ordering::Relaxed);
        groups
    }

    /// Members and committed offsets, from the coordinator.
    async fn load(&self, broker: BrokerId, ids: &[GroupId]) -> Vec<Group> {
        let described = self.describe(broker, ids).await;
        let mut facts = BTreeMap::new();
        for some in described.chunks(ITEMS_MAX) {
            let query =
                Query { groups: some.iter().map(|group| group.id.clone()).collect(), ..Query::default() };
            facts.extend(self.facts(broker, &query).await.unwrap_or_default().groups);
        }

        let without_facts = described.iter().filter(|one| !one.is_share() && !facts.contains_key(&one.id));
        let mut fetched = self.fetch_offsets(broker, without_facts.map(|one| one.id.clone()).collect()).await;

        let group = |described: GroupDescription| match facts.remove(&described.id) {
            Some(facts) => Some(Group::from_facts(described, facts)),
            None if described.is_share() => Some(Group::new(described, BTreeMap::new())),
            None => fetched.remove(&described.id).map(|offsets| Group::new(described, offsets)),
        };
        let mut groups = Vec::from_iter(described.into_iter().filter_map(group));
        self.load_share_offsets(broker, &mut groups).await;
        groups
    }

    /// Describes groups of any kind. Each kind's request is sent for those that the earlier ones left over.
    async fn describe(&self, broker: BrokerId, ids: &[GroupId]) -> Vec<GroupDescription> {
        let mut results =
            self.call(broker, |admin| admin.describe_classic_groups(ids)).await.unwrap_or_default();

        let others = results.iter().filter(|(_, result)| result.as_ref().is_err_and(is_other_kind));
        let others: Vec<GroupId> = others.map(|(id, _)| id.clone()).collect();
        if !others.is_empty() {
            results.extend(
                self.call(broker, |admin| admin.describe_consumer_groups(&others)).await.unwrap_or_default(),
            );
        }

        let others = results.iter().filter(|(_, result)| result.as_ref().is_err_and(is_other_kind));
        let others: Vec<GroupId> = others.map(|(id, _)| id.clone()).collect();
        if !others.is_empty() {
            results.extend(
                self.call(broker, |admin| admin.describe_share_groups(&others)).await.unwrap_or_default(),
            );
        }

        results.retain(|_, result| !result.as_ref().is_err_and(is_other_kind));
        let others: Vec<GroupId> = ids.iter().filter(|id| !results.contains_key(*id)).cloned().collect();
        if !others.is_empty() {
            results.extend(
                self.call(broker, |admin| admin.describe_streams_groups(&others)).await.unwrap_or_default(),
            );
        }

        results.into_values().filter_map(|result| self.accept(result, GROUPS)).collect()
    }

    async fn fetch_offsets(
        &self,
        broker: BrokerId,
        ids: Vec<GroupId>,
    ) -> BTreeMap<GroupId, BTreeMap<TopicPartition, Offset>> {
        if ids.is_empty() {
            return BTreeMap::new();
        }

        let found = self.accept_all(self.call(broker, |admin| admin.fetch_offsets(&ids)).await, GROUPS);
        let plain =
            |offsets: CommittedOffsets| offsets.into_iter().map(|(id, one)| (id, one.offset)).collect();
        found.into_iter().map(|(group, offsets)| (group, plain(offsets))).collect()
    }

    /// Adds the lag in records. End offsets are read after the commits, so that a fast group isn't ahead of
    /// them.
    async fn measure(&self, groups: &mut [Group]) {
        let mut ids = BTreeSet::new();
        let mut rows_left = UNCOMMITTED_ROWS_MAX;
        for group in groups.iter_mut() {
            group.partitions.retain(|row| self.metadata.topics.contains_key(&row.id.topic));
            if rows_left > 0 {
                let added = group.add_uncommitted(|topic| self.partitions(topic).unwrap_or_default());
                rows_left = rows_left.saturating_sub(added);
            }
            ids.extend(group.partitions.iter().map(|row| row.id.clone()));
        }

        let ids = Vec::from_iter(ids);
        let (firsts, ends) = tokio::join!(self.offsets(&ids, EARLIEST), self.offsets(&ids, LATEST));

        for group in groups.iter_mut() {
            let set_range =
                if group.is_share() { PartitionLag::set_share_range } else { PartitionLag::set_range };
            for row in &mut group.partitions {
                let first = firsts.get(&row.id).copied();
                let end = ends.get(&row.id).copied();
                set_range(row, first, end);
            }
        }

        self.probe_beginnings(groups).await;
    }

    /// Adds the lag in seconds, the sums and the findings.
    async fn diagnose(&self, groups: &mut [Group]) {
        let outages = health::outages(&self.metadata, &self.leaderless_since());
        for group in groups.iter_mut() {
            for row in &mut group.partitions {
                row.outage = outages.get(&row.id).cloned();
            }
            if group.facts.is_none() {
                self.recall_commits(group);
            }
        }

        self.probe_records(groups).await;
        for group in groups.iter_mut() {
            group.date_arrivals(self.now);
        }

        self.probe_transactions(groups).await;
        self.probe_progress(groups).await;
        self.probe_shares(groups).await;
        self.probe_pauses(groups).await;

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
            let offset = match row.committed {
                Some(offset) if row.lag != Some(0) => offset,
                _ => {
                    seen.remove(&row.id);
                    continue;
                }
            };

            let commit = seen.entry(row.id.clone()).or_insert(Commit::new(offset, self.now));
            commit.update(offset, self.now);
            row.commit = Some(*commit);
        }
    }
}
