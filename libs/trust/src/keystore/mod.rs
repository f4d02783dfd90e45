//! Keys, certificates and truststores, configured by Kafka's or librdkafka's names. `ssl.*.type` is never
//! consulted.
//!
//! | file | job |
//! |---|---|
//! | `format`, `contents` | detects the format by the content; what all formats decode into |
//! | `pem`, `pkcs12`, `ber`, `jks` | the formats |
//! | `error` | why a store is unusable |
//! | `key_pair` | matches a key with its chain, and checks both |
//! | `lifetime` | when a certificate needs its renewal |
//! | `watch` | notices replaced files |

mod ber;
mod contents;
mod error;
mod format;
mod jks;
mod key_pair;
mod lifetime;
mod pem;
mod pkcs12;
mod watch;

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use zeroize::Zeroizing;

pub use self::contents::{Contents, Unlock};
pub use self::error::{Problem, StoreError};
pub use self::format::decode;
pub use self::key_pair::KeyPair;
pub use self::lifetime::Lifetime;
pub use self::pem::{certificate_to_pem, to_pem};
pub use self::watch::FileWatch;
use crate::password::Password;

/// The bundle of all public authorities has about 200 KiB.
const FILE_LIMIT: u64 = 8 << 20;

/// Looks a setting up by its name.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Where a private key and its certificates are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStore {
    key: Source,
    /// The certificates, if they are kept apart from the key.
    chain: Option<Source>,
    store_password: Option<Password>,
    key_password: Option<Password>,
}

impl KeyStore {
    /// The configured keystore, if there is one. Reads no file.
    ///
    /// # Errors
    /// The settings contradict each other, or name a certificate without a key.
    pub fn from_config(get: Lookup<'_>) -> Result<Option<Self>, StoreError> {
        let key = Source::one_of(
            get,
            &["ssl.keystore.location", "ssl.keystore.key", "ssl.key.location", "ssl.key.pem"],
        )?;
        let chain = Source::one_of(
            get,
            &["ssl.keystore.certificate.chain", "ssl.certificate.location", "ssl.certificate.pem"],
        )?;
        if key.is_none()
            && let Some(chain) = &chain
        {
            return Err(chain.error(Problem::MissingKeySetting));
        }

        let store_password = password(get, "ssl.keystore.password");
        let key_password = password(get, "ssl.key.password");
        Ok(key.map(|key| Self { key, chain, store_password, key_password }))
    }

    /// Reads the store.
    ///
    /// # Errors
    /// It can't be read or opened, the key fits no certificate, or that is not valid at `now`.
    pub fn load(&self, now: SystemTime) -> Result<KeyPair, StoreError> {
        let unlock = Unlock {
            store_password: self.store_password.as_ref().map(Password::expose),
            key_password: self.key_password.as_ref().map(Password::expose),
            with_keys: true,
        };
        let mut contents = self.key.read(unlock)?;
        if let Some(chain) = &self.chain {
            contents.certificates.extend(chain.read(unlock)?.certificates);
        }

        let certificates = self.chain.as_ref().unwrap_or(&self.key);
        let pair = KeyPair::select(&contents, now).map_err(|problem| match problem {
            Problem::UnsupportedKey | Problem::NoKey => self.key.error(problem),
            Problem::KeyMismatch { .. } if self.chain.is_some() => {
                StoreError::Unusable { origin: format!("{} and {certificates}", self.key), problem }
            }
            _ => certificates.error(problem),
        })?;

        for problem in &pair.warnings {
            tracing::warn!(
                "{certificates}: {problem}; only peers that need this link of the chain will fail"
            );
        }
        Ok(pair)
    }

    /// The files to watch.
    pub fn files(&self) -> Vec<PathBuf> {
        self.chain.iter().chain([&self.key]).filter_map(Source::path).map(Path::to_owned).collect()
    }
}

/// Where the certificates of trusted authorities are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustStore {
    source: Source,
    password: Option<Password>,
}

