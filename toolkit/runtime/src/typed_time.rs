//! The times by which commands change something. A date without a zone is in UTC, so east of Greenwich the
//! clock on the wall reads as the future, where a rewind skips every record and a deletion takes them all.
//! So each such command says how it has read its time, and refuses one that is ambiguous.

use std::io::{self, IsTerminal};
use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, FixedOffset};
use loggos_client::OffsetSpec;
use loggos_platform::machine::utc_offset_seconds;
use loggos_protocol::ids::Timestamp;

use crate::exit::Failure;
use crate::instant::{self, ParseError};
use crate::options::now;
use crate::telemetry::complain;

const HOUR_MS: i64 = 3_600_000;
/// No zone is further ahead of UTC.
const EAST_MAX_MS: i64 = 14 * HOUR_MS;

/// A time on the command line, in one of the forms of [`instant::time`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedTime {
    at: Timestamp,
    /// Whether it is a date without a zone, which was taken as UTC.
    lacks_zone: bool,
    /// For a duration, this machine's time from which it counts back.
    counted_from: Option<Timestamp>,
}

/// A position on the command line, in one of the forms of [`instant::position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedPosition {
    spec: OffsetSpec,
    /// How `spec` was typed, if it is a time.
    time: Option<TypedTime>,
}

/// When and where a time was typed.
#[derive(Clone, Copy, Debug)]
struct Situation {
    now: Timestamp,
    /// How far the machine's zone is ahead of UTC when its clocks show the typed date.
    east_seconds: i32,
    /// Whether a person has typed it, who may be in another zone than the machine.
    is_terminal: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the time is ambiguous: it has no zone, and in UTC it lies {ahead} in the future. Write {in_zone} for \
     {zone}, or {in_utc} for UTC"
)]
struct Ambiguous {
    ahead: String,
    in_zone: String,
    zone: &'static str,
    in_utc: String,
}

impl FromStr for TypedTime {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let now = now();
        Ok(Self::new(instant::time(text, now)?, text, now))
    }
}

impl FromStr for TypedPosition {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let now = now();
        let spec = instant::position(text, now)?;
        let time = if let OffsetSpec::At(at) = spec { Some(TypedTime::new(at, text, now)) } else { None };
        Ok(Self { spec, time })
    }
}

impl From<TypedTime> for TypedPosition {
    fn from(time: TypedTime) -> Self {
        Self { spec: OffsetSpec::At(time.at), time: Some(time) }
    }
}

impl TypedPosition {
    /// As [`TypedTime::accept`]. Other positions than times pass in silence.
    pub fn accept(&self, flag: &str) -> Result<OffsetSpec, Failure> {
        match self.time {
            Some(time) => time.accept(flag).map(OffsetSpec::At),
            None => Ok(self.spec),
        }
    }

    /// As [`Self::accept`], for a change that deletes or skips the records before this position. It goes by
    /// the earlier of this machine's clock and the brokers', so that a clock which is ahead takes no newer
    /// records. `brokers_time` is awaited only for a time.
    pub async fn accept_as_cutoff(
        &self,
        flag: &str,
        brokers_time: impl Future<Output = Option<Timestamp>>,
    ) -> Result<OffsetSpec, Failure> {
        let Some(time) = self.time else { return Ok(self.spec) };

        let earlier_clock = match brokers_time.await {
            Some(brokers_time) => brokers_time.min(now()),
            None => now(),
        };
        time.counted_from_at_most(earlier_clock).accept_at(flag, earlier_clock).map(OffsetSpec::At)
    }
}

impl TypedTime {
    /// `text` means the time `at` if it is read at `now`.
    fn new(at: Timestamp, text: &str, now: Timestamp) -> Self {
        let depends_on_zone = instant::time_in(text, now, 0) != instant::time_in(text, now, -60);
        let depends_on_clock = instant::time(text, now) != instant::time(text, Timestamp::new(now.raw() + 1));
        Self { at, lacks_zone: depends_on_zone, counted_from: depends_on_clock.then_some(now) }
    }

    /// The time that lies `span` back.
    pub fn ago(span: Duration) -> Self {
        let millis = i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
        let now = now();
        let at = Timestamp::new(now.raw().saturating_sub(millis).max(0));
        Self { at, lacks_zone: false, counted_from: Some(now) }
    }

