//! The framing of ASN.1 values, for the two modules that re-encode what a library rejects. Pure.

use x509_parser::asn1_rs::{Any, FromBer};

pub const OCTET_STRING: u8 = 0x04;
pub const OID: u8 = 0x06;
pub const SEQUENCE: u8 = 0x30;
pub const IMPLICIT_0: u8 = 0x80;
pub const EXPLICIT_0: u8 = 0xa0;
/// The bit of a tag whose content is a list of values.
pub const CONSTRUCTED: u8 = 0x20;
/// These bits of a tag say that its number follows in further bytes.
const LONG_TAG: u8 = 0x1f;

/// A tag and its content.
pub type Value<'a> = (u8, &'a [u8]);

/// The first BER value, and the bytes after it.
pub fn split(bytes: &[u8]) -> Option<(Value<'_>, &[u8])> {
    let tag = bytes.first().copied().filter(|tag| tag & LONG_TAG != LONG_TAG)?;
    let (rest, value) = Any::from_ber(bytes).ok()?;
    Some(((tag, value.data), rest))
}

/// All values of a list.
pub fn values(mut bytes: &[u8]) -> Option<Vec<Value<'_>>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (value, rest) = split(bytes)?;
        values.push(value);
        bytes = rest;
    }
    Some(values)
}

/// A value in DER.
pub fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    if let Ok(short @ ..0x80) = u8::try_from(content.len()) {
        return [&[tag, short], content].concat();
    }
    let length = &content.len().to_be_bytes()[content.len().leading_zeros() as usize / 8..];
    [&[tag, 0x80 | length.len() as u8], length, content].concat()
}
