//! Java's JKS format. Lengths are checked against the input before anything is allocated. Pure.

use aws_lc_rs::digest::{Context, Digest, SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN};
use bytes::Buf;
use pkcs8::der::{AnyRef, Decode};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::contents::{Contents, Unlock};
use super::error::Problem;

pub const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const VERSION: u32 = 2;
const PRIVATE_KEY: u32 = 1;
const TRUSTED_CERTIFICATE: u32 = 2;
/// Java hashes these words into the integrity check.
const INTEGRITY_SALT: &[u8] = b"Mighty Aphrodite";

/// Decodes a store. As in Java, certificates can be read without the password.
pub fn decode(bytes: &[u8], unlock: Unlock<'_>) -> Result<Contents, Problem> {
    let (body, check) = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(Problem::CorruptJks)?;
    let entries = Reader(body).entries().ok_or(Problem::CorruptJks)?;
    if let Some(password) = unlock.store_password
        && sha1(&[&utf16(password), INTEGRITY_SALT, body]).as_ref() != check
    {
        return Err(unlock.wrong_store_password());
    }

    let mut keys = Vec::new();
    if unlock.with_keys {
        for encrypted in entries.encrypted_keys {
            let key =
                decrypt(encrypted, unlock.key_password()?).ok_or_else(|| unlock.wrong_key_password())?;
            keys.push(key);
        }
    }
    Ok(Contents { keys, certificates: entries.certificates })
}

#[derive(Default)]
struct Entries<'a> {
    encrypted_keys: Vec<&'a [u8]>,
    certificates: Vec<CertificateDer<'static>>,
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn entries(mut self) -> Option<Entries<'a>> {
        let _magic = self.number()?;
        let version = self.number()?;
        if version != VERSION {
            return None;
        }

        let mut entries = Entries::default();
        for _ in 0..self.number()? {
            let kind = self.number()?;
            let _alias = self.text()?;
            let _created = self.0.try_get_u64().ok()?;
            let certificates = match kind {
                PRIVATE_KEY => {
                    entries.encrypted_keys.push(self.bytes()?);
                    self.number()?
                }
                TRUSTED_CERTIFICATE => 1,
                _ => return None,
            };
            for _ in 0..certificates {
                let _type = self.text()?;
                entries.certificates.push(self.bytes()?.to_vec().into());
            }
        }
        Some(entries)
    }

    fn number(&mut self) -> Option<u32> {
        self.0.try_get_u32().ok()
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.0.try_get_u16().ok()?;
        self.0.split_off(..usize::from(length))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?;
        self.0.split_off(..length as usize)
    }
}

/// Sun's key protection: a salt, the key XORed with a chain of SHA-1 hashes, and a hash of the plain key.
fn decrypt(encrypted_key_info: &[u8], password: &str) -> Option<PrivateKeyDer<'static>> {
    let [_algorithm, data] = Vec::<AnyRef<'_>>::from_der(encrypted_key_info).ok()?[..] else { return None };
    let (salt, rest) = data.value().split_first_chunk::<SHA1_OUTPUT_LEN>()?;
    let (encrypted, check) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>()?;

    let password = utf16(password);
    let mut pad = *salt;
    let mut key = encrypted.to_vec();
    for block in key.chunks_mut(SHA1_OUTPUT_LEN) {
        pad = sha1(&[&password, &pad]).as_ref().try_into().ok()?;
        block.iter_mut().zip(pad).for_each(|(byte, pad)| *byte ^= pad);
    }

    (sha1(&[&password, &key]).as_ref() == check).then(|| PrivateKeyDer::Pkcs8(key.into()))
}

fn utf16(password: &str) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(password.encode_utf16().flat_map(u16::to_be_bytes).collect())
}

fn sha1(parts: &[&[u8]]) -> Digest {
    let mut context = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    parts.iter().for_each(|part| context.update(part));
    context.finish()
}
