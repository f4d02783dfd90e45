//! Sockets on Linux.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::net::{RecvFlags, SendFlags, sockopt};
use tokio::io::Interest;
use tokio::net::TcpStream;

#[inline]
pub fn send(socket: BorrowedFd<'_>, bytes: &[u8], more: bool) -> io::Result<usize> {
    let flags = if more { SendFlags::NOSIGNAL | SendFlags::MORE } else { SendFlags::NOSIGNAL };
    Ok(rustix::net::send(socket, bytes, flags)?)
}

#[inline]
pub fn send_file(
    socket: BorrowedFd<'_>,
    file: BorrowedFd<'_>,
    mut position: u64,
    len: usize,
) -> io::Result<usize> {
    Ok(rustix::fs::sendfile(socket, file, Some(&mut position), len)?)
}

#[expect(unsafe_code, reason = "neither rustix nor socket2 has TCP_INFO")]
pub fn round_trip(socket: BorrowedFd<'_>) -> Option<Duration> {
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: `tcp_info` has only integers, so any bytes are valid. The kernel writes at most `len` bytes to
    // it, and the descriptor is open for as long as it is borrowed.
    let (result, info) = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let out = (&raw mut info).cast();
        (libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, out, &raw mut len), info)
    };
    (result == 0 && info.tcpi_rtt > 0).then(|| Duration::from_micros(info.tcpi_rtt.into()))
}

#[inline]
pub fn acknowledge_now(socket: BorrowedFd<'_>) {
    let _ = sockopt::set_tcp_quickack(socket, true);
}

#[inline]
pub async fn wait_for_hang_up(tcp: &TcpStream) -> io::Result<()> {
    // Unlike `READABLE`, this interest is met by the close but not by unread data.
    if tcp.ready(Interest::PRIORITY).await?.is_read_closed() {
        return Ok(());
    }
    std::future::pending().await
}

pub fn set_retransmission_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    let millis = u32::try_from(timeout.as_millis()).map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok(sockopt::set_tcp_user_timeout(socket, millis)?)
}

/// The kernel lowers the size to its maximum.
pub fn request_receive_buffer(socket: BorrowedFd<'_>, bytes: usize) -> io::Result<()> {
    Ok(sockopt::set_socket_recv_buffer_size(socket, bytes)?)
}

#[inline]
pub fn next_datagram_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    Ok(rustix::net::recv(socket, &mut [0_u8; 0], RecvFlags::PEEK | RecvFlags::TRUNC)?.1)
}

#[expect(unsafe_code, reason = "neither rustix nor socket2 has SO_MEMINFO")]
pub fn dropped_datagrams(socket: BorrowedFd<'_>) -> Option<u32> {
    const DROPS: usize = libc::SK_MEMINFO_DROPS as usize;
    let mut counters = [0_u32; DROPS + 1];
    let mut len = size_of_val(&counters) as libc::socklen_t;
    let out = counters.as_mut_ptr().cast();

    // SAFETY: The kernel writes at most `len` bytes to `counters`, for which any bytes are valid. The
    // descriptor is open for as long as it is borrowed.
    let result = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_MEMINFO, out, &raw mut len)
    };
    (result == 0).then_some(counters[DROPS])
}

/// The kernel refuses such a bind.
pub const fn check_not_listening(_address: std::net::SocketAddr) -> io::Result<()> {
    Ok(())
}

pub fn abstract_address(name: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}
