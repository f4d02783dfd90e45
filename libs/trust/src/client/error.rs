//! Why a client's configuration can't be used. Each text names the line to add or change, and none has a
//! secret.

use std::io;

use super::properties::PropertiesError;
use crate::jaas::JaasError;
use crate::keystore::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Syntax(#[from] PropertiesError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("sasl.jaas.config: {0}")]
    Jaas(#[from] JaasError),
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    #[error(
        "enable.ssl.certificate.verification=false is not supported: \
         set ssl.ca.location to the server's certificate or its authority"
    )]
    NoVerification,
    #[error("it has {prefix}* settings: add security.protocol={protocol}")]
    MissingProtocol { prefix: &'static str, protocol: &'static str },
    #[error("set {key}, or {option}=\"...\" in sasl.jaas.config (a continued line ends in \\)")]
    MissingLogin { key: &'static str, option: &'static str },
    #[error("set {key} to {expected}")]
    Missing { key: &'static str, expected: &'static str },
    #[error("{key} must be {expected}")]
    Invalid { key: &'static str, expected: &'static str },
    #[error("turning security off takes a restart")]
    Downgrade,
}
