//! Kafka's config names that Loggos knows, each with what it takes, its default, and, for a topic's, the broker-wide
//! names that give the default. docs/reference/configuration.md says which are honoured and which are only stored and reported.
//!
//! | file | what it has |
//! |---|---|
//! | `topic` | topic configs |
//! | `broker` | broker configs |
//! | `listener` | listeners, TLS and SASL |
//! | `kept` | broker configs accepted for the sake of tools, without effect |
//! | `place` | a broker's id and addresses, for tools to read |

mod broker;
mod kept;
mod listener;
mod place;
mod topic;

use super::value::{Kind, words};
pub use broker::BROKER_KEYS;
pub use kept::KEPT_KEYS;
pub use listener::{LISTENER_KEYS, is_sensitive};
pub use place::{LISTENER, PLACE_KEYS};
pub use topic::TOPIC_KEYS;

/// One config.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Its name.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Its default; `None` where another config supplies it.
    pub default: Option<&'static str>,
    /// For a topic's: the broker-wide names that come before the default, the first one winning, each with the
    /// factor that turns its unit into this one's.
    pub broker: &'static [(&'static str, i64)],
    /// For a broker's: when it can be set.
    pub set: Set,
    /// Its meaning, in a sentence.
    pub doc: &'static str,
}

/// When a config can be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Set {
    /// At a start and at any time.
    Always,
    /// At a start.
    AtStart,
    /// By an option of the command line.
    ByOption(&'static str),
}

impl Key {
    /// A config that can be set at any time.
    pub const fn new(name: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Self {
        Self { default: Some(default), ..Self::unset(name, kind, doc) }
    }

    /// The same, without a default.
    pub const fn unset(name: &'static str, kind: Kind, doc: &'static str) -> Self {
        Self { name, kind, default: None, broker: &[], set: Set::Always, doc }
    }

    /// The same, which can't be set at any time.
    pub const fn only(self, set: Set) -> Self {
        Self { set, ..self }
    }

    /// A value as it is kept and shown.
    ///
    /// # Errors
    /// A sentence that names the config, the value, and what is taken.
    pub fn read(&self, value: &str) -> Result<String, String> {
        if self.name == "max.connections.per.ip.overrides" && super::value::host_counts(value).is_none() {
            return Err(format!(
                "Invalid value {value} for configuration {}: Expected HOST:COUNT,…",
                self.name
            ));
        }
        self.kind.read(self.name, value)
    }

    /// A value that was stored: others than Loggos write to the registry, and lists might have gaps once. An
    /// unparsable value counts as unset.
    pub fn recall(&self, value: &str) -> Option<String> {
        let read = |value: &str| self.read(value).ok();
        read(value).or_else(|| {
            let known: Vec<&str> = words(value).into_iter().filter(|word| !word.is_empty()).collect();
            (self.kind.is_list() && !known.is_empty()).then(|| read(&known.join(",")))?
        })
    }
}

/// Names that Kafka 4 no longer has and old tools still send: taken and forgotten.
pub const FORGOTTEN: &[&str] =
    &["message.format.version", "message.downconversion.enable", "message.timestamp.difference.max.ms"];

/// The topic config of that name.
pub fn topic_key(name: &str) -> Option<&'static Key> {
    find(TOPIC_KEYS, name)
}

/// The broker config of that name.
pub fn broker_key(name: &str) -> Option<&'static Key> {
    [BROKER_KEYS, KEPT_KEYS, LISTENER_KEYS, PLACE_KEYS].into_iter().find_map(|keys| find(keys, name))
}

/// The tables are in the order of their names.
fn find(keys: &'static [Key], name: &str) -> Option<&'static Key> {
    keys.binary_search_by(|key| key.name.cmp(name)).ok().and_then(|at| keys.get(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_in_order_and_every_default_is_allowed() {
        for keys in [TOPIC_KEYS, BROKER_KEYS, KEPT_KEYS, LISTENER_KEYS, PLACE_KEYS] {
            assert!(keys.is_sorted_by(|a, b| a.name < b.name));
            for key in keys {
                let default = key.default.unwrap_or_default();
                assert!(key.default.is_none() || key.read(default).as_deref() == Ok(default), "{}", key.name);
            }
        }
    }

    #[test]
    fn a_stored_list_is_read_without_its_gaps() {
        let policy = topic_key("cleanup.policy").expect("known");
        for (stored, read) in [
            ("compact,compact", Some("compact")),
            (",delete", Some("delete")),
            ("", Some("")),
            ("shred", None),
        ] {
            assert_eq!(policy.recall(stored).as_deref(), read, "{stored}");
        }
        assert_eq!(topic_key("retention.ms").expect("known").recall("soon"), None);
    }

    #[test]
    fn a_topics_default_can_be_given_to_all_topics() {
        for key in TOPIC_KEYS {
            for (name, factor) in key.broker {
                let broker = broker_key(name).unwrap_or_else(|| panic!("{name} is a broker's"));
                if *factor == 1 && broker.default.is_some() {
                    assert_eq!((broker.kind, broker.default), (key.kind, key.default), "{name}");
                }
            }
        }
    }
}
