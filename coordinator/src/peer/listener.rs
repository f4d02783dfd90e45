//! Incoming peer connections, whose frames and requests go to the driver.
//!
//! Until the server belongs to an ensemble, it serves only requests for its description and its seed (an
//! imported tree).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_dial::Addresses;
use loggos_trust::{Mode, PeerTls, SecretOrigin, Subject, Trust};
use parking_lot::RwLock;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::PeerEvent;
use super::calls::{PeerContact, PeerContacts};
use super::exchange::SecretExchange;
use super::framing::{self, FRAME_LIMIT, FramedSocket};
use super::handshake::{
    HostResolution, PeerChannel, PeerHello, PeerRequest, PeerResponse, PeerWelcome, SeedId, ServerInfo,
};
use super::notice::PeerNotice;
use crate::client_log::{ClientProblem, ClientProblemLogger};
use crate::config::descriptor_limit;
use crate::paxos::codec::decode_envelope;
use crate::paxos::event::ServerIdentity;
use crate::paxos::membership::MembershipChange;
use crate::paxos::message::Envelope;
use crate::tls;

/// The most incoming connections: two per member, and requests.
const CONNECTIONS_MAX: usize = 512;
/// Under a low descriptor limit, each of the two peer ports gets this fraction (1/n) of the descriptors, but
/// at least `CONNECTIONS_MIN`.
const DESCRIPTORS_PER_CONNECTION: usize = 16;
const CONNECTIONS_MIN: usize = 16;
/// The deadline for a peer's first frame.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// The deadline for responding to a request.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(30);
/// The pause after a failed accept, such as for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The longest frame from a peer that lacks a required server certificate, and so may send only the few
/// requests that `is_public` allows.
const UNAUTHENTICATED_FRAME_LIMIT: usize = 16 << 10;
/// The interval at which the Paxos engine is told that a large catch-up response is still arriving, so that
/// it doesn't retry the request.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// The bytes of a seed (an imported tree) in one response.
const SEED_CHUNK: usize = 256 << 10;
/// The message for a server that lacks the secret.
pub(crate) const NEEDS_SECRET: &str = "a server that joins a secured cluster, or has lost its disk, needs the cluster \
     secret: copy the file `secret` from another server's data directory, and start with --secret FILE";

#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub request: PeerRequest,
    pub response: oneshot::Sender<PeerResponse>,
}

/// How the peer ports handle incoming connections, depending on whether the server is a member yet.
#[derive(Clone, Debug)]
pub(crate) enum ListenerState {
    /// A server without an ensemble, with its description and the bytes of its seed (an imported tree), if it
    /// has one.
    Joining { info: Box<ServerInfo>, seed: Bytes },
    /// A running member.
    Member {
        identity: ServerIdentity,
        bulk_port: u16,
        frames: mpsc::Sender<PeerEvent>,
        requests: mpsc::Sender<PendingRequest>,
    },
}

/// The state that the listeners of the peer port and the bulk port (for catch-up traffic) share.
#[derive(Debug)]
pub(crate) struct PeerListenerContext {
    /// Changes when the server copies an imported tree, and when it becomes a member.
    pub state: RwLock<ListenerState>,
    pub exchange: Arc<SecretExchange>,
    pub log: ClientProblemLogger,
    pub calls: Arc<PeerContacts>,
}

impl ListenerState {
    /// The state of a server without an ensemble.
    pub fn joining(info: &ServerInfo, seed: Option<(SeedId, Bytes)>) -> Self {
        let (id, seed) = seed.unzip();
        Self::Joining {
            info: Box::new(ServerInfo { seed: id, ..info.clone() }),
            seed: seed.unwrap_or_default(),
        }
    }
}

enum End {
    Broken(io::Error),
    Rejected(ClientProblem),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        // The kind `Other` stands for frames that are too long or malformed.
        if error.kind() == io::ErrorKind::Other {
            Self::Rejected(ClientProblem::NoPeer)
        } else {
            Self::Broken(error)
        }
    }
}

