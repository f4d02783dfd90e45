//! Parsers of the times, offsets and durations that users type, in the console and in all tools. Pure.

use std::ops::Range;
use std::time::Duration;

use chrono::{DateTime, NaiveDateTime};
use loggos_client::OffsetSpec;
use loggos_protocol::ids::{Offset, Timestamp};

const SECOND: u128 = 1_000_000_000;
const MILLISECOND: u128 = SECOND / 1000;
const DAY_MS: i64 = 86_400_000;
/// The units of a duration, in nanoseconds.
const UNITS: [(&[&str], u128); 6] = [
    (&["ms", "millisecond", "milliseconds"], MILLISECOND),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND),
    (&["d", "day", "days"], 86_400 * SECOND),
    (&["w", "week", "weeks"], 604_800 * SECOND),
];
/// The units of a time since 1970: suffix, name, nanoseconds.
const EPOCH_UNITS: [(&str, &str, u128); 4] = [
    ("ms", "milliseconds", MILLISECOND),
    ("us", "microseconds", 1000),
    ("ns", "nanoseconds", 1),
    ("s", "seconds", SECOND),
];
/// The years 2001 to 2099, in milliseconds. A number falls into them in one unit at most.
const PLAUSIBLE: Range<i64> = 1_000_000_000_000..4_102_444_800_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("it must be a number and ms, s, m, h, d or w, for instance 90s, 1h30m or 2d")]
    Duration,
    #[error("'{0}' is no time such as 15m, 2024-01-31 12:00, 2024-01-31T12:00:00Z or @1700000000000")]
    Time(String),
    #[error(
        "it must be beginning, end, an offset, or a time such as 15m, 2024-01-31 12:00, 2024-01-31T12:00:00Z \
         or @1700000000000"
    )]
    Position,
    #[error(
        "{number} is ambiguous: in {unit} it is {}, in milliseconds {}; write @{number}{suffix} or @{number}ms",
        date(*.in_unit), date(*.number)
    )]
    AmbiguousUnit { number: i64, unit: &'static str, suffix: &'static str, in_unit: i64 },
    #[error(
        "{number} is ambiguous: as an offset it is beyond the end, {end}; as a time in {unit} it is {}; write \
         the time as @{number}{suffix}, or ask for the end",
        date(*.in_unit)
    )]
    OffsetOrTime { number: i64, end: Offset, unit: &'static str, suffix: &'static str, in_unit: i64 },
}

