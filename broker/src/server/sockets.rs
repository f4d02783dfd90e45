//! The sockets of a listener: the configured socket, and a second socket on `::1` if the first accepts
//! connections to `127.0.0.1`.
//!
//! On most machines `localhost` is both `127.0.0.1` and `::1`. librdkafka picks one at random, and takes a
//! refusal to mean that the broker is down. Only this machine reaches `::1`, so the second socket opens the
//! port to no further network.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};

/// The accept backlog, which `net.core.somaxconn` caps. When the backlog is full, a client's connect is
/// retried only after a second.
const BACKLOG: i32 = 16 << 10;

/// A listener's sockets, before they listen.
pub(super) struct BoundSockets {
    configured: Socket,
    address: SocketAddr,
    ipv6_loopback: Option<Socket>,
}

/// A listener's sockets, while they listen.
pub(super) struct ListeningSockets {
    configured: TcpListener,
    ipv6_loopback: Option<TcpListener>,
}

/// A newly accepted connection, with the addresses that are used for ACLs, connection limits and the
/// advertised address.
pub(super) struct AcceptedConnection {
    pub tcp: TcpStream,
    pub peer: SocketAddr,
    /// The broker's end of the connection; `None` if the socket doesn't report it.
    pub local: Option<SocketAddr>,
}

impl BoundSockets {
    pub fn new(address: SocketAddr) -> io::Result<Self> {
        let configured = bind(address)?;
        let address = configured.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok(Self { configured, address, ipv6_loopback: None })
    }

    /// The configured address, with port 0 replaced by the port that the kernel chose.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Also binds the port on `::1`, if this listener covers `127.0.0.1` and none of `listeners` covers `::1`
    /// on the same port.
    pub fn complete_localhost(&mut self, listeners: &[SocketAddr]) {
        if lacks_ipv6_loopback(self.address, listeners) {
            let port = self.address.port();
            self.ipv6_loopback = optional(bind((Ipv6Addr::LOCALHOST, port).into()), port);
        }
    }

    pub fn listen(self) -> io::Result<ListeningSockets> {
        let configured = listen(self.configured)?;
        // Another program may have begun to listen on this port of `::1` since the bind. So a failure to
        // listen there is only logged.
        let port = self.address.port();
        let ipv6_loopback = self.ipv6_loopback.and_then(|socket| optional(listen(socket), port));
        Ok(ListeningSockets { configured, ipv6_loopback })
    }
}

impl ListeningSockets {
    /// Waits for a client of either socket. No connection is lost if the future is dropped.
    pub async fn accept(&self) -> io::Result<AcceptedConnection> {
        let Some(ipv6_loopback) = &self.ipv6_loopback else { return accept(&self.configured).await };
        tokio::select! {
            accepted = accept(&self.configured) => accepted,
            accepted = accept(ipv6_loopback) => accepted.map(AcceptedConnection::into_ipv4_loopback),
        }
    }
}

impl AcceptedConnection {
    /// Presents a connection to `::1` as a connection to `127.0.0.1`, so that ACLs and limits for `127.0.0.1`
    /// apply to all clients of `localhost`. This grants nothing new, since whoever reaches `::1` also reaches
    /// `127.0.0.1`.
    fn into_ipv4_loopback(self) -> Self {
        let mapped = |address: SocketAddr| SocketAddr::from((Ipv4Addr::LOCALHOST, address.port()));
        Self { tcp: self.tcp, peer: mapped(self.peer), local: self.local.map(mapped) }
    }
}

fn lacks_ipv6_loopback(address: SocketAddr, listeners: &[SocketAddr]) -> bool {
    let has_ipv4_loopback = matches!(address.ip(), IpAddr::V4(Ipv4Addr::LOCALHOST | Ipv4Addr::UNSPECIFIED));
    let has_ipv6_loopback = |listener: &SocketAddr| {
        listener.port() == address.port()
            && matches!(listener.ip(), IpAddr::V6(Ipv6Addr::LOCALHOST | Ipv6Addr::UNSPECIFIED))
    };
    has_ipv4_loopback && !listeners.iter().any(has_ipv6_loopback)
}

/// Logs and ignores an error of the socket on `::1`, because the broker can start without that socket.
fn optional<T>(socket: io::Result<T>, port: u16) -> Option<T> {
    match socket {
        Ok(socket) => return Some(socket),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => tracing::warn!(
            "another program has [::1]:{port}, so clients of localhost:{port} may reach it instead of this \
             broker; stop it and restart this server, or give clients 127.0.0.1:{port}"
        ),
        // The machine has no IPv6, so no client connects there.
        Err(error) => tracing::debug!(%error, port, "not listening on ::1"),
    }
    None
}

fn bind(address: SocketAddr) -> io::Result<Socket> {
    loggos_platform::socket::check_not_listening(address)?;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Allows a restart while the last process's connections are in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;

    socket.bind(&address.into())?;
    Ok(socket)
}

fn listen(socket: Socket) -> io::Result<TcpListener> {
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

async fn accept(socket: &TcpListener) -> io::Result<AcceptedConnection> {
    let (tcp, peer) = socket.accept().await?;
    let local = tcp.local_addr().ok();
    Ok(AcceptedConnection { tcp, peer, local })
}
