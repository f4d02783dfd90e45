//! Sends a four-letter word to one server.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use loggos_dial::Addresses;
use loggos_protocol::address;
use loggos_trust::stream::Stream;
use loggos_trust::{Trust, any_server};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::AsyncReadExt;

use super::Session;
use super::servers::Servers;

const DEADLINE: Duration = Duration::from_secs(2);
/// The most bytes of a response that are read.
const RESPONSE_MAX: u64 = 64 << 10;

/// The config of a handshake, and the name that it requests.
type Tls = (Arc<ClientConfig>, ServerName<'static>);

/// The response of the server at `address` to `word`; `None` if there is none within `timeout`. It uses TLS
/// if `trust` has credentials.
pub async fn send_four_letter_word(
    address: &str,
    word: &str,
    trust: Option<&Trust>,
    timeout: Duration,
) -> Option<String> {
    let tls = trust.and_then(Trust::credentials).map(|own| (own.client_config(), any_server()));
    send(address, word, tls, timeout).await
}

async fn send(address: &str, word: &str, tls: Option<Tls>, timeout: Duration) -> Option<String> {
    let exchange = async {
        // A word only reads figures, and they are needed most while lookups fail.
        let tcp = loggos_dial::dial(address, Addresses::Remembered, timeout).await.ok()?.socket;
        let stream = match tls {
            Some((config, name)) => Stream::connect(tcp, config, name).await.ok()?,
            None => tcp.into(),
        };

        stream.send(word.as_bytes()).await.ok()?;
        let mut response = Vec::new();
        match stream.take(RESPONSE_MAX).read_to_end(&mut response).await {
            // A server may end its response without TLS's close_notify.
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => None,
            _ => String::from_utf8(response).ok(),
        }
    };
    tokio::time::timeout(timeout, exchange).await.ok().flatten()
}

impl Servers {
    /// The response of the member with this client address; empty if there is none.
    pub(super) async fn four_letter_word(&self, host: &str, port: u16, word: &str) -> String {
        let response = match self.tls_of_file(host, port) {
            Some((address, tls)) => send(&address, word, Some(tls), DEADLINE).await,
            None => {
                let trust = self.security.server.as_ref();
                send_four_letter_word(&address::join(host, port), word, trust, DEADLINE).await
            }
        };
        response.unwrap_or_default()
    }

    /// The member's address for TLS, with the TLS of the session's properties file, if that has any.
    fn tls_of_file(&self, host: &str, port: u16) -> Option<(String, Tls)> {
        if !self.security.has_certificate_files() {
            return None;
        }
        let port = secure_port(&Vec::from_iter(self.addresses()), host, port)?;

        // ZooKeeper may list a member by an IP address that its certificate lacks. A word carries no secret,
        // so a certificate of the trusted authority is proof enough.
        let config = self.security.current_certificates()?.client_config_for_any_name()?;
        let name = ServerName::try_from(host.to_owned()).ok()?;
        Some((address::join(host, port), (Arc::new(config), name)))
    }
}

impl Session {
    /// The response of the member with this client address; empty if there is none.
    pub(crate) async fn four_letter_word(&self, host: &str, port: u16, word: &str) -> String {
        self.shared.dialer.servers.four_letter_word(host, port, word).await
    }
}

/// The port for TLS of a member that ZooKeeper lists with `port`, which may be its `clientPort` and not its
/// `secureClientPort`. `dialled` has the session's addresses. `None` if they don't tell.
fn secure_port(dialled: &[(&str, u16)], host: &str, port: u16) -> Option<u16> {
    if dialled.iter().any(|(_, dialled)| *dialled == port) {
        return Some(port);
    }

    match Vec::from_iter(dialled.iter().filter(|(dialled, _)| *dialled == host))[..] {
        [(_, only)] => Some(*only),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_goes_only_to_a_port_that_the_session_uses() {
        let dialled = [("a", 2281), ("b", 2281), ("b", 2282)];

        assert_eq!(secure_port(&dialled, "10.0.0.3", 2281), Some(2281));
        assert_eq!(secure_port(&dialled, "a", 2181), Some(2281), "the membership has the plain port");
        assert_eq!(secure_port(&dialled, "b", 2181), None, "two members share the host");
        assert_eq!(secure_port(&dialled, "c", 2181), None);
    }
}
