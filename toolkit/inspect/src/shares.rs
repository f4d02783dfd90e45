//! Collects what is special about share groups: their start offsets, their leaders' facts, and their configs.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use loggos_protocol::acl::Operation;
use loggos_protocol::facts::{Fetcher, Query, QueueFacts};
use loggos_protocol::ids::{BrokerId, GroupId, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::DescribeConfigsRequest;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::{ErrorCode, GROUP_RESOURCE};

use crate::inspector::{GROUPS, Inspector, wire_text};
use crate::model::blind_spot::BlindSpot;
use crate::model::config::{Config, DEAD_LETTER_TOPIC};
use crate::model::group::Group;

/// How the group configs begin that apply only to other kinds of groups.
const FOREIGN_PREFIXES: [&str; 2] = ["consumer.", "streams."];

impl Inspector {
    /// Sets the start offsets and the lag of the share groups among `groups`, which `broker` coordinates.
    pub(super) async fn load_share_offsets(&self, broker: BrokerId, groups: &mut [Group]) {
        let shares = groups.iter().filter(|group| group.is_share());
        let ids = Vec::from_iter(shares.map(|group| group.summary.group.clone()));
        if ids.is_empty() {
            return;
        }

        let found = self.call(broker, |admin| admin.share_group_offsets(&ids)).await;
        let mut found = BTreeMap::from_iter(self.accept_all(found, GROUPS));
        for group in groups.iter_mut().filter(|group| group.is_share()) {
            let offsets = found.remove(&group.summary.group).unwrap_or_default();
            group.set_share_offsets(&offsets);
        }
    }

    /// Adds the open records, and the retention that threatens them.
    pub(super) async fn probe_shares(&self, groups: &mut [Group]) {
        let mut groups = Vec::from_iter(groups.iter_mut().filter(|group| group.is_share()));
        let mut by_leader: BTreeMap<BrokerId, BTreeSet<GroupId>> = BTreeMap::new();
        let mut lagging = BTreeSet::new();
        for group in &groups {
            if group.partitions.is_empty() {
                // Any broker knows the group's configs.
                by_leader.entry(group.summary.broker).or_default().insert(group.summary.group.clone());
            }
            for row in &group.partitions {
                let leader = self.metadata.leader(&row.id.topic, row.id.partition).unwrap_or(BrokerId::NONE);
                by_leader.entry(leader).or_default().insert(group.summary.group.clone());
                if row.lag > Some(0) {
                    lagging.insert(row.id.topic.clone());
                }
            }
        }

        let each = by_leader.into_iter().map(|(leader, ids)| async move {
            let query = Query { groups: Vec::from_iter(ids), ..Query::default() };
            Some((leader, self.extra_facts(leader, &query).await?))
        });
        let mut facts: BTreeMap<GroupId, BTreeMap<_, _>> = BTreeMap::new();
        let mut queues: BTreeMap<GroupId, BTreeMap<BrokerId, QueueFacts>> = BTreeMap::new();
        for (leader, extra) in join_all(each).await.into_iter().flatten() {
            for (group, rows) in extra.shares {
                facts.entry(group).or_default().extend(rows);
            }
            for (group, queue) in extra.queues {
                queues.entry(group).or_default().insert(leader, queue);
            }
        }

        let retentions = self.retentions_ms(lagging).await;

        for group in &mut groups {
            let mut facts = facts.remove(&group.summary.group).unwrap_or_default();
            let queues = queues.remove(&group.summary.group).unwrap_or_default();
            let expired =
                BTreeMap::from_iter(queues.values().flat_map(|queue| queue.expired.iter().cloned()));
            let mut expired_locks: BTreeMap<&TopicPartition, u64> = BTreeMap::new();
            for (id, locks) in queues.values().flat_map(|queue| &queue.expired_locks) {
                *expired_locks.entry(id).or_default() += locks;
            }

            if queues.values().any(|queue| queue.is_ordered) {
                group.order = Some("key");
            }

            // Members that hold records are at work, and one that fetches anywhere comes to all partitions.
            let idle_ms = facts.values().map(|one| if one.acquired > 0 { 0 } else { one.idle_ms }).min();

            if let Some(topic) = queues.values().find_map(|queue| queue.dead_letter_topic.as_ref()) {
                let is_shared = queues.values().any(|queue| queue.shares_dead_letter_topic);
                self.add_dead_letters(group, topic.clone(), is_shared).await;
            }

            for row in &mut group.partitions {
                row.share = facts.remove(&row.id);
                row.expired = expired.get(&row.id).copied().unwrap_or(0);
                row.expired_locks = expired_locks.get(&row.id).copied().unwrap_or(0);

                let queue =
                    self.metadata.leader(&row.id.topic, row.id.partition).and_then(|id| queues.get(&id));
                // The group as a whole is the partition's one fetcher.
                row.fetchers = Vec::from_iter(queue.map(|queue| Fetcher {
                    position:
                        row.share.as_ref().map(|one| one.delivery_end).or(row.committed).unwrap_or_default(),
                    idle_ms: idle_ms.unwrap_or(i64::MAX),
                    read_committed: queue.read_committed,
                }));

                let hold_ms = queue.and_then(|queue| queue.hold_ms.get(&row.id.topic)).copied().unwrap_or(0);
                row.retention_ms = retentions.get(&row.id.topic).map(|millis| millis.saturating_add(hold_ms));
            }
        }
    }

    /// The configs that apply to a share group; none if the user may not describe them. This also adds the
    /// dead-letter topic to a group for which no partition's leader has named it.
    pub async fn queue_configs(&self, group: &mut Group) -> Vec<Config> {
        let summary = &group.summary;
        if self.lacks_group_permission(&summary.group, summary.broker, Operation::DescribeConfigs).await {
            self.note(BlindSpot::Denied("configs"));
            return Vec::new();
        }

        let resource = DescribeConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(wire_text(group.summary.group.as_str()))
            .with_configuration_keys(None);
        let request =
            DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_documentation(true);
        let response = self.send(group.summary.broker, &request).await;
        let Some(result) = response.and_then(|response| response.results.into_iter().next()) else {
            return Vec::new();
        };
        if !self.is_ok(ErrorCode::new(result.error_code), "configs") {
            return Vec::new();
        }

        let mut configs = Config::list(&result.configs);
        configs.retain(|config| !FOREIGN_PREFIXES.iter().any(|prefix| config.name.starts_with(prefix)));

        let named = configs.iter().find(|config| config.name == DEAD_LETTER_TOPIC);
        if group.dead_letter_topic.is_none()
            && let Some(name) = named.and_then(|config| config.value.as_deref())
            && !name.is_empty()
        {
            self.add_dead_letters(group, TopicName::new(name), false).await;
        }
        configs
    }
}
