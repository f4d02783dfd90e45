//! Describes admin requests for the audit log. Secrets and credentials are never included.

use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use super::describe_configs::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::api::results::WithPartitions;
use crate::config::{is_sensitive, keys};

/// A request that the audit log records.
pub(crate) trait AuditedRequest: KafkaRequest {
    /// A line for each requested change; empty if the request has `validate_only`.
    fn actions(&self) -> Vec<String>;

    /// A line for each change that failed.
    fn errors(response: &Self::Response) -> Vec<String>;
}

pub(crate) fn failure(subject: &str, code: i16) -> Option<String> {
    (code != 0).then(|| format!("{subject}: {}", ErrorCode::new(code)))
}

pub(crate) fn topic_failures(topics: &[impl WithPartitions]) -> impl Iterator<Item = String> {
    topics.iter().filter_map(WithPartitions::first_error).filter_map(|(topic, code)| failure(topic, code))
}

/// Formats the audit log's error lines for a response whose results have no names. Each failed result is
/// identified by its position in the request, as `action 1`, `action 2` and so on.
pub(crate) fn numbered_failures(codes: impl Iterator<Item = i16>) -> Vec<String> {
    codes.zip(1..).filter_map(|(code, number)| failure(&format!("action {number}"), code)).collect()
}

/// Formats the change of one config, such as `retention.ms=1000`. The value is left out for a secret config,
/// and for an unknown config, whose name may be a misspelling of a secret's.
pub(super) fn config_change(resource_type: i8, name: &str, operator: &str, value: Option<&str>) -> String {
    let is_known = match resource_type {
        TOPIC => keys::topic_key(name).is_some(),
        GROUP => keys::group_key(name).is_some(),
        BROKER => {
            // A listener's config is `listener.name.LISTENER.KEY`.
            let of_listener = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
            let key = of_listener.map_or(name, |(_, key)| key);
            keys::broker_key(key).or_else(|| keys::ignored_key(key)).is_some()
        }
        CLIENT_METRICS => matches!(name, "metrics" | "interval.ms" | "match"),
        BROKER_LOGGER => true,
        _ => false,
    };

    match value {
        Some(value) if is_known && !is_sensitive(name) => format!("{name}{operator}{value}"),
        _ => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_known_configs_that_are_no_secrets_appear() {
        let shown = |resource_type, name| config_change(resource_type, name, "=", Some("7"));
        assert_eq!(shown(TOPIC, "retention.ms"), "retention.ms=7");
        assert_eq!(shown(GROUP, "loggos.group.paused.until"), "loggos.group.paused.until=7");
        assert_eq!(shown(BROKER, "log.retention.ms"), "log.retention.ms=7");

        for name in ["ssl.key.password", "listener.name.a.plain.sasl.jaas.config", "pasword", "api.token"] {
            for resource_type in [TOPIC, GROUP, BROKER, CLIENT_METRICS] {
                assert_eq!(shown(resource_type, name), name);
            }
        }
    }
}