fn date(millis: i64) -> String {
    let time = DateTime::from_timestamp_millis(millis);
    time.map_or("beyond any calendar".to_owned(), |time| time.format("%Y-%m-%d %H:%M:%S UTC").to_string())
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// `beginning`, `end`, an offset, or a [`time`].
pub fn position(text: &str, now: Timestamp) -> Result<OffsetSpec, ParseError> {
    match text.trim().to_ascii_lowercase().as_str() {
        "beginning" | "earliest" | "start" | "oldest" => Ok(OffsetSpec::Earliest),
        "end" | "latest" | "newest" => Ok(OffsetSpec::Latest),
        digits if is_number(digits) => {
            digits.parse().map(|raw| OffsetSpec::Exactly(Offset::new(raw))).map_err(|_| ParseError::Position)
        }
        _ => match time(text, now) {
            Err(ParseError::Time(_)) => Err(ParseError::Position),
            parsed => parsed.map(OffsetSpec::At),
        },
    }
}

/// Refuses an offset beyond `end` that reads as a time of the last ten years. Only the log can tell the two
/// apart, since busy partitions have offsets of ten digits.
pub fn check_offset(offset: Offset, end: Offset, now: Timestamp) -> Result<(), ParseError> {
    if offset <= end {
        return Ok(());
    }

    let recent = now.raw().saturating_sub(3_653 * DAY_MS)..now.raw().saturating_add(366 * DAY_MS);
    match reading(offset.raw(), &recent) {
        Some((suffix, unit, in_unit)) => {
            Err(ParseError::OffsetOrTime { number: offset.raw(), end, unit, suffix, in_unit })
        }
        None => Ok(()),
    }
}

/// The unit in which `number` is a time within `range`: its suffix, its name, and that time.
fn reading(number: i64, range: &Range<i64>) -> Option<(&'static str, &'static str, i64)> {
    EPOCH_UNITS.iter().find_map(|&(suffix, name, nanos)| {
        let millis = i64::try_from(u128::try_from(number).ok()? * nanos / MILLISECOND).ok()?;
        range.contains(&millis).then_some((suffix, name, millis))
    })
}

/// `now`, a duration that counts back, a date in UTC unless it has a zone, or `@` and a time since 1970.
pub fn time(text: &str, now: Timestamp) -> Result<Timestamp, ParseError> {
    time_in(text, now, 0)
}

/// Like [`time`], with a date that has no zone being `east_minutes` ahead of UTC.
pub fn time_in(text: &str, now: Timestamp, east_minutes: i32) -> Result<Timestamp, ParseError> {
    let text = text.trim();
    let invalid = || ParseError::Time(text.to_owned());
    let (is_marked, rest) = text.strip_prefix('@').map_or((false, text), |rest| (true, rest));

    let millis = if is_number(rest) {
        let number = rest.parse().map_err(|_| invalid())?;
        match reading(number, &PLAUSIBLE) {
            Some(("ms", ..)) => Some(number),
            Some((suffix, unit, in_unit)) => {
                return Err(ParseError::AmbiguousUnit { number, unit, suffix, in_unit });
            }
            None if is_marked => Some(number),
            None => None,
        }
    } else if rest.eq_ignore_ascii_case("now") {
        Some(now.raw())
    } else if is_marked && !rest.starts_with('-') {
        since_1970(rest).or_else(|| calendar(rest, east_minutes))
    } else {
        ago(rest, now).or_else(|| calendar(rest, east_minutes))
    };

    millis.filter(|millis| *millis >= 0).map(Timestamp::new).ok_or_else(invalid)
}

/// A number with its unit, or seconds with a fraction as `date +%s.%N` prints them.
fn since_1970(text: &str) -> Option<i64> {
    let with_unit =
        EPOCH_UNITS.iter().find_map(|&(suffix, _, nanos)| Some((text.strip_suffix(suffix)?, nanos)));
    let millis = |number, unit| i64::try_from(scaled(number, unit)? / MILLISECOND).ok();
    match with_unit {
        Some((number, unit)) => millis(number, unit),
        None => millis(text, SECOND).filter(|millis| PLAUSIBLE.contains(millis)),
    }
}

fn ago(text: &str, now: Timestamp) -> Option<i64> {
    let text = text.strip_prefix("now-").or_else(|| text.strip_prefix('-')).unwrap_or(text);
    if text.starts_with('+') {
        return None;
    }

    let span = duration(text.trim_suffix(" ago")).ok()?;
    Some(now.raw().saturating_sub(i64::try_from(span.as_millis()).unwrap_or(i64::MAX)).max(0))
}

/// A date, with an optional time of day and an optional zone.
fn calendar(text: &str, east_minutes: i32) -> Option<i64> {
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return Some(time.timestamp_millis());
    }

    // A year of two digits could as well be a day.
    if !text.get(..4).is_some_and(is_number) {
        return None;
    }

    let text = text.to_ascii_uppercase();
    let in_utc = text.strip_suffix("UTC").or_else(|| text.strip_suffix('Z'));
    let east_ms = if in_utc.is_some() { 0 } else { i64::from(east_minutes) * 60_000 };
    let text = in_utc.unwrap_or(&text).trim_end().replacen('T', " ", 1);
    let text = if text.contains(' ') { text } else { text + " 00:00" };

    ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%d %H:%M"].iter().find_map(|format| {
        let zoned = DateTime::parse_from_str(&text, &format!("{format} %#z"));
        let plain = NaiveDateTime::parse_from_str(&text, format);
        let plain = plain.map(|time| time.and_utc().timestamp_millis() - east_ms);
        zoned.map(|time| time.timestamp_millis()).or(plain).ok()
    })
}

/// `90s`, `1h30m`, `1.5h`, `7 days`, or ISO 8601 as in Kafka's tools: `PT15M`.
pub fn duration(text: &str) -> Result<Duration, ParseError> {
    let text = text.trim();
    let nanos = match text.strip_prefix(['P', 'p']).map(str::to_ascii_lowercase) {
        Some(iso) => {
            // Before the T, an M means months, which have no fixed length.
            let (days, clock) = iso.split_once('t').unwrap_or((&iso, ""));
            if days.contains('m') { None } else { sum_of_terms(&[days, clock].concat()) }
        }
        None => sum_of_terms(text.trim_prefix('+')),
    };

    let whole =
        |nanos: u128| Some(Duration::new(u64::try_from(nanos / SECOND).ok()?, (nanos % SECOND) as u32));
    nanos.and_then(whole).ok_or(ParseError::Duration)
}

