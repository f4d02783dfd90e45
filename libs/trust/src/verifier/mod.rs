//! Checks peers' certificates as Java and OpenSSL do. webpki validates every chain; beyond it, they accept a
//! certificate that is itself in the truststore, one of X.509 version 1, and one that is marked as an
//! authority.
//!
//! | file | job |
//! |---|---|
//! | `client`, `server` | the check of a client's certificate; of a server's |
//! | `revocation` | revocation lists |
//! | `stand_in` | lets webpki validate a certificate whose form it rejects |

mod client;
mod revocation;
mod server;
mod stand_in;

pub use self::client::{CertificateRejection, ClientVerifier};
pub use self::revocation::RevocationLists;
pub use self::server::{ServerCertificate, ServerVerifier};

#[cfg(test)]
mod tests;
