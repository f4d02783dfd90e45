//! Key derivation (HKDF-SHA-256) and authenticated encryption (AES-256-GCM) under a shared key.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use zeroize::Zeroizing;

pub(super) type Key = Zeroizing<[u8; 32]>;

pub(super) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system provides random bytes");
    bytes
}

/// An independent key for each purpose.
pub(super) fn derive(material: &[u8], purpose: &str) -> Key {
    let mut key = Key::default();
    let extracted = Salt::new(HKDF_SHA256, b"loggos 1").extract(material);
    let filled =
        extracted.expand(&[purpose.as_bytes()], HKDF_SHA256).and_then(|output| output.fill(&mut *key));
    filled.expect("a key is as long as a SHA-256 hash");
    key
}

fn cipher(key: &Key) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &**key).expect("a key has 256 bits"))
}

/// A random nonce, the ciphertext and its tag.
pub(super) fn seal(key: &Key, context: &str, plain: &[u8]) -> Vec<u8> {
    let nonce = random::<NONCE_LEN>();
    let mut text = plain.to_vec();
    cipher(key)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut text)
        .expect("the text is far below AES-GCM's limit");
    [&nonce[..], &text].concat()
}

pub(super) fn open(key: &Key, context: &str, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (nonce, text) = sealed.split_first_chunk::<NONCE_LEN>()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let mut text = Zeroizing::new(text.to_vec());
    let length = cipher(key).open_in_place(nonce, Aad::from(context), &mut text).ok()?.len();
    text.truncate(length);
    Some(text)
}
