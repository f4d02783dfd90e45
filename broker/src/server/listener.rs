//! Accepts connections until it is told to stop, and then waits for those that are open to end.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::connection;
use crate::api::Context;
use crate::refusal_log::{self, Kind, Reason};

/// Connections that the system may hold for us before we accept them.
const BACKLOG: i32 = 1024;
/// Pause after an accept that failed, as when there are no descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How often accept failures are logged.
const COMPLAIN: Duration = Duration::from_secs(10);
/// How long open connections may take to send their last answers.
const CLOSE_DEADLINE: Duration = Duration::from_secs(5);

/// A port that is ours. Nobody can connect yet: a client that is taken in before there is an answer waits for it, and
/// one that is refused asks elsewhere, or again.
pub(crate) struct Listener {
    socket: Socket,
}

impl Listener {
    /// Binds; port 0 takes a free one.
    pub fn bind(address: SocketAddr) -> std::io::Result<Self> {
        let domain = if address.is_ipv6() { Domain::IPV6 } else { Domain::IPV4 };
        let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        // A port whose last server has just ended is free.
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        Ok(Self { socket })
    }

    /// Where it will listen.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.socket.local_addr()?.as_socket().ok_or_else(|| std::io::ErrorKind::AddrNotAvailable.into())
    }

    /// Lets clients connect.
    pub fn open(self) -> std::io::Result<OpenListener> {
        self.socket.listen(BACKLOG)?;
        Ok(OpenListener { socket: TcpListener::from_std(self.socket.into())? })
    }
}

/// Where clients connect.
pub(crate) struct OpenListener {
    socket: TcpListener,
}

impl OpenListener {
    /// Serves until `stop` says so.
    pub async fn run(self, context: Arc<Context>, stop: watch::Receiver<bool>) {
        let mut connections = JoinSet::new();
        let mut stopping = stop.clone();
        let mut counting = std::pin::pin!(refusal_log::keep_count());
        let open = metrics::gauge!("loggos_connections");
        let mut complained: Option<Instant> = None;
        loop {
            open.set(u32::try_from(connections.len()).unwrap_or(u32::MAX));
            tokio::select! {
                accepted = self.socket.accept() => match accepted {
                    Ok((stream, peer)) => {
                        let most = context.table.configs().number("max.connections");
                        if i64::try_from(connections.len()).unwrap_or(i64::MAX) >= most {
                            let what = format_args!("{most} connections are open");
                            let remedy = "let clients keep theirs, or raise max.connections";
                            refusal_log::tell(peer, None, &Reason::new(Kind::Limit, what, remedy));
                            continue;
                        }
                        connections.spawn(connection::serve(stream, peer, Arc::clone(&context), stop.clone()));
                    }
                    Err(error) => {
                        if complained.is_none_or(|at| at.elapsed() >= COMPLAIN) {
                            complained = Some(Instant::now());
                            let open = connections.len();
                            tracing::warn!(%error, open, "connections can't be accepted; is `ulimit -n` too low?");
                        }
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                () = &mut counting => {}
                () = connection::told_to_stop(&mut stopping) => break,
            }
        }
        drop(self.socket);
        let all = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(CLOSE_DEADLINE, all).await.is_err() {
            connections.abort_all();
        }
    }
}
