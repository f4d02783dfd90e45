//! When a disk will be full, at the present traffic and retention, and which topics fill it.
//!
//! Each replica grows at its partition's rate until retention or compaction holds it, so a young topic that
//! will level off predicts nothing. Other files on the disk are taken to keep their size.

use std::collections::BTreeMap;

use loggos_protocol::ids::{Timestamp, TopicName};
use serde::Serialize;

use super::config::Config;
use super::humanize::elapsed_ms;

/// The configs that [`Retention::new`] reads.
pub const KEYS: [&str; 10] = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    "local.retention.ms",
    "local.retention.bytes",
    "remote.storage.enable",
    "remote.log.copy.disable",
    "segment.ms",
    "segment.bytes",
    "min.cleanable.dirty.ratio",
];

/// A shorter history predicts nothing.
const HISTORY_MIN_MS: i64 = 1_800_000;
/// Traffic that has lasted for half of this time counts as the present rate.
const RECENT_MS: i64 = 3_600_000;
/// A forecast reaches a year ahead.
const HORIZON_SECONDS: f64 = 365.0 * 86_400.0;
/// The most topics that a forecast names.
const CAUSES_MAX: usize = 3;
/// A topic with a smaller share of the growth is not named, unless it has the largest.
const CAUSE_SHARE_MIN: f64 = 0.05;

/// What limits a replica's size on a broker's disk. A limit that doesn't apply is infinite.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    seconds: f64,
    bytes: f64,
    /// The share of a compacted log that is dirty before the cleaner runs.
    dirty_ratio: Option<f64>,
    segment_seconds: f64,
    segment_bytes: f64,
}

impl Retention {
    /// The limits of a topic with these configs.
    pub fn new(configs: &[Config]) -> Self {
        let text = |name: &str| configs.iter().find(|config| config.name == name)?.value.as_deref();
        let number = |name: &str| text(name)?.parse::<f64>().ok();
        let limit = |name: &str| number(name).filter(|limit| *limit >= 0.0).unwrap_or(f64::INFINITY);

        let policy = text("cleanup.policy").unwrap_or("delete");
        let mut millis = f64::INFINITY;
        let mut bytes = f64::INFINITY;
        if policy.contains("delete") {
            millis = limit("retention.ms");
            bytes = limit("retention.bytes");
        }

        // A local limit of -2 defers to the topic's retention, which the minimum has already.
        if text("remote.storage.enable") == Some("true") && text("remote.log.copy.disable") != Some("true") {
            millis = millis.min(limit("local.retention.ms"));
            bytes = bytes.min(limit("local.retention.bytes"));
        }

        let is_compacted = policy.contains("compact");
        Self {
            seconds: millis / 1000.0,
            bytes,
            dirty_ratio: is_compacted.then(|| number("min.cleanable.dirty.ratio").unwrap_or(0.5)),
            segment_seconds: limit("segment.ms") / 1000.0,
            segment_bytes: limit("segment.bytes"),
        }
    }
}

/// A replica on the disk.
#[derive(Clone, Debug)]
pub struct Replica {
    pub topic: TopicName,
    pub bytes: f64,
    pub bytes_per_second: f64,
    pub retention: Retention,
}

impl Replica {
    /// The size at which it levels off.
    fn peak_bytes(&self) -> f64 {
        let Self { bytes, bytes_per_second, retention, .. } = *self;
        // Zero times infinity is no number.
        let written_in =
            |seconds: f64| if seconds.is_finite() { bytes_per_second * seconds } else { seconds };

        let mut retained = written_in(retention.seconds).min(retention.bytes);
        // The number of keys is unknown, so it is taken to stay as it is.
        if let Some(ratio) = retention.dirty_ratio.filter(|ratio| *ratio < 1.0) {
            retained = retained.min(bytes / (1.0 - ratio));
        }

        // Only whole segments are deleted or compacted.
        retained + written_in(retention.segment_seconds).min(retention.segment_bytes)
    }

    /// By how much it has grown after `seconds`, apart from [`Self::expiry`].
    fn growth(&self, seconds: f64) -> f64 {
        (self.bytes_per_second * seconds).min(self.peak_bytes() - self.bytes).max(0.0)
    }

