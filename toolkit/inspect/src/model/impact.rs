//! What a change deletes, skips or replays, in records and in time.

use loggos_protocol::ids::Timestamp;

use super::config::Config;
use super::humanize::{count, duration, elapsed};

/// Some records of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct Span {
    /// The number of offsets, which include transaction markers and records that compaction has removed.
    pub records: i64,
    /// The times of the first and the last, if they are known in all partitions.
    pub written: Option<(Timestamp, Timestamp)>,
}

impl Span {
    /// `up to 1,200 records, written between 5 days and 2 days ago`.
    pub fn text(self, now: Timestamp) -> String {
        let age = match self.written.map(|(oldest, newest)| (elapsed(oldest, now), elapsed(newest, now))) {
            _ if self.records == 0 => return "no records".to_owned(),
            None => " of unknown age".to_owned(),
            Some((oldest, newest)) if oldest == newest => format!(", written {oldest} ago"),
            Some((oldest, newest)) => format!(", written between {oldest} and {newest} ago"),
        };
        format!("{}{}{age}", if self.records > 1 { "up to " } else { "" }, count(self.records, "record"))
    }
}

/// The limits by which a topic deletes records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    deletes: bool,
    compacts: bool,
    millis: Option<i64>,
    bytes: Option<i64>,
}

/// The topic config for which a config is the default or another name, and its unit.
pub fn retention_key(name: &str) -> Option<(&'static str, i64)> {
    Some(match name.trim_prefix("log.") {
        "cleanup.policy" => ("cleanup.policy", 1),
        "retention.bytes" => ("retention.bytes", 1),
        "retention.ms" => ("retention.ms", 1),
        "retention.minutes" => ("retention.ms", 60_000),
        "retention.hours" => ("retention.ms", 3_600_000),
        _ => return None,
    })
}

impl Retention {
    pub fn of(configs: &[Config]) -> Self {
        let set = |retention: Self, one: &Config| {
            retention.with(&one.name, one.value.as_deref().unwrap_or_default())
        };
        configs.iter().fold(Self::default(), set)
    }

    /// The limits after a config of the topic, or its default, has changed.
    pub fn with(self, name: &str, value: &str) -> Self {
        let limit = |unit| value.trim().parse::<i64>().ok().filter(|limit| *limit >= 0)?.checked_mul(unit);
        match retention_key(name) {
            Some(("cleanup.policy", _)) => {
                Self { deletes: value.contains("delete"), compacts: value.contains("compact"), ..self }
            }
            Some(("retention.bytes", unit)) => Self { bytes: limit(unit), ..self },
            Some((_, unit)) => Self { millis: limit(unit), ..self },
            None => self,
        }
    }

    /// The limits that are stricter than those of `before`.
    pub fn beyond(self, before: Self) -> Stricter {
        let stricter = |limit: Option<i64>, old: Option<i64>| {
            // A limit counts only while the cleanup policy deletes.
            let limit = if self.deletes { limit } else { None };
            let old = if before.deletes { old } else { None };
            limit.filter(|limit| old.is_none_or(|old| *limit < old))
        };

        Stricter {
            millis: stricter(self.millis, before.millis),
            bytes: stricter(self.bytes, before.bytes),
            compacts: self.compacts && !before.compacts,
        }
    }
}

/// The limits that a change tightens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stricter {
    pub millis: Option<i64>,
    pub bytes: Option<i64>,
    pub compacts: bool,
}

/// What a config's value means, where the number alone misleads or the harm is easy to miss.
pub fn meaning(name: &str, value: &str) -> Vec<String> {
    let unit = [(".ms", 1), (".minutes", 60_000), (".hours", 3_600_000)]
        .into_iter()
        .find(|(end, _)| name.ends_with(end));
    let millis = unit.and_then(|(_, unit)| value.parse::<i64>().ok().filter(|n| *n >= 0)?.checked_mul(unit));
    let time =
        millis.map(|millis| if millis < 1000 { count(millis, "millisecond") } else { duration(millis) });

    let risk = match (name.trim_start_matches("log.cleaner."), value) {
        ("delete.retention.ms", _) => Some(
            "A compacted topic deletes tombstones after that time: a slower consumer misses the deletion.",
        ),
        ("min.compaction.lag.ms" | "max.compaction.lag.ms", _) => {
            Some("A compacted topic may delete an overwritten record from that age on.")
        }
        ("offsets.retention.minutes", _) => {
            Some("Groups that have had no members for longer lose their offsets.")
        }
        ("unclean.leader.election.enable", "true") => {
            Some("A replica that is out of sync may become leader, which loses the records that it lacks.")
        }
        ("loggos.expose", "appended") => Some("A power cut may lose acknowledged records."),
        _ => None,
    };

    time.map(|time| format!("That is {time}.")).into_iter().chain(risk.map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_tightens_deletes() {
        let week = Retention::default().with("cleanup.policy", "delete").with("log.retention.hours", "168");
        let table = week.with("cleanup.policy", "compact");
        let none = Stricter::default();
        for (before, name, value, expected) in [
            (week, "retention.ms", "7", Stricter { millis: Some(7), ..none }),
            (week, "log.retention.minutes", "1", Stricter { millis: Some(60_000), ..none }),
            (week, "retention.bytes", "0", Stricter { bytes: Some(0), ..none }),
            (week, "cleanup.policy", "compact,delete", Stricter { compacts: true, ..none }),
            (table, "cleanup.policy", "delete", Stricter { millis: Some(604_800_000), ..none }),
            (table, "retention.ms", "7", none),
            (week, "retention.ms", "-1", none),
            (week, "retention.ms", "604800001", none),
            (week, "delete.retention.ms", "7", none),
        ] {
            assert_eq!(before.with(name, value).beyond(before), expected, "{name}={value}");
        }
    }

    #[test]
    fn spans_and_values_are_put_in_words() {
        let day = |number: i64| Timestamp::new(number * 86_400_000);
        let text = |records, written| Span { records, written }.text(day(10));
        assert_eq!(
            text(1200, Some((day(5), day(8)))),
            "up to 1,200 records, written between 5 days and 2 days ago"
        );
        assert_eq!([text(1, None), text(0, None)], ["1 record of unknown age", "no records"]);
        assert_eq!(meaning("retention.ms", "7"), ["That is 7 milliseconds."]);
        assert_eq!(meaning("log.retention.hours", "72"), ["That is 3 days."]);
        assert!(meaning("retention.ms", "-1").is_empty());
    }
}
