//! Validates values as Kafka's `ConfigDef` does, with its messages. Values are stored in canonical form
//! (trimmed, booleans in lower case, numbers without a plus), so that later readers parse that form only.

use crate::{ConfigValue, OffsetReset};

/// The values that a config takes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// `true` or `false`, in any letter case.
    Boolean,
    /// Any text.
    Text,
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// One of these strings, in any letter case.
    OneOfIgnoreCase(&'static [&'static str]),
    /// A 32-bit integer.
    Int(Bounds),
    /// A 64-bit integer.
    Long(Bounds),
    /// A double from 0 to 1.
    Ratio,
    /// A finite double.
    Double,
    /// Some of these strings, or any if there are none, separated by commas. Duplicates are dropped.
    List(&'static [&'static str]),
    /// `PARTITION:BROKER`, separated by commas, or `*`.
    Replicas,
    /// `HOST:COUNT`, separated by commas.
    HostCounts,
    /// `earliest`, `latest` or `by_duration:` with an ISO 8601 duration.
    OffsetReset,
}

/// The valid range of an integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    min: i64,
    max: i64,
    /// One valid value outside the range.
    or: Option<i64>,
}

/// Any integer.
pub const ANY: Bounds = at_least(i64::MIN);

/// `min` or more.
pub const fn at_least(min: i64) -> Bounds {
    between(min, i64::MAX)
}

/// From `min` to `max`, inclusive.
pub const fn between(min: i64, max: i64) -> Bounds {
    Bounds { min, max, or: None }
}

impl Bounds {
    /// Also accepts `value`.
    pub const fn or(self, value: i64) -> Self {
        Self { or: Some(value), ..self }
    }

    fn check(self, number: i64) -> Result<String, (String, Expected)> {
        let Self { min, max, or } = self;
        let expected = match or {
            _ if (min..=max).contains(&number) || or == Some(number) => return Ok(number.to_string()),
            Some(or) => Expected::BetweenOr(min, max, or),
            None if number < min => Expected::AtLeast(min),
            None => Expected::AtMost(max),
        };
        Err((number.to_string(), expected))
    }
}

/// A value that its config does not take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidValue {
    name: &'static str,
    /// The value, or the list item that is invalid.
    value: String,
    expected: Expected,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Expected {
    Boolean,
    Number(&'static str),
    AtLeast(i64),
    AtMost(i64),
    BetweenOr(i64, i64, i64),
    OneOf(&'static [&'static str]),
    OneOfIgnoreCase(&'static [&'static str]),
    NonEmptyItems,
    Replicas,
    HostCounts,
    OffsetReset,
}

impl std::error::Error for InvalidValue {}

impl std::fmt::Display for InvalidValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, value, expected } = self;
        let reason = match expected {
            Expected::NonEmptyItems => return write!(f, "Configuration '{name}' values must not be empty."),
            Expected::Boolean => "Expected value to be either true or false".to_owned(),
            Expected::Number(kind) => format!("Not a number of type {kind}"),
            Expected::AtLeast(min) => format!("Value must be at least {min}"),
            Expected::AtMost(max) => format!("Value must be no more than {max}"),
            Expected::BetweenOr(min, max, or) => {
                format!("Value must be between {min} and {max} or equal to {or}")
            }
            Expected::OneOf(valid) => format!("String must be one of: {}", valid.join(", ")),
            Expected::OneOfIgnoreCase(valid) => {
                format!("String must be one of (case insensitive): {}", valid.join(", "))
            }
            Expected::Replicas => format!(
                "{name} must be the literal '*' or a list of replicas in the following format: \
                 [partitionId]:[brokerId],[partitionId]:[brokerId],..."
            ),
            Expected::HostCounts => "Expected HOST:COUNT,…".to_owned(),
            Expected::OffsetReset => {
                "The value must be either 'earliest', 'latest' or of the format 'by_duration:<PnDTnHnMn.nS.>'."
                    .to_owned()
            }
        };
        write!(f, "Invalid value {value} for configuration {name}: {reason}")
    }
}

