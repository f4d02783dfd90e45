//! PKCS#12 stores and encrypted PKCS#8 keys (P).

use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error;
use rustls::pki_types::PrivateKeyDer;

use super::contents::{Contents, Unlock};

pub const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
const EXPLICIT_0: u8 = 0xa0;
const VERSION_3: &[u8] = b"\x02\x01\x03";
/// 1.2.840.113549.1.7.1
const OID_DATA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
/// 1.2.840.113549.1.12.10.1.2
const OID_SHROUDED_KEY_BAG: &[u8] = b"\x06\x0b\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x02";

/// What to do about a key in an obsolete encryption.
pub const CONVERT_KEY: &str = "the private key's encryption is obsolete: convert it with `openssl pkcs8 -topk8 -v2 aes256 -in OLD -out NEW`";

/// Decodes a store.
pub fn decode(bytes: &[u8], unlock: Unlock<'_>) -> Result<Contents, String> {
    let password = unlock.store_password.or(unlock.key_password).unwrap_or_default();
    open(bytes, password).map_err(|error| match error {
        Error::MacError(_) => unlock.wrong_store_password(),
        other => {
            format!("it can't be read as PKCS12 ({other}); `openssl pkcs12 -in FILE` converts a store to PEM")
        }
    })
}

/// Decrypts a PKCS#8 key by wrapping it in a store. The store's reader knows PBES2 and also PBE-SHA1-3DES, which keys
/// made for Java use, and it bounds the work that the key's parameters can ask for.
pub fn decrypt_key(encrypted: &[u8], unlock: Unlock<'_>) -> Result<Vec<PrivateKeyDer<'static>>, String> {
    let typed = |oid: &[u8], value: &[u8]| der(SEQUENCE, &[oid, &der(EXPLICIT_0, value)].concat());
    let list_of = |item: &[u8]| typed(OID_DATA, &der(OCTET_STRING, &der(SEQUENCE, item)));
    let safes = list_of(&list_of(&typed(OID_SHROUDED_KEY_BAG, encrypted)));
    match open(&der(SEQUENCE, &[VERSION_3, &safes].concat()), unlock.key_password()?) {
        Ok(contents) => Ok(contents.keys),
        Err(Error::UnsupportedEncryptionScheme | Error::InvalidParameters) => Err(CONVERT_KEY.to_owned()),
        Err(_) => Err(unlock.wrong_key_password()),
    }
}

fn open(bytes: &[u8], password: &str) -> Result<Contents, Error> {
    let archive = Pkcs12Archive::from_pkcs12(bytes, password)?;
    Ok(Contents {
        keys: archive.keys.iter().map(|bag| PrivateKeyDer::Pkcs8(bag.key.as_der().to_vec().into())).collect(),
        certificates: archive.certs.iter().map(|bag| bag.cert.as_der().to_vec().into()).collect(),
    })
}

fn der(tag: u8, value: &[u8]) -> Vec<u8> {
    if let Ok(short @ ..0x80) = u8::try_from(value.len()) {
        return [&[tag, short], value].concat();
    }
    let length = &value.len().to_be_bytes()[value.len().leading_zeros() as usize / 8..];
    [&[tag, 0x80 | length.len() as u8], length, value].concat()
}
