//! Alters a topic's or a broker's configs: set, delete, append, subtract (KIP-339), or replace all. Pure;
//! called by the api and by `controller`. Codes and sentences are Kafka's.

use super::Configs;
use super::keys::{FORGOTTEN, Key, Set, broker_key, topic_key};
use super::value::words;

/// The kind of resource that has the configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Of {
    /// A topic's.
    Topic,
    /// A broker's, or those of all brokers.
    Broker,
}

/// One change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// To this value.
    Set(&'a str),
    /// Back to the default.
    Delete,
    /// These words come to its list.
    Append(&'a str),
    /// These go from it.
    Subtract(&'a str),
}

/// Why a change is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The config is wrong.
    Config(String),
    /// The request is wrong: Kafka reports an invalid broker config this way.
    Request(String),
}

impl Of {
    /// The configs when these changes are made.
    ///
    /// # Errors
    /// The first of them that can't be.
    pub fn change<'a>(
        self,
        mut configs: Configs,
        changes: impl IntoIterator<Item = (&'a str, Change<'a>)>,
    ) -> Result<Configs, Refusal> {
        for (name, change) in changes {
            if self == Self::Topic && FORGOTTEN.contains(&name) {
                continue;
            }
            let value = match change {
                Change::Delete => {
                    configs.remove(name);
                    continue;
                }
                Change::Set(value) => self.key(name)?.read(value).map_err(|problem| self.wrong(problem))?,
                Change::Append(value) => self.combine(&configs, name, value, true)?,
                Change::Subtract(value) => self.combine(&configs, name, value, false)?,
            };
            configs.insert(name.to_owned(), value);
        }
        if self == Self::Topic {
            agree(&configs)?;
        }
        Ok(configs)
    }

    fn key(self, name: &str) -> Result<&'static Key, Refusal> {
        match self {
            Self::Topic => {
                topic_key(name).ok_or_else(|| Refusal::Config(format!("Unknown topic config name: {name}")))
            }
            Self::Broker => {
                let unknown = || Refusal::Request(format!("Unknown broker config name: {name}"));
                let key =
                    broker_key(name).or_else(|| Some(super::scope::split(name)?.1)).ok_or_else(unknown)?;
                if key.set == Set::Always && key.name == name {
                    return Ok(key);
                }
                Err(Refusal::Request(format!("Cannot update these configs dynamically: [{name}]")))
            }
        }
    }

    fn wrong(self, problem: String) -> Refusal {
        match self {
            Self::Topic => Refusal::Config(problem),
            Self::Broker => Refusal::Request(problem),
        }
    }

    /// The list of that name with `more` or without it.
    fn combine(self, configs: &Configs, name: &str, more: &str, appends: bool) -> Result<String, Refusal> {
        let key = match self {
            Self::Topic => topic_key(name),
            Self::Broker => broker_key(name),
        };
        let Some(key) = key.filter(|key| key.kind.is_list()) else {
            let operation = if appends { "APPEND" } else { "SUBTRACT" };
            let message = format!("Can't {operation} to key {name} because its type is not LIST.");
            return Err(Refusal::Config(message));
        };
        self.key(name)?;
        let held = configs.get(name).map_or(key.default.unwrap_or_default(), String::as_str);
        let mut held = words(held);
        for word in words(more) {
            match held.iter().position(|known| *known == word) {
                Some(at) if !appends => {
                    held.remove(at);
                }
                None if appends => held.push(word),
                _ => {}
            }
        }
        key.read(&held.join(",")).map_err(|problem| self.wrong(problem))
    }
}

/// Whether a topic's configs go together.
fn agree(configs: &Configs) -> Result<(), Refusal> {
    let value = |name: &str| {
        let default = topic_key(name).and_then(|key| key.default).unwrap_or_default();
        configs.get(name).map_or(default, String::as_str)
    };
    let number = |name| value(name).parse().unwrap_or(0i64);
    let (least, most) = (number("min.compaction.lag.ms"), number("max.compaction.lag.ms"));
    if least > most {
        let message = format!(
            "conflict topic config setting min.compaction.lag.ms ({least}) > max.compaction.lag.ms ({most})"
        );
        return Err(Refusal::Config(message));
    }
    if value("remote.storage.enable") == "true" {
        let message = "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote \
                       log storage.";
        return Err(Refusal::Config(message.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_appended_to_and_taken_from() {
        let mut configs = Configs::new();
        for (change, then) in [
            (Change::Append(" compact"), "delete,compact"),
            (Change::Append("compact"), "delete,compact"),
            (Change::Subtract("delete, shred"), "compact"),
            (Change::Subtract("compact"), ""),
            (Change::Set("compact , delete"), "compact,delete"),
        ] {
            configs = Of::Topic.change(configs, [("cleanup.policy", change)]).expect("a list");
            assert_eq!(configs["cleanup.policy"], then, "{change:?}");
        }
        assert!(Of::Topic.change(configs, [("cleanup.policy", Change::Delete)]).expect("gone").is_empty());
    }

    #[test]
    fn one_wrong_change_leaves_all_as_it_was() {
        let refused = |of: Of, name, change| {
            let changes = [("compression.type", Change::Set("zstd")), (name, change)];
            of.change(Configs::new(), changes).expect_err("refused")
        };
        let config = |text: &str| Refusal::Config(text.to_owned());
        let request = |text: &str| Refusal::Request(text.to_owned());
        assert_eq!(
            refused(Of::Topic, "retention.ms", Change::Append("1")),
            config("Can't APPEND to key retention.ms because its type is not LIST.")
        );
        assert_eq!(refused(Of::Topic, "x", Change::Set("1")), config("Unknown topic config name: x"));
        assert_eq!(
            refused(Of::Broker, "loggos.journal", Change::Set("none")),
            request("Cannot update these configs dynamically: [loggos.journal]")
        );
        assert_eq!(
            refused(Of::Broker, "log.segment.bytes", Change::Set("x")),
            request("Invalid value x for configuration log.segment.bytes: Not a number of type INT")
        );
        assert!(matches!(
            refused(Of::Topic, "remote.storage.enable", Change::Set("True")),
            Refusal::Config(_)
        ));
    }

    #[test]
    fn what_old_tools_send_is_forgotten() {
        let old = [("message.format.version", Change::Set("2.8-IV0"))];
        assert_eq!(Of::Topic.change(Configs::new(), old), Ok(Configs::new()));
    }
}
