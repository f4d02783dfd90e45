//! Values as Kafka's `ConfigDef` takes them, and as it shows them afterwards: blanks around them and between
//! words, letter case of yes and no, a plus before a number. Values are stored in canonical form, so that
//! later readers parse that form only. Called by `keys`; refusals are Kafka's own words.

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// `true` or `false`, in any letter case.
    Boolean,
    /// Any text.
    Text,
    /// One of these words.
    Word(&'static [&'static str]),
    /// One of these words, in any letter case.
    AnyCase(&'static [&'static str]),
    /// 32 bits.
    Int(Bounds),
    /// 64 bits.
    Long(Bounds),
    /// A fraction from 0 to 1.
    Share,
    /// A fraction.
    Double,
    /// Some of these words, or any if there are none, separated by commas; said twice is said once.
    List(&'static [&'static str]),
    /// `PARTITION:BROKER`, separated by commas, or `*`.
    Replicas,
}

/// How small and how large a number may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    least: i64,
    most: i64,
    /// A number outside that is taken too.
    or: Option<i64>,
}

/// Any number.
pub const ANY: Bounds = at_least(i64::MIN);

/// A number that isn't smaller.
pub const fn at_least(least: i64) -> Bounds {
    Bounds { least, most: i64::MAX, or: None }
}

/// A number that is neither smaller nor larger.
pub const fn between(least: i64, most: i64) -> Bounds {
    Bounds { least, most, or: None }
}

impl Bounds {
    /// The same, with one number more.
    pub const fn or(self, more: i64) -> Self {
        Self { or: Some(more), ..self }
    }

    fn problem(self, number: i64) -> Option<String> {
        let Self { least, most, or } = self;
        if (least..=most).contains(&number) || or == Some(number) {
            return None;
        }
        Some(match or {
            Some(or) => format!("Value must be between {least} and {most} or equal to {or}"),
            None if number < least => format!("Value must be at least {least}"),
            None => format!("Value must be no more than {most}"),
        })
    }
}

impl Kind {
    /// Kafka's `ConfigType`.
    pub const fn wire(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::Text | Self::Word(_) | Self::AnyCase(_) => 2,
            Self::Int(_) => 3,
            Self::Long(_) => 5,
            Self::Share | Self::Double => 6,
            Self::List(_) | Self::Replicas => 7,
        }
    }

    /// Whether values can be appended to and taken from.
    pub const fn is_list(self) -> bool {
        matches!(self, Self::List(_) | Self::Replicas)
    }

    /// The value of `name` as it is kept and shown.
    ///
    /// # Errors
    /// A sentence that names it, what it was given, and what it takes.
    pub fn read(self, name: &str, value: &str) -> Result<String, String> {
        let trimmed = trim(value);
        let invalid =
            |value: &str, why: &str| format!("Invalid value {value} for configuration {name}: {why}");
        let bounded = |number: i64, bounds: Bounds| match bounds.problem(number) {
            Some(problem) => Err(invalid(&number.to_string(), &problem)),
            None => Ok(number.to_string()),
        };
        let no_number = |kind: &str| invalid(value, &format!("Not a number of type {kind}"));
        match self {
            Self::Text => Ok(trimmed.to_owned()),
            Self::Boolean if trimmed.eq_ignore_ascii_case("true") => Ok("true".to_owned()),
            Self::Boolean if trimmed.eq_ignore_ascii_case("false") => Ok("false".to_owned()),
            Self::Boolean => Err(invalid(value, "Expected value to be either true or false")),
            Self::Word(words) if words.contains(&trimmed) => Ok(trimmed.to_owned()),
            Self::Word(words) => {
                Err(invalid(trimmed, &format!("String must be one of: {}", words.join(", "))))
            }
            Self::AnyCase(words) if words.iter().any(|word| word.eq_ignore_ascii_case(trimmed)) => {
                Ok(trimmed.to_owned())
            }
            Self::AnyCase(words) => {
                let words = words.join(", ");
                Err(invalid(trimmed, &format!("String must be one of (case insensitive): {words}")))
            }
            Self::Int(bounds) => {
                let number: i32 = trimmed.parse().map_err(|_| no_number("INT"))?;
                bounded(number.into(), bounds)
            }
            Self::Long(bounds) => bounded(trimmed.parse().map_err(|_| no_number("LONG"))?, bounds),
            Self::Share | Self::Double => {
                let number = fraction(trimmed).ok_or_else(|| no_number("DOUBLE"))?;
                match self {
                    Self::Share if number < 0.0 => Err(invalid(&shown(number), "Value must be at least 0")),
                    Self::Share if number > 1.0 => {
                        Err(invalid(&shown(number), "Value must be no more than 1"))
                    }
                    _ => Ok(shown(number)),
                }
            }
            Self::List(known) => {
                let mut once = Vec::new();
                for word in words(trimmed) {
                    if !once.contains(&word) {
                        once.push(word);
                    }
                }
                if once.contains(&"") {
                    return Err(format!("Configuration '{name}' values must not be empty."));
                }
                match once.iter().find(|word| !known.is_empty() && !known.contains(word)) {
                    Some(word) => Err(invalid(word, &format!("String must be one of: {}", known.join(", ")))),
                    None => Ok(once.join(",")),
                }
            }
            Self::Replicas => {
                let words = words(trimmed);
                let is_number =
                    |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
                let is_replica = |word: &&str| {
                    word.is_empty() || word.split_once(':').is_some_and(|(a, b)| is_number(a) && is_number(b))
                };
                if words.concat() == "*" || words.iter().all(is_replica) {
                    return Ok(words.join(","));
                }
                let why = format!(
                    "{name} must be the literal '*' or a list of replicas in the following format: \
                     [partitionId]:[brokerId],[partitionId]:[brokerId],..."
                );
                Err(invalid(&format!("[{}]", words.join(", ")), &why))
            }
        }
    }
}

