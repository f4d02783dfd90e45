//! Re-encodes the parts of a PKCS#12 store from BER, which Bouncy Castle writes, to DER, which its reader
//! needs. Pure.

use crate::asn1::{CONSTRUCTED, EXPLICIT_0, IMPLICIT_0, OCTET_STRING, OID, SEQUENCE, der, split, values};

/// 1.2.840.113549.1.7.1, the type of content that is neither signed nor encrypted.
pub const DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
/// An octet string in pieces.
const CHUNKED: u8 = OCTET_STRING | CONSTRUCTED;
/// Real stores nest about ten values deep.
const DEPTH_MAX: usize = 32;

/// The parts of a store.
pub struct Store {
    /// The list of safes as the file has it, which is what the MAC covers.
    pub signed: Vec<u8>,
    /// The list of safes, re-encoded in DER.
    pub safes: Vec<u8>,
    /// The MAC with its parameters, in DER; empty if there is none.
    pub mac: Vec<u8>,
}

/// `None` if the bytes are no store in BER.
pub fn parse(bytes: &[u8]) -> Option<Store> {
    let ((SEQUENCE, store), _) = split(bytes)? else { return None };
    let ((_, [3]), rest) = split(store)? else { return None };
    let ((SEQUENCE, content), mac) = split(rest)? else { return None };
    let [(OID, DATA), (EXPLICIT_0, content)] = values(content)?[..] else { return None };

    let signed = octets(content, DEPTH_MAX)?;
    Some(Store { safes: to_der(&signed, DEPTH_MAX)?, signed, mac: to_der(mac, DEPTH_MAX)? })
}

/// Content of a type, with the type's OID in front.
pub fn typed(oid: &[u8], content: &[u8]) -> Vec<u8> {
    der(SEQUENCE, &[der(OID, oid), der(EXPLICIT_0, content)].concat())
}

/// A list of values with definite lengths and with strings in one piece.
fn to_der(list: &[u8], depth: usize) -> Option<Vec<u8>> {
    let depth = depth.checked_sub(1)?;
    let mut encoded = Vec::new();
    for (tag, content) in values(list)? {
        encoded.extend(match tag {
            CHUNKED => der(OCTET_STRING, &octets(content, depth)?),
            _ if tag & CONSTRUCTED == 0 => der(tag, content),
            _ => match values(content)?[..] {
                // A safe's bags are encoded once more inside a string.
                [(OID, DATA), (EXPLICIT_0, bags)] => {
                    typed(DATA, &der(OCTET_STRING, &to_der(&octets(bags, depth)?, depth)?))
                }
                // An encrypted safe's string has an implicit tag, so only its position shows that it is one.
                [(OID, DATA), (SEQUENCE, algorithm), (EXPLICIT_0, ciphertext)] => {
                    let algorithm = der(SEQUENCE, &to_der(algorithm, depth)?);
                    der(
                        tag,
                        &[der(OID, DATA), algorithm, der(IMPLICIT_0, &octets(ciphertext, depth)?)].concat(),
                    )
                }
                _ => der(tag, &to_der(content, depth)?),
            },
        });
    }
    Some(encoded)
}

/// The joined content of a list of octet strings.
fn octets(list: &[u8], depth: usize) -> Option<Vec<u8>> {
    let depth = depth.checked_sub(1)?;
    let mut joined = Vec::new();
    for piece in values(list)? {
        match piece {
            (OCTET_STRING, bytes) => joined.extend_from_slice(bytes),
            (CHUNKED, pieces) => joined.extend(octets(pieces, depth)?),
            _ => return None,
        }
    }
    Some(joined)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indefinite(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, 0x80], content, &[0, 0]].concat()
    }

    proptest::proptest! {
        #[test]
        fn strings_in_pieces_are_joined(bytes: Vec<u8>, size in 1..40_usize) {
            let pieces = |bytes: &[u8]| -> Vec<u8> {
                bytes.chunks(size).flat_map(|piece| der(OCTET_STRING, piece)).collect()
            };
            let bags = indefinite(SEQUENCE, &indefinite(CHUNKED, &pieces(&bytes)));
            let plain = typed(DATA, &indefinite(CHUNKED, &pieces(&bags)));
            let expected = typed(DATA, &der(OCTET_STRING, &der(SEQUENCE, &der(OCTET_STRING, &bytes))));
            assert_eq!(to_der(&plain, DEPTH_MAX), Some(expected));

            let head = [der(OID, DATA), der(SEQUENCE, &[])].concat();
            let encrypted = indefinite(SEQUENCE, &[head.clone(), indefinite(EXPLICIT_0, &pieces(&bytes))].concat());
            let expected = der(SEQUENCE, &[head, der(IMPLICIT_0, &bytes)].concat());
            assert_eq!(to_der(&encrypted, DEPTH_MAX), Some(expected));
        }
    }

    #[test]
    fn deep_nesting_is_rejected() {
        for wrap in [der, indefinite] {
            let nested = (0..5000).fold(Vec::new(), |inner, _| wrap(SEQUENCE, &inner));
            assert_eq!(to_der(&nested, DEPTH_MAX), None);
        }
    }
}
