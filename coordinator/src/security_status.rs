//! Collects the security state of every server of an ensemble, for `loggos security` and `loggos secret`.

use std::cmp::Ordering;
use std::io::{self, ErrorKind};

use loggos_boxed::boxed;
use loggos_trust::{ClusterSecret, Mode, PeerTls, Recipient, Trust};

use crate::error::PolicyChangeBlocker;
use crate::peer::exchange::{SecurityAnnouncement, announcement_of, request_data};
use crate::peer::handshake::{PeerRequest, PeerResponse};
use crate::peer::send_request;

/// The security state of one coordination server.
#[derive(Debug)]
#[non_exhaustive]
pub struct SecurityStatus {
    /// The server's id in the ensemble.
    pub server: u16,
    pub address: String,
    /// The epoch (version) of the server's security policy, or why the server can't follow a change of that
    /// policy.
    pub epoch: Result<u64, PolicyChangeBlocker>,
    /// Whether the server's secret is older than the caller's, the same, or newer. To decide which server is
    /// up to date, compare this before `epoch`, since a crash of version 0.4.0 can leave a server with the
    /// new epoch and the old secret.
    pub secret_order: Ordering,
    /// The key for sending the server a new secret; `None` if the server is unavailable, or its version is
    /// too old.
    pub recipient: Option<Recipient>,
    /// Whether the operator supplied the server's secret, in which case the server has never shared the
    /// secret.
    pub is_supplied: bool,
    /// The addresses of the server's ZooKeeper clients that lack TLS or a login.
    pub unauthenticated: Vec<String>,
}

/// Requests the members from the server at the peer address `first`, and then the state of each.
#[boxed]
pub async fn security_status(first: &str, secret: &ClusterSecret) -> io::Result<Vec<SecurityStatus>> {
    let trust = Trust::fixed(Mode::Required, secret.clone());
    let PeerResponse::ServerInfo(info) = send_request(&trust, first, None, &PeerRequest::Info).await?.0
    else {
        return Err(ErrorKind::InvalidData.into());
    };

    let mut all = Vec::new();
    for member in &info.config.members {
        let address = if member.id == info.server { first } else { &member.peer };
        let (epoch, announced) = match announcement_of(address, false).await {
            Ok(announced) => (check_ready(&announced, secret).map(|()| announced.epoch), Some(announced)),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                (Err(PolicyChangeBlocker::OldVersion), None)
            }
            Err(error) => (Err(PolicyChangeBlocker::Unavailable(error)), None),
        };

        let mut unauthenticated = Vec::new();
        if epoch.is_ok() {
            unauthenticated =
                serde_json::from_slice(&request_data(&trust, address, &PeerRequest::Unauthenticated).await?)?;
        }

        all.push(SecurityStatus {
            server: member.id.raw(),
            address: member.peer.clone(),
            epoch,
            secret_order: announced
                .as_ref()
                .map_or(Ordering::Less, |other| compare_secrets(&other.secret_ids, secret)),
            is_supplied: announced.as_ref().is_some_and(|other| other.is_supplied),
            recipient: announced
                .and_then(|other| Some(Recipient { key: other.hpke_key?, is_witness: other.is_witness })),
            unauthenticated,
        });
    }
    Ok(all)
}

/// Whether a server that trusts the secrets `ids` (its current secret first) has an older secret than
/// `secret`, the same, or a newer one.
fn compare_secrets(ids: &[String], secret: &ClusterSecret) -> Ordering {
    let own_ids = secret.ids();
    match ids.iter().position(|id| *id == own_ids[0]) {
        None => Ordering::Less,
        Some(0) => Ordering::Equal,
        Some(_) => Ordering::Greater,
    }
}

/// Checks that the server with the security state `announced` can follow a change of the security policy that
/// is made with `secret`: it must share that secret, and require TLS of its peers.
fn check_ready(announced: &SecurityAnnouncement, secret: &ClusterSecret) -> Result<(), PolicyChangeBlocker> {
    if !announced.has_secret() {
        Err(PolicyChangeBlocker::NoSecret)
    } else if !secret.ids().iter().any(|id| announced.secret_ids.contains(id)) {
        Err(PolicyChangeBlocker::OtherSecret)
    } else if announced.peer_tls < PeerTls::Required {
        Err(PolicyChangeBlocker::PeerTlsPending)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_ordered_by_their_ids() {
        let old = ClusterSecret::generate();
        let new = old.replacing([].into());

        assert_eq!(compare_secrets(&old.ids(), &new), Ordering::Less);
        assert_eq!(compare_secrets(&new.ids(), &old), Ordering::Greater);
        assert_eq!(compare_secrets(&new.supersede_previous().ids(), &new), Ordering::Equal);
    }
}
