//! The connections between the servers of an ensemble. This file has the outgoing links, which reconnect when
//! they break.
//!
//! | file | job |
//! |---|---|
//! | `listener` | incoming connections |
//! | `calls` | connections which show that a lone server belongs to a larger ensemble |
//! | `handshake` | the first frames, and requests |
//! | `notice` | one-way messages outside of Paxos |
//! | `exchange` | sharing the cluster secret, and changing to mutual TLS |
//! | `send_queue` | the bounded queue of frames for one peer |
//! | `framing` | frames on a socket, with deadlines |
//!
//! Each server opens two connections to each peer: the agreement channel, and a bulk channel so that catch-up
//! can't delay agreement. Messages may be lost: a full queue and a broken connection both drop them. Host
//! names are looked up at every connect. [`crate::paxos::traffic`] has the rules for slow links.
//!
//! A server also keeps a link to every server of its ensemble that has connected to it, even a non-member.
//! Such a peer may have joined while this server was down, or be a leader that is completing its own removal.

pub(crate) mod calls;
pub(crate) mod exchange;
mod framing;
pub(crate) mod handshake;
pub(crate) mod listener;
pub(crate) mod notice;
mod send_queue;

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use loggos_dial::{Addresses, DialError, Step};
use loggos_protocol::address;
use loggos_protocol::network::{NetworkProblem, NetworkProblemKind};
use loggos_trust::stream::Stream;
use loggos_trust::{Credentials, PeerTls, Trust};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::paxos::ballot::ServerId;
use crate::paxos::event::ServerIdentity;
use crate::paxos::membership::{EnsembleConfig, MEMBERS_LIMIT};
use crate::paxos::message::Envelope;
use crate::tls;
use framing::FramedSocket;
use handshake::{PeerChannel, PeerHello, PeerRequest, PeerResponse, PeerWelcome};
use notice::{HistoryPosition, PeerAddress, PeerIntroduction, PeerNotice};
use send_queue::{DialFailure, SendQueue};

/// The deadline for each step of a dial: connecting, TLS and the peer's `PeerWelcome`. After a timeout the
/// peer is dialled again.
const DIAL_DEADLINE: Duration = Duration::from_secs(2);
/// A peer that reads nothing for this long is dialled again.
const WRITE_DEADLINE: Duration = Duration::from_secs(5);
/// The first backoff between two dials. It doubles.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The deadline for a request that changes the membership or the leader, which takes time.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(30);

/// An event from a peer connection, for the driver.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// A frame of our ensemble.
    Frame(Envelope),
    /// A peer has opened a new connection for Paxos messages to this server. Its earlier messages may have
    /// been lost.
    Connected {
        peer: ServerId,
        /// Alive as long as the connection is open.
        connection: Weak<()>,
    },
    Notice {
        from: ServerId,
        notice: PeerNotice,
    },
    /// A connection to a peer was refused or reset, so its process is or was down.
    Unreachable(ServerId),
    /// A part of a large catch-up response has arrived from this peer, and more is to come.
    Receiving(ServerId),
    /// A member's address now belongs to an ensemble that `loggos coordinator recover` has created to replace
    /// this ensemble.
    Superseded,
}

