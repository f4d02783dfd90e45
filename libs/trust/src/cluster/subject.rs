//! The subject of a certificate from the cluster's authority.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};

/// The holder of a certificate of the cluster's authority. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A server of the cluster, or a tool that has its secret.
    Server,
    /// A Kafka user.
    User {
        /// The name, without `User:`.
        name: String,
        /// When the certificate was issued.
        issued_at: i64,
    },
    /// A user of the coordinator's port.
    RegistryUser {
        /// The name.
        name: String,
        /// When the certificate was issued.
        issued_at: i64,
    },
    /// A user of either kind: the certificate is from a version that didn't mark the kind.
    UnmarkedUser {
        /// The name.
        name: String,
        /// When the certificate was issued.
        issued_at: i64,
    },
    /// No principal: a former holder of a replaced secret could have made the certificate.
    Superseded,
}

impl Subject {
    /// The name of a user of any kind.
    pub fn user_name(&self) -> Option<&str> {
        match self {
            Self::User { name, .. } | Self::RegistryUser { name, .. } | Self::UnmarkedUser { name, .. } => {
                Some(name)
            }
            Self::Server | Self::Superseded => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server => f.write_str("a server"),
            Self::User { name, .. } => write!(f, "user {name}"),
            Self::RegistryUser { name, .. } => write!(f, "registry user {name}"),
            Self::UnmarkedUser { name, .. } => write!(f, "user or registry user {name}"),
            Self::Superseded => f.write_str("a holder of a replaced secret"),
        }
    }
}

/// The SHA-256 of a certificate, shown in hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub(super) [u8; 32]);

impl Fingerprint {
    /// The fingerprint of a certificate in DER.
    pub fn of(certificate: &[u8]) -> Self {
        Self(digest(&SHA256, certificate).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}
