//! Statistics for the web console about the groups that this broker coordinates. They are served from memory,
//! without a read of the registry.

use std::time::Instant;

use loggos_boxed::boxed;
use loggos_protocol::facts::{Commit, GroupFacts, Pace};
use loggos_protocol::ids::{GroupId, TopicPartition};
use loggos_registry::clock;

use super::empty_groups::UnloadedGroup;
use super::group_coordinator::GroupCoordinator;
use crate::group::offsets::committed::is_current;

impl GroupCoordinator {
    /// A group's offsets, recent rebalances and departed members; `None` if this broker doesn't coordinate
    /// the group or hasn't loaded it.
    #[boxed]
    pub async fn facts(&self, id: &GroupId) -> Option<GroupFacts> {
        if let Some(facts) = self.with_summary(id, |summary| self.summary_facts(summary)) {
            return self.coordinates(id).then_some(facts);
        }

        let slot = self.slots.lock().get(id).cloned()?;
        let guard = slot.lock().await;
        let group = guard.as_ref().filter(|group| self.coordinates(id) && !group.committed.is_invalid())?;

        let mut facts = group.activity.facts(&group.machine, Instant::now(), clock::now());
        facts.empty_since = group.head.empty_since;

        let view = self.metadata.view();
        for ((topic, partition), commit) in
            group.committed.commits(|partition, record| is_current(&view, partition, record))
        {
            facts.commits.entry(topic).or_default().insert(partition, commit);
        }

        if !group.machine.is_empty()
            && let Some(subscribed) = group.machine.subscribed_topics()
        {
            facts.unsubscribed =
                facts.commits.keys().filter(|topic| !subscribed.contains(*topic)).cloned().collect();
        }

        let dropped = group.resets.dropped_advances(|partition| self.stored_offset(group, partition));
        for ((topic, partition), offset) in dropped {
            facts.dropped_commits.entry(topic.clone()).or_default().insert(*partition, offset);
        }
        Some(facts)
    }

    fn summary_facts(&self, summary: &UnloadedGroup) -> GroupFacts {
        let mut facts = GroupFacts { empty_since: Some(summary.empty_since), ..GroupFacts::default() };
        let view = self.metadata.view();
        for (topic, commits) in summary.topics.iter().filter(|(topic, _)| view.topics.contains_key(topic)) {
            for (partition, offset, at) in commits {
                facts.commits.entry(topic.clone()).or_default().insert(*partition, Commit::new(*offset, *at));
            }
        }
        facts
    }

    /// How fast each of a group's committed offsets advances; `None` if the group isn't loaded on this
    /// broker.
    #[boxed]
    pub async fn paces(&self, id: &GroupId) -> Option<Vec<(TopicPartition, Pace)>> {
        let slot = self.slots.lock().get(id).cloned()?;
        let paces = slot.lock().await.as_ref()?.committed.paces().into_iter();
        Some(paces.map(|((topic, partition), pace)| (TopicPartition::new(topic, partition), pace)).collect())
    }

    /// Whether a loaded group without members has a standalone consumer that is still connected. The
    /// connection is checked because a consumer commits nothing while its partitions are idle.
    #[boxed]
    pub async fn has_connected_outsider(&self, id: &GroupId) -> bool {
        let Some(slot) = self.slots.lock().get(id).cloned() else { return false };
        let guard = slot.lock().await;
        guard.as_ref().is_some_and(|group| group.machine.is_empty() && group.outsiders.is_any_connected())
    }

    /// Keeps the reason that a member gave for leaving (KIP-800).
    #[boxed]
    pub async fn explain_departure(&self, id: &GroupId, member: &str, reason: &str) {
        let Some(slot) = self.slots.lock().get(id).cloned() else { return };
        if let Some(group) = slot.lock().await.as_mut() {
            group.activity.explain(member, reason);
        }
    }
}
