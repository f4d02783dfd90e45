//! The rules by which the servers of an ensemble come to share one secret, and change to mutual TLS. Pure.
//!
//! Each server publishes an [`Announcement`], and in each round fetches those of all listed addresses. It
//! acts only on these responses, so a host that can merely connect to it neither obtains a secret nor plants
//! one.
//!
//! 1. When all respond, agree on the list and have no secret, the first full server generates one.
//! 2. A holder encrypts the secret for the public key at each listed address that lacks it, and publishes the
//!    grant.
//! 3. When all have the secret, they connect with TLS. When all do that, they reject plain connections.

use loggos_trust::{PeerTls, SecretOrigin};
use serde::{Deserialize, Serialize};

/// A server's public security state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Announcement {
    /// The public key of this process for the first version of the exchange. It also identifies the process.
    pub key: Vec<u8>,
    /// The server's public key for the second version; `None` if it knows only the first.
    #[serde(default)]
    pub hpke_key: Option<Vec<u8>>,
    /// Whether the operator has supplied its secret, in which case it has never shared it.
    #[serde(default)]
    pub is_supplied: bool,
    /// The public ids of the secrets that it trusts, the current one first.
    pub secret_ids: Vec<String>,
    pub epoch: u64,
    pub is_required: bool,
    /// Whether its mode is `local`. It takes part only because another server of its ensemble is exposed.
    pub is_local: bool,
    pub peer_tls: PeerTls,
    pub is_member: bool,
    pub is_witness: bool,
    /// A checksum of the addresses that it polls.
    pub list: u32,
    pub grants: Vec<Grant>,
}

/// The policy with its secret, encrypted for one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub recipient: Vec<u8>,
    pub sealed: Vec<u8>,
    /// Whether it is encrypted for the recipient's `hpke_key`.
    #[serde(default)]
    pub is_hpke: bool,
}

/// A step of a round. A failed step ends the round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action<'a> {
    Generate,
    Accept {
        from: &'a Announcement,
        grant: &'a Grant,
    },
    Grant {
        to: &'a Announcement,
    },
    /// Fetch the policy over TLS from the server at this position of the list.
    FetchPolicy(usize),
    Raise(PeerTls),
}

impl Announcement {
    pub fn has_secret(&self) -> bool {
        !self.secret_ids.is_empty()
    }

    pub fn shares_secret(&self, other: &Self) -> bool {
        self.secret_ids.iter().any(|id| other.secret_ids.contains(id))
    }
}

/// The steps that follow from the response, if any, of each listed address.
pub(super) fn decide<'a>(
    own: &Announcement,
    origin: SecretOrigin,
    listed: &'a [Option<Announcement>],
) -> Vec<Action<'a>> {
    let responses = || listed.iter().flatten();
    if !own.has_secret() {
        for from in responses() {
            if let Some(grant) = from.grants.iter().find(|grant| grant.recipient == own.key) {
                return vec![Action::Accept { from, grant }];
            }
        }
        if must_generate(own, listed) {
            return vec![Action::Generate];
        }
        return Vec::new();
    }

    let mut actions = Vec::new();
    let is_ahead =
        |other: &Option<Announcement>| other.as_ref().is_some_and(|other| has_newer_policy(own, other));
    if let Some(position) = listed.iter().position(is_ahead) {
        actions.push(Action::FetchPolicy(position));
    } else if may_grant(own, origin, listed) {
        actions.extend(responses().filter(|other| !other.has_secret()).map(|to| Action::Grant { to }));
    }

    let peer_tls = safe_peer_tls(own, listed);
    if peer_tls > own.peer_tls {
        actions.push(Action::Raise(peer_tls));
    }
    actions
}

/// Whether every address has responded, polls the same list, and meets the condition.
fn all(
    own: &Announcement,
    listed: &[Option<Announcement>],
    condition: impl Fn(&Announcement) -> bool,
) -> bool {
    listed.iter().flatten().any(|other| other.key == own.key)
        && listed
            .iter()
            .all(|other| other.as_ref().is_some_and(|other| other.list == own.list && condition(other)))
}

/// A secured ensemble needs its secret before it forms. An open one forms first, as it may include older
/// versions.
fn must_generate(own: &Announcement, listed: &[Option<Announcement>]) -> bool {
    let first = listed.iter().flatten().find(|other| !other.is_witness);
    first.is_some_and(|first| first.key == own.key)
        && listed.iter().flatten().any(|other| !other.is_local)
        && all(own, listed, |other| {
            !other.has_secret() && other.is_required == own.is_required && other.is_member != own.is_required
        })
}

/// A secured ensemble that has formed never shares its secret: a host that inherits an address would inherit
/// the cluster.
fn may_grant(own: &Announcement, origin: SecretOrigin, listed: &[Option<Announcement>]) -> bool {
    match origin {
        _ if own.is_witness => false,
        SecretOrigin::Supplied => false,
        SecretOrigin::Generated if own.is_required => all(own, listed, |other| !other.is_member),
        _ => own.is_member && !own.is_required,
    }
}

/// At equal epochs a newcomer's flags yield to the ensemble, and among members the stricter mode wins.
fn has_newer_policy(own: &Announcement, other: &Announcement) -> bool {
    let wins_tie = other.is_required != own.is_required && (other.is_required || !own.is_member);
    let is_newer = other.epoch > own.epoch || (other.epoch == own.epoch && wins_tie);
    is_newer && other.is_member && !other.is_witness && other.shares_secret(own)
}

/// The highest state that disconnects no listed server.
fn safe_peer_tls(own: &Announcement, listed: &[Option<Announcement>]) -> PeerTls {
    let is_comparable =
        |other: &Announcement| other.shares_secret(own) && other.is_required == own.is_required;
    let reached =
        listed.iter().flatten().filter(|other| is_comparable(other)).map(|other| other.peer_tls).max();
    let agreed = if all(own, listed, |other| is_comparable(other) && other.peer_tls >= PeerTls::Outgoing) {
        PeerTls::Required
    } else if all(own, listed, is_comparable) {
        PeerTls::Outgoing
    } else {
        PeerTls::Off
    };

    // A server that is further on has seen that step agreed, or has followed one that did. States never go
    // back, so following it needs no response from the others.
    agreed.max(reached.unwrap_or_default())
}
