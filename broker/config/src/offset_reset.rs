//! The value of `share.auto.offset.reset`.

use std::time::Duration;

use crate::typed::ConfigValue;

/// Where a share group starts in a partition for which it has no state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the log's start.
    Earliest,
    /// At the log's end.
    #[default]
    Latest,
    /// At the first record that is at most this old.
    ByDuration(Duration),
}

impl ConfigValue for OffsetReset {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => iso_duration(text.strip_prefix("by_duration:")?).map(Self::ByDuration),
        }
    }
}

/// Parses `PnDTnHnMn.nS`, in which each part is optional.
fn iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let parts = text.strip_prefix('P').filter(|parts| !parts.is_empty() && !parts.ends_with('T'))?;
    let (days, time) = parts.split_once('T').unwrap_or((parts, ""));

    let mut seconds = 0.0;
    for (mut rest, units) in
        [(days, &[('D', 86_400.0)][..]), (time, &[('H', 3600.0), ('M', 60.0), ('S', 1.0)][..])]
    {
        for &(unit, length) in units {
            let Some((number, after)) = rest.split_once(unit) else { continue };
            if !number.bytes().all(|byte| byte.is_ascii_digit() || (byte == b'.' && unit == 'S')) {
                return None;
            }
            seconds += number.parse::<f64>().ok()? * length;
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }

    // The duration's milliseconds must fit a timestamp.
    Duration::try_from_secs_f64(seconds).ok().filter(|duration| i64::try_from(duration.as_millis()).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_iso_8601() {
        for (text, millis) in [("PT1H", 3_600_000), ("P1DT1M", 86_460_000), ("pt0.5s", 500), ("P0D", 0)] {
            assert_eq!(iso_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in
            ["", "P", "PT", "P1DT", "1H", "P1H", "PT-1H", "PT1S1H", "PT1.5H", "PTS", "P9999999999999D"]
        {
            assert_eq!(iso_duration(text), None, "{text}");
        }
    }
}
