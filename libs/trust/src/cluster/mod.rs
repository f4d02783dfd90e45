//! The cluster secret, and everything that is derived from it.
//!
//! | file | job |
//! |---|---|
//! | `secret` | the secret's text format and its derived keys |
//! | `sealing`, `exchange_key` | authenticated encryption under a key; for a public key |
//! | `authority`, `subject` | the certificate authorities; whom a certificate names |
//! | `credentials` | one server's certificates and TLS configurations |
//! | `policy` | the cluster's mode and secret, as servers pass them on |
//! | `live` | [`Trust`], the handle on a server's current policy |
//! | `registry_user` | the users of the coordinator's port |
//! | `notice`, `backoff` | events for the audit log; the delay after a failed login |
//! | `files`, `error` | atomic writes; errors |

mod authority;
mod backoff;
mod credentials;
mod error;
mod exchange_key;
mod files;
mod live;
mod notice;
mod policy;
mod registry_user;
mod sealing;
mod secret;
mod subject;
#[cfg(test)]
mod tests;

pub use authority::{Authority, IssuedCertificate};
pub use backoff::Backoff;
pub use credentials::{Credentials, SERVER_ALPN, any_server};
pub use error::{SecretError, TrustError};
pub use exchange_key::{ExchangeKey, LegacyExchangeKey};
pub use files::{AUTHORITY_FILE, SECRET_FILE, write_private};
pub use live::{PeerTls, SecretOrigin, Trust, TrustOptions};
pub use notice::Notice;
pub use policy::{Mode, Policy, Recipient};
pub use registry_user::RegistryUser;
pub use secret::ClusterSecret;
pub use subject::{Fingerprint, Subject};