impl TrustStore {
    /// The configured truststore, if there is one. Reads no file.
    ///
    /// # Errors
    /// More than one is configured.
    pub fn from_config(get: Lookup<'_>) -> Result<Option<Self>, StoreError> {
        let settings =
            ["ssl.truststore.location", "ssl.truststore.certificates", "ssl.ca.location", "ssl.ca.pem"];
        let source = Source::one_of(get, &settings)?;
        Ok(source.map(|source| Self { source, password: password(get, "ssl.truststore.password") }))
    }

    /// Reads the certificates. A directory stands for the PEM files in it.
    ///
    /// # Errors
    /// The store can't be read or opened, or has no certificate.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, StoreError> {
        let store_password = self.password.as_ref().map(Password::expose);
        let certificates = match self.source.path().filter(|path| path.is_dir()) {
            Some(directory) => rustls_native_certs::load_certs_from_paths(None, Some(directory)).certs,
            None => {
                self.source
                    .read(Unlock { store_password, key_password: None, with_keys: false })?
                    .certificates
            }
        };

        match root_store(&certificates).is_empty() {
            true => Err(self.source.error(Problem::NoAuthority)),
            false => Ok(certificates),
        }
    }

    /// Reads the certificates as trust anchors; errors as [`certificates`](Self::certificates).
    pub fn load(&self) -> Result<RootCertStore, StoreError> {
        Ok(root_store(&self.certificates()?))
    }

    /// The files to watch.
    pub fn files(&self) -> Vec<PathBuf> {
        self.source.path().map(Path::to_owned).into_iter().collect()
    }
}

/// Shows the truststore's setting, and the file if that names one.
impl fmt::Display for TrustStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(formatter)
    }
}

/// The authorities that the operating system trusts, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`.
pub fn system_certificates() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

pub(crate) fn root_store(certificates: &[CertificateDer<'_>]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    roots
}

/// Reads a small file that may hold secrets.
pub(crate) fn read_file(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    let length = File::open(path)?.take(FILE_LIMIT + 1).read_to_end(&mut bytes)?;
    if length as u64 > FILE_LIMIT {
        return Err(io::Error::other(format!("it is larger than {} MiB", FILE_LIMIT >> 20)));
    }
    Ok(bytes)
}

/// Reads a small text file that may hold secrets, without the white space around it.
///
/// # Errors
/// It can't be read, or is no text.
pub fn read_text(path: &Path) -> io::Result<Password> {
    let text = Zeroizing::new(crate::text::decode(&read_file(path)?).map_err(io::Error::other)?);
    Ok(text.trim().into())
}

fn password(get: Lookup<'_>, setting: &str) -> Option<Password> {
    get(setting).filter(|value| !value.is_empty()).map(Password::from)
}

/// A setting whose value is a path or the content itself.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Source {
    setting: &'static str,
    value: Password,
}

impl Source {
    fn one_of(get: Lookup<'_>, settings: &[&'static str]) -> Result<Option<Self>, StoreError> {
        let mut given =
            settings.iter().filter_map(|setting| Some(Self { setting, value: password(get, setting)? }));
        let Some(first) = given.next() else { return Ok(None) };
        match given.find(|other| other.value != first.value) {
            Some(other) => Err(StoreError::Conflict(first.setting, other.setting)),
            None => Ok(Some(first)),
        }
    }

    fn path(&self) -> Option<&Path> {
        let value = self.value.expose();
        (self.setting.ends_with(".location") && !value.contains(pem::BEGIN)).then(|| Path::new(value.trim()))
    }

    fn read(&self, unlock: Unlock<'_>) -> Result<Contents, StoreError> {
        let decoded = match self.path() {
            Some(path) => read_file(path)
                .map_err(|error| Problem::Unreadable(error.to_string()))
                .and_then(|bytes| decode(&bytes, unlock)),
            None => decode(self.value.expose().as_bytes(), unlock),
        };
        decoded.map_err(|problem| self.error(problem))
    }

    fn error(&self, problem: Problem) -> StoreError {
        StoreError::Unusable { origin: self.to_string(), problem }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path() {
            Some(path) => write!(formatter, "{}={}", self.setting, path.display()),
            None => formatter.write_str(self.setting),
        }
    }
}
