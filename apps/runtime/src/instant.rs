//! Parsers of the times, offsets and durations that users type. Pure.

use std::time::Duration;

use loggos_client::OffsetSpec;
use loggos_protocol::ids::{Offset, Timestamp};

/// `beginning`, `end`, an offset, `@` and milliseconds since 1970, or RFC 3339.
pub fn position(text: &str) -> Result<OffsetSpec, String> {
    const EXPECTED: &str = "it must be beginning, end, an offset, @1700000000000 (milliseconds since 1970) or 2024-01-31T12:00:00Z";
    let invalid = || EXPECTED.to_owned();
    match text {
        "beginning" => Ok(OffsetSpec::Earliest),
        "end" => Ok(OffsetSpec::Latest),
        _ => match text.strip_prefix('@') {
            Some(millis) => {
                let millis = millis.parse::<u64>().ok().and_then(|millis| i64::try_from(millis).ok());
                millis.map(|millis| OffsetSpec::At(Timestamp::new(millis))).ok_or_else(invalid)
            }
            None if text.bytes().all(|byte| byte.is_ascii_digit()) => {
                text.parse().map(|offset| OffsetSpec::Exactly(Offset::new(offset))).map_err(|_| invalid())
            }
            None => rfc3339(text).filter(|at| at.raw() >= 0).map(OffsetSpec::At).ok_or_else(invalid),
        },
    }
}

/// `2024-01-31T12:00:00`, with an optional fraction, and `Z` or `+hh:mm`.
fn rfc3339(text: &str) -> Option<Timestamp> {
    chrono::DateTime::parse_from_rfc3339(text).ok().map(|time| Timestamp::new(time.timestamp_millis()))
}

/// Parses `90s`, `15m`, `6h` or `2d`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let invalid = || "it must be a number and s, m, h or d, for instance 90s or 2d".to_owned();
    let unit = text.chars().last().ok_or_else(invalid)?;
    let seconds = match unit {
        's' => 1,
        'm' => 60,
        'h' => 3_600,
        'd' => 86_400,
        _ => return Err(invalid()),
    };
    let count: u64 = text[..text.len() - unit.len_utf8()].parse().map_err(|_| invalid())?;
    count.checked_mul(seconds).map(Duration::from_secs).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_read_as_typed() {
        let at = |millis| Ok(OffsetSpec::At(Timestamp::new(millis)));
        assert_eq!(position("beginning"), Ok(OffsetSpec::Earliest));
        assert_eq!(position("end"), Ok(OffsetSpec::Latest));
        assert_eq!(position("42"), Ok(OffsetSpec::Exactly(Offset::new(42))));
        assert_eq!(position("@1700000000000"), at(1_700_000_000_000));
        assert_eq!(position("2023-11-14T22:13:20Z"), at(1_700_000_000_000));
        assert_eq!(position("2023-11-14T23:13:20.5+01:00"), at(1_700_000_000_500));
        assert_eq!(position("2024-02-29 00:00:00-00:30"), at(1_709_166_600_000));
        for bad in [
            "",
            "start",
            "-1",
            "@x",
            "2023-02-29T00:00:00Z",
            "2023-11-14",
            "2023-11-14T22:13:20",
            "99999999999999999999",
        ] {
            assert!(position(bad).is_err(), "{bad}");
        }
    }
}
