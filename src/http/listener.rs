//! Accepts the HTTP port's connections, plain or with TLS as their first byte says. Called by `routes`.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{self, IncomingStream};
use loggos_trust::stream::Stream;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};

use super::login::{Guard, Peer};

/// How long a client may take to send its first byte and finish its handshake.
const OPENING_DEADLINE: Duration = Duration::from_secs(60);
/// A connection that is still opening is closed when so many newer ones have come.
const OPENING_MAX: usize = 512;

pub struct Listener {
    socket: TcpListener,
    guard: Arc<Guard>,
    opening: JoinSet<Option<(Stream, Peer)>>,
    newest: VecDeque<AbortHandle>,
}

impl Listener {
    pub fn new(socket: TcpListener, guard: Arc<Guard>) -> Self {
        Self { socket, guard, opening: JoinSet::new(), newest: VecDeque::new() }
    }

    fn open(&mut self, tcp: tokio::net::TcpStream, address: SocketAddr) {
        self.newest.retain(|task| !task.is_finished());
        if self.newest.len() >= OPENING_MAX
            && let Some(oldest) = self.newest.pop_front()
        {
            oldest.abort();
        }
        let guard = Arc::clone(&self.guard);
        let opening =
            async move { tokio::time::timeout(OPENING_DEADLINE, guard.open(tcp, address)).await.ok()? };
        self.newest.push_back(self.opening.spawn(opening));
    }
}

impl serve::Listener for Listener {
    type Io = Stream;
    type Addr = Peer;

    async fn accept(&mut self) -> (Stream, Peer) {
        loop {
            tokio::select! {
                (tcp, address) = serve::Listener::accept(&mut self.socket) => self.open(tcp, address),
                Some(opened) = self.opening.join_next() => {
                    if let Ok(Some(connection)) = opened {
                        return connection;
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<Peer> {
        self.socket.local_addr().map(Peer::plain)
    }
}

impl Connected<IncomingStream<'_, Listener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        stream.remote_addr().clone()
    }
}
