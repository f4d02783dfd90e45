//! Asks every server of a cell for its security state, on behalf of `loggos security` and `loggos secret`.

use std::io::{self, ErrorKind};

use loggos_trust::{ClusterSecret, Mode, PeerTls, Trust};

use crate::peer::ask;
use crate::peer::exchange::{announcement_of, ask_data};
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
        let epoch = epoch_of(address, secret).await;
        let mut unauthenticated = Vec::new();
        if epoch.is_ok() {
            unauthenticated =
                serde_json::from_slice(&ask_data(&trust, address, &Question::Unauthenticated).await?)?;
        }
        all.push(SecurityStatus {
            server: member.id.raw(),
            address: member.peer.clone(),
            epoch,
            unauthenticated,
        });
    }
    Ok(all)
}

async fn epoch_of(address: &str, secret: &ClusterSecret) -> Result<u64, String> {
    let problem = match announcement_of(address, false).await {
        Ok(other) if !other.has_secret() => "has no cluster secret yet",
        Ok(other) if !secret.ids().iter().any(|id| other.secret_ids.contains(id)) => {
            "has another cluster secret"
        }
        Ok(other) if other.peer_tls < PeerTls::Required => {
            "waits for the other servers before it changes to TLS"
        }
        Ok(other) => return Ok(other.epoch),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => "runs an older version; update it",
        Err(error) => return Err(format!("is unavailable: {error}")),
    };
    Err(problem.to_owned())
}
