//! Alters a topic's, group's or broker's configs: set, delete, append and subtract (KIP-339). The error codes
//! and messages are Kafka's.

use loggos_protocol::kafka::ErrorCode;

use crate::keys::topic::{max_compaction_lag_ms, min_compaction_lag_ms};
use crate::keys::{REMOVED_TOPIC_CONFIGS, UNSAFE_TO_IGNORE, broker_key, group_key, ignored_key, topic_key};
use crate::value::{InvalidValue, list_items};
use crate::{Configs, Key, UpdateMode, scope};

/// The kind of resource whose configs change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigResourceType {
    /// A topic.
    Topic,
    /// One broker, or the cluster default.
    Broker,
    /// A group, whose new configs must also pass [`GroupConfig::check`](crate::GroupConfig::check).
    Group,
}

/// An operation on one config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Sets the value.
    Set(&'a str),
    /// Reverts to the default.
    Delete,
    /// Adds these items to a list.
    Append(&'a str),
    /// Removes these items from a list.
    Subtract(&'a str),
}

/// Why a change is rejected.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ChangeError {
    /// No topic config has this name.
    #[error("Unknown topic config name: {0}")]
    UnknownTopicConfig(String),
    /// No group config has this name.
    #[error("Unknown group config name: {0}")]
    UnknownGroupConfig(String),
    /// A config is not in the required relation to another.
    #[error("{name} must be {relation} {other}")]
    OutOfBounds {
        /// The config.
        name: &'static str,
        /// Such as `greater than`.
        relation: &'static str,
        /// The config that limits it.
        other: &'static str,
    },
    /// No broker config has this name.
    #[error("Unknown broker config name: {0}")]
    UnknownBrokerConfig(String),
    /// Kafka has this broker config, and storing it without effect would weaken security.
    #[error("Loggos does not support {0}, and cannot ignore it without weakening security.")]
    Unsupported(String),
    /// This broker config is read at startup only.
    #[error("Cannot update these configs dynamically: [{0}]")]
    ReadOnly(String),
    /// The config does not take the value.
    #[error("{1}")]
    Value(ConfigResourceType, #[source] InvalidValue),
    /// Only lists can be appended to or subtracted from.
    #[error("Can't {operation} to key {name} because its type is not LIST.")]
    NotAList {
        /// `APPEND` or `SUBTRACT`.
        operation: &'static str,
        /// The config.
        name: String,
    },
    /// The minimum compaction lag exceeds the maximum.
    #[error("conflict topic config setting min.compaction.lag.ms ({0}) > max.compaction.lag.ms ({1})")]
    CompactionLag(i64, i64),
}

impl ChangeError {
    /// The error code. Kafka reports an invalid broker config as an invalid request.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownBrokerConfig(_)
            | Self::Unsupported(_)
            | Self::ReadOnly(_)
            | Self::Value(ConfigResourceType::Broker, _) => ErrorCode::INVALID_REQUEST,
            _ => ErrorCode::INVALID_CONFIG,
        }
    }
}

impl ConfigResourceType {
    /// The configs after these changes.
    ///
    /// # Errors
    /// The first invalid change.
    pub fn change<'a>(
        self,
        mut configs: Configs,
        changes: impl IntoIterator<Item = (&'a str, Change<'a>)>,
    ) -> Result<Configs, ChangeError> {
        for (name, change) in changes {
            if self == Self::Topic && REMOVED_TOPIC_CONFIGS.contains(&name) {
                continue;
            }

            let value = match change {
                Change::Delete => {
                    configs.remove(name);
                    continue;
                }
                Change::Set(value) => value.to_owned(),
                Change::Append(items) => self.edit_list(&configs, name, items, true)?,
                Change::Subtract(items) => self.edit_list(&configs, name, items, false)?,
            };

            let value =
                self.dynamic_key(name)?.validate(&value).map_err(|error| ChangeError::Value(self, error))?;
            configs.insert(name.to_owned(), value);
        }

        if self == Self::Topic {
            check_topic(&configs)?;
        }
        Ok(configs)
    }

    fn dynamic_key(self, name: &str) -> Result<&'static Key, ChangeError> {
        if self == Self::Broker
            && let Some(key) = ignored_key(name)
        {
            return Ok(key);
        }

        match self {
            Self::Topic => topic_key(name).ok_or_else(|| ChangeError::UnknownTopicConfig(name.to_owned())),
            Self::Group => group_key(name).ok_or_else(|| ChangeError::UnknownGroupConfig(name.to_owned())),
            Self::Broker => match scope::any_broker_key(name) {
                Some(key) if key.update_mode == UpdateMode::Dynamic && key.name == name => Ok(key),
                Some(_) => Err(ChangeError::ReadOnly(name.to_owned())),
                None if UNSAFE_TO_IGNORE.iter().any(|known| name.ends_with(known)) => {
                    Err(ChangeError::Unsupported(name.to_owned()))
                }
                None => Err(ChangeError::UnknownBrokerConfig(name.to_owned())),
            },
        }
    }

    fn edit_list(
        self,
        configs: &Configs,
        name: &str,
        items: &str,
        appends: bool,
    ) -> Result<String, ChangeError> {
        let key = match self {
            Self::Topic => topic_key(name),
            Self::Broker => broker_key(name),
            Self::Group => group_key(name),
        };
        let Some(key) = key.filter(|key| key.kind.is_list()) else {
            let operation = if appends { "APPEND" } else { "SUBTRACT" };
            return Err(ChangeError::NotAList { operation, name: name.to_owned() });
        };

        let mut list = list_items(value_or_default(configs, key));
        for item in list_items(items) {
            match list.iter().position(|listed| *listed == item) {
                Some(at) if !appends => {
                    list.remove(at);
                }
                None if appends => list.push(item),
                _ => {}
            }
        }
        Ok(list.join(","))
    }
}

