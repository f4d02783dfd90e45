//! Reads the configs that DescribeConfigs returns as text. Pure.

use loggos_client::admin::ConfigValue;

/// The configs in force for one topic, group or broker.
pub trait DescribedConfigs {
    /// `None` if the config is unknown, unset or sensitive.
    fn value(&self, name: &str) -> Option<&str>;

    fn is_enabled(&self, name: &str) -> bool {
        self.value(name) == Some("true")
    }

    /// A negative limit is no limit.
    fn limit(&self, name: &str) -> Option<i64> {
        self.value(name)?.parse().ok().filter(|limit| *limit >= 0)
    }

    fn compacts(&self) -> bool {
        self.value("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
    }

    fn deletes(&self) -> bool {
        self.value("cleanup.policy").is_some_and(|policy| policy.contains("delete"))
    }

    /// How long a topic keeps records, if it deletes them for their age.
    fn retention_ms(&self) -> Option<i64> {
        if self.deletes() { self.limit("retention.ms") } else { None }
    }

    /// How long a topic keeps tombstones, if it is compacted.
    fn tombstone_ms(&self) -> Option<i64> {
        if self.compacts() { self.value("delete.retention.ms")?.parse().ok() } else { None }
    }

    /// Whether the broker replaces the producers' timestamps.
    fn has_append_times(&self) -> bool {
        self.value("message.timestamp.type") == Some("LogAppendTime")
    }
}

impl DescribedConfigs for [ConfigValue] {
    fn value(&self, name: &str) -> Option<&str> {
        self.iter().find(|config| config.name == name)?.value.as_deref()
    }
}
