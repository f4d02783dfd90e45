//! The configs that a seed draws for each start of a server. None of them weakens what clients are promised.

use rand::prelude::*;
use rand::rngs::SmallRng;

/// A run that draws nothing has the first value of each.
const CONFIGS: [(&str, &[&str]); 2] = [
    ("loggos.journal.bytes", &["33554432", "8388608", "12582912", "134217728"]),
    ("log.segment.bytes", &["1048576", "65536", "8388608"]),
];

/// Each is set at half of the starts.
const OPTIONAL: [(&str, &[&str]); 7] = [
    ("loggos.journal", &["direct", "none"]),
    ("loggos.checkpoint.interval.ms", &["200", "3000"]),
    ("log.index.interval.bytes", &["0", "100000"]),
    ("log.flush.interval.messages", &["5", "10000"]),
    ("log.flush.interval.ms", &["0", "20"]),
    ("num.replica.fetchers", &["1", "2", "4"]),
    ("queued.max.request.bytes", &["2097152"]),
];

/// Waits that are shorter than most faults, so that replicas move meanwhile. A run that draws nothing lacks
/// them, since it may have servers of a release without a balancer.
const BALANCER: [(&str, &[&str]); 3] = [
    ("loggos.balance.mode", &["balance", "balance", "repair"]),
    ("loggos.balance.delay.ms", &["0", "500", "3000"]),
    ("loggos.balance.broker.timeout.ms", &["1000", "1000", "3000"]),
];

fn set(name: &str, value: &str) -> [String; 2] {
    ["--set".to_owned(), format!("{name}={value}")]
}

pub(super) fn fixed() -> Vec<String> {
    CONFIGS.iter().flat_map(|(name, values)| set(name, values[0])).collect()
}

pub(super) fn draw(rng: &mut SmallRng) -> Vec<String> {
    let optional: Vec<_> = OPTIONAL.iter().filter(|_| rng.random()).collect();
    let configs = CONFIGS.iter().chain(optional).chain(&BALANCER);
    configs.flat_map(|(name, values)| set(name, values.choose(rng).expect("a value"))).collect()
}
