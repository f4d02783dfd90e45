//! The certificates of a session: a server's own, or those of a properties file, which follow their renewals.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use loggos_trust::Credentials;
use loggos_trust::client::ConfigError;
use loggos_trust::client::properties::{Properties, PropertiesError};
use loggos_trust::keystore::{
    FileWatch, KeyStore, Lifetime, StoreError, TrustStore, certificate_to_pem, system_certificates, to_pem,
};
use loggos_trust::password::Password;
use loggos_trust::verifier::ServerVerifier;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use zookeeper_client as zk;

/// Why a ZooKeeper client's properties file can't be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Syntax(#[from] PropertiesError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Tls(#[from] zk::Error),
    #[error("set zookeeper.client.secure to true or false; `loggos registry user create` writes such a file")]
    SecureUnset,
    #[error("set both digest.username and digest.password")]
    IncompleteDigest,
    #[error("turning TLS off takes a restart")]
    Downgrade,
}

impl From<FileError> for ConfigError {
    fn from(error: FileError) -> Self {
        let store = if let FileError::Store(store) = &error { Some(store) } else { None };
        Self::new(error.to_string(), store)
    }
}

/// The authorities that a session trusts, and its own certificate.
#[derive(Clone, Debug)]
pub(super) struct Certificates {
    roots_pem: String,
    identity: Option<Identity>,
}

#[derive(Clone, Debug)]
struct Identity {
    chain_pem: String,
    key_pem: Password,
    /// `None` for a server's own certificate, which renews itself.
    subject_and_lifetime: Option<(String, Lifetime)>,
}

impl Certificates {
    pub fn of_server(own: &Credentials) -> Self {
        let identity = Identity {
            chain_pem: own.identity().chain_pem.clone(),
            key_pem: own.identity().key_pem.as_str().into(),
            subject_and_lifetime: None,
        };
        Self { roots_pem: own.authority().pem().to_owned(), identity: Some(identity) }
    }

    pub fn for_library(&self) -> Result<zk::TlsCerts, zk::Error> {
        let mut builder = zk::TlsCerts::builder().with_ca(zk::TlsCa::from_pem(&self.roots_pem)?);
        if let Some(Identity { chain_pem, key_pem, .. }) = &self.identity {
            builder = builder.with_identity(zk::TlsIdentity::from_pem(chain_pem, key_pem.expose())?);
        }
        builder.build()
    }

    /// A config that accepts the same servers as the library's; `None` if the library can't make one either.
    pub fn client_config(&self) -> Option<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(parse_pem(&self.roots_pem));

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.ok()?.with_root_certificates(roots);

        let Some(identity) = &self.identity else { return Some(builder.with_no_client_auth()) };
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.expose().as_bytes()).ok()?;
        builder.with_client_auth_cert(parse_pem(&identity.chain_pem), key).ok()
    }

    /// As [`client_config`](Self::client_config), for a server of the trusted authorities under any name.
    pub fn client_config_for_any_name(&self) -> Option<ClientConfig> {
        let mut config = self.client_config()?;
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        let verifier = ServerVerifier::new(parse_pem(&self.roots_pem), false, algorithms);
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        Some(config)
    }
}

fn parse_pem(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect()
}

/// The content of a properties file, with watches that were set before it and its stores were read.
#[derive(Debug)]
pub(super) struct PropertiesFile {
    pub properties: Properties,
    file: FileWatch,
    stores: FileWatch,
}

impl PropertiesFile {
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let file = FileWatch::new(vec![path.to_owned()]);
        let properties = Properties::parse(&std::fs::read(path)?)?;