/// Without what Java's `trim` takes away at both ends.
fn trim(text: &str) -> &str {
    text.trim_matches(|character| character <= ' ')
}

/// The parts of a list; none of an empty one.
pub(super) fn words(list: &str) -> Vec<&str> {
    if trim(list).is_empty() { Vec::new() } else { trim(list).split(',').map(trim).collect() }
}

/// The entries of `HOST:COUNT,…`; `None` if one is malformed.
pub(crate) fn host_counts(list: &str) -> Option<Vec<(&str, usize)>> {
    let entries = words(list).into_iter().map(|entry| {
        let (host, count) = entry.rsplit_once(':')?;
        Some((trim(host).trim_matches(['[', ']']), trim(count).parse().ok()?))
    });
    entries.collect()
}

/// A number as Java reads it, which may end in the letter of its type.
fn fraction(text: &str) -> Option<f64> {
    let digits = text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text);
    let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    digits.parse().ok().filter(|number: &f64| is_plain && number.is_finite())
}

/// A number as Java writes it.
fn shown(number: f64) -> String {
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

    fn read(kind: Kind, value: &str) -> Result<String, String> {
        kind.read("x", value)
    }

    #[test]
    fn values_are_shown_in_one_way() {
        for (kind, given, kept) in [
            (Kind::Boolean, " TRUE\t", "true"),
            (Kind::Boolean, "False", "false"),
            (Kind::Int(ANY), "+007", "7"),
            (Kind::Long(at_least(-1)), " -1 ", "-1"),
            (Kind::Int(between(1, 9).or(-1)), "-1", "-1"),
            (Kind::Share, "1", "1.0"),
            (Kind::Share, " .50 ", "0.5"),
            (Kind::Share, "5e-4f", "5.0E-4"),
            (Kind::Double, "12500000", "1.25E7"),
            (POLICY, " compact ,delete ", "compact,delete"),
            (POLICY, "  ", ""),
            (POLICY, "delete,compact,delete", "delete,compact"),
            (Kind::Replicas, "0:1, 1:2", "0:1,1:2"),
            (Kind::Replicas, " * ", "*"),
            (Kind::AnyCase(&["UPGRADE"]), " Upgrade", "Upgrade"),
        ] {
            assert_eq!(read(kind, given), Ok(kept.to_owned()), "{kind:?} {given:?}");
        }
    }

    #[test]
    fn what_is_refused_is_told_with_what_is_taken() {
        for (kind, given, part) in [
            (Kind::Boolean, "yes", "Invalid value yes for configuration x: Expected value to be either"),
            (Kind::Int(ANY), "3000000000", "Not a number of type INT"),
            (Kind::Long(ANY), "1_000", "Not a number of type LONG"),
            (Kind::Long(at_least(-1)), "-2", "Value must be at least -1"),
            (Kind::Int(between(1, 17)), "18", "Value must be no more than 17"),
            (Kind::Int(between(1, 9).or(-1)), "0", "between 1 and 9 or equal to -1"),
            (Kind::Share, "1.5", "no more than 1"),
            (Kind::Share, "half", "Not a number of type DOUBLE"),
            (
                POLICY,
                "delete,shred",
                "Invalid value shred for configuration x: String must be one of: compact",
            ),
            (POLICY, "delete,", "empty"),
            (Kind::Replicas, "1", "must be the literal '*'"),
        ] {
            let refused = read(kind, given).expect_err("refused");
            assert!(refused.contains(part), "{given:?}: {refused}");
        }
    }

    proptest! {
        #[test]
        fn what_was_kept_is_read_as_itself(value in "[ ,.:*+0-9a-zA-Z-]{0,12}") {
            let kinds = [Kind::Boolean, Kind::Text, Kind::Int(ANY), Kind::Long(ANY), Kind::Share, Kind::Double];
            for kind in kinds.into_iter().chain([POLICY, Kind::Replicas]) {
                if let Ok(kept) = read(kind, &value) {
                    prop_assert_eq!(read(kind, &kept), Ok(kept.clone()));
                }
            }
        }
    }
}
