//! `loggos group configure`.

use std::time::Duration;

use clap::Args;
use loggos_client::admin::{Admin, ConfigChange, ConfigOwner, NewTopic};
use loggos_inspect::model::config::{DEAD_LETTER_TOPIC, DELIVERY_ORDER};
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::kafka::{ErrorCode, group_pause, redrive};
use loggos_protocol::printable::shell_word;
use loggos_runtime::described_configs::DescribedConfigs;
use loggos_runtime::instant::duration;
use loggos_runtime::options::{pair, topic_name};
use loggos_runtime::telemetry::complain;

use crate::configs::{warn_of_stored_only, with_units};
use crate::{Failure, table};

const COPY_RECORDS: &str = "errors.deadletterqueue.copy.record.enable";
/// The topic config without which a topic takes no dead letters.
const TAKES_DEAD_LETTERS: &str = "errors.deadletterqueue.group.enable";
const MAX_BYTES: &str = "max.message.bytes";

/// What is changed.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Configs to set, such as share.delivery.count.limit=10
    #[arg(value_name = "KEY=VALUE", value_parser = pair)]
    configs: Vec<(String, String)>,

    /// Reset a config to its default; may be given several times
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,

    /// Let a share group wait this long before a record's second attempt, and twice as long before each
    /// further one: 500ms, 1s, 2m
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    backoff: Option<Duration>,

    /// With `key`, a share group delivers the records of each key one at a time, in order
    #[arg(long, value_name = "ORDER", value_parser = ["key", "none"])]
    order: Option<String>,

    /// Copy a share group's records that are rejected or out of attempts to the topic dlq.GROUP, or to TOPIC.
    /// The topic is created if it doesn't exist
    #[arg(long, value_name = "TOPIC", require_equals = true, num_args = 0..=1, value_parser = topic_name)]
    dead_letter: Option<Option<TopicName>>,
}

pub async fn run(admin: &Admin, group: &GroupId, options: Options) -> Result<(), Failure> {
    warn_of_stored_only(&options.configs);

    let mut configs = with_units(options.configs)?;
    if let Some(backoff) = options.backoff {
        configs.push(("loggos.share.retry.backoff.ms".to_owned(), backoff.as_millis().to_string()));
    }
    if let Some(order) = options.order {
        configs.push((DELIVERY_ORDER.to_owned(), order));
    }

    let mut created_topic = None;
    if let Some(named) = options.dead_letter {
        let default = || topic_name(&format!("dlq.{group}"));
        let hint =
            |why| Failure::Usage(format!("'dlq.{group}': {why}; name another with --dead-letter=TOPIC"));
        let target = named.map_or_else(default, Ok).map_err(hint)?;
        let is_new = prepare(admin, &target).await?;
        if is_new {
            created_topic = Some(target.clone());
        }

        configs.push((DEAD_LETTER_TOPIC.to_owned(), target.to_string()));
        if configs.iter().all(|(key, _)| key != COPY_RECORDS) {
            configs.push((COPY_RECORDS.to_owned(), true.to_string()));
        }
    }

    let mut changes = Vec::from_iter(configs.into_iter().map(|(key, value)| ConfigChange::Set(key, value)));
    changes.extend(options.unset.into_iter().map(ConfigChange::Delete));
    if !changes.is_empty() {
        let result = admin.alter_group_configs(group, &changes).await;
        if let Err(error) = &result
            && error.code() == Some(ErrorCode::INVALID_CONFIG)
            && let Some(topic) = created_topic
        {
            // A rejected change leaves nothing behind, if the user may delete the topic. This run has just
            // created it; a topic that existed before is never deleted.
            let _ = admin.delete_topic(&topic).await;
        }
        return Ok(result?);
    }

    let mut configs = admin.describe_group_configs(group).await?;
    configs.sort_by(|a, b| a.name.cmp(&b.name));
    let rows = configs.into_iter().map(|one| {
        let value = one.value.filter(|value| !value.is_empty()).unwrap_or_else(|| "-".to_owned());
        [one.name, value, if one.is_own { "group" } else { "default" }.to_owned()]
    });
    table::show(["config", "value", "source"], rows)
}

