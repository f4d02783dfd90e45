//! The cluster secret, and everything that is derived from it.
//!
//! | file | job |
//! |---|---|
//! | `secret` | the secret's text format and its derived keys |
//! | `sealing` | authenticated encryption under a key, or for a public key |
//! | `authority` | the certificate authorities |
//! | `credentials` | one server's certificates and TLS configurations |
//! | `policy` | the cluster's mode and secret, as servers pass them on |
//! | `live` | [`Trust`], the handle on a server's current policy |
//! | `registry_user` | the users of the coordinator's port |
//! | `files`, `error` | atomic writes; errors |

mod authority;
mod credentials;
mod error;
mod files;
mod live;
mod policy;
mod registry_user;
mod sealing;
mod secret;
#[cfg(test)]
mod tests;

pub use authority::{Authority, IssuedCertificate, Subject};
pub use credentials::{Credentials, SERVER_ALPN, any_server};
pub use error::TrustError;
pub use files::{AUTHORITY_FILE, SECRET_FILE, write_private};
pub use live::{PeerTls, SecretOrigin, Trust, TrustOptions};
pub use policy::{Mode, Policy};
pub use registry_user::RegistryUser;
pub use sealing::ExchangeKey;
pub use secret::ClusterSecret;
