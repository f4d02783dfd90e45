//! The conditions of a record search. They are data, not scripts, and take time linear in a record's size.
//! Pure.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use loggos_protocol::batch::Record;
use loggos_protocol::ids::Timestamp;
use regex::bytes::Regex;

use super::json_text::{child, unquote};

/// Longer operators come first.
const OPERATORS: [(&str, &[Ordering]); 7] = [
    ("==", &[Equal]),
    ("!=", &[Less, Greater]),
    ("<=", &[Less, Equal]),
    (">=", &[Greater, Equal]),
    ("=", &[Equal]),
    ("<", &[Less]),
    (">", &[Greater]),
];

#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    /// The text exceeds the size limit of a pattern.
    #[error("it is too long")]
    TooLong,
    /// The JSON condition doesn't parse.
    #[error(
        "it must be a path and at most one of = != < <= > >= with a value, as in $.order.items[0].id = 42"
    )]
    InvalidCondition,
}

/// Conditions that a record must all meet.
#[derive(Debug, Default)]
pub struct Filter {
    /// The whole key.
    pub key: Option<String>,
    /// `name`, or `name:value`.
    pub header: Option<String>,
    /// Found in the key, the value or a header's value.
    pub text: Option<Regex>,
    /// On a value that is JSON.
    pub condition: Option<Condition>,
    /// The earliest time.
    pub since: Option<Timestamp>,
    /// The latest time.
    pub until: Option<Timestamp>,
}

impl Filter {
    pub fn matches(&self, record: &Record) -> bool {
        self.since.is_none_or(|since| record.timestamp >= since)
            && self.until.is_none_or(|until| record.timestamp <= until)
            && self.key.as_ref().is_none_or(|key| record.key.as_deref() == Some(key.as_bytes()))
            && self.header.as_ref().is_none_or(|header| has_header(record, header))
            && self.text.as_ref().is_none_or(|text| {
                let headers = record.headers.iter().map(|header| &header.value);
                [&record.key, &record.value]
                    .into_iter()
                    .chain(headers)
                    .flatten()
                    .any(|part| text.is_match(part))
            })
            && self
                .condition
                .as_ref()
                .is_none_or(|one| one.holds(record.value.as_deref().unwrap_or_default()))
    }
}

/// A pattern that finds `text` in either case.
pub fn text_pattern(text: &str) -> Result<Regex, FilterError> {
    Regex::new(&format!("(?i){}", regex::escape(text))).map_err(|_| FilterError::TooLong)
}

fn has_header(record: &Record, expected: &str) -> bool {
    record.headers.iter().any(|header| match expected.as_bytes().strip_prefix(&header.key[..]) {
        Some([]) => true,
        Some([b':' | b'=', value @ ..]) => {
            header.value.as_deref().map(<[u8]>::trim_ascii) == Some(value.trim_ascii())
        }
        _ => false,
    })
}

/// `$.order.items[0].id = 42`, or a path alone, which must exist.
#[derive(Debug)]
pub struct Condition {
    path: Vec<String>,
    comparison: Option<(&'static [Ordering], String)>,
}

impl Condition {
    /// Parses a condition. The `$.` is optional, and `["a.b"]` names a member with a dot.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        Self::read(text.trim()).ok_or(FilterError::InvalidCondition)
    }

    fn read(text: &str) -> Option<Self> {
        let (mut rest, mut path) = (text.strip_prefix('$').unwrap_or(text), Vec::new());
        while !rest.is_empty() && !rest.starts_with([' ', '=', '!', '<', '>']) {
            let name;
            (name, rest) = match rest.strip_prefix('[') {
                Some(inner) => inner.split_once(']')?,
                None => {
                    let rest = rest.strip_prefix('.').unwrap_or(rest);
                    rest.split_at(rest.find(['.', '[', ' ', '=', '!', '<', '>']).unwrap_or(rest.len()))
                }
            };
            if name.is_empty() || name.starts_with(['*', '?']) {
                return None;
            }
            path.push(literal(name));
        }
        let rest = rest.trim_start();
        let comparison = OPERATORS
            .iter()
            .find_map(|(sign, accepted)| Some((*accepted, literal(rest.strip_prefix(sign)?.trim()))));
        let is_compound = rest.contains(" && ") || rest.contains(" || ");
        (!is_compound && (comparison.is_some() || rest.is_empty())).then_some(Self { path, comparison })
    }

    fn holds(&self, value: &[u8]) -> bool {
        let Ok(text) = str::from_utf8(value) else { return false };
        let text = text.trim_start_matches('\u{feff}').trim();
        let Some(found) = self.path.iter().try_fold(text, |text, name| child(text, name)) else {
            return false;
        };
        let Some((accepted, expected)) = &self.comparison else { return true };
        let found = unquote(found);
        match (Decimal::parse(&found), Decimal::parse(expected)) {
            (Some(found), Some(expected)) => accepted.contains(&found.compare(&expected)),
            (None, Some(_)) => *accepted == [Less, Greater],
            _ => accepted.contains(&found.cmp(expected)),
        }
    }
}

/// Text with its quotes removed, if it has any.
fn literal(text: &str) -> String {
    text.strip_prefix('\'')
        .and_then(|rest| rest.strip_suffix('\''))
        .map_or_else(|| unquote(text), str::to_owned)
}

/// A number of any size, as `sign × 0.digits × 10^exponent`.
struct Decimal {
    sign: i8,
    exponent: i64,
    digits: String,
}

impl Decimal {
    fn parse(text: &str) -> Option<Self> {
        let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        if whole.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let digits = all.trim_start_matches('0');
        let exponent = i64::from(exponent.parse::<i32>().ok()?) + digits.len() as i64 - fraction.len() as i64;
        let sign = if digits.is_empty() { 0 } else { sign };
        Some(Self { sign, exponent, digits: digits.trim_end_matches('0').to_owned() })
    }

    fn compare(&self, other: &Self) -> Ordering {
        let magnitude = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        match (self.sign, other.sign) {
            (1, 1) => magnitude,
            (-1, -1) => magnitude.reverse(),
            (ours, theirs) => ours.cmp(&theirs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_compare_exactly() {
        let value = br#"{"id": 12345678901234567890, "a.b": null, "items": [{"n": -1.50}, "Zo\u00eb"]}"#;
        let holds = |text| Condition::parse(text).unwrap().holds(value);
        for text in
            ["$.id=12345678901234567890", "id > 9", "items[0].n == -15e-1", "items.1='Zoë'", r#"$["a.b"]"#]
        {
            assert!(holds(text), "{text}");
        }
        for text in
            ["$.id=12345678901234567891", "items[2]", "items[0].n >= -1", "['a.b'] > 1", "absent != 1"]
        {
            assert!(!holds(text), "{text}");
        }
        for text in ["$..id", "items[*].n=1", "items[0", "id is 4", "id=1 && n=2"] {
            assert!(Condition::parse(text).is_err(), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn decimals_order_as_floats_do(a in -50..50, b in -50..50) {
            let (a, b) = (f64::from(a) / 4.0, f64::from(b) / 40.0);
            let decimal = |text: String| Decimal::parse(&text).unwrap();
            assert_eq!(decimal(format!("{a:.3}")).compare(&decimal(format!("{b:e}"))), a.total_cmp(&b));
        }
    }
}