    /// When a replica that is above its peak has shrunk to it, and by how much. The ages of its records are
    /// unknown, so they count until all of them must have expired.
    fn expiry(&self) -> Option<(f64, f64)> {
        let excess = self.bytes - self.peak_bytes();
        (excess > 0.0 && self.retention.seconds < HORIZON_SECONDS).then_some((self.retention.seconds, excess))
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Forecast {
    pub seconds_left: f64,
    /// The topics that grow most until then, the largest first.
    pub causes: Vec<Growth>,
}

/// What a topic adds to a disk until that is full.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Growth {
    pub topic: TopicName,
    pub bytes: i64,
}

/// When `replicas` have used up `free_bytes`; `None` if they level off first, or take over a year.
pub fn forecast(free_bytes: f64, replicas: &[Replica]) -> Option<Forecast> {
    let seconds_left = seconds_until_full(free_bytes, replicas)?;

    let mut by_topic = BTreeMap::<&TopicName, f64>::new();
    for replica in replicas {
        *by_topic.entry(&replica.topic).or_default() += replica.growth(seconds_left);
    }
    let total: f64 = by_topic.values().sum();
    let mut largest = Vec::from_iter(by_topic);
    largest.sort_by(|(_, a), (_, b)| b.total_cmp(a));

    let mut causes = Vec::new();
    for (topic, bytes) in largest.into_iter().take(CAUSES_MAX) {
        if bytes > 0.0 && (causes.is_empty() || bytes >= total * CAUSE_SHARE_MIN) {
            causes.push(Growth { topic: topic.clone(), bytes: bytes.round() as i64 });
        }
    }
    Some(Forecast { seconds_left, causes })
}

/// A moment at which a replica stops growing, or shrinks.
#[derive(Default)]
struct Change {
    seconds: f64,
    ended_rate: f64,
    freed_bytes: f64,
}

/// The disk's use is linear between two changes, so this follows it from one to the next.
fn seconds_until_full(mut free_bytes: f64, replicas: &[Replica]) -> Option<f64> {
    let mut rate = 0.0;
    let mut changes = vec![Change { seconds: HORIZON_SECONDS, ..Change::default() }];
    for replica in replicas {
        let growth = replica.growth(HORIZON_SECONDS);
        if growth > 0.0 {
            let ended_rate = replica.bytes_per_second;
            rate += ended_rate;
            changes.push(Change { seconds: growth / ended_rate, ended_rate, freed_bytes: 0.0 });
        } else if let Some((seconds, freed_bytes)) = replica.expiry() {
            changes.push(Change { seconds, ended_rate: 0.0, freed_bytes });
        }
    }
    changes.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));

    let mut now = 0.0;
    for change in changes {
        let written = rate * (change.seconds - now);
        if written > free_bytes && rate > 0.0 {
            return Some(now + free_bytes.max(0.0) / rate);
        }

        free_bytes += change.freed_bytes - written;
        rate -= change.ended_rate;
        now = change.seconds;
    }
    None
}

