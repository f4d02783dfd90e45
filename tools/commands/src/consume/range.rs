//! Where `consume` starts and ends, also as kcat and rpk spell it. Pure.

use loggos_client::OffsetSpec;
use loggos_protocol::ids::Timestamp;
use loggos_runtime::instant::{self, ParseError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    At(OffsetSpec),
    /// This many records before the end of each partition.
    Back(u64),
}

/// What one `--offset` says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    pub start: Option<Start>,
    pub until: Option<OffsetSpec>,
}

/// A position, or `-N`.
pub fn start(text: &str, now: Timestamp) -> Result<Start, ParseError> {
    match text.strip_prefix('-').and_then(|count| count.parse().ok()) {
        Some(count) => Ok(Start::Back(count)),
        None => instant::position(text, now).map(Start::At),
    }
}

/// A start; kcat's `s@TIME`, `e@TIME` and `stored`; or rpk's `START:END`.
pub fn bounds(text: &str, now: Timestamp) -> Result<Bounds, ParseError> {
    let time = |text| instant::time(text, now).map(OffsetSpec::At);
    if text == "stored" {
        Ok(Bounds::default())
    } else if text.starts_with("s@") {
        Ok(Bounds { start: Some(Start::At(time(&text[1..])?)), until: None })
    } else if text.starts_with("e@") {
        Ok(Bounds { start: None, until: Some(time(&text[1..])?) })
    } else {
        let mut result = start(text, now).map(|start| Bounds { start: Some(start), until: None });
        // A time of day has colons too, so each one is tried, the last first.
        for (at, _) in text.rmatch_indices(':') {
            if result == Err(ParseError::Position) {
                result = between(&text[..at], &text[at + 1..], now);
            }
        }
        result
    }
}

fn between(first: &str, second: &str, now: Timestamp) -> Result<Bounds, ParseError> {
    let start = if ["", "@"].contains(&first) { None } else { Some(start(first, now)?) };
    let is_time = first.starts_with('@') || matches!(start, Some(Start::At(OffsetSpec::At(_))));

    let until = match (start, instant::duration(second)) {
        // As in rpk, a duration without a minus counts from the start.
        (Some(Start::At(OffsetSpec::At(from))), Ok(span)) => {
            let millis = i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
            Some(OffsetSpec::At(Timestamp::new(from.raw().saturating_add(millis))))
        }
        _ if second.is_empty() => None,
        _ => Some(match instant::position(second, now)? {
            // One @ marks both ends as times.
            OffsetSpec::Exactly(_) if is_time => match instant::time(second, now) {
                Err(ParseError::Time(_)) => return Err(ParseError::Position),
                time => OffsetSpec::At(time?),
            },
            position => position,
        }),
    };
    Ok(Bounds { start, until })
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::Offset;

    use super::*;

    #[test]
    fn the_ranges_of_kcat_and_rpk_are_read() {
        let now = Timestamp::new(1_700_000_000_000);
        let ago = |millis: i64| OffsetSpec::At(Timestamp::new(now.raw() - millis));
        let offset = |raw| OffsetSpec::Exactly(Offset::new(raw));
        for (text, start, until) in [
            ("-3", Some(Start::Back(3)), None),
            ("-3m", Some(Start::At(ago(180_000))), None),
            ("s@1699999999000", Some(Start::At(ago(1000))), None),
            ("e@1699999999000", None, Some(ago(1000))),
            ("2:5", Some(Start::At(offset(2))), Some(offset(5))),
            (":end", None, Some(OffsetSpec::Latest)),
            ("@-2s:-1s", Some(Start::At(ago(2000))), Some(ago(1000))),
            ("@-9s:1s", Some(Start::At(ago(9000))), Some(ago(8000))),
            ("@1699999998000:1699999999000", Some(Start::At(ago(2000))), Some(ago(1000))),
            ("@2023-11-14T22:13:18Z:2023-11-14T22:13:19Z", Some(Start::At(ago(2000))), Some(ago(1000))),
        ] {
            assert_eq!(bounds(text, now), Ok(Bounds { start, until }), "{text}");
        }
        for bad in ["x", "1:2:3", "s@1700000000", "@1700000000:end", "@-1h:1700000000", "2023-11-14 22:61"] {
            assert!(bounds(bad, now).is_err(), "{bad}");
        }
    }
}
