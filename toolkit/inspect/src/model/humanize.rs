//! Numbers, sizes and times as people read them.

use loggos_protocol::ids::Timestamp;

/// Items that a message names.
const NAMED_MAX: usize = 5;

/// `1,234,567`.
pub fn number(value: i64) -> String {
    let mut text = value.unsigned_abs().to_string();
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    if value < 0 { format!("-{text}") } else { text }
}

/// `1 record`, `1,200 records`.
pub fn count(value: impl TryInto<i64>, noun: &str) -> String {
    let value = value.try_into().unwrap_or(i64::MAX);
    if value == 1 {
        return format!("1 {noun}");
    }

    match noun.strip_suffix("ory") {
        Some(stem) => format!("{} {stem}ories", number(value)),
        None => format!("{} {noun}s", number(value)),
    }
}

/// `12.4 MB`.
pub fn bytes(mut value: f64) -> String {
    for unit in ["B", "kB", "MB", "GB", "TB"] {
        if value < 999.5 {
            return format!("{value:.*} {unit}", usize::from(unit != "B" && value < 99.95));
        }
        value /= 1000.0;
    }
    format!("{value:.1} PB")
}

/// `12.4 MB/s`.
pub fn byte_rate(value: f64) -> String {
    bytes(value) + "/s"
}

/// `45 s`, `6 min`, `3 h`, `7 days`.
pub fn duration(millis: i64) -> String {
    match millis / 1000 {
        ..1 => "< 1 s".to_owned(),
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => count(seconds / 86_400, "day"),
    }
}

/// The milliseconds from one time to another.
pub fn elapsed_ms(from: Timestamp, to: Timestamp) -> i64 {
    to.raw().saturating_sub(from.raw())
}

/// The duration from one time to another, as text.
pub fn elapsed(from: Timestamp, to: Timestamp) -> String {
    duration(elapsed_ms(from, to))
}

/// A time in UTC, in a `strftime` format. One that no calendar has is shown as its number.
pub fn time(at: Timestamp, format: &str) -> String {
    match chrono::DateTime::from_timestamp_millis(at.raw()) {
        Some(time) if at.raw() >= 0 => time.format(format).to_string(),
        _ => at.to_string(),
    }
}

/// `a, b, c`.
pub fn joined(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// `a, b, c, d, e and 7 more`.
pub fn some_of(items: &[impl ToString]) -> String {
    match items.split_at_checked(NAMED_MAX) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", joined(named), rest.len()),
        _ => joined(items),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_change_at_their_boundaries() {
        assert_eq!(
            [0, 999, 1000, -123_456, 1_234_567].map(number),
            ["0", "999", "1,000", "-123,456", "1,234,567"]
        );
        assert_eq!([999.0, 999.9, 12_400_000.0, 1e8].map(bytes), ["999 B", "1.0 kB", "12.4 MB", "100 MB"]);
        assert_eq!([-5, 119_999, 120_000, 604_800_000].map(duration), ["< 1 s", "119 s", "2 min", "7 days"]);
        assert_eq!(time(Timestamp::new(i64::MAX), "%F"), i64::MAX.to_string());
    }
}