/// The rate to expect from a history of rates: its mean, which spreads a batch job over the day, or the last
/// hour's median if traffic has risen for good. `None` if the history is too short.
pub fn expected_rate(history: &[(Timestamp, f64)]) -> Option<f64> {
    let [(start, _), .., (end, _)] = *history else { return None };
    if elapsed_ms(start, end) < HISTORY_MIN_MS {
        return None;
    }
    let mean = history.iter().map(|(_, rate)| rate).sum::<f64>() / history.len() as f64;

    let recent = history.iter().filter(|(at, _)| elapsed_ms(*at, end) < RECENT_MS);
    let mut recent: Vec<f64> = recent.map(|(_, rate)| *rate).collect();
    recent.sort_by(f64::total_cmp);
    let median = recent.get(recent.len() / 2)?;
    Some(mean.max(*median))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::config::Source;

    const DAY: f64 = 86_400.0;
    const GB: f64 = 1e9;

    /// An empty replica that gets 10 GB a day, in segments of 1 GB.
    fn young(topic: &str, settings: &[(&str, &str)]) -> Replica {
        let defaults = [("retention.ms", "604800000"), ("segment.bytes", "1000000000")];
        let config = |&(name, value): &(&str, &str)| Config {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            source: Source::Topic,
            read_only: false,
            sensitive: false,
            meaning: String::new(),
        };
        let configs: Vec<Config> = settings.iter().chain(&defaults).map(config).collect();
        let retention = Retention::new(&configs);
        Replica { topic: TopicName::new(topic), bytes: 0.0, bytes_per_second: 10.0 * GB / DAY, retention }
    }

    fn days_left(free_gb: f64, replicas: &[Replica]) -> Option<f64> {
        forecast(free_gb * GB, replicas).map(|forecast| (forecast.seconds_left / DAY).round())
    }

    #[test]
    fn a_young_topic_fills_only_a_disk_that_is_smaller_than_its_retention() {
        assert_eq!(days_left(50.0, &[young("t", &[])]), Some(5.0));
        assert_eq!(days_left(72.0, &[young("t", &[])]), None);
        assert_eq!(days_left(500.0, &[young("t", &[("retention.ms", "-1")])]), Some(50.0));
    }

    #[test]
    fn each_kind_of_retention_holds_a_replica() {
        let tiered = ("remote.storage.enable", "true");
        let a_day = ("local.retention.ms", "86400000");
        let cases: [(&[(&str, &str)], _); 7] = [
            (&[("retention.bytes", "10000000000")], None),
            (&[("cleanup.policy", "compact")], None),
            (&[tiered, a_day], None),
            (&[tiered, ("local.retention.bytes", "10000000000")], None),
            (&[tiered, ("local.retention.ms", "-2")], Some(2.0)),
            (&[tiered, a_day, ("remote.log.copy.disable", "true")], Some(2.0)),
            (&[a_day], Some(2.0)),
        ];
        for (settings, expected) in cases {
            assert_eq!(days_left(20.0, &[young("t", settings)]), expected, "{settings:?}");
        }
    }

    #[test]
    fn only_growing_topics_are_causes_and_an_abandoned_one_makes_room() {
        let steady = Replica { bytes: 71.0 * GB, ..young("steady", &[]) };
        let abandoned = Replica { bytes: 101.0 * GB, bytes_per_second: 0.0, ..young("abandoned", &[]) };
        let replicas = [steady, abandoned, young("endless", &[("retention.ms", "-1")])];

        assert_eq!(days_left(30.0, &replicas), Some(3.0));
        assert_eq!(days_left(100.0, &replicas), Some(20.0));
        let causes = forecast(30.0 * GB, &replicas).unwrap().causes;
        assert_eq!(causes, [Growth { topic: TopicName::new("endless"), bytes: 30_000_000_000 }]);
    }

    #[test]
    fn a_burst_is_spread_over_the_history_and_a_lasting_rise_counts_in_full() {
        let rate = |steps: i64, busy: std::ops::Range<i64>| {
            let point =
                |step| (Timestamp::new(step * 300_000), if busy.contains(&step) { 100.0 } else { 0.0 });
            expected_rate(&Vec::from_iter((0..steps).map(point)))
        };
        assert_eq!(rate(100, 98..100), Some(2.0));
        assert_eq!(rate(100, 92..100), Some(100.0));
        assert_eq!(rate(5, 0..5), None);
    }

    fn any_replica() -> impl Strategy<Value = Replica> {
        let limit = |max: f64| prop_oneof![Just(f64::INFINITY), 0.0..max];
        let rate = prop_oneof![Just(0.0), 1.0..1e5];
        let limits = (limit(30.0 * DAY), limit(50.0 * GB), prop::option::of(0.0..0.9));
        (0..4u8, 0.0..20.0 * GB, rate, limits).prop_map(|(topic, bytes, bytes_per_second, limits)| {
            let retention = Retention {
                seconds: limits.0,
                bytes: limits.1,
                dirty_ratio: limits.2,
                segment_seconds: 7.0 * DAY,
                segment_bytes: GB,
            };
            Replica { topic: TopicName::new(format!("t{topic}")), bytes, bytes_per_second, retention }
        })
    }

    fn added_bytes(replicas: &[Replica], seconds: f64) -> f64 {
        let expired = replicas.iter().filter_map(Replica::expiry).filter(|(at, _)| *at < seconds);
        let freed: f64 = expired.map(|(_, bytes)| bytes).sum();
        replicas.iter().map(|replica| replica.growth(seconds)).sum::<f64>() - freed
    }

    proptest! {
        #[test]
        fn the_forecast_is_the_first_moment_without_space(
            replicas in prop::collection::vec(any_replica(), 0..8),
            free in 1e6..100.0 * GB,
        ) {
            let found = forecast(free, &replicas);
            let end = found.as_ref().map_or(HORIZON_SECONDS, |found| found.seconds_left);
            for step in 0..200 {
                prop_assert!(added_bytes(&replicas, end * f64::from(step) / 200.0) <= free + 1000.0);
            }
            if let Some(found) = found {
                prop_assert!((added_bytes(&replicas, end) - free).abs() < 1000.0);
                prop_assert!(!found.causes.is_empty());
            }
        }

        #[test]
        fn more_space_never_fills_sooner(
            replicas in prop::collection::vec(any_replica(), 0..8),
            free in 0.0..100.0 * GB,
            more in 0.0..100.0 * GB,
        ) {
            let seconds = |free| seconds_until_full(free, &replicas).unwrap_or(f64::INFINITY);
            prop_assert!(seconds(free + more) >= seconds(free));
        }
    }
}
