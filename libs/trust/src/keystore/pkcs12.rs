//! PKCS#12 stores and encrypted PKCS#8 keys. Pure.

use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error;
use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::der::Decode;
use rustls::pki_types::PrivateKeyDer;

use super::ber::{self, DATA, typed};
use super::contents::{Contents, Unlock};
use super::error::Problem;
use crate::asn1::{OCTET_STRING, SEQUENCE, der};

const VERSION_3: &[u8] = b"\x02\x01\x03";
/// 1.2.840.113549.1.7.2
const SIGNED_DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";
/// 1.2.840.113549.1.12.10.1.2
const SHROUDED_KEY_BAG: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x02";
/// The most work that a key's parameters can demand, as for a store.
const ITERATIONS_MAX: u32 = 1_000_000;

/// Decodes a store.
pub fn decode(bytes: &[u8], unlock: Unlock<'_>) -> Result<Contents, Problem> {
    let password = unlock.store_password.or(unlock.key_password).unwrap_or_default();
    let opened = match open(bytes, password) {
        Err(error @ Error::DerError(_)) => {
            ber::parse(bytes).ok_or(error).and_then(|ber| open_ber(&ber, password))
        }
        other => other,
    };

    opened.map_err(|error| match error {
        Error::MacError(_) => unlock.wrong_store_password(),
        other => Problem::CorruptPkcs12(other.to_string()),
    })
}

/// The MAC covers the bytes as they were written, so it is verified apart from reading the re-encoded ones.
fn open_ber(parts: &ber::Store, password: &str) -> Result<Contents, Error> {
    let read = || open(&store(DATA, &parts.safes, &[]), password);
    // The reader verifies the MAC before it rejects a type of content.
    match open(&store(SIGNED_DATA, &parts.signed, &parts.mac), password) {
        Err(Error::UnsupportedContentType) => read(),
        // Bouncy Castle encodes the empty password in another way. Java skips the MAC too if it is given no
        // password.
        Err(error @ Error::MacError(_)) if password.is_empty() => read().map_err(|_| error),
        Err(error) => Err(error),
        Ok(_) => Err(Error::InvalidData),
    }
}

/// Decrypts a PKCS#8 key.
pub fn decrypt_key(encrypted: &[u8], unlock: Unlock<'_>) -> Result<Vec<PrivateKeyDer<'static>>, Problem> {
    let password = unlock.key_password()?;
    if let Ok(info) = EncryptedPrivateKeyInfoRef::from_der(encrypted)
        && let Some(pbkdf2) = info.encryption_algorithm.pbes2().and_then(|pbes2| pbes2.kdf.pbkdf2())
        && pbkdf2.iteration_count <= ITERATIONS_MAX
    {
        let key = info.decrypt(password).map_err(|_| unlock.wrong_key_password())?;
        return Ok(vec![PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into())]);
    }

    // Only the store's reader knows PBE-SHA1-3DES, which keys made for Java use, and bounds scrypt's memory.
    let bags = der(OCTET_STRING, &der(SEQUENCE, &typed(SHROUDED_KEY_BAG, encrypted)));
    match open(&store(DATA, &der(SEQUENCE, &typed(DATA, &bags)), &[]), password) {
        Ok(contents) => Ok(contents.keys),
        Err(Error::UnsupportedEncryptionScheme | Error::InvalidParameters) => {
            Err(Problem::ObsoleteEncryption)
        }
        Err(_) => Err(unlock.wrong_key_password()),
    }
}

fn store(content_type: &[u8], safes: &[u8], mac: &[u8]) -> Vec<u8> {
    der(SEQUENCE, &[VERSION_3, &typed(content_type, &der(OCTET_STRING, safes)), mac].concat())
}

fn open(bytes: &[u8], password: &str) -> Result<Contents, Error> {
    let archive = Pkcs12Archive::from_pkcs12(bytes, password)?;
    Ok(Contents {
        keys: archive.keys.iter().map(|bag| PrivateKeyDer::Pkcs8(bag.key.as_der().to_vec().into())).collect(),
        certificates: archive.certs.iter().map(|bag| bag.cert.as_der().to_vec().into()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: &[u8] = include_bytes!("../../tests/data/bouncy-castle.p12");
    const OPEN_STORE: &[u8] = include_bytes!("../../tests/data/bouncy-castle-no-password.p12");

    fn count(store: &[u8], store_password: Option<&str>) -> Result<(usize, usize), Problem> {
        let contents = decode(store, Unlock { store_password, key_password: None, with_keys: true })?;
        Ok((contents.keys.len(), contents.certificates.len()))
    }

    mod system_tests {
        use super::*;

        #[test]
        fn bouncy_castles_stores_open_with_their_password_only() {
            assert_eq!(count(STORE, Some("store-pw")), Ok((1, 1)));
            assert_eq!(count(OPEN_STORE, None), Ok((1, 1)));
            assert_eq!(
                count(STORE, Some("other")),
                Err(Problem::WrongStorePassword("ssl.keystore.password"))
            );
            assert_eq!(count(STORE, None), Err(Problem::MissingStorePassword("ssl.keystore.password")));
        }
    }

    #[test]
    fn the_mac_of_a_store_in_ber_is_verified() {
        // Nothing but the MAC protects the key's alias.
        let alias = STORE.windows(4).position(|bytes| bytes == b"\0b\0o").unwrap();
        let mut altered = STORE.to_vec();
        altered[alias + 1] = b'c';
        assert_eq!(
            count(&altered, Some("store-pw")),
            Err(Problem::WrongStorePassword("ssl.keystore.password"))
        );
        for length in 0..STORE.len() {
            assert!(count(&STORE[..length], Some("store-pw")).is_err(), "{length}");
        }
    }
}
