//! The one way to connect by host name (decision 0082).
//!
//! | module | job |
//! |---|---|
//! | `names` | the lookups of this process, and their results |
//! | `peer_check` | which callers may use a remembered address |
//! | `race` | connects to the first of several addresses that responds |
//! | `error` | the step that failed |
//!
//! Every connect looks its name up, so a changed address takes effect at once. A lookup runs on a thread of
//! its own and outlives its caller, so that a retry finds even a slow one's result.

mod error;
mod names;
mod peer_check;
mod race;

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::Instant;

pub use error::{DialError, LookupError, Step};
use names::Names;
pub use names::{Addresses, LookupTrouble, Unconfirmed};
pub use peer_check::PeerCheck;

static NAMES: LazyLock<Names> = LazyLock::new(Names::of_system);

/// A new connection.
#[derive(Debug)]
pub struct Dialled {
    pub socket: TcpStream,
    /// Set if the address is a remembered one, which may have a new owner.
    pub unconfirmed: Option<Unconfirmed>,
}

/// Connects to a current address of `HOST:PORT`.
pub async fn connect(address: &str, timeout: Duration) -> Result<TcpStream, DialError> {
    Ok(dial(address, Addresses::Current, timeout).await?.socket)
}

/// Connects to `HOST:PORT`. The timeout covers the lookup too.
pub async fn dial(address: &str, addresses: Addresses, timeout: Duration) -> Result<Dialled, DialError> {
    let dialled = dial_with(&NAMES, address, addresses, timeout).await;
    dialled.map_err(|step| DialError { address: address.to_owned(), step })
}

async fn dial_with(
    names: &Names,
    address: &str,
    addresses: Addresses,
    timeout: Duration,
) -> Result<Dialled, Step> {
    let began = Instant::now();
    let (host, port) = host_and_port(address).ok_or(Step::Address)?;
    let found = names.find(host, port, addresses, timeout).await?;

    let remaining = timeout.saturating_sub(began.elapsed());
    let (socket, reached) = race::first(&found.addresses, remaining, TcpStream::connect).await?;
    Ok(Dialled { socket, unconfirmed: found.unconfirmed(reached) })
}

/// From 1 to 16 addresses of a host, for a library that connects by itself.
pub async fn lookup(
    host: &str,
    port: u16,
    addresses: Addresses,
    timeout: Duration,
) -> Result<Vec<SocketAddr>, LookupError> {
    Ok(NAMES.find(host, port, addresses, timeout).await?.addresses)
}

/// As [`lookup`], for a caller that may block.
pub fn lookup_blocking(
    host: &str,
    port: u16,
    addresses: Addresses,
    timeout: Duration,
) -> Result<Vec<SocketAddr>, LookupError> {
    Ok(NAMES.find_blocking(host, port, addresses, timeout)?.addresses)
}

/// Whether the lookups of a host are slow or fail. It never waits. Called regularly, it also keeps the host's
/// addresses at hand for a failover.
pub fn watch(host: &str) -> Option<LookupTrouble> {
    NAMES.watch(host)
}

/// The host without its brackets, and the port.
fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    if host.is_empty() { None } else { Some((host, port.parse().ok()?)) }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use tokio::net::TcpListener;

    use super::*;

    const PATIENT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn an_error_names_the_step_the_host_and_the_port() {
        // The port stays taken, but nothing listens on it.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = closed.local_addr().unwrap().to_string();

        let refused = connect(&address, PATIENT).await.unwrap_err();
        let expected = format!("can't connect to {address}: the TCP connection to {address} failed: ");
        assert!(refused.to_string().starts_with(&expected), "{refused}");
        assert_eq!(std::io::Error::from(refused).kind(), ErrorKind::ConnectionRefused);

        let names = Names::new(|_| Err(std::io::Error::other("no such name")));
        let unknown = dial_with(&names, "gone:9092", Addresses::Current, PATIENT).await.unwrap_err();
        assert_eq!(unknown.to_string(), "the DNS lookup of gone failed: no such name");

        for bad in ["host", ":1", "host:port", "[]:1"] {
            assert!(matches!(connect(bad, PATIENT).await.unwrap_err().step, Step::Address), "{bad}");
        }
    }

    #[tokio::test]
    async fn a_name_leads_to_its_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bound = listener.local_addr().unwrap();
        let names = Names::new(|_| Ok(vec![([127, 0, 0, 1], 0).into()]));

        let address = format!("server:{}", bound.port());
        let dialled = dial_with(&names, &address, Addresses::Remembered, PATIENT).await.unwrap();
        assert_eq!(dialled.socket.peer_addr().unwrap(), bound);
        assert!(dialled.unconfirmed.is_none());
    }
}