impl Kind {
    /// Kafka's `ConfigType`.
    pub const fn wire(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::Text | Self::OneOf(_) | Self::OneOfIgnoreCase(_) | Self::HostCounts | Self::OffsetReset => {
                2
            }
            Self::Int(_) => 3,
            Self::Long(_) => 5,
            Self::Ratio | Self::Double => 6,
            Self::List(_) | Self::Replicas => 7,
        }
    }

    /// Whether items can be appended and subtracted.
    pub const fn is_list(self) -> bool {
        matches!(self, Self::List(_) | Self::Replicas)
    }

    pub(crate) fn validate(self, name: &'static str, value: &str) -> Result<String, InvalidValue> {
        self.canonical(value).map_err(|(value, expected)| InvalidValue { name, value, expected })
    }

    fn canonical(self, value: &str) -> Result<String, (String, Expected)> {
        let trimmed = trim(value);
        let invalid = |value: &str, expected| Err((value.to_owned(), expected));
        let not_a = |kind| (value.to_owned(), Expected::Number(kind));

        match self {
            Self::Text => Ok(trimmed.to_owned()),
            Self::Boolean if trimmed.eq_ignore_ascii_case("true") => Ok("true".to_owned()),
            Self::Boolean if trimmed.eq_ignore_ascii_case("false") => Ok("false".to_owned()),
            Self::Boolean => invalid(value, Expected::Boolean),
            Self::OneOf(valid) if valid.contains(&trimmed) => Ok(trimmed.to_owned()),
            Self::OneOf(valid) => invalid(trimmed, Expected::OneOf(valid)),
            Self::OneOfIgnoreCase(valid) if valid.iter().any(|one| one.eq_ignore_ascii_case(trimmed)) => {
                Ok(trimmed.to_owned())
            }
            Self::OneOfIgnoreCase(valid) => invalid(trimmed, Expected::OneOfIgnoreCase(valid)),
            Self::HostCounts if host_counts(value).is_some() => Ok(trimmed.to_owned()),
            Self::HostCounts => invalid(value, Expected::HostCounts),
            Self::OffsetReset if OffsetReset::parse(trimmed).is_some() => Ok(trimmed.to_owned()),
            Self::OffsetReset => invalid(trimmed, Expected::OffsetReset),
            Self::Int(bounds) => bounds.check(trimmed.parse::<i32>().map_err(|_| not_a("INT"))?.into()),
            Self::Long(bounds) => bounds.check(trimmed.parse().map_err(|_| not_a("LONG"))?),
            Self::Ratio | Self::Double => {
                let number = parse_double(trimmed).ok_or_else(|| not_a("DOUBLE"))?;
                match self {
                    Self::Ratio if number < 0.0 => invalid(&format_double(number), Expected::AtLeast(0)),
                    Self::Ratio if number > 1.0 => invalid(&format_double(number), Expected::AtMost(1)),
                    _ => Ok(format_double(number)),
                }
            }
            Self::List(valid) => {
                let mut distinct = Vec::new();
                for item in list_items(trimmed) {
                    if !distinct.contains(&item) {
                        distinct.push(item);
                    }
                }

                if distinct.contains(&"") {
                    return invalid(value, Expected::NonEmptyItems);
                }
                match distinct.iter().find(|item| !valid.is_empty() && !valid.contains(item)) {
                    Some(item) => invalid(item, Expected::OneOf(valid)),
                    None => Ok(distinct.join(",")),
                }
            }
            Self::Replicas => {
                let items = list_items(trimmed);
                let is_number =
                    |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
                let is_replica = |item: &&str| {
                    item.is_empty() || item.split_once(':').is_some_and(|(a, b)| is_number(a) && is_number(b))
                };

                if items.concat() == "*" || items.iter().all(is_replica) {
                    return Ok(items.join(","));
                }
                invalid(&format!("[{}]", items.join(", ")), Expected::Replicas)
            }
        }
    }
}

/// Java's `String.trim`.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|character| character <= ' ')
}

/// The items of a comma-separated list; a blank one has none.
pub(crate) fn list_items(list: &str) -> Vec<&str> {
    if trim(list).is_empty() { Vec::new() } else { trim(list).split(',').map(trim).collect() }
}

