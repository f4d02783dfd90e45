//! The authenticated identity of a connection.

use std::sync::Arc;

pub use loggos_trust::principal::Principal;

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
