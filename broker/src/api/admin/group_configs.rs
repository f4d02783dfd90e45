//! Checks a group's new configs against the broker's bounds, the topics that they name, and the group's type.

use loggos_protocol::acl::Operation::{AlterConfigs, Write};
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::kafka::ErrorCode;

use crate::api::BrokerContext;
use crate::api::guard::{Denial, RequestAuthorizer};
use crate::config::{ConfigValue, Configs, GroupConfig, TopicConfig, keys};
use crate::controller::AdminError;

const DEAD_LETTER_TOPIC: &str = keys::group::errors_deadletterqueue_topic_name.name;

/// Authorizes the topics that a group's configs refer to, since brokers act on these configs with their own
/// rights. Naming a dead-letter topic requires Write on that topic. Making a topic keep records beyond its
/// retention for this share group (`loggos.share.retention.hold.*`), or changing the time or size limit for
/// that, requires AlterConfigs on the topic.
pub(super) fn deny_topics<'a>(
    check: &mut RequestAuthorizer<'_>,
    group: &str,
    mut changes: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> Option<Denial> {
    use keys::group::{
        loggos_share_retention_hold_bytes as BYTES, loggos_share_retention_hold_ms as MS,
        loggos_share_retention_hold_topics as HELD,
    };
    changes.find_map(|(name, value)| {
        let (operation, topics) = if name == DEAD_LETTER_TOPIC {
            (Write, vec![keys::group::errors_deadletterqueue_topic_name.validate(value?).ok()?])
        } else if name == HELD.name {
            (AlterConfigs, <Vec<String>>::parse(value?)?)
        } else if [MS.name, BYTES.name].contains(&name) {
            let config = check.context.groups.group_config(&GroupId::new(group));
            (AlterConfigs, config.loggos_share_retention_hold_topics.clone())
        } else {
            return None;
        };
        topics.iter().filter(|topic| !topic.is_empty()).find_map(|topic| check.deny_topic(operation, topic))
    })
}

/// Whether `change` would set the group config `loggos.group.paused.until` to a new time, and so pause the
/// group's consumption or change when the pause ends.
pub(crate) fn sets_pause(
    context: &BrokerContext,
    group: &GroupId,
    change: impl Fn(Configs) -> Result<Configs, AdminError>,
) -> bool {
    let key = keys::group::loggos_group_paused_until;
    let before = context.metadata.view().group_configs.get(group).cloned().unwrap_or_default();
    let Ok(after) = change(before.clone()) else { return false };

    let until = after.get(key.name);
    until != before.get(key.name) && until.is_some_and(|until| Some(until.as_str()) != key.default)
}

/// Fails if the group is of a kind that would keep consuming despite the config `loggos.group.paused.until`,
/// such as a group whose members coordinate themselves through the registry.
pub(crate) async fn check_pausable(context: &BrokerContext, group: &GroupId) -> Result<(), AdminError> {
    let Some(obstacle) = context.groups.stored_pause_obstacle(group).await? else { return Ok(()) };
    Err(AdminError::new(ErrorCode::INVALID_CONFIG, format!("The group can't be paused: {obstacle}.")))
}

pub(crate) fn check(context: &BrokerContext, before: &Configs, after: &Configs) -> Result<(), AdminError> {
    let broker = context.table.configs();
    GroupConfig::check(before, after, &broker)?;

    let is_new = |name: &&String| !name.is_empty() && before.get(DEAD_LETTER_TOPIC) != Some(*name);
    let Some(name) = after.get(DEAD_LETTER_TOPIC).filter(is_new) else { return Ok(()) };
    let view = context.metadata.view();
    let prefix = &broker.errors_deadletterqueue_topic_name_prefix;
    let topic = view.topics.get(&TopicName::new(name.as_str()));
    let reason = if !TopicName::is_valid(name) {
        "it is not a valid topic name".to_owned()
    } else if name.starts_with("__") {
        "names that start with __ are those of internal topics".to_owned()
    } else if !name.starts_with(prefix.as_str()) {
        format!("it must start with '{prefix}' (errors.deadletterqueue.topic.name.prefix)")
    } else if topic.is_some_and(|topic| TopicConfig::new(&topic.configs, &broker).cleanup_policy.compact) {
        "the topic is compacted, which would drop dead letters".to_owned()
    } else {
        return Ok(());
    };

    let message = format!("Invalid value {name:.300} for configuration {DEAD_LETTER_TOPIC}: {reason}");
    Err(AdminError::new(ErrorCode::INVALID_CONFIG, message))
}
