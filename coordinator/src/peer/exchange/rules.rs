//! The rules by which the servers of an ensemble come to share one secret, and switch to mutual TLS. Pure.
//!
//! Each server publishes a [`SecurityAnnouncement`], and in each round fetches the announcements of all
//! listed addresses. A server acts only on these responses, so a host that can merely connect to it can
//! neither obtain nor plant a secret.
//!
//! 1. When all servers respond, agree on the list and have no secret, the first full server generates a
//!    secret.
//! 2. A holder encrypts the secret for the public key of each listed server that lacks it, and publishes the
//!    result as a *grant*.
//! 3. When all servers have the secret, they connect with TLS. When all connect with TLS, they reject plain
//!    connections.

use loggos_trust::{PeerTls, SecretOrigin};
use serde::{Deserialize, Serialize};

/// A server's public security state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecurityAnnouncement {
    /// The public key of this process for receiving the cluster secret under the older, pre-HPKE scheme. It
    /// also identifies the process.
    pub key: Vec<u8>,
    /// The server's public key for receiving the cluster secret by HPKE; `None` if its version knows only the
    /// older scheme.
    #[serde(default)]
    pub hpke_key: Option<Vec<u8>>,
    /// Whether the operator supplied the server's secret, in which case the server has never shared the
    /// secret.
    #[serde(default)]
    pub is_supplied: bool,
    /// The public ids of the secrets that the server trusts, the current secret first.
    pub secret_ids: Vec<String>,
    pub epoch: u64,
    pub is_required: bool,
    /// Whether an operator has opened the cluster; `None` if the server's version doesn't record that.
    #[serde(default)]
    pub was_opened: Option<bool>,
    /// Whether the server's policy may be outdated, because it has not caught up with a leader.
    #[serde(default)]
    pub is_catching_up: bool,
    /// Whether the server's security mode is `local`: only its own machine can connect, so it needs no
    /// cluster secret for itself. Such a server takes part in the exchange only because another server of its
    /// ensemble is exposed.
    pub is_local: bool,
    pub peer_tls: PeerTls,
    pub is_member: bool,
    pub is_witness: bool,
    /// A checksum of the addresses that the server polls.
    pub list: u32,
    pub grants: Vec<SecretGrant>,
}

/// The security policy, including the cluster secret, encrypted for one server that lacks the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecretGrant {
    pub recipient: Vec<u8>,
    pub sealed: Vec<u8>,
    /// Whether the grant is encrypted for the recipient's `hpke_key`.
    #[serde(default)]
    pub is_hpke: bool,
}

/// An action that a server takes after it has polled its peers' security state, such as generating or sending
/// the cluster secret. If an action fails, the remaining actions are skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ExchangeAction<'a> {
    Generate,
    Accept {
        from: &'a SecurityAnnouncement,
        grant: &'a SecretGrant,
    },
    Grant {
        to: &'a SecurityAnnouncement,
    },
    /// Fetch the security policy over TLS from the server at this index in the list of polled servers.
    FetchPolicy(usize),
    Raise(PeerTls),
}

/// Whether a new server with `--secure` may join the servers that it polls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SecureJoinCheck {
    /// No member has responded with its cluster's current policy.
    #[default]
    Pending,
    Allowed,
    /// The cluster is open, and no operator has opened it.
    Refused,
}

impl SecureJoinCheck {
    pub(super) fn of(listed: &[Option<SecurityAnnouncement>]) -> Self {
        let members = || listed.iter().flatten().filter(|other| other.is_member);
        if members().any(|member| !member.is_open_by_default()) {
            Self::Allowed
        } else if members().any(|member| !member.is_catching_up) {
            Self::Refused
        } else {
            Self::Pending
        }
    }
}

impl SecurityAnnouncement {
    /// Whether the server is known to be open without an operator's command. For a changed policy of an older
    /// version, only the policy itself tells.
    fn is_open_by_default(&self) -> bool {
        !self.is_required && (self.epoch == 0 || self.was_opened == Some(false))
    }

    pub fn has_secret(&self) -> bool {
        !self.secret_ids.is_empty()
    }

    pub fn shares_secret(&self, other: &Self) -> bool {
        self.secret_ids.iter().any(|id| other.secret_ids.contains(id))
    }
}

/// The steps that a server must take, given the announcement (public security state) of each server that it
/// polls (`None` without a response).
pub(super) fn decide<'a>(
    own: &SecurityAnnouncement,
    origin: SecretOrigin,
    listed: &'a [Option<SecurityAnnouncement>],
) -> Vec<ExchangeAction<'a>> {
    let responses = || listed.iter().flatten();
    if !own.has_secret() {
        for from in responses() {
            if let Some(grant) = from.grants.iter().find(|grant| grant.recipient == own.key) {
                return vec![ExchangeAction::Accept { from, grant }];
            }
        }
        if must_generate(own, listed) {
            return vec![ExchangeAction::Generate];
        }
        return Vec::new();
    }

    let mut actions = Vec::new();
    let is_ahead = |other: &Option<SecurityAnnouncement>| {
        other.as_ref().is_some_and(|other| has_newer_policy(own, other))
    };
    if let Some(position) = listed.iter().position(is_ahead) {
        actions.push(ExchangeAction::FetchPolicy(position));
    } else if may_grant(own, origin, listed) {
        actions
            .extend(responses().filter(|other| !other.has_secret()).map(|to| ExchangeAction::Grant { to }));
    }

    let peer_tls = safe_peer_tls(own, listed);
    if peer_tls > own.peer_tls {
        actions.push(ExchangeAction::Raise(peer_tls));
    }
    actions
}

