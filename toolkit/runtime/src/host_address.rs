//! Detects this machine's address when none is configured: the source address of the route to the ensemble,
//! or the platform's default address. No packet is sent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use loggos_dial::Addresses;
use loggos_protocol::address::host_and_port;

/// How long a server's name may take. It has usually been looked up for a session just before.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a first start waits for a name. A resolver takes 10 s to pass over two dead name servers.
const UNKNOWN_NAME_TIMEOUT: Duration = Duration::from_secs(11);
const LOOKUP_PAUSE: Duration = Duration::from_millis(200);

/// This machine's address for other machines to dial; `ensemble` is `host:port,…[/chroot]`, or empty.
pub fn address(ensemble: &str) -> Option<IpAddr> {
    towards(ensemble).or_else(loggos_platform::machine::default_address)
}

/// The address at which this machine reaches a listener of its own.
pub fn dialable(bound: SocketAddr) -> SocketAddr {
    match bound {
        _ if !bound.ip().is_unspecified() => bound,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, bound.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, bound.port()).into(),
    }
}

/// The source address of the route to an ensemble; `None` if all its servers are local.
pub fn towards(ensemble: &str) -> Option<IpAddr> {
    servers(ensemble).find_map(source_address_for)
}

/// Whether a server of an ensemble is on another machine. Waits for names that are not found yet. One that
/// stays unknown counts as another machine's, as does an address without a route.
pub fn has_remote_server(ensemble: &str) -> bool {
    let is_local = |at: SocketAddr| {
        at.ip().is_loopback() || source_address(at).is_some_and(|source| is_local_route(source, at))
    };

    let deadline = Instant::now() + UNKNOWN_NAME_TIMEOUT;
    loop {
        let mut has_unknown = false;
        for server in servers(ensemble).filter(|server| host_and_port(server.trim()).is_some()) {
            match look_up(server) {
                Some(at) if is_local(at) => {}
                Some(_) => return true,
                None => has_unknown = true,
            }
        }

        if !has_unknown || Instant::now() >= deadline {
            return has_unknown;
        }
        std::thread::sleep(LOOKUP_PAUSE);
    }
}

/// This machine's host name.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn servers(ensemble: &str) -> impl Iterator<Item = &str> {
    let list = ensemble.split('/').next().unwrap_or_default();
    list.split(',').filter(|server| !server.trim().is_empty())
}

fn look_up(server: &str) -> Option<SocketAddr> {
    let (host, port) = host_and_port(server.trim())?;
    // Nothing is sent there, so a remembered address is safe.
    loggos_dial::lookup_blocking(host, port, Addresses::Remembered, LOOKUP_TIMEOUT).ok()?.first().copied()
}

/// The source address of the route to `server`; `None` if it is local.
fn source_address_for(server: &str) -> Option<IpAddr> {
    let at = look_up(server)?;
    source_address(at).filter(|source| !is_local_route(*source, at))
}

/// The source address of the route to `at`; `None` without a route.
fn source_address(at: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if at.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Connecting a datagram socket only consults the routing table.
    socket.connect(at).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn is_local_route(source: IpAddr, destination: SocketAddr) -> bool {
    source.is_loopback() || source.is_unspecified() || source == destination.ip()
}
