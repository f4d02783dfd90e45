//! Sockets without Linux's calls.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::BorrowedFd;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, sockopt};
use tokio::io::Interest;
use tokio::net::TcpStream;

pub use super::native::{round_trip, set_retransmission_timeout};

/// The most of a file that is read for one send. What the socket doesn't take is read again.
const COPY_BYTES: usize = 64 << 10;
/// How often a connection with unread bytes is checked for a hang-up.
const HANG_UP_INTERVAL: Duration = Duration::from_millis(20);
/// How long a connection to this machine may take, where a firewall drops it instead of refusing it.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// A closed connection gives an error and no signal, because a Rust program ignores SIGPIPE.
pub fn send(socket: BorrowedFd<'_>, bytes: &[u8], _more: bool) -> io::Result<usize> {
    Ok(rustix::net::send(socket, bytes, SendFlags::empty())?)
}

/// It copies, because the `sendfile` of macOS fails with `EAGAIN` after it has sent a part, and takes a
/// length of 0 for the whole file.
pub fn send_file(
    socket: BorrowedFd<'_>,
    file: BorrowedFd<'_>,
    position: u64,
    len: usize,
) -> io::Result<usize> {
    let mut buffer = vec![0; len.min(COPY_BYTES)];
    let count = rustix::io::pread(file, &mut buffer[..], position)?;
    if count == 0 {
        return Ok(0);
    }

    send(socket, &buffer[..count], false)
}

pub const fn acknowledge_now(_socket: BorrowedFd<'_>) {}

/// It polls, because unread bytes meet every interest that a close meets.
pub async fn wait_for_hang_up(tcp: &TcpStream) -> io::Result<()> {
    while !tcp.ready(Interest::READABLE).await?.is_read_closed() {
        tokio::time::sleep(HANG_UP_INTERVAL).await;
    }
    Ok(())
}

/// macOS rejects a size above `kern.ipc.maxsockbuf`.
pub fn request_receive_buffer(socket: BorrowedFd<'_>, mut bytes: usize) -> io::Result<()> {
    loop {
        match sockopt::set_socket_recv_buffer_size(socket, bytes) {
            Err(Errno::NOBUFS) if bytes > 1 => bytes /= 2,
            result => return Ok(result?),
        }
    }
}

/// On macOS, `FIONREAD` counts all queued datagrams.
pub fn next_datagram_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    // An empty queue must give `WouldBlock` and not 0, or a datagram that arrives next could be cut short.
    rustix::net::recv(socket, &mut [0_u8; 1], RecvFlags::PEEK)?;
    Ok(rustix::io::ioctl_fionread(socket)? as usize)
}

pub const fn dropped_datagrams(_socket: BorrowedFd<'_>) -> Option<u32> {
    None
}

/// It connects, since a trial bind would miss an IPv6 wildcard that also takes IPv4, as Java's does.
pub fn check_not_listening(address: std::net::SocketAddr) -> io::Result<()> {
    if address.port() == 0 {
        return Ok(());
    }

    let hosts: Vec<IpAddr> = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => vec![Ipv4Addr::LOCALHOST.into()],
        IpAddr::V6(ip) if ip.is_unspecified() => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
        ip => vec![ip],
    };
    for host in hosts {
        // Another machine's address is not dialled. The caller's bind reports it.
        let is_local = std::net::UdpSocket::bind((host, 0)).is_ok();
        let target = std::net::SocketAddr::new(host, address.port());
        if is_local && std::net::TcpStream::connect_timeout(&target, LOCAL_CONNECT_TIMEOUT).is_ok() {
            return Err(Errno::ADDRINUSE.into());
        }
    }
    Ok(())
}

pub fn abstract_address(_name: &str) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract sockets"))
}
