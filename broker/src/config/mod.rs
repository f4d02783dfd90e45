//! The configs in force: a topic's own come first, then what the registry says of this broker and of all brokers,
//! then what this process was started with, then the defaults.
//!
//! | file | what it knows |
//! |---|---|
//! | `mod` | which value is in force |
//! | `keys` | which names there are |
//! | `value`, `throttled` | how a value is written, and what it is then |
//! | `scope` | configs for one listener |
//! | `files` | which values follow their `@FILE` |
//! | `change` | what becomes of an entity's configs when some are set, appended to, taken away |
//!
//! Called by the api, which reports them, and by `partition`, which obeys them.

pub mod change;
pub(crate) mod files;
pub mod keys;
#[cfg(test)]
mod page;
pub(crate) mod scope;
mod throttled;
pub mod value;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::log::{CompactionConfig, LogConfig};

pub use change::Refusal;
pub use keys::{
    BROKER_KEYS, FORGOTTEN, KEPT_KEYS, Key, LISTENER, LISTENER_KEYS, PLACE_KEYS, Set, TOPIC_KEYS, broker_key,
    is_sensitive, topic_key,
};
pub use throttled::Throttled;
pub use value::Kind;

/// Configs by their names, each value as it is kept.
pub type Configs = BTreeMap<String, String>;

/// The duration that stands for "never" when a time is negative.
const FOR_EVER: Duration = Duration::from_secs(u32::MAX as u64);

/// Where a value comes from; the numbers are Kafka's `ConfigSource`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Set in a subscription to clients' metrics.
    Subscription,
    /// The topic's own.
    Topic,
    /// The registry's for this broker.
    Broker,
    /// The registry's for all brokers.
    AllBrokers,
    /// This process was started with it.
    Start,
    /// The built-in default.
    Default,
}

impl Source {
    /// The number on Kafka's wire.
    pub const fn wire(self) -> i8 {
        match self {
            Self::Topic => 1,
            Self::Broker => 2,
            Self::AllBrokers => 3,
            Self::Start => 4,
            Self::Default => 5,
            Self::Subscription => 7,
        }
    }
}

/// One candidate for a value: where it comes from, under which name, and what it says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Where it comes from.
    pub source: Source,
    /// The name that it has there; none for a default that belongs to no broker-wide name.
    pub name: Option<&'static str>,
    /// The value, in the unit of that name.
    pub value: String,
    /// The factor that converts it to the requested config's unit.
    factor: i64,
}

/// A broker's static configs and the dynamic ones from the registry.
#[derive(Clone, Debug, Default)]
pub struct BrokerConfigs {
    /// `--set`.
    pub start: Configs,
    /// The registry's for this broker.
    pub own: Configs,
    /// The registry's for all brokers.
    pub all: Configs,
}

impl BrokerConfigs {
    /// Takes what `--set` and the file's table say.
    ///
    /// # Errors
    /// An unknown name, or a value that can't be, in a sentence.
    pub fn from_start(start: Configs) -> Result<Self, String> {
        let read = |(name, value): (String, String)| {
            let name = if name.starts_with("listener.name.") { name.to_ascii_lowercase() } else { name };
            let shown = if is_sensitive(&name) { "***" } else { &value };
            let refused = |why: &str| format!("--set {name}={shown}: {why}");
            let key = broker_key(&name).or_else(|| Some(scope::split(&name)?.1));
            let key = key.ok_or_else(|| refused("Loggos has no broker config of that name"))?;
            if let Set::ByOption(option) = key.set {
                return Err(refused(&format!("that is said by {option}")));
            }
            let value = key.read(&value).map_err(|problem| refused(&problem))?;
            if KEPT_KEYS.iter().any(|kept| kept.name == name) {
                tracing::info!(config = %name, "config is accepted but has no effect: {}", key.doc);
            }
            Ok((name, value))
        };
        let start = start.into_iter().map(read).collect::<Result<_, _>>()?;
        Ok(Self { start, ..Self::default() })
    }

    /// Says where this broker listens and who coordinates it, as tools ask.
    pub fn at(mut self, listen: SocketAddr, coordinator: &str, session: Duration) -> Self {
        self.start.insert("zookeeper.session.timeout.ms".to_owned(), session.as_millis().to_string());
        self.start.insert("listeners".to_owned(), format!("{LISTENER}://{listen}"));
        self.start.insert("zookeeper.connect".to_owned(), coordinator.to_owned());
        self
    }

    /// All candidates for a broker config, the one in force first.
    pub fn broker(&self, key: &'static Key) -> Vec<Candidate> {
        self.said(std::iter::once((key, 1))).collect()
    }

    /// All candidates for a topic config, the one in force first.
    pub fn topic(&self, own: &Configs, key: &'static Key) -> Vec<Candidate> {
        self.of_topic(own, key).collect()
    }