/// The two outgoing connections to one peer: `agreement` for Paxos messages, and `bulk` for catch-up traffic.
#[derive(Debug)]
struct PeerLink {
    address: PeerAddress,
    agreement: Arc<SendQueue>,
    bulk: Arc<SendQueue>,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for PeerLink {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// This server's outgoing connections to all its peers.
#[derive(Debug)]
pub(crate) struct PeerLinks {
    trust: Trust,
    identity: ServerIdentity,
    events: mpsc::Sender<PeerEvent>,
    links: BTreeMap<ServerId, PeerLink>,
    /// The other members.
    members: BTreeMap<ServerId, PeerAddress>,
    /// The servers that have connected to this one, each with its latest connection.
    callers: BTreeMap<ServerId, Weak<()>>,
    /// The addresses at which peers were last found. These override the membership's addresses, which can be
    /// updated only while a majority is connected.
    found_at: BTreeMap<ServerId, PeerAddress>,
    introduction: Arc<Mutex<PeerIntroduction>>,
}

impl PeerLinks {
    pub fn new(
        trust: Trust,
        identity: ServerIdentity,
        introduction: PeerIntroduction,
        events: mpsc::Sender<PeerEvent>,
    ) -> Self {
        Self {
            trust,
            identity,
            events,
            links: BTreeMap::new(),
            members: BTreeMap::new(),
            callers: BTreeMap::new(),
            found_at: BTreeMap::new(),
            introduction: Arc::new(Mutex::new(introduction)),
        }
    }

    /// Keeps links to all other members, at their current addresses.
    pub fn set(&mut self, config: &EnsembleConfig) {
        self.members.clear();
        for member in config.members.iter().filter(|member| member.id != self.identity.server) {
            let recorded = PeerAddress { peer: member.peer.clone(), bulk_port: member.bulk_port };
            self.members.insert(member.id, self.found_at.get(&member.id).cloned().unwrap_or(recorded));
        }

        for (id, address) in self.members.clone() {
            self.connect(id, address);
        }
        self.close_unused();
    }

    /// Closes the links to servers that are neither members nor connected to this one.
    pub fn close_unused(&mut self) {
        self.callers.retain(|_, connection| connection.strong_count() > 0);
        self.links.retain(|id, _| self.members.contains_key(id) || self.callers.contains_key(id));
        self.found_at.retain(|id, _| self.links.contains_key(id));
    }

    /// Closes all outgoing connections. Peers that no longer have this server as a member then close their
    /// connections to it too.
    pub fn close_all(&mut self) {
        self.members.clear();
        self.links.clear();
    }

    fn connect(&mut self, to: ServerId, address: PeerAddress) {
        if self.links.get(&to).is_none_or(|link| link.address.peer != address.peer) {
            self.links.insert(to, self.link(to, address));
        }
    }

    fn link(&self, to: ServerId, address: PeerAddress) -> PeerLink {
        // The port for catch-up traffic (the bulk port) in the membership may be outdated. Both connections
        // share this cell, and update it from the peer's handshake response.
        let port = Arc::new(AtomicU16::new(address.bulk_port));
        let start = |channel| {
            let queue = Arc::new(SendQueue::new());
            let dialler = Dialler {
                trust: self.trust.clone(),
                to,
                peer: address.peer.clone(),
                identity: self.identity,
                introduction: Arc::clone(&self.introduction),
                bulk_port: Arc::clone(&port),
                hello: PeerHello {
                    channel,
                    ensemble: self.identity.ensemble,
                    from: self.identity.server,
                    incarnation: self.identity.incarnation,
                },
                queue: Arc::clone(&queue),
                events: self.events.clone(),
            };
            (queue, tokio::spawn(dialler.run()))
        };

        let (agreement, agreement_task) = start(PeerChannel::Agreement);
        let (bulk, bulk_task) = start(PeerChannel::Bulk);
        PeerLink { address, agreement, bulk, tasks: [agreement_task, bulk_task] }
    }

    /// If the task of an outgoing connection has panicked, panics here too. Otherwise the peer would silently
    /// never hear from this server again.
    pub fn resume_panic(&mut self) {
        for task in self.links.values_mut().flat_map(|link| &mut link.tasks).filter(|task| task.is_finished())
        {
            if let Poll::Ready(Err(error)) = Pin::new(task).poll(&mut Context::from_waker(Waker::noop()))
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
        }
    }

    /// Queues a message for the next [`PeerLinks::flush`], or drops it.
    pub fn send(&self, envelope: &Envelope) {
        let Some(link) = self.links.get(&envelope.to) else { return };
        if envelope.message.is_bulk() {
            link.bulk.send(envelope);
        } else if let Some(copy) = link.agreement.send(envelope) {
            link.bulk.send(&copy);
        }
    }

    /// Handles [`PeerEvent::Connected`].
    pub fn on_connected(&mut self, peer: ServerId, connection: Weak<()>) {
        self.callers.insert(peer, connection);
        if let Some(link) = self.links.get(&peer) {
            link.agreement.on_responses_lost();
        }
    }

    /// Connects to `peer` at the address that it has announced on its own connection to this server, even if
    /// this server doesn't know `peer` as a member.
    pub fn on_address(&mut self, peer: ServerId, address: PeerAddress) {
        let has_room =
            self.links.contains_key(&peer) || self.links.len() < self.members.len() + MEMBERS_LIMIT;
        if peer != self.identity.server && has_room {
            self.found_at.insert(peer, address.clone());
            self.connect(peer, address);
        }
    }

    /// Connects to the member `peer` at `address`, where it has responded to an `Info` request. Does nothing
    /// if the member is connected to this server, because it has then announced its current address itself.
    pub fn on_found(&mut self, peer: ServerId, address: PeerAddress) {
        if self.members.contains_key(&peer) && !self.callers.contains_key(&peer) {
            self.on_address(peer, address);
        }
    }

    /// The peer addresses of all servers to which this server keeps outgoing connections.
    pub fn addresses(&self) -> Vec<String> {
        self.links.values().map(|link| link.address.peer.clone()).collect()
    }

    /// Sets the last applied slot and the tree's fingerprint at that slot, which this server sends first on
    /// each new connection, so that peers can detect a diverged history.
    pub fn set_position(&self, position: Option<HistoryPosition>) {
        self.introduction.lock().position = position;
    }

    pub fn is_connected(&self, peer: ServerId) -> bool {
        self.links.get(&peer).is_some_and(|link| link.agreement.is_connected())
    }

    pub fn introduce_again(&self, peer: ServerId) {
        let introduction = self.introduction.lock().clone();
        self.notify(peer, &PeerNotice::Introduction(introduction));
    }

    /// Queues a notice (a one-way message outside of Paxos) for one server.
    pub fn notify(&self, peer: ServerId, notice: &PeerNotice) {
        if let Some(link) = self.links.get(&peer) {
            link.bulk.send(&notice.to_envelope(self.identity));
        }
    }

    /// Queues a notice (a one-way message outside of Paxos) for all members. It goes on the catch-up
    /// connection, where no proposals delay it.
    pub fn broadcast(&self, notice: &PeerNotice) {
        let envelope = notice.to_envelope(self.identity);
        for link in self.members.keys().filter_map(|id| self.links.get(id)) {
            link.bulk.send(&envelope);
        }
    }

    /// Queues a notice (a one-way message outside of Paxos) for all members, on both connections to each, so
    /// that the notice arrives if either connection works.
    pub fn broadcast_on_both_channels(&self, notice: &PeerNotice) {
        let envelope = notice.to_envelope(self.identity);
        for link in self.members.keys().filter_map(|id| self.links.get(id)) {
            for queue in [&link.agreement, &link.bulk].into_iter().filter(|queue| queue.is_connected()) {
                queue.send(&envelope);
            }
        }
    }

    /// The closed ports and slow DNS lookups that keep this server from connecting to members that are up,
    /// now or at the next attempt.
    pub fn problems(&self, is_up: impl Fn(ServerId) -> bool) -> Vec<NetworkProblem> {
        let mut problems = Vec::new();
        for id in self.members.keys().filter(|id| is_up(**id)) {
            let Some(link) = self.links.get(id) else { continue };
            let mut add = |kind, address, cause| {
                problems.push(NetworkProblem { kind, target: id.raw().into(), address, cause });
            };

            let peer = &link.address.peer;
            if let Some(trouble) = address::host_and_port(peer).and_then(|(host, _)| loggos_dial::watch(host))
            {
                add(NetworkProblemKind::SlowLookups, peer.clone(), trouble.to_string());
            }
            for failure in [link.agreement.dial_failure(), link.bulk.dial_failure()].into_iter().flatten() {
                add(NetworkProblemKind::ClosedPort, failure.address, failure.cause);
            }
        }
        problems
    }

    /// For how long no command can have been lost on its way to `leader`, which may be this server.
    pub fn lossless_for(&self, leader: ServerId) -> Duration {
        if leader == self.identity.server {
            return Duration::MAX;
        }
        self.links.get(&leader).map_or(Duration::ZERO, |link| link.agreement.lossless_for())
    }

    /// Sends the queued messages. Never blocks.
    pub fn flush(&self) {
        for link in self.links.values() {
            link.agreement.flush();
            link.bulk.flush();
        }
    }
}

/// Keeps one connection to one peer.
struct Dialler {
    trust: Trust,
    to: ServerId,
    peer: String,
    bulk_port: Arc<AtomicU16>,
    hello: PeerHello,
    identity: ServerIdentity,
    /// This server's addresses and log position, which are sent as the first frame after each handshake.
    introduction: Arc<Mutex<PeerIntroduction>>,
    queue: Arc<SendQueue>,
    events: mpsc::Sender<PeerEvent>,
}

impl Dialler {
    async fn run(self) {
        let mut pause = BACKOFF_MIN;
        let mut logged = false;
        loop {
            let credentials = outgoing(&self.trust);
            match self.dial(credentials.as_deref()).await {
                Ok(stream) => {
                    tracing::debug!(peer = %self.to, address = self.address(), "connected");
                    pause = BACKOFF_MIN;
                    logged = false;

                    let is_current = || {
                        outgoing(&self.trust).as_ref().map(Arc::as_ptr)
                            == credentials.as_ref().map(Arc::as_ptr)
                    };
                    let error = tokio::select! {
                        biased;
                        () = tls::until_disallowed(&self.trust, is_current) => None,
                        error = self.pump(stream) => Some(error),
                    };

                    self.queue.on_disconnected();
                    // No error means that this server's TLS credentials have changed. Reconnect with the new
                    // credentials at once, without a backoff.
                    let Some(error) = error else { continue };
                    tracing::debug!(peer = %self.to, address = self.address(), %error, "disconnected");
                    if error.kind() == io::ErrorKind::TimedOut {
                        self.queue.on_timed_out();
                    }
                    self.hint(&error);
                }
                Err(error) => {
                    if !logged {
                        tracing::debug!(peer = %self.to, address = self.address(), %error, "can't connect");
                        logged = true;
                    }
                    self.queue.on_dial_failed(self.dial_failure(&error));
                    self.hint(&error);
                }
            }

            let jitter = Duration::from_micros(rand::random_range(0..5_000));
            tokio::time::sleep(pause + jitter).await;
            pause = (pause * 2).min(BACKOFF_MAX);
        }
    }

    /// Reports that the peer's process may be down. It is only a hint, and may be lost.
    fn hint(&self, error: &io::Error) {
        let gone = matches!(
            error.kind(),
            io::ErrorKind::ConnectionRefused
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::BrokenPipe
                | io::ErrorKind::UnexpectedEof
        );
        if gone && self.hello.channel == PeerChannel::Agreement {
            drop(self.events.try_send(PeerEvent::Unreachable(self.to)));
        }
    }

    fn address(&self) -> String {
        match self.hello.channel {
            PeerChannel::Bulk => address::with_port(&self.peer, self.bulk_port.load(Ordering::Relaxed)),
            _ => self.peer.clone(),
        }
    }

    /// The dial failure to report; `None` if the DNS lookup failed, which is reported separately.
    fn dial_failure(&self, error: &io::Error) -> Option<DialFailure> {
        let cause = match error.get_ref().and_then(|inner| inner.downcast_ref::<DialError>()) {
            Some(DialError { step: Step::Lookup(_), .. }) => return None,
            Some(DialError { step, .. }) => step.to_string(),
            None => error.to_string(),
        };
        Some(DialFailure { address: self.address(), cause })
    }

    async fn dial(&self, credentials: Option<&Credentials>) -> io::Result<Arc<Stream>> {
        // If DNS fails, an IP address from an earlier lookup may be used, because the peer's `PeerWelcome`
        // shows which server has responded.
        let dialled = FramedSocket::dial(&self.address(), Addresses::Remembered, credentials).await;
        if credentials.is_some() && dialled.as_ref().is_err_and(is_handshake_failure) {
            self.call_without_tls().await?;
        }

        let mut socket = dialled?;
        socket.send(&self.hello.encode()).await?;
        let welcome = PeerWelcome::decode(socket.response(DIAL_DEADLINE).await?).map_err(io::Error::other)?;
        if welcome.ensemble.succeeds(self.hello.ensemble) {
            // Ignore a failed send, which only means that the server's main loop has ended.
            drop(self.events.send(PeerEvent::Superseded).await);
        }
        if (welcome.ensemble, welcome.server) != (self.hello.ensemble, self.to) {
            return Err(io::Error::other(format!(
                "server {} of coordinator {} listens there",
                welcome.server, welcome.ensemble
            )));
        }

        self.bulk_port.store(welcome.bulk_port, Ordering::Relaxed);
        Ok(socket.into_stream())
    }

    /// Sends a `PeerHello` without TLS, and reads nothing. A member that has lost its disk has lost the
    /// secret too, and must still learn that an ensemble [considers it a member](calls).
    async fn call_without_tls(&self) -> io::Result<()> {
        if self.hello.channel == PeerChannel::Agreement {
            let mut socket = FramedSocket::dial(&self.peer, Addresses::Current, None).await?;
            socket.send(&self.hello.encode()).await?;
        }
        Ok(())
    }

    /// Serves a new connection until it breaks, and returns the error. Sends this server's introduction, and
    /// then writes the queued bytes that `SendQueue::flush` couldn't write without blocking.
    async fn pump(&self, stream: Arc<Stream>) -> io::Error {
        let introduction = PeerNotice::Introduction(self.introduction.lock().clone());
        self.queue.on_connected(Arc::clone(&stream), &introduction.to_envelope(self.identity));
        self.queue.flush();

        loop {
            let rest = tokio::select! {
                rest = self.queue.rest() => rest,
                end = send_queue::ended(&stream) => return end,
            };
            if let Err(error) = write(&stream, &rest).await {
                return error;
            }
        }
    }
}

fn is_handshake_failure(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
    )
}

/// Writes `bytes`, for as long as the peer keeps reading. Also flushes what TLS has buffered, even if `bytes`
/// is empty.
async fn write(stream: &Stream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match stream.try_write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                timeout(WRITE_DEADLINE, stream.writable()).await??;
            }
            Err(error) => return Err(error),
        }
        // A fast peer must not keep this task from yielding.
        tokio::task::coop::consume_budget().await;
    }
    timeout(WRITE_DEADLINE, stream.send(&[])).await?
}

