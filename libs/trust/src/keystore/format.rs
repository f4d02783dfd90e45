//! Detects a store's format by its content. Pure.

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use zeroize::Zeroizing;

use super::contents::{Contents, Unlock};
use super::error::Problem;
use super::{jks, pem, pkcs12};
use crate::{asn1, text};

const JCEKS_MAGIC: [u8; 4] = [0xce; 4];

/// Decodes PEM, PKCS12, JKS or a DER certificate or key, each also in Base64 as secret stores hand them out.
///
/// # Errors
/// The content is unusable, or a password is missing or wrong.
pub fn decode(bytes: &[u8], unlock: Unlock<'_>) -> Result<Contents, Problem> {
    if bytes.trim_ascii().is_empty() {
        return Err(Problem::Empty);
    }
    let unwrapped = || decode_known(&pem::from_base64(&text::decode(bytes).ok()?)?, unlock);
    let decoded = decode_known(bytes, unlock).or_else(unwrapped);
    decoded.unwrap_or(Err(Problem::UnknownFormat))
}

fn decode_known(bytes: &[u8], unlock: Unlock<'_>) -> Option<Result<Contents, Problem>> {
    Some(match bytes {
        _ if bytes.starts_with(&jks::MAGIC) => jks::decode(bytes, unlock),
        _ if bytes.starts_with(&JCEKS_MAGIC) => Err(Problem::Jceks),
        // DER's long form of a length. A field inside may quote PEM, which must not be taken for the content.
        [asn1::SEQUENCE, 0x80..=0x84, ..] => decode_der(bytes, unlock),
        // Bytes outside the blocks, such as a subject in a legacy encoding, have no meaning.
        _ => match Zeroizing::new(text::decode_lossy(bytes)) {
            text if text.contains(pem::BEGIN) => pem::decode(&text, unlock),
            _ if bytes.starts_with(&[asn1::SEQUENCE]) => decode_der(bytes, unlock),
            _ => return None,
        },
    })
}

fn decode_der(bytes: &[u8], unlock: Unlock<'_>) -> Result<Contents, Problem> {
    if x509_parser::parse_x509_certificate(bytes).is_ok() {
        return Ok(Contents { certificates: vec![bytes.to_vec().into()], keys: Vec::new() });
    }
    match PrivateKeyDer::try_from(bytes) {
        Ok(key) if any_supported_type(&key).is_ok() => {
            Ok(Contents { keys: vec![key.clone_key()], certificates: Vec::new() })
        }
        // A store begins like a key, and `try_from` looks no further.
        _ => pkcs12::decode(bytes, unlock),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keystore::certificate_to_pem;

    #[test]
    fn bytes_outside_pem_blocks_do_not_matter() {
        let block = certificate_to_pem(b"certificate");
        let file = [b"subject=M\xfcller\0\n", block.as_bytes(), b"\xff\0\x1a"].concat();

        let unlock = Unlock { store_password: None, key_password: None, with_keys: false };
        let contents = decode(&file, unlock).expect("PEM");
        assert!(matches!(&contents.certificates[..], [only] if only.as_ref() == b"certificate"));
    }
}