/// Names the configs that are set on `source`, and that `target` lacks although it gets that group's offsets.
pub async fn note_on_uncopied(admin: &Admin, source: &GroupId, target: &GroupId) -> Option<String> {
    for group in [source, target] {
        if admin.lacks_on_group(group, Operation::DescribeConfigs).await {
            return Some(format!(
                "The configs of group '{source}' are not copied, and can't be listed: this user may not \
                 describe-configs group {group}"
            ));
        }
    }

    let both = tokio::try_join!(admin.describe_group_configs(source), admin.describe_group_configs(target));
    let (mut uncopied, present) = match both {
        Ok(both) => both,
        Err(error) => {
            return Some(format!(
                "The configs of group '{source}' are not copied, and can't be listed: {error}"
            ));
        }
    };

    uncopied.retain(|config| {
        let is_present = present.iter().any(|other| other.name == config.name && other.value == config.value);
        // A pause is a state of its group, and no setting that another group should get.
        config.is_own && config.name != group_pause::CONFIG && !is_present
    });
    if uncopied.is_empty() {
        return None;
    }

    uncopied.sort_by(|a, b| a.name.cmp(&b.name));
    let mut command = format!("loggos group configure {}", shell_word(target.as_str()));
    for config in uncopied {
        command += &format!(" {}={}", config.name, shell_word(&config.value.unwrap_or_default()));
    }
    Some(format!(
        "The configs of group '{source}' are not copied. To set those that differ, run `{command}`."
    ))
}

/// Creates the dead-letter topic, or lets an existing one take letters. Returns whether it is new.
async fn prepare(admin: &Admin, target: &TopicName) -> Result<bool, Failure> {
    // Write is enough to name a topic that exists, so its creation is not even tried.
    if admin.list_topics().await?.contains_key(target) {
        prepare_existing(admin, target).await?;
        return Ok(false);
    }

    let configs = [
        (TAKES_DEAD_LETTERS.to_owned(), true.to_string()),
        (MAX_BYTES.to_owned(), redrive::LETTER_BYTES_MAX.to_string()),
    ]
    .into();
    let topic = NewTopic { name: target.clone(), partitions: None, replication_factor: None, configs };
    match admin.create_topic(&topic).await {
        Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {
            prepare_existing(admin, target).await?;
            return Ok(false);
        }
        result => result?,
    }

    // The broker that checks the group's config has to know the topic.
    admin.cluster().topic(target).await?;
    Ok(true)
}

/// Lets an existing topic take dead letters, unless it does already.
async fn prepare_existing(admin: &Admin, target: &TopicName) -> Result<(), Failure> {
    if admin.lacks_on_topic(target, Operation::DescribeConfigs).await {
        complain(&format!(
            "warning: this user may not describe-configs topic {target}, so it is unknown whether that has \
             {TAKES_DEAD_LETTERS}=true. Without it, dead letters wait, as `loggos group describe` then shows"
        ));
        return Ok(());
    }

    let owner = ConfigOwner::Topic(target.clone());
    let configs = admin.describe_configs(&owner).await?;
    let mut changes = Vec::new();
    if configs.value(TAKES_DEAD_LETTERS) != Some("true") {
        changes.push(ConfigChange::Set(TAKES_DEAD_LETTERS.to_owned(), true.to_string()));
    }

    // The topic takes letters without a higher limit too, so that is raised only if the user may.
    let has_limit = configs.iter().any(|config| config.name == MAX_BYTES && config.is_own);
    if !has_limit && !admin.lacks_on_topic(target, Operation::AlterConfigs).await {
        changes.push(ConfigChange::Set(MAX_BYTES.to_owned(), redrive::LETTER_BYTES_MAX.to_string()));
    }

    if !changes.is_empty() {
        admin.alter_configs(&owner, &changes).await?;
    }
    Ok(())
}