        let locations = properties.keys().filter(|key| key.ends_with(".location"));
        let stores = locations.filter_map(|key| properties.get(key)).map(PathBuf::from).collect();
        Ok(Self { stores: FileWatch::new(stores), properties, file })
    }

    pub fn has_tls(&self) -> Result<bool, FileError> {
        let secure = self.properties.any(&["zookeeper.client.secure", "zookeeper.ssl.client.enable"]);
        match secure.map(str::to_ascii_lowercase).as_deref() {
            Some("true") => Ok(true),
            Some("false") => Ok(false),
            _ => Err(FileError::SecureUnset),
        }
    }

    fn has_changed(&mut self) -> bool {
        let has_file_changed = self.file.changed();
        let have_stores_changed = self.stores.changed();
        has_file_changed || have_stores_changed
    }

    fn setting(&self, key: &str) -> Option<String> {
        self.properties.get(&format!("zookeeper.{key}")).map(str::to_owned)
    }

    fn roots_pem(&self) -> Result<String, StoreError> {
        let roots = match TrustStore::from_config(&|key| self.setting(key))? {
            Some(store) => store.certificates()?,
            None => system_certificates(),
        };
        Ok(roots.iter().map(|root| certificate_to_pem(root)).collect())
    }

    fn identity(&self) -> Result<Option<Identity>, StoreError> {
        let Some(store) = KeyStore::from_config(&|key| self.setting(key))? else { return Ok(None) };
        let pair = store.load(SystemTime::now())?;

        let chain_pem =
            pair.certified.cert.iter().map(|certificate| certificate_to_pem(certificate)).collect();
        let label = match pair.key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let key_pem = to_pem(label, pair.key.secret_der()).into();
        Ok(Some(Identity { chain_pem, key_pem, subject_and_lifetime: Some((pair.subject, pair.lifetime)) }))
    }
}

/// The certificates that a properties file names. Open connections keep those that they began with.
#[derive(Debug)]
pub(super) struct FileCertificates {
    path: PathBuf,
    /// What the library uses for each new connection.
    pub dynamic: zk::TlsDynamicCerts,
    current: Mutex<Certificates>,
    reloads: Mutex<Reloads>,
}

#[derive(Debug)]
struct Reloads {
    file: PropertiesFile,
    /// A failed reload is repeated, as a certificate may only be not valid yet, but logged once.
    failure: Option<String>,
}

impl FileCertificates {
    pub fn load(path: &Path, file: PropertiesFile) -> Result<Self, FileError> {
        let current = Certificates { roots_pem: file.roots_pem()?, identity: file.identity()? };
        Ok(Self {
            path: path.to_owned(),
            dynamic: zk::TlsDynamicCerts::new(current.for_library()?),
            current: Mutex::new(current),
            reloads: Mutex::new(Reloads { file, failure: None }),
        })
    }

    pub fn current(&self) -> Certificates {
        self.current.lock().clone()
    }

    /// Those of the keystore's certificate, if there is one.
    pub fn subject_and_lifetime(&self) -> Option<(String, Lifetime)> {
        self.current.lock().identity.as_ref()?.subject_and_lifetime.clone()
    }

    /// Reads the file and its stores again if any has changed. Blocks.
    pub fn reload(&self) {
        // Another caller is reloading, and may hang on a mount.
        let Some(mut reloads) = self.reloads.try_lock() else { return };
        if !reloads.file.has_changed() && reloads.failure.is_none() {
            return;
        }

        let failure = self.read_again(&mut reloads.file).err().map(|error| error.to_string());
        let file = self.path.display();
        match &failure {
            None => tracing::info!(%file, "reloaded the certificates for the coordinator"),
            Some(_) if failure == reloads.failure => {}
            Some(error) => {
                tracing::error!(%file, %error, "can't reload the certificates for the coordinator; keeping the old ones");
            }
        }
        reloads.failure = failure;
    }

    /// Takes each store that is usable, so that a broken keystore does not keep a removed authority trusted.
    fn read_again(&self, file: &mut PropertiesFile) -> Result<(), FileError> {
        // A pipe can't be read twice, and a file may be deleted once the process is up.
        if self.path.is_file() {
            *file = PropertiesFile::read(&self.path)?;
        }
        if !file.has_tls()? {
            return Err(FileError::Downgrade);
        }

        let mut next = self.current();
        let roots_read = file.roots_pem().map(|roots_pem| next.roots_pem = roots_pem);
        let identity_read = file.identity().map(|identity| next.identity = identity);

        self.dynamic.update(next.for_library()?);
        *self.current.lock() = next;
        Ok(roots_read.and(identity_read)?)
    }
}