    fn of_topic<'a>(&'a self, own: &'a Configs, key: &'static Key) -> impl Iterator<Item = Candidate> + 'a {
        let own = own.get(key.name).and_then(|value| key.recall(value)).map(|value| Candidate {
            source: Source::Topic,
            name: Some(key.name),
            value,
            factor: 1,
        });
        let default = move || {
            let value = key.default.unwrap_or_default().to_owned();
            Candidate { source: Source::Default, name: None, value, factor: 1 }
        };
        let broker = key.broker.iter().filter_map(|(name, factor)| Some((broker_key(name)?, *factor)));
        let has_none = broker.clone().all(|(key, _)| key.default.is_none());
        own.into_iter()
            .chain(self.said(broker))
            .chain(std::iter::once_with(default).filter(move |_| has_none))
    }

    /// The values set under these names, the most specific source first. Unparsable values count as unset:
    /// other programs write to the registry too.
    fn said<'a>(
        &'a self,
        names: impl Iterator<Item = (&'static Key, i64)> + Clone + 'a,
    ) -> impl Iterator<Item = Candidate> + 'a {
        let places =
            [(Source::Broker, &self.own), (Source::AllBrokers, &self.all), (Source::Start, &self.start)];
        let known = names.clone();
        let said = places.into_iter().flat_map(move |(source, configs)| {
            known.clone().filter_map(move |(key, factor)| {
                let value = key.recall(configs.get(key.name)?)?;
                Some(Candidate { source, name: Some(key.name), value, factor })
            })
        });
        let defaults = names.filter_map(|(key, factor)| {
            let value = key.default?.to_owned();
            Some(Candidate { source: Source::Default, name: Some(key.name), value, factor })
        });
        said.chain(defaults)
    }

    /// Whether anything but the built-in default gives a broker config's value.
    pub fn is_set(&self, name: &str) -> bool {
        broker_key(name)
            .is_some_and(|key| self.broker(key).iter().any(|found| found.source != Source::Default))
    }

    /// A broker config's number; bounds were checked when it was set.
    pub fn number(&self, name: &str) -> i64 {
        self.text(name).parse().unwrap_or_default()
    }

    /// A broker config's yes or no.
    pub fn flag(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    /// A broker config's text.
    pub fn text(&self, name: &str) -> String {
        let Some(key) = broker_key(name) else { return String::new() };
        self.broker(key).into_iter().next().map(|found| found.value).unwrap_or_default()
    }

    /// A broker config's duration; a negative one means for ever.
    pub fn duration(&self, name: &str) -> Duration {
        u64::try_from(self.number(name)).map_or(FOR_EVER, Duration::from_millis)
    }
}

impl Candidate {
    /// The value in the asked config's unit.
    pub fn converted(&self) -> String {
        match (self.factor, self.value.parse::<i64>()) {
            (1, _) | (_, Err(_)) => self.value.clone(),
            (_, Ok(number)) if number < 0 => "-1".to_owned(),
            (factor, Ok(number)) => number.saturating_mul(factor).to_string(),
        }
    }
}

/// A topic's configs, as the broker obeys them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// The configs of its logs.
    pub log: LogConfig,
    /// `max.message.bytes`.
    pub max_message_bytes: usize,
    /// `min.insync.replicas`.
    pub min_insync_replicas: usize,
    /// `unclean.leader.election.enable`.
    pub elects_uncleanly: bool,
    /// Whether `cleanup.policy` is `compact` without `delete`: DeleteRecords is refused.
    pub is_only_compacted: bool,
    /// Whether records get the time of their append.
    pub append_time: bool,
    /// `message.timestamp.before.max.ms`.
    pub before_max_ms: i64,
    /// `message.timestamp.after.max.ms`.
    pub after_max_ms: i64,
    /// `leader.replication.throttled.replicas`.
    pub leader_throttled: Throttled,
    /// `follower.replication.throttled.replicas`.
    pub follower_throttled: Throttled,
}

