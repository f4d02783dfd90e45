//! Which topics a backup should have. Pure.

use loggos_config::Configs;
use loggos_config::keys::topic::remote_storage_enable;
use loggos_protocol::ids::TopicName;
use loggos_protocol::internal::{AUDIT_TOPIC, KAFKA_TOPICS, MIGRATION_TOPIC};

/// Whether the backup lacks a topic's records by oversight: its own `configs` neither tier it nor opt out
/// with `remote.storage.enable=false`. A topic that is older than `--tier` is in that state.
pub fn is_left_out(topic: &TopicName, configs: &Configs) -> bool {
    // A restored cluster needs none of the internal topics but `_schemas`.
    let name = topic.as_str();
    let needs_no_tier = KAFKA_TOPICS.contains(&name) || [AUDIT_TOPIC, MIGRATION_TOPIC].contains(&name);

    !needs_no_tier && !configs.contains_key(remote_storage_enable.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_left_out_unless_it_has_chosen_or_needs_no_tier() {
        for (topic, enable, expected) in [
            ("orders", None, true),
            ("_schemas", None, true),
            ("orders", Some("true"), false),
            ("orders", Some("false"), false),
            ("__consumer_offsets", None, false),
            ("__loggos_audit", None, false),
        ] {
            let config = enable.map(|value: &str| (remote_storage_enable.name.to_owned(), value.to_owned()));
            let configs = Configs::from_iter(config);
            assert_eq!(is_left_out(&TopicName::new(topic), &configs), expected, "{topic} {enable:?}");
        }
    }
}
