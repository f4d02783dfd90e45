//! The authenticated identity of a connection.

use std::sync::Arc;

pub use loggos_trust::principal::Principal;

/// A principal, and how it connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientIdentity {
    pub principal: Principal,
    pub listener: Arc<str>,
    /// How the client has authenticated: the name of a SASL mechanism, `certificate` or `none`.
    pub mechanism: &'static str,
    pub is_encrypted: bool,
}

impl Default for ClientIdentity {
    fn default() -> Self {
        Self {
            principal: Principal::Guest,
            listener: "PLAINTEXT".into(),
            mechanism: "none",
            is_encrypted: false,
        }
    }
}
