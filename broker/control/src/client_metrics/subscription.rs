//! Client metrics subscriptions (KIP-714): their configs, and which metrics they request from a client.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use loggos_protocol::ids::TopicId;
use loggos_protocol::kafka::ErrorCode;
use regex::Regex;
use uuid::Uuid;

use crate::controller::AdminError;
use loggos_config::change::Change;
use loggos_config::value::{InvalidValue, between};
use loggos_config::{Configs, Key, Kind};

const INTERVAL: Key =
    Key::new("interval.ms", Kind::Int(between(100, 3_600_000)), "How often clients push their metrics.")
        .with_default("300000");
const MATCH: Key =
    Key::new("match", Kind::List(&[]), "Which clients it applies to, as NAME=PATTERN; empty is all.")
        .with_default("");
const METRICS: Key =
    Key::new("metrics", Kind::List(&[]), "Prefixes of the requested metrics; * is all.").with_default("");
pub const KEYS: &[Key] = &[INTERVAL, MATCH, METRICS];

/// The prefix that stands for every metric.
const ALL: &str = "*";
/// How often a client that matches no subscription asks for subscriptions again.
const UNMATCHED_INTERVAL: Duration = Duration::from_secs(300);
/// The push interval and the metrics that apply while no subscription is configured. Java and librdkafka both
/// have these metrics.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);
const DEFAULT_METRICS: [&str; 6] = [
    "org.apache.kafka.consumer.coordinator.assigned.partitions",
    "org.apache.kafka.consumer.coordinator.commit.latency.avg",
    "org.apache.kafka.consumer.poll.idle.ratio.avg",
    "org.apache.kafka.producer.produce.throttle.time.avg",
    "org.apache.kafka.producer.record.queue.time.avg",
    "org.apache.kafka.producer.request.latency.avg",
];

/// The attributes of a client that a subscription's `match` config can test.
#[derive(Clone, Debug)]
pub struct TelemetryClient {
    pub instance_id: Uuid,
    pub client_id: String,
    pub software_name: String,
    pub software_version: String,
    pub address: SocketAddr,
}

type Attribute = fn(&TelemetryClient) -> String;

const ATTRIBUTES: [(&str, Attribute); 6] = [
    ("client_id", |client| client.client_id.clone()),
    ("client_instance_id", |client| instance_name(client.instance_id)),
    ("client_software_name", |client| client.software_name.clone()),
    ("client_software_version", |client| client.software_version.clone()),
    ("client_source_address", |client| client.address.ip().to_string()),
    ("client_source_port", |client| client.address.port().to_string()),
];

/// An instance id as clients print it: in base64, like a topic id.
fn instance_name(id: Uuid) -> String {
    TopicId::from_bytes(id.into_bytes()).to_string()
}

#[derive(Debug, thiserror::Error)]
pub enum SubscriptionError {
    #[error("Unknown client metrics configuration: {0}")]
    UnknownConfig(String),
    #[error(transparent)]
    Interval(#[from] InvalidValue),
    #[error("Invalid value {0:.100} for configuration interval.ms: Not a number of type INT")]
    NotANumber(String),
    #[error(
        "Illegal client matching pattern: {0}; expected NAME=REGEX, with one of {names}",
        names = ATTRIBUTES.map(|(name, _)| name).join(", ")
    )]
    Pattern(String),
}

impl From<SubscriptionError> for AdminError {
    fn from(error: SubscriptionError) -> Self {
        let code = match error {
            SubscriptionError::Pattern(_) | SubscriptionError::NotANumber(_) => ErrorCode::INVALID_CONFIG,
            _ => ErrorCode::INVALID_REQUEST,
        };
        Self::new(code, error.to_string())
    }
}

/// A parsed subscription: which clients it matches, and which metrics it requests from them.
#[derive(Debug)]
pub struct ClientMetricsSubscription {
    conditions: Vec<(Attribute, Regex)>,
    terms: RequestedMetrics,
}

/// The metrics and the interval that are requested from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestedMetrics {
    /// Prefixes of metric names.
    pub metrics: BTreeSet<String>,
    pub interval: Duration,
}

impl Default for RequestedMetrics {
    fn default() -> Self {
        Self { metrics: DEFAULT_METRICS.map(str::to_owned).into(), interval: DEFAULT_INTERVAL }
    }
}

impl RequestedMetrics {
    /// The union of the subscriptions that match `client`, at the shortest of their intervals.
    pub fn of(client: &TelemetryClient, subscriptions: &[ClientMetricsSubscription]) -> Self {
        let matching = || {
            let matches = |one: &&ClientMetricsSubscription| {
                one.conditions.iter().all(|(read, pattern)| pattern.is_match(&read(client)))
            };
            subscriptions.iter().filter(matches).map(|one| &one.terms)
        };

        let mut metrics: BTreeSet<String> = matching().flat_map(|terms| terms.metrics.clone()).collect();
        if metrics.contains(ALL) {
            metrics.retain(|prefix| prefix == ALL);
        }
        Self { metrics, interval: matching().map(|terms| terms.interval).min().unwrap_or(UNMATCHED_INTERVAL) }
    }

    /// The subscription id of KIP-714. It is a checksum of the metrics and the interval, so every broker
    /// computes the same id, and accepts a push for a subscription that another broker handed out. The XOR
    /// gives the default subscription the id 0: with any other id, every librdkafka client logs a line that
    /// users mistake for an error.
    pub fn id(&self) -> i32 {
        self.checksum() ^ Self::default().checksum()
    }

