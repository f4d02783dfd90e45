//! Accepts the HTTP port's connections, plain or with TLS as their first byte says.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{self, IncomingStream};
use loggos_trust::stream::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

use super::guard::{Guard, Peer};

/// How long a client may take to send its first byte and finish its handshake.
const OPENING_DEADLINE: Duration = Duration::from_secs(60);
/// The most connections that are still opening, and the most open ones. A newer one closes the oldest, so
/// that leaked connections neither take the logs' descriptors nor keep health checks out.
const CONNECTIONS_MAX: usize = 512;
/// Under a low descriptor limit, each kind gets one descriptor in so many, but not less than the minimum.
const DESCRIPTORS_PER_CONNECTION: usize = 32;
const CONNECTIONS_MIN: usize = 8;
const APPLICATIONS_FACTOR: usize = 4;

pub struct Listener {
    socket: TcpListener,
    guard: Arc<dyn Guard>,
    /// The limit of opening connections, and separately of open ones.
    most: usize,
    opening: JoinSet<Option<(Stream, Peer)>>,
    /// The tasks of `opening`, the oldest first.
    newest: VecDeque<AbortHandle>,
    open: VecDeque<Weak<Stream>>,
}

impl Listener {
    pub fn new(socket: TcpListener, guard: Arc<dyn Guard>) -> Self {
        let limit = loggos_platform::process::descriptor_limit().map_or(usize::MAX, |limit| limit as usize);
        let most = (limit / DESCRIPTORS_PER_CONNECTION).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
        Self { socket, guard, most, opening: JoinSet::new(), newest: VecDeque::new(), open: VecDeque::new() }
    }

    /// Raises the limits, since each of many applications keeps a connection.
    pub fn for_applications(self) -> Self {
        Self { most: self.most * APPLICATIONS_FACTOR, ..self }
    }

    fn open(&mut self, tcp: tokio::net::TcpStream, address: SocketAddr) {
        self.newest.retain(|task| !task.is_finished());
        if self.newest.len() >= self.most
            && let Some(oldest) = self.newest.pop_front()
        {
            oldest.abort();
        }

        // The events of a stream must not wait for the acknowledgement of the previous one.
        let _ = tcp.set_nodelay(true);
        let guard = Arc::clone(&self.guard);
        let opening =
            async move { tokio::time::timeout(OPENING_DEADLINE, guard.open(tcp, address)).await.ok()? };
        self.newest.push_back(self.opening.spawn(opening));
    }

    fn admit(&mut self, stream: Stream) -> Connection {
        self.open.retain(|stream| stream.strong_count() > 0);
        if self.open.len() >= self.most
            && let Some(oldest) = self.open.pop_front().and_then(|oldest| oldest.upgrade())
        {
            // It fails only if the connection has ended already.
            let _ = rustix::net::shutdown(oldest.tcp(), rustix::net::Shutdown::Both);
        }

        let stream = Arc::new(stream);
        self.open.push_back(Arc::downgrade(&stream));
        Connection(stream)
    }
}

impl serve::Listener for Listener {
    type Io = Connection;
    type Addr = Peer;

    async fn accept(&mut self) -> (Connection, Peer) {
        loop {
            // Closed connections free their descriptors only when their tasks run.
            tokio::task::yield_now().await;
            tokio::select! {
                biased;
                Some(opened) = self.opening.join_next() => {
                    if let Ok(Some((stream, peer))) = opened {
                        return (self.admit(stream), peer);
                    }
                }
                (tcp, address) = serve::Listener::accept(&mut self.socket) => self.open(tcp, address),
            }
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        self.socket.local_addr().map(|_| Peer::default())
    }
}

/// A stream that the listener can still shut down.
pub struct Connection(Arc<Stream>);

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut &*self.0).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self.0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut &*self.0).poll_shutdown(cx)
    }
}

impl Connected<IncomingStream<'_, Listener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        stream.remote_addr().clone()
    }
}
