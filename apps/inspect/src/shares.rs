//! Collects what is special about share groups: their start offsets, and their leaders' facts.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use loggos_client::admin::ConfigOwner;
use loggos_protocol::facts::Query;
use loggos_protocol::ids::{BrokerId, GroupId};

use crate::inspector::Inspector;
use crate::model::group::Group;

impl Inspector {
    /// Sets the start offsets and the lag of the share groups among `groups`, which `broker` coordinates.
    pub(super) async fn load_share_offsets(&self, broker: BrokerId, groups: &mut [Group]) {
        let shares = groups.iter().filter(|group| group.is_share());
        let ids = Vec::from_iter(shares.map(|group| group.summary.group.clone()));
        if ids.is_empty() {
            return;
        }
        let found = self.call(broker, |admin| admin.share_group_offsets(&ids)).await;
        let mut found = BTreeMap::from_iter(self.accept_all(found, "groups"));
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
            for row in &group.partitions {
                let leader = self.metadata.leader(&row.id.topic, row.id.partition).unwrap_or(BrokerId::NONE);
                by_leader.entry(leader).or_default().insert(group.summary.group.clone());
                lagging.extend((row.lag > Some(0)).then(|| row.id.topic.clone()));
            }
        }
        let each = by_leader.into_iter().map(|(leader, ids)| async move {
            self.extra_facts(leader, &Query { groups: Vec::from_iter(ids), ..Query::default() }).await
        });
        let mut facts: BTreeMap<GroupId, BTreeMap<_, _>> = BTreeMap::new();
        for (group, partitions) in join_all(each).await.into_iter().flatten().flat_map(|extra| extra.shares) {
            facts.entry(group).or_default().extend(partitions);
        }
        let owners = Vec::from_iter(lagging.into_iter().map(ConfigOwner::Topic));
        let configs = self.configs(&owners, &["cleanup.policy", "retention.ms"]).await;
        for group in &mut groups {
            let mut facts = facts.remove(&group.summary.group).unwrap_or_default();
            for row in &mut group.partitions {
                row.share = facts.remove(&row.id);
                let value = |name: &str| {
                    configs.get(row.id.topic.as_str())?.iter().find(|one| one.name == name)?.value.as_deref()
                };
                let deletes = value("cleanup.policy").is_some_and(|policy| policy.contains("delete"));
                let retention_ms = value("retention.ms").and_then(|text| text.parse::<i64>().ok());
                row.retention_ms = retention_ms.filter(|millis| deletes && *millis >= 0);
            }
        }
    }
}
