//! Finds out what the deletion of a topic or a group loses, and whether the brokers would refuse it.
//! It also takes a topic out of a group.

use std::collections::{BTreeMap, BTreeSet};

use loggos_boxed::boxed;
use loggos_client::ClientError;
use loggos_client::admin::{Admin, ConfigOwner};
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::internal::OFFSETS_TOPIC_ID;
use loggos_protocol::kafka::{ErrorCode, OFFSETS_TOPIC};

use crate::groups::Scope;
use crate::inspector::Inspector;
use crate::model::config::Config;
use crate::model::group::Group;
use crate::model::humanize::count;
use crate::model::refusal::{self, Refusal};
use crate::previews::OffsetRange;

const TIERING: &str = "remote.storage.enable";
const DELETION_ENABLED: &str = "delete.topic.enable";

/// What goes with a topic.
#[derive(Debug)]
pub struct TopicDeletion {
    pub partitions: usize,
    /// The offsets of the partitions whose leaders respond.
    pub ranges: Vec<OffsetRange>,
    /// Their number and age, in words.
    pub records: String,
    /// Whether a snapshot will keep the topic for an undelete.
    pub is_tiered: bool,
}

/// Why a topic can't be taken out of a group.
#[derive(Debug, thiserror::Error)]
pub enum TopicRemovalError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("group '{0}' has no offsets in topic '{1}'")]
    NoOffsets(GroupId, TopicName),
    #[error("group '{0}' has members that may read topic '{1}'; stop them first")]
    Subscribed(GroupId, TopicName),
}

/// Reduces a group to one topic, unless the brokers would refuse to delete its offsets there.
#[boxed]
pub async fn select_removable_topic(
    admin: &Admin,
    group: &mut Group,
    topic: &TopicName,
) -> Result<(), TopicRemovalError> {
    let id = group.summary.group.clone();
    group.partitions.retain(|row| row.id.topic == *topic);
    if group.partitions.iter().all(|row| row.committed.is_none()) {
        return Err(TopicRemovalError::NoOffsets(id, topic.clone()));
    }
    if group.members.is_empty() {
        return Ok(());
    }

    // A share group must have no members at all. Those of a paused group subscribe without partitions.
    let is_assigned = group.partitions.iter().any(|row| row.member.is_some());
    if group.is_share() || is_assigned || admin.group_pause(&id).await?.topics.contains(topic) {
        return Err(TopicRemovalError::Subscribed(id, topic.clone()));
    }
    Ok(())
}

/// Deletes a group's offsets in the topic that [`select_removable_topic`] has left.
#[boxed]
pub async fn remove_topic(admin: &Admin, group: &Group, topic: &TopicName) -> Result<(), TopicRemovalError> {
    let id = &group.summary.group;
    let result = if group.is_share() {
        admin.delete_share_group_offsets(id, topic).await
    } else {
        let committed = group.partitions.iter().filter(|row| row.committed.is_some());
        let partitions = Vec::from_iter(committed.map(|row| row.id.clone()));
        admin.delete_group_offsets(id, &partitions).await
    };

    result.map_err(|error| match error.code() {
        Some(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC | ErrorCode::NON_EMPTY_GROUP) => {
            TopicRemovalError::Subscribed(id.clone(), topic.clone())
        }
        _ => error.into(),
    })
}

impl Inspector {
    /// The groups that read each topic of `scope`, or have offsets in it.
    #[boxed]
    pub async fn readers(&self, scope: Scope<'_>) -> BTreeMap<TopicName, Vec<GroupId>> {
        let mut readers: BTreeMap<TopicName, Vec<GroupId>> = BTreeMap::new();
        for group in self.groups_with_lag(scope).await {
            for row in &group.partitions {
                let of_topic = readers.entry(row.id.topic.clone()).or_default();
                if of_topic.last() != Some(&group.summary.group) {
                    of_topic.push(group.summary.group.clone());
                }
            }
        }
        readers
    }