/// The credentials with which this server connects to its peers; `None` while it connects without TLS.
fn outgoing(trust: &Trust) -> Option<Arc<Credentials>> {
    let credentials = trust.peer_credentials()?;
    if trust.peer_tls() > PeerTls::Off { Some(credentials) } else { None }
}

/// Sends a request to `address`. Returns the response, and the connection's local address.
pub(crate) async fn send_request(
    trust: &Trust,
    address: &str,
    identity: Option<ServerIdentity>,
    request: &PeerRequest,
) -> io::Result<(PeerResponse, std::net::SocketAddr)> {
    let credentials = match request {
        PeerRequest::Policy { .. } => trust.peer_credentials(),
        _ => outgoing(trust),
    };

    // An `Info` request is used to find out which server is at a host name now, so it needs a fresh DNS
    // lookup. Other requests may fall back to the IP address of an earlier lookup.
    let accepted = if *request == PeerRequest::Info { Addresses::Current } else { Addresses::Remembered };
    let mut socket = FramedSocket::dial(address, accepted, credentials.as_deref()).await?;
    let local = socket.local_addr()?;

    let hello = PeerHello {
        channel: PeerChannel::Request,
        ensemble: identity.map(|own| own.ensemble).unwrap_or_default(),
        from: identity.map(|own| own.server).unwrap_or_default(),
        incarnation: identity.map(|own| own.incarnation).unwrap_or_default(),
    };
    socket.send(&hello.encode()).await?;
    timeout(WRITE_DEADLINE, socket.send(&request.encode())).await??;

    let silence_max = match request {
        PeerRequest::Change(_) | PeerRequest::Transfer(_) | PeerRequest::Reconfig(_) => RESPONSE_DEADLINE,
        _ => DIAL_DEADLINE,
    };
    let response = PeerResponse::decode(socket.response(silence_max).await?).map_err(io::Error::other)?;
    Ok((response, local))
}