/// Accepts peer connections on `listener`, until the task is aborted.
pub(crate) async fn accept(listener: TcpListener, shared: Arc<PeerListenerContext>) {
    let most = (descriptor_limit() / DESCRIPTORS_PER_CONNECTION).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
    let permits = Arc::new(Semaphore::new(most));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a peer connection; retrying shortly");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            shared.log.report(peer, &ClientProblem::Full { most });
            continue;
        };

        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            match serve(stream, &shared).await {
                // Don't log a TLS connection that this server can't accept for lack of the cluster secret.
                // While an ensemble forms, some servers have the secret, and so use TLS, before others.
                Err(End::Rejected(ClientProblem::Tls)) if shared.exchange.trust.mode() != Mode::Local => {}
                Err(End::Rejected(reason)) => shared.log.report(peer, &reason),
                Err(End::Broken(error)) => tracing::debug!(%error, "a peer's connection ended"),
                Ok(()) => {}
            }
            drop(permit);
        });
    }
}

async fn serve(tcp: TcpStream, shared: &PeerListenerContext) -> Result<(), End> {
    let trust = &shared.exchange.trust;
    let late = |_| io::Error::from(io::ErrorKind::TimedOut);
    framing::configure(&tcp)?;
    let caller = SocketAddr::new(tcp.peer_addr()?.ip().to_canonical(), tcp.local_addr()?.port());
    let accepted = timeout(HELLO_DEADLINE, tls::accept(tcp, trust.peer_credentials())).await.map_err(late)?;
    let stream = Arc::new(accepted.map_err(End::Rejected)?);

    let is_server = || tls::subject(&stream, trust.peer_credentials()) == Some(Subject::Server);
    let is_allowed = || trust.peer_tls() < PeerTls::Required || is_server();
    let limit = if is_allowed() { FRAME_LIMIT } else { UNAUTHENTICATED_FRAME_LIMIT };
    let mut socket = FramedSocket::new(Arc::clone(&stream), limit);
    let hello = timeout(HELLO_DEADLINE, socket.frame()).await.map_err(late)??;
    let hello = PeerHello::decode(hello).map_err(io::Error::other)?;

    // Record a *call*: a connection from a server that considers this server a member. A call can show a sole
    // voter that it runs on an old copy of its directory or has lost its disk, and so stop that voter. Hence
    // a call counts only from a peer that is authorized to connect, or if anybody may join anyway.
    let is_call = hello.channel == PeerChannel::Agreement && !hello.from.is_none();
    if is_call && (is_allowed() || admits_strangers(trust)) {
        shared.calls.push(PeerContact { hello, from: caller });
    }

    // A server that has just joined connects before it is given the cluster secret. Close its connection
    // without logging a warning.
    let awaits_secret = !is_allowed() && admits_strangers(trust) && !hello.from.is_none();
    let refused = || if awaits_secret { Ok(()) } else { Err(End::Rejected(ClientProblem::NoServer)) };

    if hello.channel != PeerChannel::Request {
        return tokio::select! {
            biased;
            () = tls::until_disallowed(trust, is_allowed) => refused(),
            ended = receive(socket, hello, shared) => Ok(ended?),
        };
    }

    let request = timeout(HELLO_DEADLINE, socket.frame()).await.map_err(late)??;
    let request = PeerRequest::decode(request).map_err(io::Error::other)?;
    if !is_public(&request, trust) && !is_server() {
        socket.send(&PeerResponse::Rejected(NEEDS_SECRET.to_owned()).encode()).await?;
        return refused();
    }

    let response = timeout(RESPONSE_DEADLINE, handle(request, caller.ip(), shared)).await.map_err(late)?;
    Ok(socket.send(&response.encode()).await?)
}

/// Whether a request is served without a server's certificate.
fn is_public(request: &PeerRequest, trust: &Trust) -> bool {
    match request {
        PeerRequest::Announcement { .. } => true,
        PeerRequest::Policy { .. } | PeerRequest::Unauthenticated => false,
        PeerRequest::Seed { .. } if trust.mode() == Mode::Required => false,
        _ if trust.peer_tls() < PeerTls::Required => true,
        PeerRequest::Info
        | PeerRequest::Resolve { .. }
        | PeerRequest::Change(MembershipChange::Join { .. }) => admits_strangers(trust),
        _ => false,
    }
}

/// Whether servers without the secret may join. An ensemble in security mode `open` that generated its own
/// secret allows that, and gives them the secret once they are members.
fn admits_strangers(trust: &Trust) -> bool {
    trust.mode() == Mode::Open && trust.origin() != SecretOrigin::Supplied
}

