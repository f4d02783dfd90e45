//! Numbers of any size, compared exactly. Pure.

use std::cmp::Ordering;

/// A number of any size, as `sign × 0.digits × 10^exponent`.
#[derive(Debug)]
pub(super) struct Decimal {
    sign: i8,
    exponent: i64,
    digits: String,
}

impl Decimal {
    pub(super) fn parse(text: &str) -> Option<Self> {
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

    pub(super) fn compare(&self, other: &Self) -> Ordering {
        // The digits have no leading or trailing zeros, so at equal exponents they compare as text.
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

    proptest::proptest! {
        #[test]
        fn decimals_order_as_floats_do(a in -50..50, b in -50..50) {
            let (a, b) = (f64::from(a) / 4.0, f64::from(b) / 40.0);
            let decimal = |text: String| Decimal::parse(&text).unwrap();
            assert_eq!(decimal(format!("{a:.3}")).compare(&decimal(format!("{b:e}"))), a.total_cmp(&b));
        }
    }
}