fn value_or_default<'a>(configs: &'a Configs, key: &Key) -> &'a str {
    configs.get(key.name).map_or(key.default.unwrap_or_default(), String::as_str)
}

/// Checks the rules that a single value's kind does not express.
fn check_topic(configs: &Configs) -> Result<(), ChangeError> {
    let lag = |key| value_or_default(configs, key).parse().unwrap_or(0i64);
    let min = lag(min_compaction_lag_ms);
    let max = lag(max_compaction_lag_ms);
    if min > max {
        return Err(ChangeError::CompactionLag(min, max));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::ConfigResourceType::{Broker, Topic};
    use super::*;

    #[test]
    fn lists_are_appended_to_and_subtracted_from() {
        let mut configs = Configs::new();
        for (change, expected) in [
            (Change::Append(" compact"), "delete,compact"),
            (Change::Append("compact"), "delete,compact"),
            (Change::Subtract("delete, shred"), "compact"),
            (Change::Subtract("compact"), ""),
            (Change::Set("compact , delete"), "compact,delete"),
        ] {
            configs = Topic.change(configs, [("cleanup.policy", change)]).expect("a list");
            assert_eq!(configs["cleanup.policy"], expected, "{change:?}");
        }
        assert!(Topic.change(configs, [("cleanup.policy", Change::Delete)]).expect("gone").is_empty());
    }

    #[test]
    fn one_invalid_change_rejects_all() {
        let rejected = |resource: ConfigResourceType, name, change| {
            let changes = [("compression.type", Change::Set("zstd")), (name, change)];
            let error = resource.change(Configs::new(), changes).expect_err("invalid");
            (error.code(), error.to_string())
        };
        let config = |text: &str| (ErrorCode::INVALID_CONFIG, text.to_owned());
        let request = |text: &str| (ErrorCode::INVALID_REQUEST, text.to_owned());
        assert_eq!(
            rejected(Topic, "retention.ms", Change::Append("1")),
            config("Can't APPEND to key retention.ms because its type is not LIST.")
        );
        assert_eq!(rejected(Topic, "x", Change::Set("1")), config("Unknown topic config name: x"));
        assert_eq!(
            rejected(Broker, "loggos.journal", Change::Set("none")),
            request("Cannot update these configs dynamically: [loggos.journal]")
        );
        assert_eq!(
            rejected(Broker, "log.segment.bytes", Change::Set("x")),
            request("Invalid value x for configuration log.segment.bytes: Not a number of type INT")
        );
    }

    #[test]
    fn kafkas_unused_dynamic_configs_are_stored_unless_security_depends_on_them() {
        let set = |name| Broker.change(Configs::new(), [(name, Change::Set("58000"))]);
        for name in ["sasl.kerberos.min.time.before.relogin", "listener.name.out.num.network.threads"] {
            assert_eq!(set(name).expect("stored")[name], "58000");
            assert!(!crate::is_sensitive(name));
        }
        for name in ["ssl.provider", "listener.name.out.ssl.engine.factory.class", "config.providers"] {
            assert_eq!(set(name), Err(ChangeError::Unsupported(name.to_owned())));
        }
        for name in ["ssl.keystore.password", "listener.name.out.plain.sasl.jaas.config", "ssl.client.auth"] {
            assert_eq!(set(name), Err(ChangeError::ReadOnly(name.to_owned())));
        }
    }

    #[test]
    fn removed_configs_are_dropped() {
        let old = [("message.format.version", Change::Set("2.8-IV0"))];
        assert_eq!(Topic.change(Configs::new(), old), Ok(Configs::new()));
    }
}
