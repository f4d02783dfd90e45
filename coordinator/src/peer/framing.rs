//! Frames on one socket between servers.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use loggos_dial::{Addresses, PeerCheck};
use loggos_protocol::frame::{FrameDecoder, make_room, put_frame};
use loggos_trust::stream::Stream;
use loggos_trust::{Credentials, any_server};
use rustix::net::sockopt;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{DIAL_DEADLINE, WRITE_DEADLINE};

/// The longest frame: a batch with one entry of a client's longest frame, or values for a server that lags.
pub(super) const FRAME_LIMIT: usize = 64 << 20;
/// The free space in the buffer before each read.
const READ_CAPACITY: usize = 64 << 10;
/// The idle time after which the kernel sends keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// A socket with its read buffer.
pub(super) struct FramedSocket {
    stream: Arc<Stream>,
    buffer: BytesMut,
    decoder: FrameDecoder,
}

impl FramedSocket {
    /// Connects, with TLS if there are credentials.
    pub async fn dial(
        address: &str,
        accepted: Addresses,
        credentials: Option<&Credentials>,
    ) -> io::Result<Self> {
        // Fall back to an IP address from an earlier DNS lookup only if TLS authenticates the peer, since
        // another host may have that address now. Checking the ids in the `PeerWelcome` would be too late:
        // the first frame could already stop an unrelated, newly founded server, or lead to that host being
        // sent the cluster secret.
        let check = PeerCheck::Certificate { has_tls: credentials.is_some() };
        let accepted = if check.allows_remembered() { accepted } else { Addresses::Current };
        let tcp = loggos_dial::dial(address, accepted, DIAL_DEADLINE).await?.socket;
        configure(&tcp)?;

        let stream = match credentials {
            Some(own) => {
                let connecting = Stream::connect(tcp, own.client_config(), any_server());
                timeout(DIAL_DEADLINE, connecting).await.map_err(|_| silence("the TLS handshake"))??
            }
            None => tcp.into(),
        };
        Ok(Self::new(Arc::new(stream), FRAME_LIMIT))
    }

    /// Takes over a stream whose frames have at most `limit` bytes.
    pub fn new(stream: Arc<Stream>, limit: usize) -> Self {
        Self { stream, buffer: BytesMut::new(), decoder: FrameDecoder::new(limit) }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.stream.tcp().local_addr()
    }

    pub async fn send(&mut self, payload: &[u8]) -> io::Result<()> {
        let mut frame = BytesMut::with_capacity(payload.len() + 4);
        put_frame(&mut frame, payload);
        self.stream.send(&frame).await
    }

    pub async fn frame(&mut self) -> io::Result<Bytes> {
        self.frame_in_parts(|| {}).await
    }

    /// Reads the next frame. `on_part` is called whenever a part of the frame has arrived, and more is to
    /// come.
    pub async fn frame_in_parts(&mut self, mut on_part: impl FnMut()) -> io::Result<Bytes> {
        loop {
            if let Some(frame) = self.decode()? {
                return Ok(frame);
            }
            if !self.buffer.is_empty() {
                on_part();
            }
            self.read().await?;
        }
    }

    /// Reads a response frame, however long that takes, unless the peer is silent for `silence_max`.
    pub async fn response(&mut self, silence_max: Duration) -> io::Result<Bytes> {
        loop {
            if let Some(frame) = self.decode()? {
                return Ok(frame);
            }
            timeout(silence_max, self.read()).await.map_err(|_| silence("the request"))??;
        }
    }

    fn decode(&mut self) -> io::Result<Option<Bytes>> {
        self.decoder.decode(&mut self.buffer).map_err(io::Error::other)
    }

    async fn read(&mut self) -> io::Result<()> {
        make_room(&mut self.buffer, 0, READ_CAPACITY);
        if (&*self.stream).read_buf(&mut self.buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }

    /// The socket, when the handshake is over and nothing more was read.
    pub fn into_stream(self) -> Arc<Stream> {
        self.stream
    }
}

fn silence(step: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("{step} got no response in time"))
}

pub(super) fn configure(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    // A peer can vanish and return at another address. Without this timeout, the kernel would retransmit to
    // the old address for a quarter of an hour, and pause for up to two minutes after a network partition
    // heals.
    loggos_platform::socket::set_retransmission_timeout(tcp.as_fd(), WRITE_DEADLINE)?;
    sockopt::set_tcp_keepidle(tcp, KEEPALIVE)?;
    Ok(sockopt::set_socket_keepalive(tcp, true)?)
}