/// Passes a peer's messages to the driver.
async fn receive(mut socket: FramedSocket, hello: PeerHello, shared: &PeerListenerContext) -> io::Result<()> {
    let ListenerState::Member { identity, bulk_port, frames, .. } = shared.state.read().clone() else {
        return Err(io::Error::new(io::ErrorKind::NotConnected, "no member of a coordinator yet"));
    };

    // Send this server's identity even to a server of another ensemble, before closing the connection, so
    // that the other server learns that it has reached the wrong ensemble.
    let ensemble = identity.ensemble;
    let server = identity.server;
    let incarnation = identity.incarnation;
    let welcome = PeerWelcome { ensemble, server, incarnation, bulk_port };
    socket.send(&welcome.encode()).await?;
    if hello.ensemble != identity.ensemble {
        return Err(io::Error::other("a server of another coordinator"));
    }

    let mut reported_at = Instant::now();
    let mut on_part = || {
        if hello.channel == PeerChannel::Bulk && reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            // Drop the event if the channel is full. It only says that a large frame is still arriving, and
            // is sent again when more bytes arrive.
            drop(frames.try_send(PeerEvent::Receiving(hello.from)));
        }
    };

    let mut envelope = next_envelope(&mut socket, &mut on_part).await?;
    let connection = Arc::new(());
    let connected = PeerEvent::Connected { peer: hello.from, connection: Arc::downgrade(&connection) };
    // Report `Connected` only after the peer's first frame. That frame shows that the peer considers the
    // connection open, and so no longer drops its messages to this server.
    if hello.channel == PeerChannel::Agreement {
        let Ok(()) = frames.send(connected).await else { return Ok(()) };
    }

    loop {
        if let Some(event) = event_of(envelope, hello, identity)
            && frames.send(event).await.is_err()
        {
            return Ok(());
        }
        envelope = next_envelope(&mut socket, &mut on_part).await?;
    }
}

/// The event for an envelope, unless it is from or for another server.
fn event_of(envelope: Envelope, hello: PeerHello, own: ServerIdentity) -> Option<PeerEvent> {
    let is_from_caller = envelope.ensemble == own.ensemble
        && envelope.from == hello.from
        && envelope.from_incarnation == hello.incarnation;
    if !is_from_caller {
        return None;
    }

    if envelope.to == own.server {
        return Some(PeerEvent::Frame(envelope));
    }
    PeerNotice::from_envelope(&envelope).map(|notice| PeerEvent::Notice { from: hello.from, notice })
}

async fn next_envelope(socket: &mut FramedSocket, on_part: impl FnMut()) -> io::Result<Envelope> {
    decode_envelope(socket.frame_in_parts(on_part).await?).map_err(io::Error::other)
}

async fn handle(request: PeerRequest, caller: IpAddr, shared: &PeerListenerContext) -> PeerResponse {
    let exchange = &shared.exchange;
    let response = match request {
        PeerRequest::Announcement { needs_secret } => {
            exchange.announce(needs_secret).map(|own| PeerResponse::json(&own))
        }
        PeerRequest::Policy { for_witness } => exchange.record(for_witness).map(PeerResponse::Data),
        PeerRequest::Resolve { host } => return PeerResponse::json(&resolve(&host, caller).await),
        _ => return forward_to_driver(request, shared).await,
    };
    response.unwrap_or_else(|| PeerResponse::Rejected("it has no cluster secret".to_owned()))
}

async fn resolve(host: &str, caller: IpAddr) -> HostResolution {
    let found = loggos_dial::lookup(host, 0, Addresses::Current, RESPONSE_DEADLINE).await;
    let Ok(addresses) = found else { return HostResolution::Nowhere };
    if addresses.iter().any(|address| address.ip() == caller) {
        HostResolution::Caller
    } else {
        HostResolution::Elsewhere
    }
}

async fn forward_to_driver(request: PeerRequest, shared: &PeerListenerContext) -> PeerResponse {
    let requests = match shared.state.read().clone() {
        ListenerState::Joining { info, seed } => {
            return match request {
                PeerRequest::Info => PeerResponse::ServerInfo(info),
                PeerRequest::Seed { offset } => {
                    let start = usize::try_from(offset).unwrap_or(usize::MAX).min(seed.len());
                    PeerResponse::Data(seed.slice(start..seed.len().min(start + SEED_CHUNK)))
                }
                _ => PeerResponse::Rejected("this server is no member of a coordinator yet".to_owned()),
            };
        }
        ListenerState::Member { requests, .. } => requests,
    };

    let (response, receiver) = oneshot::channel();
    if requests.send(PendingRequest { request, response }).await.is_err() {
        return PeerResponse::Rejected("the server stops".to_owned());
    }
    receiver.await.unwrap_or_else(|_| PeerResponse::Rejected("the server stops".to_owned()))
}
