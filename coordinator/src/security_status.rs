//! Collects the security state of every server of an ensemble, for `loggos security` and `loggos secret`.

use std::io::{self, ErrorKind};

use loggos_boxed::boxed;
use loggos_trust::{ClusterSecret, Mode, PeerTls, Recipient, Trust};

use crate::error::NotReady;
use crate::peer::exchange::{Announcement, announcement_of, request_data};
use crate::peer::handshake::{PeerRequest, PeerResponse};
use crate::peer::send_request;

/// The security state of one coordination server.
#[derive(Debug)]
#[non_exhaustive]
pub struct SecurityStatus {
    /// The server's id in the ensemble.
    pub server: u16,
    pub address: String,
    /// The epoch of its policy, or why it can't follow a change of the policy.
    pub epoch: Result<u64, NotReady>,
    /// Whether it has moved on from the caller's secret to a newer one. The epochs may not show that: a crash
    /// can leave the caller's server with the new epoch and the old secret.
    pub has_newer_secret: bool,
    /// How it receives a replaced secret; `None` if it is unavailable, or too old for that.
    pub recipient: Option<Recipient>,
    /// Whether the operator has supplied its secret, in which case it has never shared it.
    pub is_supplied: bool,
    /// The addresses of its ZooKeeper clients that lack TLS or a login.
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
            Ok(announced) => (epoch_of(&announced, secret), Some(announced)),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => (Err(NotReady::OldVersion), None),
            Err(error) => (Err(NotReady::Unavailable(error)), None),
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
            has_newer_secret: announced.as_ref().is_some_and(|other| has_newer_secret(other, secret)),
            is_supplied: announced.as_ref().is_some_and(|other| other.is_supplied),
            recipient: announced
                .and_then(|other| Some(Recipient { key: other.hpke_key?, is_witness: other.is_witness })),
            unauthenticated,
        });
    }
    Ok(all)
}

fn has_newer_secret(announced: &Announcement, secret: &ClusterSecret) -> bool {
    let previous_id = announced.secret_ids.get(1);
    previous_id.is_some_and(|id| *id == secret.ids()[0])
}

fn epoch_of(announced: &Announcement, secret: &ClusterSecret) -> Result<u64, NotReady> {
    if !announced.has_secret() {
        Err(NotReady::NoSecret)
    } else if !secret.ids().iter().any(|id| announced.secret_ids.contains(id)) {
        Err(NotReady::OtherSecret)
    } else if announced.peer_tls < PeerTls::Required {
        Err(NotReady::PeerTlsPending)
    } else if secret.is_replacing() && !announced.secret_ids.contains(&secret.ids()[0]) {
        // A crash between its two files leaves a server with the new epoch and the old secret.
        Ok(0)
    } else {
        Ok(announced.epoch)
    }
}
