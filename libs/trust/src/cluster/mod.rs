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
//! | `state`, `files` | what a server stores; its files in the data directory |
//! | `error` | errors |

mod authority;
mod backoff;
mod credentials;
mod error;
mod exchange_key;
mod files;
#[cfg(test)]
mod files_tests;
mod live;
mod notice;
mod policy;
mod registry_user;
mod sealing;
mod secret;
mod state;
mod subject;
#[cfg(test)]
mod tests;

pub use authority::{Authority, IssuedCertificate};
pub use backoff::Backoff;
pub use credentials::{Credentials, SERVER_ALPN, any_server};
pub use error::{OpenClusterError, SecretError, TrustError};
pub use exchange_key::{ExchangeKey, LegacyExchangeKey};
pub use files::{AUTHORITY_FILE, ReplaceFile, SECRET_FILE, SecurityFiles};
pub use live::{Trust, TrustOptions};
pub use notice::Notice;
pub use policy::{Mode, Policy, Recipient};
pub use registry_user::RegistryUser;
pub use secret::ClusterSecret;
pub use state::{PeerTls, SecretOrigin};
pub use subject::{Fingerprint, Subject};
