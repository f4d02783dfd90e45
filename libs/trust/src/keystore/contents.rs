//! What every store format is decoded into, and with what. Pure.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::error::Problem;

/// The keys and certificates of a store, in the order of the file.
#[derive(Debug, Default)]
pub struct Contents {
    /// The private keys, decrypted.
    pub keys: Vec<PrivateKeyDer<'static>>,
    /// The certificates.
    pub certificates: Vec<CertificateDer<'static>>,
}

/// How to open a store.
#[derive(Clone, Copy)]
pub struct Unlock<'a> {
    /// The password of the store as a whole.
    pub store_password: Option<&'a str>,
    /// The password of its keys, if that is another.
    pub key_password: Option<&'a str>,
    /// False for a truststore, whose keys are skipped.
    pub with_keys: bool,
}

impl Unlock<'_> {
    pub(super) fn key_password(&self) -> Result<&str, Problem> {
        self.key_password.or(self.store_password).ok_or(Problem::MissingKeyPassword)
    }

    pub(super) const fn wrong_store_password(&self) -> Problem {
        let setting = if self.with_keys { "ssl.keystore.password" } else { "ssl.truststore.password" };
        match self.store_password {
            Some(_) => Problem::WrongStorePassword(setting),
            None => Problem::MissingStorePassword(setting),
        }
    }

    pub(super) const fn wrong_key_password(&self) -> Problem {
        match self.key_password {
            Some(_) => Problem::WrongKeyPassword,
            None => Problem::MissingKeyPassword,
        }
    }
}