    fn checksum(&self) -> i32 {
        let prefixes: Vec<&str> = self.metrics.iter().map(String::as_str).collect();
        crc32fast::hash(format!("{},{}", self.interval.as_millis(), prefixes.join(",")).as_bytes())
            .cast_signed()
    }

    pub fn includes(&self, metric: &str) -> bool {
        self.metrics.iter().any(|prefix| prefix == ALL || metric.starts_with(prefix))
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn condition(text: &str) -> Option<(Attribute, Regex)> {
    let (name, pattern) = text.split_once('=')?;
    let (_, read) = ATTRIBUTES.iter().find(|(known, _)| *known == name.trim())?;
    Some((*read, Regex::new(&format!("^(?:{})$", pattern.trim())).ok()?))
}

fn parse(configs: &Configs) -> Result<ClientMetricsSubscription, SubscriptionError> {
    let value = |key: &Key| configs.get(key.name).map(String::as_str).or(key.default).unwrap_or_default();
    let interval = INTERVAL.validate(value(&INTERVAL))?;
    let conditions = items(value(&MATCH))
        .map(|text| condition(text).ok_or_else(|| SubscriptionError::Pattern(text.to_owned())));
    let terms = RequestedMetrics {
        metrics: items(value(&METRICS)).map(str::to_owned).collect(),
        interval: interval.parse().map_or(UNMATCHED_INTERVAL, Duration::from_millis),
    };
    Ok(ClientMetricsSubscription { conditions: conditions.collect::<Result<_, _>>()?, terms })
}

/// Parses the stored subscriptions, skipping invalid ones. Returns the default subscription if none is
/// stored.
pub(super) fn parse_all(stored: &BTreeMap<String, Configs>) -> Vec<ClientMetricsSubscription> {
    if stored.is_empty() {
        return vec![ClientMetricsSubscription {
            conditions: Vec::new(),
            terms: RequestedMetrics::default(),
        }];
    }
    stored.values().filter_map(|configs| parse(configs).ok()).collect()
}

/// A subscription's configs after `changes`, if they are valid.
pub fn alter(mut configs: Configs, changes: &[(&str, Change<'_>)]) -> Result<Configs, SubscriptionError> {
    for &(name, change) in changes {
        if !KEYS.iter().any(|key| key.name == name) {
            return Err(SubscriptionError::UnknownConfig(name.to_owned()));
        }

        let before = configs.remove(name).unwrap_or_default();
        let without = |list| items(&before).filter(move |item| !items(list).any(|other| other == *item));
        let after: Vec<&str> = match change {
            Change::Delete => continue,
            Change::Set(list) => items(list).collect(),
            Change::Append(list) => without(list).chain(items(list)).collect(),
            Change::Subtract(list) => without(list).collect(),
        };
        configs.insert(name.to_owned(), after.join(","));
    }

    if let Some(text) = configs.get(INTERVAL.name).filter(|text| text.parse::<i32>().is_err()) {
        return Err(SubscriptionError::NotANumber(text.clone()));
    }
    parse(&configs)?;
    Ok(configs)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn client(number: u128) -> TelemetryClient {
        TelemetryClient {
            instance_id: Uuid::from_u128(number),
            client_id: format!("shop-{number}"),
            software_name: "librdkafka".to_owned(),
            software_version: "2.16.0".to_owned(),
            address: ([127, 0, 0, 1], 4000).into(),
        }
    }

    fn subscribe(pairs: &[(&str, &str)]) -> Result<ClientMetricsSubscription, SubscriptionError> {
        let changes: Vec<_> = pairs.iter().map(|(name, value)| (*name, Change::Set(value))).collect();
        parse(&alter(Configs::new(), &changes)?)
    }

    #[test]
    fn matching_subscriptions_are_merged() {
        let subscriptions = [
            subscribe(&[("metrics", "a., b."), ("interval.ms", "900000")]),
            subscribe(&[
                ("metrics", "c."),
                ("interval.ms", "500"),
                ("match", "client_id=shop-1, client_source_port=4.*"),
            ]),
            subscribe(&[("metrics", "*"), ("match", "client_id=shop-2")]),
        ]
        .map(|one| one.expect("valid"));
        let requested = |number| {
            let terms = RequestedMetrics::of(&client(number), &subscriptions);
            (terms.metrics.into_iter().collect::<String>(), terms.interval.as_millis())
        };
        assert_eq!(requested(1), ("a.b.c.".to_owned(), 500));
        assert_eq!(requested(2), ("*".to_owned(), 300_000));
        assert_eq!(requested(11), ("a.b.".to_owned(), 900_000), "a pattern matches the whole value");
    }

    #[test]
    fn only_the_default_has_the_id_zero() {
        assert_eq!(RequestedMetrics::of(&client(1), &parse_all(&BTreeMap::new())).id(), 0);
        assert_ne!(RequestedMetrics::of(&client(1), &[]).id(), 0);
    }

    #[test]
    fn invalid_configs_are_rejected() {
        for pair in
            [("interval.ms", "99"), ("interval", "500"), ("match", "user=a"), ("match", "client_id=(")]
        {
            assert!(subscribe(&[pair]).is_err(), "{pair:?}");
        }
    }
}
