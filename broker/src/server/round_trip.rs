//! A connection's round-trip time, as the kernel has measured it.

use std::os::fd::AsRawFd;
use std::time::Duration;

use tokio::net::TcpStream;

/// On a new connection it is that of the handshake. `None` where a sandbox hides it.
#[expect(unsafe_code, reason = "neither rustix nor socket2 has TCP_INFO")]
pub(super) fn of(tcp: &TcpStream) -> Option<Duration> {
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: `tcp_info` has only integers, so any bytes are valid. The kernel writes at most `len` bytes to
    // it, and the descriptor is open for as long as it is borrowed.
    let (result, info) = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let (socket, out) = (tcp.as_raw_fd(), (&raw mut info).cast());
        (libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, out, &raw mut len), info)
    };
    (result == 0 && info.tcpi_rtt > 0).then(|| Duration::from_micros(info.tcpi_rtt.into()))
}
