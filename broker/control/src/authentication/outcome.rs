//! The result of authenticating a client.

use std::fmt::Display;
use std::time::Instant;

use loggos_protocol::kafka::ErrorCode;
use loggos_trust::sasl::scram::{Credential, Hash};
use loggos_trust::sasl::{Mechanism, SaslError};
use rustls::pki_types::CertificateDer;

use crate::client_text::printable;
use crate::security::Principal;

/// The result of a successful authentication.
#[derive(Clone, Debug)]
pub struct AuthenticationGrant {
    /// The principal that the client's requests are authorized as.
    pub principal: Principal,
    pub(crate) basis: GrantBasis,
    /// When the session expires unless the client re-authenticates.
    pub expires: Option<Instant>,
}

/// What a client's authentication depends on. When that basis becomes invalid, the connection is closed.
#[derive(Clone, Debug)]
pub enum GrantBasis {
    /// The authentication depends on nothing that can change while the broker runs.
    Fixed,
    /// The client is admitted only as long as the cluster doesn't require security.
    OpenMode,
    /// The client has logged in with this SCRAM credential, and stays authenticated while the registry has
    /// that credential for the user.
    Credential(Hash, Credential),
    /// The client has presented this certificate chain, which the cluster's built-in CA has issued.
    Certificate(Vec<CertificateDer<'static>>),
    /// A certificate chain from an authority in the listener's truststore.
    Truststore(Vec<CertificateDer<'static>>),
}

impl AuthenticationGrant {
    pub const fn new(principal: Principal, basis: GrantBasis) -> Self {
        Self { principal, basis, expires: None }
    }

    /// The authentication of an anonymous client, which is valid until the cluster begins to require logins.
    pub const fn guest() -> Self {
        Self::new(Principal::Guest, GrantBasis::OpenMode)
    }

    /// The authentication of a client whose verified certificate chain is from the cluster's built-in CA.
    pub const fn by_certificate(principal: Principal, chain: Vec<CertificateDer<'static>>) -> Self {
        Self::new(principal, GrantBasis::Certificate(chain))
    }

    pub fn by_credential(user: &str, hash: Hash, credential: Credential) -> Self {
        Self::new(Principal::user(user), GrantBasis::Credential(hash, credential))
    }

    pub fn user(&self) -> Option<&str> {
        matches!(self.principal, Principal::User(_)).then(|| self.principal.name())
    }
}

/// A failed authentication. The details are only for the log: the response reveals nothing about the user.
#[derive(Clone, Debug)]
pub struct AuthenticationFailure {
    pub what: String,
    pub remedy: &'static str,
    pub user: Option<String>,
    pub code: ErrorCode,
}

impl AuthenticationFailure {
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

impl From<SaslError> for AuthenticationFailure {
    fn from(error: SaslError) -> Self {
        Self::new(error, "check the client's user name, password and sasl.mechanism")
    }
}
