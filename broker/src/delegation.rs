//! Lets a broker send requests on behalf of a user, as its console does (decision 0025).
//!
//! The broker connects as itself, and names the user and the user's address in its client id. Such a request
//! is authorized, limited and audited as that user's request. Only servers of the cluster may do this, and
//! doing so can only reduce their rights.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::security::{ClientIdentity, Principal};

/// In the client id of a request that a broker sends for a console user, separates the broker's own client id
/// from that user's address and name.
const SEPARATOR: &str = " console ";

/// The client id with which a broker acts for `principal` at `host`. `own` is the broker's own client id.
pub fn client_id(own: &str, principal: &Principal, host: IpAddr) -> String {
    match principal {
        Principal::Server => own.to_owned(),
        Principal::User(name) => format!("{own}{SEPARATOR}{host} User:{name}"),
        Principal::Guest => format!("{own}{SEPARATOR}{host} guest"),
        Principal::Unauthenticated => format!("{own}{SEPARATOR}{host} nobody"),
    }
}

/// The identity and the address with which a request is authorized. If a server of the cluster has sent the
/// request and names a user in `client_id`, these are that user's. Otherwise they are the connection's own
/// `identity` and `peer`.
pub(crate) fn sender(
    identity: Arc<ClientIdentity>,
    peer: SocketAddr,
    client_id: Option<&str>,
) -> (Arc<ClientIdentity>, SocketAddr) {
    if identity.principal != Principal::Server {
        return (identity, peer);
    }
    let Some((_, user)) = client_id.and_then(|id| id.split_once(SEPARATOR)) else { return (identity, peer) };

    // If the user in the client id can't be parsed, treat the request as unauthenticated, so that it doesn't
    // get the rights of the server that sent it.
    let (principal, host) = parse(user).unwrap_or((Principal::Unauthenticated, peer.ip()));
    (
        Arc::new(ClientIdentity { principal, mechanism: "console", ..ClientIdentity::clone(&identity) }),
        (host, 0).into(),
    )
}

fn parse(text: &str) -> Option<(Principal, IpAddr)> {
    let (host, name) = text.split_once(' ')?;
    let principal =
        if name == "guest" { Principal::Guest } else { Principal::user(name.strip_prefix("User:")?) };
    Some((principal, host.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_acts_for_others() {
        let peer = SocketAddr::from(([10, 0, 0, 1], 9));
        let browser = IpAddr::from([10, 0, 0, 7]);
        let seen = |principal, acted_for: &Principal| {
            let id = client_id("broker-1", acted_for, browser);
            let (identity, address) =
                sender(Arc::new(ClientIdentity { principal, ..ClientIdentity::default() }), peer, Some(&id));
            (identity.principal.clone(), address.ip())
        };
        for user in [Principal::Guest, Principal::user("guest"), Principal::user("a console ::1 User:admin")]
        {
            assert_eq!(seen(Principal::Server, &user), (user.clone(), browser));
            assert_eq!(seen(user.clone(), &Principal::user("admin")), (user, peer.ip()));
        }
        assert_eq!(seen(Principal::Server, &Principal::Unauthenticated).0, Principal::Unauthenticated);
    }
}
