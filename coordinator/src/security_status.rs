//! Asks every server of a cell for its security state, on behalf of `loggos security` and `loggos secret`.

use std::io::{self, ErrorKind};

use loggos_trust::{ClusterSecret, Mode, PeerTls, Recipient, Trust};

use crate::peer::ask;
use crate::peer::exchange::{Announcement, announcement_of, ask_data};
use crate::peer::handshake::{Answer, Question};

/// The security state of one coordination server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SecurityStatus {
    /// Its id in the cell.
    pub server: u16,
    /// Its peer address.
    pub address: String,
    /// The epoch of its policy, or why it can't follow a change of the policy.
    pub epoch: Result<u64, String>,
    /// How it receives a replaced secret; `None` if it is unavailable, or too old for that.
    pub recipient: Option<Recipient>,
    /// Whether the operator has supplied its secret, so that it has given it to nobody.
    pub is_supplied: bool,
    /// The addresses of its ZooKeeper clients that lack TLS or a login.
    pub unauthenticated: Vec<String>,
}

/// Asks the server at the peer address `first` for the members of its cell, and then each of them.
pub async fn security_status(first: &str, secret: &ClusterSecret) -> io::Result<Vec<SecurityStatus>> {
    let trust = Trust::fixed(Mode::Required, secret.clone());
    let Answer::ServerInfo(info) = ask(&trust, first, None, &Question::Info).await?.0 else {
        return Err(ErrorKind::InvalidData.into());
    };
    let mut all = Vec::new();
    for member in &info.config.members {
        let address = if member.id == info.server { first } else { &member.peer };
        let announced = announcement_of(address, false).await;
        let epoch = epoch_of(announced.as_ref(), secret);
        let mut unauthenticated = Vec::new();
        if epoch.is_ok() {
            unauthenticated =
                serde_json::from_slice(&ask_data(&trust, address, &Question::Unauthenticated).await?)?;
        }
        all.push(SecurityStatus {
            server: member.id.raw(),
            address: member.peer.clone(),
            epoch,
            is_supplied: announced.as_ref().is_ok_and(|other| other.is_supplied),
            recipient: announced
                .ok()
                .and_then(|other| Some(Recipient { key: other.hpke_key?, is_witness: other.is_witness })),
            unauthenticated,
        });
    }
    Ok(all)
}

fn epoch_of(announced: Result<&Announcement, &io::Error>, secret: &ClusterSecret) -> Result<u64, String> {
    let problem = match announced {
        Ok(other) if !other.has_secret() => "has no cluster secret yet",
        Ok(other) if !secret.ids().iter().any(|id| other.secret_ids.contains(id)) => {
            "has another cluster secret"
        }
        Ok(other) if other.peer_tls < PeerTls::Required => {
            "waits for the other servers before it changes to TLS"
        }
        // A crash between its two files leaves a server with the new epoch and the old secret.
        Ok(other) if secret.is_replacing() && !other.secret_ids.contains(&secret.ids()[0]) => return Ok(0),
        Ok(other) => return Ok(other.epoch),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => "runs an older version; update it",
        Err(error) => return Err(format!("is unavailable: {error}")),
    };
    Err(problem.to_owned())
}
