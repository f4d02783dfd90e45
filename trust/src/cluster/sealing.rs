//! Key derivation (HKDF-SHA-256) and authenticated encryption (AES-256-GCM), under a shared key or for an X25519 key.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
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
    let (nonce, mut text) = (random::<NONCE_LEN>(), plain.to_vec());
    cipher(key)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut text)
        .expect("the text is far below AES-GCM's limit");
    [&nonce[..], &text].concat()
}

pub(super) fn open(key: &Key, context: &str, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (nonce, text) = sealed.split_first_chunk::<NONCE_LEN>()?;
    let (nonce, mut text) = (Nonce::assume_unique_for_key(*nonce), Zeroizing::new(text.to_vec()));
    let length = cipher(key).open_in_place(nonce, Aad::from(context), &mut text).ok()?.len();
    text.truncate(length);
    Some(text)
}

/// The key pair with which a process gives or receives the cluster secret. It is never stored.
#[derive(Debug)]
pub struct ExchangeKey {
    private: PrivateKey,
    public: Vec<u8>,
}

impl ExchangeKey {
    /// A new random key pair.
    pub fn generate() -> Self {
        let private = PrivateKey::generate(&X25519).expect("the system provides random bytes");
        let public = private.compute_public_key().expect("a private key has a public one").as_ref().to_vec();
        Self { private, public }
    }

    /// The public key.
    pub fn public(&self) -> &[u8] {
        &self.public
    }

    /// Encrypts for the owner of a public key; `None` if that is no valid key.
    pub fn seal(&self, recipient: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        Some(seal(&self.shared(recipient)?, "", plain))
    }

    /// Decrypts what the owner of `sender` has sealed for this key.
    pub fn open(&self, sender: &[u8], sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        open(&self.shared(sender)?, "", sealed)
    }

    fn shared(&self, other: &[u8]) -> Option<Key> {
        let other = UnparsedPublicKey::new(&X25519, other);
        agreement::agree(&self.private, other, (), |shared| Ok(derive(shared, "exchange"))).ok()
    }
}
