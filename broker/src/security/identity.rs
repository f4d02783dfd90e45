//! Who is at the other end of a connection.

use std::fmt;
use std::sync::Arc;

/// Kafka's user name for a client without a login.
const ANONYMOUS: &str = "ANONYMOUS";

/// Whom requests are authorized as.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Principal {
    /// A client that must log in and has not. It is denied everything, whatever the mode and the ACLs.
    Unauthenticated,
    /// A client without a login on a port where that is optional: `User:ANONYMOUS` until security is required, and
    /// unauthenticated from then on.
    #[default]
    Guest,
    /// A user, by the name after `User:`.
    User(Arc<str>),
    /// A server of this cluster, or a tool that has its secret. It may do anything and has no quotas.
    Server,
}

impl Principal {
    /// The user of that name.
    pub fn user(name: &str) -> Self {
        Self::User(name.into())
    }

    /// A client of a listener that is configured to have no login.
    pub fn anonymous() -> Self {
        Self::user(ANONYMOUS)
    }

    /// The user name that ACLs and quotas are looked up by.
    pub fn name(&self) -> &str {
        match self {
            Self::User(name) => name,
            _ => ANONYMOUS,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server => f.write_str("Server"),
            _ => write!(f, "User:{}", self.name()),
        }
    }
}

/// A principal, and how it connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The principal.
    pub principal: Principal,
    /// The listener's name.
    pub listener: Arc<str>,
    /// A SASL mechanism, `certificate` or `none`.
    pub mechanism: &'static str,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
}

impl Default for Identity {
    fn default() -> Self {
        Self {
            principal: Principal::Guest,
            listener: "PLAINTEXT".into(),
            mechanism: "none",
            is_encrypted: false,
        }
    }
}
