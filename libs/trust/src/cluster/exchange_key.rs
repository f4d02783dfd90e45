//! The key pairs with which a process receives the cluster secret. They are never stored.

use std::fmt;

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as SUITE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke, HpkePrivateKey, HpkePublicKey};
use zeroize::Zeroizing;

use super::sealing::{self, Key};

/// HPKE's `info`, which names the version of the exchange.
const INFO: &[u8] = b"loggos exchange 2";
/// The length of an encapsulated X25519 key.
const ENCAPSULATED_BYTES: usize = 32;

/// An HPKE key pair (RFC 9180, base mode): X25519, HKDF-SHA-256 and AES-256-GCM.
pub struct ExchangeKey {
    public: HpkePublicKey,
    private: HpkePrivateKey,
}

impl fmt::Debug for ExchangeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExchangeKey").finish_non_exhaustive()
    }
}

impl ExchangeKey {
    /// A new random key pair.
    pub fn generate() -> Self {
        let (public, private) = SUITE.generate_key_pair().expect("the system provides random bytes");
        Self { public, private }
    }

    /// The public key.
    pub fn public(&self) -> &[u8] {
        &self.public.0
    }

    /// Encrypts for the owner of a public key; `None` if that is no valid key.
    pub fn seal(recipient: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let (encapsulated, text) = SUITE.seal(INFO, &[], plain, &HpkePublicKey(recipient.to_vec())).ok()?;
        Some([encapsulated.0, text].concat())
    }

    /// Decrypts what was sealed for this key.
    pub fn open(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (encapsulated, text) = sealed.split_at_checked(ENCAPSULATED_BYTES)?;
        let encapsulated = EncapsulatedSecret(encapsulated.to_vec());
        SUITE.open(&encapsulated, INFO, &[], text, &self.private).ok().map(Zeroizing::new)
    }
}

/// The key pair of the exchange's first version, for servers that announce no [`ExchangeKey`].
#[derive(Debug)]
pub struct LegacyExchangeKey {
    private: PrivateKey,
    public: Vec<u8>,
}

impl LegacyExchangeKey {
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
        Some(sealing::seal(&self.shared(recipient)?, "", plain))
    }

    /// Decrypts what the owner of `sender` has sealed for this key.
    pub fn open(&self, sender: &[u8], sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        sealing::open(&self.shared(sender)?, "", sealed)
    }

    fn shared(&self, other: &[u8]) -> Option<Key> {
        let other = UnparsedPublicKey::new(&X25519, other);
        agreement::agree(&self.private, other, (), |shared| Ok(sealing::derive(shared, "exchange"))).ok()
    }
}