    #[boxed]
    pub async fn preview_topic_deletion(&self, name: &TopicName) -> Result<TopicDeletion, ClientError> {
        let ids = self.partitions(name)?;
        let (ranges, tiered) = tokio::join!(self.ranges(&ids), self.tiered_among(std::slice::from_ref(name)));

        let records = match ids.len() - ranges.len() {
            0 => self.span(&ranges).await.text(self.now),
            unknown => format!("an unknown number of records: {} can't be read", count(unknown, "partition")),
        };
        Ok(TopicDeletion { partitions: ids.len(), ranges, records, is_tiered: !tiered.is_empty() })
    }

    /// Those of the `topics` that snapshots back up, as far as the user may see their configs.
    pub async fn tiered_among(&self, topics: &[TopicName]) -> BTreeSet<TopicName> {
        // Apache Kafka has the config too, but no snapshots.
        if !self.has_facts() {
            return BTreeSet::new();
        }

        let topics = BTreeSet::from_iter(topics);
        let owners = Vec::from_iter(topics.into_iter().cloned().map(ConfigOwner::Topic));
        let mut configs = self.configs(&owners, &[TIERING]).await;
        configs.retain(|_, configs| refusal::value(configs, TIERING) == Some("true"));
        configs.into_keys().map(TopicName::new).collect()
    }

    /// Why the brokers would refuse to delete a topic, as far as the user may see their configs.
    #[boxed]
    pub async fn topic_deletion_refusal(&self, name: &TopicName) -> Option<Refusal> {
        let broker = [ConfigOwner::Broker(self.any_broker())];
        let of_broker = self.configs(&broker, &[DELETION_ENABLED]).await;
        if of_broker.values().any(|configs| refusal::value(configs, DELETION_ENABLED) == Some("false")) {
            return Some(Refusal::Disabled);
        }

        // An offsets topic that an earlier release created has another id, and can be deleted.
        if self.metadata.topics.get(name).is_some_and(|topic| topic.id == OFFSETS_TOPIC_ID) {
            return Some(Refusal::GroupOffsets(name.clone()));
        }
        Refusal::of_topic(name, &self.topic_configs(name, &refusal::KEYS).await)
    }

    /// Why the brokers would refuse to delete records of a topic, as far as the user may see its configs.
    #[boxed]
    pub async fn record_deletion_refusal(&self, name: &TopicName) -> Option<Refusal> {
        if name.as_str() == OFFSETS_TOPIC {
            return Some(Refusal::GroupOffsets(name.clone()));
        }
        Refusal::of_records(name, &self.topic_configs(name, &refusal::KEYS).await)
    }

    /// Whether the user is known to lack the permission `delete` on a topic.
    #[boxed]
    pub async fn lacks_delete_permission(&self, name: &TopicName) -> bool {
        self.lacks_topic_permission(name, Operation::Delete).await
    }

    /// Whether the user is known to lack the permission `delete` on a group.
    #[boxed]
    pub async fn lacks_group_delete_permission(&self, group: &Group) -> bool {
        self.lacks_group_permission(&group.summary.group, group.summary.broker, Operation::Delete).await
    }

    /// What the consumers of a group do once its offsets are deleted.
    #[boxed]
    pub async fn preview_group_deletion(&self, group: &Group) -> String {
        let ranges = group.partitions.iter().filter(|row| row.is_counted()).map(|row| {
            let (first, end) = row.first.zip(row.end)?;
            let committed = row.committed.unwrap_or(first).min(end).max(first);
            Some(((row.id.clone(), first..committed), (row.id.clone(), committed..end)))
        });
        let ranges: Option<(Vec<_>, Vec<_>)> = ranges.collect();

        let outcome = match ranges {
            Some((read, unread)) => {
                let replayed = self.span(&read).await.text(self.now);
                let skipped = self.span(&unread).await.text(self.now);
                format!("with earliest it replays {replayed}; with latest it skips {skipped}")
            }
            None => "how many records it then replays or skips is unknown".to_owned(),
        };
        format!("A consumer that comes back starts by its auto.offset.reset: {outcome}.")
    }

    async fn topic_configs(&self, name: &TopicName, keys: &[&str]) -> Vec<Config> {
        let owner = [ConfigOwner::Topic(name.clone())];
        self.configs(&owner, keys).await.into_values().next().unwrap_or_default()
    }
}