impl TopicConfig {
    /// Settles a topic's configs.
    pub fn new(own: &Configs, broker: &BrokerConfigs) -> Self {
        let first = |name: &str| {
            let key = topic_key(name).expect("the names below are in the table");
            let found = broker.of_topic(own, key).next().expect("a default");
            (found.source, found.converted())
        };
        let text = |name: &str| first(name).1;
        let number = |name: &str| text(name).parse::<i64>().unwrap_or_default();
        let positive = |name: &str| number(name).max(0).unsigned_abs();
        let optional = |name: &str| Some(number(name)).filter(|number| *number >= 0);
        // Setting `flush.ms` alone means that interval, and not "at once".
        let by_time_alone =
            first("flush.ms").0 != Source::Default && first("flush.messages").0 == Source::Default;
        let has_policy = |policy: &str| text("cleanup.policy").split(',').any(|word| word.trim() == policy);
        let log = LogConfig {
            segment_bytes: positive("segment.bytes"),
            segment_ms: number("segment.ms"),
            index_interval_bytes: positive("index.interval.bytes"),
            retention_ms: optional("retention.ms"),
            retention_bytes: optional("retention.bytes").map(i64::unsigned_abs),
            expires: has_policy("delete"),
            compaction: has_policy("compact").then(|| CompactionConfig {
                min_dirty_ppm: (text("min.cleanable.dirty.ratio").parse().unwrap_or(0.5) * 1e6_f64) as u32,
                min_lag_ms: number("min.compaction.lag.ms"),
                max_lag_ms: number("max.compaction.lag.ms"),
                delete_retention_ms: number("delete.retention.ms"),
            }),
            flush_messages: if by_time_alone { i64::MAX.unsigned_abs() } else { positive("flush.messages") },
            flush_ms: number("flush.ms"),
            exposes_appended: text("loggos.expose") == "appended",
            producer_expiration_ms: broker.number("producer.id.expiration.ms"),
            offsets_given: text("loggos.append.offsets") == "given",
        };
        Self {
            log,
            is_only_compacted: has_policy("compact") && !has_policy("delete"),
            max_message_bytes: usize::try_from(number("max.message.bytes")).unwrap_or(usize::MAX),
            min_insync_replicas: usize::try_from(number("min.insync.replicas")).unwrap_or(1),
            elects_uncleanly: text("unclean.leader.election.enable") == "true",
            append_time: text("message.timestamp.type") == "LogAppendTime",
            before_max_ms: number("message.timestamp.before.max.ms"),
            after_max_ms: number("message.timestamp.after.max.ms"),
            leader_throttled: Throttled::parse(&text("leader.replication.throttled.replicas")),
            follower_throttled: Throttled::parse(&text("follower.replication.throttled.replicas")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(pairs: &[(&str, &str)]) -> Configs {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_nearest_value_wins_and_units_are_converted() {
        let start = configs(&[("log.retention.hours", "2"), ("log.segment.bytes", "1000000")]);
        let mut broker = BrokerConfigs::from_start(start).expect("right");
        let topic = TopicConfig::new(&configs(&[("segment.bytes", "5000")]), &broker);
        assert_eq!((topic.log.retention_ms, topic.log.segment_bytes), (Some(7_200_000), 5000));
        broker.all = configs(&[("log.retention.ms", "-1")]);
        assert_eq!(TopicConfig::new(&Configs::new(), &broker).log.retention_ms, None);
    }

    #[test]
    fn a_time_alone_to_flush_is_that_time_and_not_at_once() {
        let broker = BrokerConfigs::default();
        let flush = |pairs: &[(&str, &str)]| {
            let log = TopicConfig::new(&configs(pairs), &broker).log;
            (log.flush_messages, log.flush_ms)
        };
        assert_eq!(flush(&[]), (1, i64::MAX));
        assert_eq!(flush(&[("flush.messages", "1000")]), (1000, i64::MAX));
        assert_eq!(flush(&[("flush.ms", "500")]), (i64::MAX as u64, 500));
        assert_eq!(flush(&[("flush.ms", "500"), ("flush.messages", "10")]), (10, 500));
    }

    #[test]
    fn places_are_told_and_not_set() {
        let refused = BrokerConfigs::from_start(configs(&[("log.dirs", "/data")])).expect_err("refused");
        assert!(refused.contains("--data-dir"), "{refused}");
        let broker = BrokerConfigs::default().at(
            ([127, 0, 0, 1], 9092).into(),
            "zk1:2181,zk2:2181/kafka",
            Duration::from_secs(1),
        );
        assert_eq!(broker.text("listeners"), "PLAINTEXT://127.0.0.1:9092");
        assert_eq!(broker.text("zookeeper.connect"), "zk1:2181,zk2:2181/kafka");
    }

    #[test]
    fn what_is_stored_otherwise_counts_as_it_is_meant() {
        let config = |pairs| TopicConfig::new(&configs(pairs), &BrokerConfigs::default());
        let kafkas = config(&[("retention.ms", " 5000 "), ("cleanup.policy", "compact, delete")]);
        assert_eq!((kafkas.log.retention_ms, kafkas.log.expires), (Some(5000), true));
        // Nothing that can't be read may have records deleted.
        assert_eq!(config(&[("retention.ms", "soon")]).log.retention_ms, Some(604_800_000));
    }

    #[test]
    fn an_unknown_or_wrong_start_config_is_refused_by_name() {
        let refused = |pair| BrokerConfigs::from_start(configs(&[pair])).expect_err("refused");
        assert!(refused(("num.partitions", "many")).contains("num.partitions"));
        assert!(refused(("nonsense", "1")).contains("nonsense"));
        assert!(!refused(("ssl.key.pasword", "hunter2")).contains("hunter2"));
    }
}