    /// Lets a duration count back from `clock`, if that is earlier. A date stays as it is.
    fn counted_from_at_most(self, clock: Timestamp) -> Self {
        let Some(counted_from) = self.counted_from.filter(|from| *from > clock) else { return self };

        let ahead_ms = counted_from.raw().saturating_sub(clock.raw());
        let at = Timestamp::new(self.at.raw().saturating_sub(ahead_ms).max(0));
        Self { at, counted_from: Some(clock), ..self }
    }

    /// Says on stderr how the value of `flag` was read, and returns it. Call it before any change.
    ///
    /// # Errors
    /// `Usage` for a future date without a zone that may be meant as a local time in the past.
    pub fn accept(&self, flag: &str) -> Result<Timestamp, Failure> {
        self.accept_at(flag, now())
    }

    fn accept_at(self, flag: &str, now: Timestamp) -> Result<Timestamp, Failure> {
        let situation = Situation {
            now,
            east_seconds: local_offset(self.at),
            is_terminal: io::stdin().is_terminal() || io::stderr().is_terminal(),
        };
        self.check(situation).map_err(|error| Failure::Usage(format!("{flag}: {error}")))?;

        complain(&self.reading(flag, situation.now));
        Ok(self.at)
    }

    fn check(self, situation: Situation) -> Result<(), Ambiguous> {
        let ahead_ms = self.at.raw().saturating_sub(situation.now.raw());
        if !self.lacks_zone || ahead_ms <= 0 {
            return Ok(());
        }

        let is_past_here = ahead_ms <= i64::from(situation.east_seconds) * 1000;
        let may_be_past_elsewhere = situation.is_terminal && ahead_ms < EAST_MAX_MS;
        if !is_past_here && !may_be_past_elsewhere {
            return Ok(());
        }

        let (east_seconds, zone) = if situation.east_seconds == 0 {
            // Servers run in UTC wherever their users are. The example is the nearest zone that fits.
            let hours = (ahead_ms + HOUR_MS - 1) / HOUR_MS;
            (hours as i32 * 3600, "your zone, if that is its offset")
        } else {
            (situation.east_seconds, "this machine's zone")
        };
        let date = formatted(self.at, "%Y-%m-%dT%H:%M:%S%.f");
        let offset = FixedOffset::east_opt(east_seconds).map(|offset| offset.to_string()).unwrap_or_default();
        Err(Ambiguous {
            ahead: distance(ahead_ms),
            in_zone: format!("{date}{offset}"),
            zone,
            in_utc: format!("{date}Z"),
        })
    }

    fn reading(self, flag: &str, now: Timestamp) -> String {
        let date = formatted(self.at, "%Y-%m-%d %H:%M:%S UTC");
        let assumed = if self.lacks_zone { " (it names no zone)" } else { "" };

        let ahead_ms = self.at.raw().saturating_sub(now.raw());
        if ahead_ms > 0 {
            format!(
                "warning: {flag} is read as {date}{assumed}, which is {} in the future",
                distance(ahead_ms)
            )
        } else {
            format!("{flag} is read as {date}{assumed}, {} ago", distance(ahead_ms.saturating_neg()))
        }
    }
}

/// Warns of a time in the future for a command that only reads, and would find nothing from there on.
pub fn warn_if_future(what: &str, at: Timestamp) {
    let now = now();
    if at > now {
        let time = TypedTime { at, lacks_zone: false, counted_from: None };
        complain(&format!("{}; a time without a zone is in UTC", time.reading(what, now)));
    }
}

/// The offset of the machine's zone when its clocks show what UTC's show at `date`.
fn local_offset(date: Timestamp) -> i32 {
    let seconds = date.raw() / 1000;
    // The second lookup corrects the first if daylight saving time begins or ends in between.
    let estimate = utc_offset_seconds(seconds).unwrap_or(0);
    utc_offset_seconds(seconds - i64::from(estimate)).unwrap_or(estimate)
}

