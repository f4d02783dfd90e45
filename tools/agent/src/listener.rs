//! Binds the sockets that the agent listens on; `sockets` reads them.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::PathBuf;

use loggos_protocol::address::host_and_port;
use tokio::net::{TcpListener, UdpSocket, UnixDatagram, UnixListener};

/// The receive buffer that a UDP socket requests, to outlast bursts. The kernel grants up to
/// `net.core.rmem_max`.
const UDP_BUFFER: usize = 8 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(
        "expected tcp:ADDR:PORT or unix:PATH, for syslog also udp:ADDR:PORT or unixgram:PATH, found {0:?}"
    )]
    InvalidAddress(String),
    #[error("can't listen on {0}: {1}")]
    Bind(String, #[source] io::Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// One line each.
    Lines,
    Syslog,
}

#[derive(Clone, Copy, Debug)]
pub enum Transport {
    Tcp,
    Unix,
    Udp,
    Unixgram,
}

/// A bound socket.
#[derive(Debug)]
pub enum Socket {
    /// A stream of lines or messages.
    Tcp(TcpListener),
    /// A stream of lines or messages from this machine.
    Unix(UnixListener),
    /// A message per datagram.
    Udp(UdpSocket),
    /// A message per datagram, from this machine.
    Unixgram(UnixDatagram),
}

/// Splits `tcp:ADDR:PORT` or `tcp://ADDR:PORT` into transport and address.
pub fn parse(listen: &str, format: Format) -> Result<(Transport, &str), ListenError> {
    let (scheme, address) = listen.split_once(':').unwrap_or_default();
    // The path `//run/x` is `/run/x`, so only a host loses its slashes.
    let host = address.trim_start_matches("//");
    let has_port = host_and_port(host).is_some();
    match (scheme.to_ascii_lowercase().as_str(), format) {
        ("tcp", _) if has_port => Ok((Transport::Tcp, host)),
        ("udp", Format::Syslog) if has_port => Ok((Transport::Udp, host)),
        ("unix", _) if !address.is_empty() => Ok((Transport::Unix, address)),
        ("unixgram", Format::Syslog) if !address.is_empty() => Ok((Transport::Unixgram, address)),
        _ => Err(ListenError::InvalidAddress(listen.to_owned())),
    }
}

pub async fn bind(listen: &str, mode: u32, format: Format) -> Result<Socket, ListenError> {
    let (transport, address) = parse(listen, format)?;
    let bound = match transport {
        Transport::Tcp => TcpListener::bind(address).await.map(Socket::Tcp),
        Transport::Udp => UdpSocket::bind(address).await.and_then(|socket| {
            loggos_platform::socket::request_receive_buffer(socket.as_fd(), UDP_BUFFER)?;
            Ok(Socket::Udp(socket))
        }),
        Transport::Unix => bind_path(address, mode, UnixListener::bind).map(Socket::Unix),
        Transport::Unixgram => bind_path(address, mode, UnixDatagram::bind).map(Socket::Unixgram),
    };
    bound.map_err(|error| ListenError::Bind(listen.to_owned(), error))
}

fn bind_path<'a, S>(path: &'a str, mode: u32, bind: impl Fn(&'a str) -> io::Result<S>) -> io::Result<S> {
    remove_stale(path)?;
    let socket = bind(path)?;
    set_path_mode(path, mode)?;
    Ok(socket)
}

/// Sets the permissions of a bound socket's file, if it has one. Fails if the file has gone.
pub fn set_mode(listen: &str, mode: u32, format: Format) -> io::Result<()> {
    match parse(listen, format) {
        Ok((Transport::Unix | Transport::Unixgram, path)) => set_path_mode(path, mode),
        _ => Ok(()),
    }
}

fn set_path_mode(path: &str, mode: u32) -> io::Result<()> {
    // An abstract socket has no file.
    if path.starts_with('\0') {
        return Ok(());
    }

    if !fs::symlink_metadata(path)?.file_type().is_socket() {
        return Err(io::Error::other("the socket file has been replaced"));
    }
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Removes a socket file without a listener. Anything else at the path stays, and is an error.
fn remove_stale(path: &str) -> io::Result<()> {
    let Ok(metadata) = fs::symlink_metadata(path) else { return Ok(()) };
    if !metadata.file_type().is_socket() {
        return Err(io::Error::other("the path is in use by a file or a symbolic link"));
    }

    // A datagram's connect never waits and sends nothing. On a live stream socket it fails with EPROTOTYPE.
    match std::os::unix::net::UnixDatagram::unbound()?.connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        _ => Err(io::Error::other("the socket is in use by another process; stop it or choose another path")),
    }
}

impl Socket {
    pub fn address(&self) -> String {
        match self {
            Self::Tcp(listener) => {
                listener.local_addr().map(|address| format!("tcp:{address}")).unwrap_or_default()
            }
            Self::Udp(socket) => {
                socket.local_addr().map(|address| format!("udp:{address}")).unwrap_or_default()
            }
            Self::Unix(listener) => format!("unix:{}", path_of(listener.local_addr().ok())),
            Self::Unixgram(socket) => format!("unixgram:{}", path_of(socket.local_addr().ok())),
        }
    }
}

fn path_of(address: Option<tokio::net::unix::SocketAddr>) -> String {
    let path = address.and_then(|address| address.as_pathname().map(PathBuf::from));
    path.map_or_else(String::new, |path| path.display().to_string())
}
