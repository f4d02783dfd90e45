//! Exact conversions between the text of a number and its binary forms. Nothing is rounded.

/// The digits of a decimal whose type doesn't bound them. Conversions take quadratic time.
const DIGITS_MAX: usize = 2_000;
/// The bytes, and the scale, of a decimal that is printed; more than Avro's greatest precision needs.
pub const DECIMAL_MAX: usize = 512;

/// A number whose point lies `scale` digits from the right.
pub struct Decimal {
    is_negative: bool,
    /// Without leading zeros.
    digits: String,
    pub scale: i32,
}

impl Decimal {
    pub fn parse(text: &str) -> Option<Self> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = mantissa.trim_prefix('-');
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let digits: String =
            whole.chars().chain(fraction.chars()).skip_while(|digit| *digit == '0').collect();
        let scale = i32::try_from(fraction.len()).ok()?.checked_sub(exponent.parse().ok()?)?;

        let is_numeric = !whole.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        if !is_numeric || digits.len() > DIGITS_MAX {
            return None;
        }
        Some(Self { is_negative: mantissa.starts_with('-'), digits, scale })
    }

    pub fn precision(&self) -> usize {
        self.digits.len().max(1)
    }

    /// Converts the number to a type with this precision and scale.
    pub fn rescaled(mut self, precision: u32, scale: u32) -> Option<Self> {
        if !self.digits.is_empty() {
            let length = self.digits.len() as i64 + i64::from(scale) - i64::from(self.scale);
            if length > i64::from(precision) {
                return None;
            }

            // Only zeros may be cut off, since nothing is rounded.
            self.digits.truncate(self.digits.trim_end_matches('0').len());
            let zeros = usize::try_from(length - self.digits.len() as i64).ok()?;
            self.digits += &"0".repeat(zeros);
        }
        Some(Self { scale: scale as i32, ..self })
    }

    /// Its digits in big-endian two's complement: in `size` bytes, which hold them, or as few as possible.
    pub fn unscaled(&self, size: Option<usize>) -> Vec<u8> {
        let mut bytes = vec![0u8; size.unwrap_or(self.digits.len() / 2 + 1)];
        for digit in self.digits.bytes() {
            let mut carry = u32::from(digit - b'0');
            for byte in bytes.iter_mut().rev() {
                carry += u32::from(*byte) * 10;
                *byte = carry as u8;
                carry >>= 8;
            }
        }
        if self.is_negative {
            negate(&mut bytes);
        }

        let only_signs =
            bytes.windows(2).take_while(|pair| matches!(pair, [0, 0..=0x7f] | [0xff, 0x80..=0xff])).count();
        if size.is_some() { bytes } else { bytes.split_off(only_signs) }
    }
}

/// Parses an integer, which may also be spelled like `12.0` or `1e3`.
pub fn integer<T: TryFrom<i128>>(text: &str) -> Option<T> {
    let spelled = || {
        let Decimal { is_negative, digits, .. } = Decimal::parse(text)?.rescaled(20, 0)?;
        format!("{}0{digits}", if is_negative { "-" } else { "" }).parse().ok()
    };
    text.parse::<i128>().ok().or_else(spelled)?.try_into().ok()
}

/// Whether a two's complement has at most `precision` digits.
pub fn fits_precision(unscaled: &[u8], precision: u32) -> bool {
    if unscaled.len() > size_of::<i128>() {
        return unscaled.len() <= DECIMAL_MAX
            && decimal_text(unscaled, 0).trim_start_matches('-').len() <= precision as usize;
    }

    let sign = -i128::from(unscaled.first().is_some_and(|&byte| byte >= 0x80));
    let number = unscaled.iter().fold(sign, |sum, &byte| sum << 8 | i128::from(byte));
    10u128.checked_pow(precision).is_none_or(|limit| number.unsigned_abs() < limit)
}

/// Negates a big-endian two's complement number.
fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(carry.into());
    }
}

pub fn decimal_text(unscaled: &[u8], scale: usize) -> String {
    const CHUNK: u64 = 10u64.pow(16);
    let is_negative = unscaled.first().is_some_and(|&byte| byte >= 0x80);
    let mut magnitude = unscaled.to_vec();
    if is_negative {
        negate(&mut magnitude);
    }

    let mut digits = String::new();
    while let Some(start) = magnitude.iter().position(|&byte| byte != 0) {
        let mut remainder = 0;
        for byte in &mut magnitude[start..] {
            let part = remainder << 8 | u64::from(*byte);
            *byte = (part / CHUNK) as u8;
            remainder = part % CHUNK;
        }
        digits.insert_str(0, &format!("{remainder:016}"));
    }

    let digits = digits.trim_start_matches('0');
    let mut text = "0".repeat((scale + 1).saturating_sub(digits.len())) + digits;
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if is_negative { format!("-{text}") } else { text }
}