/// The entries of `HOST:COUNT,…`; `None` if one is malformed.
pub(crate) fn host_counts(list: &str) -> Option<Vec<(String, usize)>> {
    let entries = list_items(list).into_iter().map(|entry| {
        let (host, count) = entry.rsplit_once(':')?;
        Some((trim(host).trim_matches(['[', ']']).to_owned(), trim(count).parse().ok()?))
    });
    entries.collect()
}

/// Parses a double as Java does, which allows a type suffix.
fn parse_double(text: &str) -> Option<f64> {
    let digits = text.trim_suffix(['d', 'D', 'f', 'F']);
    let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    digits.parse().ok().filter(|number: &f64| is_plain && number.is_finite())
}

/// Formats a double as Java does.
fn format_double(number: f64) -> String {
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }

    let text = format!("{number:E}");
    match text.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const POLICY: Kind = Kind::List(&["compact", "delete"]);

    fn read(kind: Kind, value: &str) -> Result<String, InvalidValue> {
        kind.validate("x", value)
    }

    #[test]
    fn values_are_made_canonical() {
        for (kind, given, canonical) in [
            (Kind::Boolean, " TRUE\t", "true"),
            (Kind::Boolean, "False", "false"),
            (Kind::Int(ANY), "+007", "7"),
            (Kind::Long(at_least(-1)), " -1 ", "-1"),
            (Kind::Int(between(1, 9).or(-1)), "-1", "-1"),
            (Kind::Ratio, "1", "1.0"),
            (Kind::Ratio, " .50 ", "0.5"),
            (Kind::Ratio, "5e-4f", "5.0E-4"),
            (Kind::Double, "12500000", "1.25E7"),
            (POLICY, " compact ,delete ", "compact,delete"),
            (POLICY, "  ", ""),
            (POLICY, "delete,compact,delete", "delete,compact"),
            (Kind::Replicas, "0:1, 1:2", "0:1,1:2"),
            (Kind::Replicas, " * ", "*"),
            (Kind::OneOfIgnoreCase(&["UPGRADE"]), " Upgrade", "Upgrade"),
        ] {
            assert_eq!(read(kind, given), Ok(canonical.to_owned()), "{kind:?} {given:?}");
        }
    }

    #[test]
    fn an_error_says_which_values_are_valid() {
        for (kind, given, part) in [
            (Kind::Boolean, "yes", "Invalid value yes for configuration x: Expected value to be either"),
            (Kind::Int(ANY), "3000000000", "Not a number of type INT"),
            (Kind::Long(ANY), "1_000", "Not a number of type LONG"),
            (Kind::Long(at_least(-1)), "-2", "Value must be at least -1"),
            (Kind::Int(between(1, 17)), "18", "Value must be no more than 17"),
            (Kind::Int(between(1, 9).or(-1)), "0", "between 1 and 9 or equal to -1"),
            (Kind::Ratio, "1.5", "no more than 1"),
            (Kind::Ratio, "half", "Not a number of type DOUBLE"),
            (
                POLICY,
                "delete,shred",
                "Invalid value shred for configuration x: String must be one of: compact",
            ),
            (POLICY, "delete,", "empty"),
            (Kind::Replicas, "1", "must be the literal '*'"),
        ] {
            let error = read(kind, given).expect_err("invalid").to_string();
            assert!(error.contains(part), "{given:?}: {error}");
        }
    }

    proptest! {
        #[test]
        fn a_canonical_value_is_a_fixed_point(value in "[ ,.:*+0-9a-zA-Z-]{0,12}") {
            let kinds = [Kind::Boolean, Kind::Text, Kind::Int(ANY), Kind::Long(ANY), Kind::Ratio, Kind::Double];
            for kind in kinds.into_iter().chain([POLICY, Kind::Replicas]) {
                if let Ok(canonical) = read(kind, &value) {
                    prop_assert_eq!(read(kind, &canonical), Ok(canonical.clone()));
                }
            }
        }
    }
}