/// The nanoseconds of one or more numbers with their units.
fn sum_of_terms(mut text: &str) -> Option<u128> {
    let mut sum = 0_u128;
    loop {
        let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let rest = rest.trim_start();
        let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
        let (_, nanos) = UNITS.iter().find(|(names, _)| names.contains(&unit))?;
        sum = sum.checked_add(scaled(number, *nanos)?)?;

        text = rest.trim_start();
        if text.is_empty() {
            return Some(sum);
        }
    }
}

/// A decimal number times `unit`, without a float's rounding.
pub(crate) fn scaled(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if !is_number(whole) || !is_number(fraction) {
        return None;
    }

    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    Some(digits.checked_mul(unit)? / 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2023-11-14T22:13:20Z.
    const NOW: Timestamp = Timestamp::new(1_700_000_000_000);

    #[test]
    fn positions_are_read_as_typed() {
        assert_eq!(position("beginning", NOW), Ok(OffsetSpec::Earliest));
        assert_eq!(position("Latest", NOW), Ok(OffsetSpec::Latest));
        assert_eq!(position("1700000000", NOW), Ok(OffsetSpec::Exactly(Offset::new(1_700_000_000))));
        for (text, from_now) in [
            ("now", 0),
            ("@1700000000000", 0),
            ("@1700000000s", 0),
            ("@1700000000000000us", 0),
            ("@1700000000.25", 250),
            ("@1100", 1100 - NOW.raw()),
            ("@1700000000ms", 1_700_000_000 - NOW.raw()),
            ("2023-11-14T22:13:20Z", 0),
            ("2023-11-14T23:13:20.5+01:00", 500),
            ("2023-11-14T22:13:20.000", 0),
            ("2023-11-14 23:13:20 +0100", 0),
            ("2023-11-14T23:13+01:00", -20_000),
            ("2023-11-14 22:13", -20_000),
            ("2023-11-14 22:13:20 UTC", 0),
            ("@2023-11-14", -80_000_000),
            ("15m", -900_000),
            ("@-15m", -900_000),
            ("15 minutes ago", -900_000),
            ("9999w", -NOW.raw()),
        ] {
            assert_eq!(
                position(text, NOW),
                Ok(OffsetSpec::At(Timestamp::new(NOW.raw() + from_now))),
                "{text}"
            );
        }
        for bad in
            ["", "-1", "@", "@x", "@-5", "@1.5", "2023-02-29", "23-11-14", "1969-12-31", "+1h", "12:00"]
        {
            assert_eq!(position(bad, NOW), Err(ParseError::Position), "{bad}");
        }
        assert!(position("99999999999999999999", NOW).is_err());
    }

    #[test]
    fn only_a_date_without_a_zone_is_local() {
        for text in
            ["2023-11-14 23:13:20", "2023-11-14 22:13:20Z", "2023-11-14 22:13:20 UTC", "1700000000000"]
        {
            assert_eq!(time_in(text, NOW, 60), Ok(NOW), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_number_is_refused_with_both_readings() {
        let message = time("@1700000000", NOW).unwrap_err().to_string();
        assert!(message.contains("2023-11-14 22:13:20") && message.contains("1970-01-20"), "{message}");
        for text in ["1700000000", "@1700000000000000", "@1700000000000000000"] {
            assert!(matches!(time(text, NOW), Err(ParseError::AmbiguousUnit { .. })), "{text}");
        }
        let check = |offset, end| check_offset(Offset::new(offset), Offset::new(end), NOW);
        assert!(check(1_699_999_000, 4).is_err() && check(1_699_999_000_000, 4).is_err());
        for (offset, end) in [(1_699_999_000, 1_800_000_000), (5, 4), (i32::MAX.into(), 4), (i64::MAX, 4)] {
            assert_eq!(check(offset, end), Ok(()));
        }
    }

    #[test]
    fn durations_are_read_as_typed() {
        for text in ["5400s", "90m", "1h30m", "1.5h", "1 hour 30 min", "PT1H30M", "P0DT90M", "5400000ms"] {
            assert_eq!(duration(text), Ok(Duration::from_secs(5400)), "{text}");
        }
        for bad in ["", "5", "m", "-1h", "1M", "P1M", "P", "1h30", "18446744073709551615d", "5é", "1..5s"] {
            assert_eq!(duration(bad), Err(ParseError::Duration), "{bad}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_panics(text in "[-@+.:0-9TZPdhmsé ]{0,45}") {
            if let Ok(at) = time(&text, NOW) {
                assert!(at.raw() >= 0);
            }
        }
    }
}
