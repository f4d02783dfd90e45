//! The parser of the sizes and byte rates that users type, in all tools. Pure.

use std::ops::RangeInclusive;

use crate::instant::scaled;

/// The units of a size, the largest first. They are read in any letter case.
pub const UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("KB", 1000),
    ("B", 1),
];

/// The largest size that Kafka's protocol can carry.
pub const MAX: u64 = i64::MAX.cast_unsigned();

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    #[error("it must be a number of bytes, or have a unit as in 50MB or 1.5GiB")]
    Malformed,
    #[error("{0} is ambiguous: write {0}B for powers of 1000, or {0}iB for powers of 1024")]
    AmbiguousUnit(String),
    #[error("it must be from {} to {} bytes", .0.start(), .0.end())]
    OutOfRange(RangeInclusive<u64>),
}

/// The number of a size as it was typed, and the bytes of its unit.
pub fn split_unit(text: &str) -> Result<(&str, u64), SizeError> {
    let text = text.trim();
    let number = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = &text[number.len()..];
    let bytes_of = |unit: &str| UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));

    if unit.is_empty() {
        return Ok((number, 1));
    }
    if let Some((_, bytes)) = bytes_of(unit) {
        return Ok((number.trim_end(), *bytes));
    }

    // Kubernetes writes `Gi` for GiB. A bare `G` means 1000³ there, but 1024³ to Java and Docker.
    match bytes_of(&format!("{unit}B")) {
        Some((_, bytes)) if unit.len() == 2 => Ok((number.trim_end(), *bytes)),
        Some(_) if !number.is_empty() => Err(SizeError::AmbiguousUnit(text.to_owned())),
        _ => Err(SizeError::Malformed),
    }
}

/// `1048576`, `50MB` or `1.5GiB`, in bytes. A fraction of a byte is dropped.
pub fn bytes(text: &str) -> Result<u64, SizeError> {
    let (number, unit) = split_unit(text)?;
    let number = number.trim_prefix('+');
    let is_fraction = number.contains('.');
    let bytes = scaled(number, unit.into()).ok_or(SizeError::Malformed)?;

    // `1.000` may mean a thousand. A fraction must not become 0, which as a retention deletes everything.
    if is_fraction && (unit == 1 || bytes == 0) {
        return Err(SizeError::Malformed);
    }
    u64::try_from(bytes).ok().filter(|bytes| *bytes <= MAX).ok_or(SizeError::OutOfRange(0..=MAX))
}

/// A rate without its optional `/s`.
pub fn without_per_second(text: &str) -> &str {
    text.trim().trim_end_matches("/s")
}

/// For a flag: a size within `MIN..=MAX`.
pub fn between<T: TryFrom<u64>, const MIN: u64, const MAX: u64>(text: &str) -> Result<T, SizeError> {
    let bytes = bytes(text)?;
    if !(MIN..=MAX).contains(&bytes) {
        return Err(SizeError::OutOfRange(MIN..=MAX));
    }
    T::try_from(bytes).map_err(|_| SizeError::OutOfRange(MIN..=MAX))
}

/// For a flag: `10MB/s` or `10MB`, in bytes per second and above 0.
pub fn rate(text: &str) -> Result<u64, SizeError> {
    between::<u64, 1, MAX>(without_per_second(text))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_unit_means_powers_of_1000_unless_it_has_an_i() {
        for (text, expected) in [
            ("0", 0),
            ("1048576", 1 << 20),
            ("7B", 7),
            ("50MB", 50_000_000),
            (" 50 mb ", 50_000_000),
            ("1kB", 1000),
            ("1GiB", 1 << 30),
            ("1Gi", 1 << 30),
            ("1.5GiB", 3 << 29),
            ("1.1KiB", 1126),
            ("2TB", 2_000_000_000_000),
        ] {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }
        assert_eq!(rate("10MB/s"), Ok(10_000_000));
    }

    #[test]
    fn nonsense_ambiguity_and_overflow_are_refused() {
        for text in ["", "MB", "M", "-1MB", "1,5GB", "1.000", "0.5B", "0.0001kB", "1e3MB", "5 days", "1MB/s"]
        {
            assert_eq!(bytes(text), Err(SizeError::Malformed), "{text}");
        }
        assert!(bytes("50M").expect_err("ambiguous").to_string().contains("50MB for powers of 1000"));
        assert_eq!(bytes("8388608TiB"), Err(SizeError::OutOfRange(0..=MAX)));
        assert_eq!(between::<u32, 1, 1024>("2kB"), Err(SizeError::OutOfRange(1..=1024)));
        assert_eq!(rate("0MB/s"), Err(SizeError::OutOfRange(1..=MAX)));
    }

    proptest! {
        #[test]
        fn a_whole_size_is_exact_or_refused(number in any::<u64>(), shift in 0..64u32, unit in 0..UNITS.len()) {
            let number = number >> shift;
            let (name, factor) = UNITS[unit];
            let expected = number.checked_mul(factor).filter(|bytes| *bytes <= MAX);
            prop_assert_eq!(bytes(&format!("{number}{name}")).ok(), expected);
        }

        #[test]
        fn no_size_panics(text in "[0-9.+ ü]{0,50}[a-zA-Zü]{0,3}") {
            let _ = bytes(&text);
        }
    }
}
