//! Decides whether a connection may use a remembered address, which may have a new owner. Pure.

use crate::names::Addresses;

/// How a caller finds out who responds. `has_tls` means that TLS verifies the peer before anything is sent,
/// with no fallback to plaintext.
#[derive(Clone, Copy, Debug)]
pub enum PeerCheck {
    /// Only by the peer's certificate. Without TLS, a stranger would get the requests and be believed.
    Certificate { has_tls: bool },
    /// By the ids in a response, before the caller acts on any other. The login precedes that check, and
    /// `sends_secret` tells whether a stranger would gain something from it.
    Ids { has_tls: bool, sends_secret: bool },
}

impl PeerCheck {
    /// Whether an address's new owner would be found out before it gets a secret or is believed.
    pub const fn allows_remembered(self) -> bool {
        match self {
            Self::Certificate { has_tls } => has_tls,
            Self::Ids { has_tls, sends_secret } => has_tls || !sends_secret,
        }
    }

    /// The addresses that are safe with this check.
    pub const fn accepted_addresses(self) -> Addresses {
        if self.allows_remembered() { Addresses::Remembered } else { Addresses::Current }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_tls_only_a_caller_that_checks_ids_and_sends_no_secret_takes_a_remembered_address() {
        for (check, expected) in [
            (PeerCheck::Certificate { has_tls: true }, Addresses::Remembered),
            (PeerCheck::Certificate { has_tls: false }, Addresses::Current),
            (PeerCheck::Ids { has_tls: true, sends_secret: true }, Addresses::Remembered),
            (PeerCheck::Ids { has_tls: true, sends_secret: false }, Addresses::Remembered),
            (PeerCheck::Ids { has_tls: false, sends_secret: true }, Addresses::Current),
            (PeerCheck::Ids { has_tls: false, sends_secret: false }, Addresses::Remembered),
        ] {
            assert_eq!(check.accepted_addresses(), expected, "{check:?}");
        }
    }
}
