//! What a server stores about its security, apart from the secret.

use serde::{Deserialize, Serialize};

use super::policy::Mode;

/// How far a server is in the change to mutual TLS on the peer ports. It only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerTls {
    /// It connects without TLS: some server may lack the secret.
    #[default]
    Off,
    /// It connects with TLS, and still accepts plain connections.
    Outgoing,
    /// It accepts only TLS.
    Required,
}

/// How a server got its secret.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SecretOrigin {
    /// From the operator. The server never gives it to another.
    #[default]
    Supplied,
    /// It made the secret itself.
    Generated,
    /// From another server.
    Received,
}

/// The state that outlives a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored {
    pub epoch: u64,
    pub mode: Mode,
    pub peer_tls: PeerTls,
    pub origin: SecretOrigin,
    /// See [`Policy::was_opened`](super::policy::Policy::was_opened). `None` in a file of 0.9.0 or older.
    pub was_opened: Option<bool>,
}