fn formatted(at: Timestamp, format: &str) -> String {
    match DateTime::from_timestamp_millis(at.raw()) {
        Some(time) => time.format(format).to_string(),
        None => format!("@{at}"),
    }
}

/// `45 s`, `30 min`, `1 h 30 min`, `7 days`. Hours keep their minutes, by which a wrong zone shows.
fn distance(millis: i64) -> String {
    let minutes = millis.saturating_add(30_000) / 60_000;
    match (minutes / 60, minutes % 60) {
        (0, ..2) => format!("{} s", millis / 1000),
        (0, minutes) => format!("{minutes} min"),
        (hours @ ..48, 0) => format!("{hours} h"),
        (hours @ ..48, minutes) => format!("{hours} h {minutes} min"),
        (hours, _) => format!("{} days", hours / 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2023-11-14T22:13:20Z.
    const NOW: Timestamp = Timestamp::new(1_700_000_000_000);

    fn check(text: &str, east_hours: i32, is_terminal: bool) -> Result<(), Ambiguous> {
        let time: TypedTime = text.parse().expect("a time");
        time.check(Situation { now: NOW, east_seconds: east_hours * 3600, is_terminal })
    }

    #[test]
    fn only_a_future_date_that_may_be_a_local_past_is_ambiguous() {
        for (text, east_hours, is_terminal, is_ambiguous) in [
            ("2023-11-14 23:43", 2, false, true),
            ("2023-11-14 23:43", 1, false, false),
            ("2023-11-14 23:43", 0, false, false),
            ("2023-11-14 23:43", 0, true, true),
            ("2023-11-14 23:43", -5, true, true),
            ("2023-11-15", 2, false, true),
            ("2023-11-15 12:13:19", 0, true, true),
            ("2023-11-15 12:13:20", 0, true, false),
            ("2023-11-14 22:13:20", 2, true, false),
            ("2023-11-14T23:43Z", 2, true, false),
            ("2023-11-14 23:43 UTC", 2, true, false),
            ("2023-11-14T23:43+01:00", 2, true, false),
            ("@1700000600000", 2, true, false),
        ] {
            assert_eq!(check(text, east_hours, is_terminal).is_err(), is_ambiguous, "{text} at {east_hours}");
        }
    }

    #[test]
    fn both_spellings_of_a_refusal_are_accepted() {
        for east_hours in [2, 0] {
            let refusal = check("2023-11-14 23:43:20", east_hours, true).expect_err("it is ambiguous");
            for (spelling, minutes_ahead) in [(refusal.in_zone, -30), (refusal.in_utc, 90)] {
                assert_eq!(check(&spelling, east_hours, true), Ok(()));
                let expected = Timestamp::new(NOW.raw() + minutes_ahead * 60_000);
                assert_eq!(instant::time(&spelling, NOW), Ok(expected), "{spelling}");
            }
        }
    }

    #[test]
    fn a_duration_counts_back_from_the_earlier_clock_and_a_date_stays() {
        let cutoff = |text: &str, clock_ahead_ms: i64| {
            let time = TypedTime::new(instant::time(text, NOW).expect("a time"), text, NOW);
            time.counted_from_at_most(Timestamp::new(NOW.raw() + clock_ahead_ms)).at.raw() - NOW.raw()
        };
        assert_eq!(cutoff("1h", -5 * HOUR_MS), -6 * HOUR_MS);
        assert_eq!(cutoff("now", -5 * HOUR_MS), -5 * HOUR_MS);
        assert_eq!(cutoff("1h", 5 * HOUR_MS), -HOUR_MS);
        assert_eq!(cutoff("2023-11-14 21:13:20", -5 * HOUR_MS), -HOUR_MS);
    }

    #[test]
    fn a_reading_has_the_date_and_its_distance() {
        let reading = |text: &str| text.parse::<TypedTime>().expect("a time").reading("--at", NOW);
        assert_eq!(
            reading("2023-11-14 20:43:20"),
            "--at is read as 2023-11-14 20:43:20 UTC (it names no zone), 1 h 30 min ago"
        );
        assert_eq!(
            reading("2023-11-17T22:13:20Z"),
            "warning: --at is read as 2023-11-17 22:13:20 UTC, which is 3 days in the future"
        );
    }
}
