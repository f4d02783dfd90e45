//! Units in the values of Kafka's configs, such as `retention.ms=7d` and `retention.bytes=50MB`. Brokers take
//! only numbers, so the tools convert them. Pure.

use crate::instant::{self, ParseError};
use crate::size::{self, SizeError};

/// The ends of the names of sizes that don't say `bytes`.
const SIZE_ENDINGS: [&str; 2] = [".buffer.size", ".receive.size"];
const RATE_ENDINGS: [&str; 2] = [".bytes.per.second", ".throttled.rate"];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    #[error(transparent)]
    Duration(#[from] ParseError),
    #[error(transparent)]
    Size(#[from] SizeError),
}

/// The value of the config `name` as a broker takes it. The name tells the unit, so that this also works for
/// configs that only another broker knows.
pub fn to_number(name: &str, typed: &str) -> Result<String, UnitError> {
    let value = typed.trim();
    let ends_in = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));

    let converted: Result<u128, UnitError> = if value.parse::<i128>().is_ok() {
        return Ok(typed.to_owned());
    } else if name.ends_with(".ms") {
        milliseconds(value)
    } else if ends_in(&RATE_ENDINGS) {
        size::bytes(size::without_per_second(value)).map(u128::from).map_err(UnitError::from)
    } else if name.ends_with(".bytes") || ends_in(&SIZE_ENDINGS) {
        size::bytes(value).map(u128::from).map_err(UnitError::from)
    } else {
        return Ok(typed.to_owned());
    };

    match converted {
        Ok(number) => Ok(number.to_string()),
        Err(error) if value.starts_with(|first: char| first.is_ascii_digit()) => Err(error),
        // It is no attempt at a unit, so the broker judges it.
        Err(_) => Ok(typed.to_owned()),
    }
}

/// A span below a millisecond is refused, because a retention of 0 deletes everything.
fn milliseconds(value: &str) -> Result<u128, UnitError> {
    let span = instant::duration(value)?;
    if span.as_millis() == 0 && !span.is_zero() {
        return Err(ParseError::Duration.into());
    }
    Ok(span.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_decides_which_units_a_value_takes() {
        for (name, typed, expected) in [
            ("retention.ms", "1d", Some("86400000")),
            ("retention.ms", "PT1S", Some("1000")),
            ("retention.ms", "-1", Some("-1")),
            ("retention.ms", "soon", Some("soon")),
            ("retention.ms", "1GB", None),
            ("retention.ms", "0.5ms", None),
            ("retention.bytes", "50MB", Some("50000000")),
            ("retention.bytes", "-1", Some("-1")),
            ("retention.bytes", "1d", None),
            ("retention.bytes", "50m", None),
            ("retention.bytes", "9999999999TB", None),
            ("log.cleaner.dedupe.buffer.size", "128MiB", Some("134217728")),
            ("leader.replication.throttled.rate", "10MB/s", Some("10000000")),
            ("group.max.size", "1kB", Some("1kB")),
        ] {
            assert_eq!(to_number(name, typed).ok().as_deref(), expected, "{name}={typed}");
        }
    }
}
