//! The result of authenticating a client.

use std::fmt::Display;
use std::time::Instant;

use loggos_protocol::kafka::ErrorCode;
use loggos_trust::sasl::scram::{Credential, Hash};
use loggos_trust::sasl::{Mechanism, SaslError};
use rustls::pki_types::CertificateDer;

use crate::client_text::printable;
use crate::security::Principal;

/// An accepted client.
#[derive(Clone, Debug)]
pub struct Grant {
    /// Whom its requests are authorized as.
    pub principal: Principal,
    pub(crate) basis: Basis,
    /// When it must have logged in again.
    pub expires: Option<Instant>,
}

/// What a grant rests on. When that changes, the connection is closed.
#[derive(Clone, Debug)]
pub enum Basis {
    /// Nothing that changes while the broker runs.
    Fixed,
    /// The cluster not requiring security.
    OpenMode,
    /// A credential in the registry.
    Credential(Hash, Credential),
    /// A certificate chain from the cluster's authority.
    Certificate(Vec<CertificateDer<'static>>),
    /// A certificate chain from an authority in the listener's truststore.
    Truststore(Vec<CertificateDer<'static>>),
}

impl Grant {
    pub const fn new(principal: Principal, basis: Basis) -> Self {
        Self { principal, basis, expires: None }
    }

    /// For a client without a login, until the cluster requires one.
    pub const fn guest() -> Self {
        Self::new(Principal::Guest, Basis::OpenMode)
    }

    /// For a verified chain of the cluster's authority.
    pub const fn by_certificate(principal: Principal, chain: Vec<CertificateDer<'static>>) -> Self {
        Self::new(principal, Basis::Certificate(chain))
    }

    pub fn by_credential(user: &str, hash: Hash, credential: Credential) -> Self {
        Self::new(Principal::user(user), Basis::Credential(hash, credential))
    }

    pub fn user(&self) -> Option<&str> {
        matches!(self.principal, Principal::User(_)).then(|| self.principal.name())
    }
}

/// A rejected client. The details are for the log; the response says nothing that depends on the user.
#[derive(Clone, Debug)]
pub struct Failure {
    pub what: String,
    pub remedy: &'static str,
    pub user: Option<String>,
    pub code: ErrorCode,
}

impl Failure {
    pub fn new(what: impl Display, remedy: &'static str) -> Self {
        Self {
            what: printable(&what.to_string()),
            remedy,
            user: None,
            code: ErrorCode::SASL_AUTHENTICATION_FAILED,
        }
    }

    pub fn unknown_user(user: &str, mechanism: Mechanism) -> Self {
        let remedy = "check the user name and sasl.mechanism, or run loggos user create";
        Self::new(format_args!("there is no {} credential", mechanism.name()), remedy).of(user)
    }

    pub fn of(self, user: &str) -> Self {
        Self { user: Some(printable(user)), ..self }
    }

    pub fn with_code(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }
}

impl From<SaslError> for Failure {
    fn from(error: SaslError) -> Self {
        Self::new(error, "check the client's user name, password and sasl.mechanism")
    }
}