/// Whether this server is among the `listed` servers, and each of them has responded, polls the same
/// addresses as this server, and meets `condition`.
fn all(
    own: &SecurityAnnouncement,
    listed: &[Option<SecurityAnnouncement>],
    condition: impl Fn(&SecurityAnnouncement) -> bool,
) -> bool {
    listed.iter().flatten().any(|other| other.key == own.key)
        && listed
            .iter()
            .all(|other| other.as_ref().is_some_and(|other| other.list == own.list && condition(other)))
}

/// Whether this server must generate the cluster secret: no server has one, and this is the first listed
/// server that is no witness. In security mode `required`, that happens before the ensemble forms, since the
/// servers need the secret to talk. In mode `open` the ensemble forms first, since it may include older
/// versions.
fn must_generate(own: &SecurityAnnouncement, listed: &[Option<SecurityAnnouncement>]) -> bool {
    let first = listed.iter().flatten().find(|other| !other.is_witness);
    first.is_some_and(|first| first.key == own.key)
        && listed.iter().flatten().any(|other| !other.is_local)
        && all(own, listed, |other| {
            !other.has_secret() && other.is_required == own.is_required && other.is_member != own.is_required
        })
}

/// Whether this server may send the cluster secret to the listed servers that lack it. In security mode
/// `required`, that is allowed only until the ensemble has formed. Afterwards, a host that takes over a
/// member's address would take over the cluster.
fn may_grant(
    own: &SecurityAnnouncement,
    origin: SecretOrigin,
    listed: &[Option<SecurityAnnouncement>],
) -> bool {
    match origin {
        _ if own.is_witness => false,
        SecretOrigin::Supplied => false,
        SecretOrigin::Generated if own.is_required => all(own, listed, |other| !other.is_member),
        _ => own.is_member && !own.is_required,
    }
}

/// Whether `other` has a security policy that this server must adopt. The higher epoch wins. At equal epochs,
/// the ensemble's policy overrides a newcomer's flags, and among members the stricter mode wins.
fn has_newer_policy(own: &SecurityAnnouncement, other: &SecurityAnnouncement) -> bool {
    let wins_tie = other.is_required != own.is_required && (other.is_required || !own.is_member);
    let is_newer = other.epoch > own.epoch || (other.epoch == own.epoch && wins_tie);
    is_newer && other.is_member && !other.is_witness && other.shares_secret(own)
}

/// The strictest peer TLS setting that disconnects no listed server.
fn safe_peer_tls(own: &SecurityAnnouncement, listed: &[Option<SecurityAnnouncement>]) -> PeerTls {
    let is_comparable =
        |other: &SecurityAnnouncement| other.shares_secret(own) && other.is_required == own.is_required;
    let reached =
        listed.iter().flatten().filter(|other| is_comparable(other)).map(|other| other.peer_tls).max();
    let agreed = if all(own, listed, |other| is_comparable(other) && other.peer_tls >= PeerTls::Outgoing) {
        PeerTls::Required
    } else if all(own, listed, is_comparable) {
        PeerTls::Outgoing
    } else {
        PeerTls::Off
    };

    // A server with a stricter setting has seen all servers agree to it, or has followed a server that did.
    // The setting is never relaxed, so following that server needs no response from the others.
    agreed.max(reached.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::SecureJoinCheck::{Allowed, Pending, Refused};
    use super::*;

    #[test]
    fn only_a_member_with_the_current_policy_refuses_a_secure_server() {
        let open = SecurityAnnouncement { is_member: true, ..SecurityAnnouncement::default() };
        let changed = |was_opened| SecurityAnnouncement { epoch: 2, was_opened, ..open.clone() };
        let required = SecurityAnnouncement { is_required: true, ..open.clone() };
        let behind = SecurityAnnouncement { is_catching_up: true, ..open.clone() };

        for (listed, expected) in [
            (vec![None, Some(SecurityAnnouncement::default())], Pending),
            (vec![Some(behind.clone())], Pending),
            (vec![Some(behind), Some(open.clone())], Refused),
            (vec![Some(changed(Some(false)))], Refused),
            (vec![Some(changed(Some(true)))], Allowed),
            (vec![Some(changed(None))], Allowed),
            (vec![Some(open.clone()), Some(required)], Allowed),
        ] {
            assert_eq!(SecureJoinCheck::of(&listed), expected, "{listed:?}");
        }
    }
}
