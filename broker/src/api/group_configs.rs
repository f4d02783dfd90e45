//! Checks a group's new configs against the broker's bounds, and its dead-letter topic.

use loggos_protocol::acl::Operation::Write;
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use super::Context;
use super::describe_configs::GROUP;
use super::guard::{Check, Denial};
use crate::config::{Configs, GroupConfig, TopicConfig, keys};
use crate::controller::AdminError;

const DEAD_LETTER_TOPIC: &str = keys::group::errors_deadletterqueue_topic_name.name;

/// Brokers write dead letters with their own rights, so whoever names the topic must be allowed to write it.
pub(super) fn deny_dead_letter_topic<'a>(
    check: &mut Check<'_>,
    resource_type: i8,
    set: impl Iterator<Item = (&'a StrBytes, &'a Option<StrBytes>)>,
) -> Option<Denial> {
    let mut values = set.filter(|(name, _)| resource_type == GROUP && name.as_str() == DEAD_LETTER_TOPIC);
    values.find_map(|(_, value)| {
        let topic = keys::group::errors_deadletterqueue_topic_name.validate(value.as_deref()?).ok()?;
        if topic.is_empty() { None } else { check.deny_topic(Write, &topic) }
    })
}

pub(super) fn check(context: &Context, before: &Configs, after: &Configs) -> Result<(), AdminError> {
    let broker = context.table.configs();
    GroupConfig::check(before, after, &broker)?;
    let is_new = |name: &&String| !name.is_empty() && before.get(DEAD_LETTER_TOPIC) != Some(*name);
    let Some(name) = after.get(DEAD_LETTER_TOPIC).filter(is_new) else { return Ok(()) };
    let (view, prefix) = (context.metadata.view(), &broker.errors_deadletterqueue_topic_name_prefix);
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
