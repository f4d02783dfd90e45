//! Says what a deletion leaves behind: the bytes of deleted records, and the values of a topic that is not
//! compacted.

use loggos_boxed::boxed;
use loggos_client::admin::{Admin, ConfigOwner};
use loggos_config::keys::broker::{
    log_cleaner_backoff, loggos_checkpoint_interval, loggos_tier_snapshots_hours,
};
use loggos_config::keys::topic::{cleanup_policy, max_compaction_lag_ms, remote_storage_enable};
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::TopicName;
use loggos_runtime::described_configs::DescribedConfigs;

use crate::inspector::Inspector;
use crate::model::humanize::{count, duration};
use crate::model::refusal;

/// Whether the topic is known not to be compacted.
async fn is_uncompacted(admin: &Admin, topic: &TopicName) -> bool {
    if admin.lacks_on_topic(topic, Operation::DescribeConfigs).await {
        return false;
    }

    let configs = admin.describe_configs(&ConfigOwner::Topic(topic.clone())).await;
    configs.is_ok_and(|configs| !configs.compacts())
}

/// A remark on `tombstones` that were written to a topic that is not compacted.
#[boxed]
pub async fn remark_on_tombstones(admin: &Admin, topic: &TopicName, tombstones: u64) -> Option<String> {
    if tombstones == 0 || !is_uncompacted(admin, topic).await {
        return None;
    }

    Some(format!(
        "Topic {topic} is not compacted, so {} will erase nothing: its consumers get null values, and the \
         earlier values stay until retention deletes them.",
        count(tombstones, "tombstone")
    ))
}

/// A remark if the `changes` of a topic's configs set a deadline for a compaction that never runs. A change
/// without a value is a reset.
#[boxed]
pub async fn remark_on_compaction_lag(
    admin: &Admin,
    topic: &TopicName,
    changes: &[(&str, Option<&str>)],
) -> Option<String> {
    let new_value = |name: &str| changes.iter().rfind(|(key, _)| *key == name).and_then(|(_, value)| *value);
    let lag = new_value(max_compaction_lag_ms.name)?;
    if lag.trim().parse() == Ok(i64::MAX) {
        return None;
    }

    let has_no_effect = match new_value(cleanup_policy.name) {
        Some(policy) => !policy.contains("compact"),
        None => is_uncompacted(admin, topic).await,
    };
    has_no_effect.then(|| {
        format!(
            "Topic {topic} is not compacted, so max.compaction.lag.ms erases nothing; see its cleanup.policy."
        )
    })
}

impl Inspector {
    /// When the bytes of the records that DeleteRecords removes from a topic leave the disks and the tier.
    #[boxed]
    pub async fn preview_erasure(&self, topic: &TopicName) -> String {
        if !self.has_facts() {
            return "Their bytes stay on the brokers' disks until their whole segments are deleted."
                .to_owned();
        }

        let keys =
            [loggos_checkpoint_interval.name, log_cleaner_backoff.name, loggos_tier_snapshots_hours.name];
        let of_broker = self.configs(&[ConfigOwner::Broker(self.any_broker())], &keys).await;
        let of_broker = of_broker.into_values().next().unwrap_or_default();
        let number = |name: &str| refusal::value(&of_broker, name)?.parse::<i64>().ok();

        let on_disk = match (number(loggos_checkpoint_interval.name), number(log_cleaner_backoff.name)) {
            (Some(checkpoint), Some(backoff)) => {
                format!("after about {}", duration(checkpoint.saturating_add(backoff)))
            }
            _ => "by default after a minute or two".to_owned(),
        };
        let in_tier = match number(loggos_tier_snapshots_hours.name) {
            Some(0) => "some minutes".to_owned(),
            Some(hours) => count(hours, "hour"),
            None => "by default 24 hours".to_owned(),
        };

        let of_topic =
            self.configs(&[ConfigOwner::Topic(topic.clone())], &[remote_storage_enable.name]).await;
        let of_topic = of_topic.into_values().next().unwrap_or_default();
        let subject = match refusal::value(&of_topic, remote_storage_enable.name) {
            Some("true") => "They leave",
            Some(_) => return format!("Their bytes leave the running brokers' disks {on_disk}."),
            None => "If the topic is tiered, they leave",
        };
        format!(
            "Their bytes leave the running brokers' disks {on_disk}. {subject} the tier with their last snapshot, \
             in {in_tier} or more, unless a fork has them or they share an object with records that stay."
        )
    }
}
