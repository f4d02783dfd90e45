//! Sending without copies, and socket options. A socket that isn't ready gives `WouldBlock`.

use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;

in_both_halves! { socket:
    /// Sends some of `bytes`, and returns how many. With `more`, the kernel may wait for what follows.
    pub fn send(socket: BorrowedFd<'_>, bytes: &[u8], more: bool) -> io::Result<usize>;

    /// Sends up to `len` bytes of a file from `position` on, and returns how many: 0 at the file's end. After
    /// an error, nothing was sent.
    pub fn send_file(socket: BorrowedFd<'_>, file: BorrowedFd<'_>, position: u64, len: usize) -> io::Result<usize>;

    /// A TCP connection's round-trip time, as the kernel has measured it. On a new connection it is that of
    /// the handshake. `None` where a sandbox hides it.
    pub fn round_trip(socket: BorrowedFd<'_>) -> Option<Duration>;

    /// Acknowledges a TCP connection's received bytes without the usual delay. This is a hint.
    pub fn acknowledge_now(socket: BorrowedFd<'_>);

    /// Makes a TCP connection fail once sent bytes stay unacknowledged for this long.
    pub fn set_retransmission_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()>;

    /// Sets the receive buffer to `bytes`, or to less if the system allows only that.
    pub fn request_receive_buffer(socket: BorrowedFd<'_>, bytes: usize) -> io::Result<()>;

    /// A size of buffer that holds the next datagram whole.
    pub fn next_datagram_bytes(socket: BorrowedFd<'_>) -> io::Result<usize>;

    /// How many datagrams the kernel has dropped for this socket, mostly because its buffer was full. The
    /// count wraps around. `None` where the system doesn't count them for each socket.
    pub fn dropped_datagrams(socket: BorrowedFd<'_>) -> Option<u32>;

    /// Fails with `AddrInUse` if a listener has `address` through a wildcard, or the reverse. Call it before
    /// binding a TCP listener with `SO_REUSEADDR`, which on macOS would take that listener's clients.
    pub fn check_not_listening(address: std::net::SocketAddr) -> io::Result<()>;

    /// The address of a Unix socket in Linux's abstract namespace.
    pub fn abstract_address(name: &str) -> io::Result<SocketAddr>;
}

/// Waits until the peer has closed the connection, even if its last bytes are still unread.
#[inline]
pub async fn wait_for_hang_up(tcp: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if crate::IS_LINUX {
        return crate::linux::socket::wait_for_hang_up(tcp).await;
    }
    // Boxed, so that its timer doesn't enlarge every connection on Linux.
    Box::pin(crate::portable::socket::wait_for_hang_up(tcp)).await
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::AsFd;
    use std::os::unix::net::{UnixDatagram, UnixStream};

    use super::*;
    use crate::portable;

    #[test]
    fn a_file_arrives_whole_through_a_socket_that_keeps_filling_up() {
        let content: Vec<u8> = (0..1 << 20).map(|number: u32| (number % 251) as u8).collect();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&content).unwrap();

        for send_file in [send_file, portable::socket::send_file] {
            let (sender, mut receiver) = UnixStream::pair().unwrap();
            sender.set_nonblocking(true).unwrap();
            assert_eq!(
                send_file(sender.as_fd(), file.as_fd(), 0, 0).unwrap(),
                0,
                "0 bytes are not all bytes"
            );

            let mut position = 7;
            let mut received = Vec::new();
            let mut buffer = [0; 5000];
            loop {
                match send_file(sender.as_fd(), file.as_fd(), position, content.len()) {
                    Ok(0) => break,
                    Ok(sent) => position += sent as u64,
                    Err(error) => {
                        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
                        let count = receiver.read(&mut buffer).unwrap();
                        received.extend_from_slice(&buffer[..count]);
                    }
                }
            }

            drop(sender);
            receiver.read_to_end(&mut received).unwrap();
            assert!(received == content[7..]);
        }
    }

    #[tokio::test]
    async fn a_hang_up_is_noticed_behind_unread_bytes_and_not_before() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().await.unwrap();
        client.write_all(b"unread").unwrap();
        server.readable().await.unwrap();

        tokio::select! {
            biased;
            _ = wait_for_hang_up(&server) => panic!("the client is still there"),
            _ = portable::socket::wait_for_hang_up(&server) => panic!("the client is still there"),
            () = std::future::ready(()) => {}
        }

        drop(client);
        portable::socket::wait_for_hang_up(&server).await.unwrap();
        wait_for_hang_up(&server).await.unwrap();
    }

    #[test]
    fn a_listener_is_found_by_its_address_and_through_a_wildcard() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();

        for host in ["127.0.0.1", "0.0.0.0", "[::]"] {
            let check =
                |port| portable::socket::check_not_listening(format!("{host}:{port}").parse().unwrap());
            assert_eq!(check(port).unwrap_err().kind(), io::ErrorKind::AddrInUse, "{host}");
            check(0).unwrap();
        }
    }

    #[test]
    fn the_next_datagram_is_measured_and_stays_queued() {
        for next_datagram_bytes in [next_datagram_bytes, portable::socket::next_datagram_bytes] {
            let (sender, receiver) = UnixDatagram::pair().unwrap();
            receiver.set_nonblocking(true).unwrap();
            assert_eq!(next_datagram_bytes(receiver.as_fd()).unwrap_err().kind(), io::ErrorKind::WouldBlock);

            sender.send(&[1; 1500]).unwrap();
            let mut buffer = vec![0; next_datagram_bytes(receiver.as_fd()).unwrap()];
            assert_eq!(receiver.recv(&mut buffer).unwrap(), 1500);
        }
    }
}
