//! Serves one client's socket: reads a four-letter word, or a connect request and then requests, and writes
//! the frames in the client's outbox (its queue of replies and watch events).
//!
//! Requests go to the driver (the task that runs Paxos and the tree) in the order of their arrival, through a
//! bounded channel. The socket isn't read while that channel is full, while the client has too many
//! outstanding requests or unsent bytes, or while the request memory budget is full.

use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_budget::{Budget, FrameReader, Lane, SMALL_BYTES};
use loggos_protocol::frame::{FrameDecoder, FrameError};
use loggos_protocol::zookeeper::{ConnectRequest, Request, WORD_REFUSED, broker_session};
use loggos_trust::stream::Stream;
use loggos_trust::{Mode, Subject, Trust, principal};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::admission::ClientPortPermit;
use crate::client_log::{ClientProblem, ClientProblemLogger};
use crate::driver::DriverInput;
use crate::tls;
use crate::watches::ConnectionId;
use crate::wire::four_letter::{self, FourLetterWord};
use crate::wire::outbox::{ClientOutbox, NonBlockingSocket, UnsentBytes};
use crate::wire::request::{ClientTransport, IncomingZkRequest};

/// The deadline for a client's first frame.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// A client that reads nothing for this long is disconnected.
const WRITE_DEADLINE: Duration = Duration::from_secs(30);
/// The sender of a four-letter word has this long to read the response and close.
const WORD_DEADLINE: Duration = Duration::from_secs(2);
/// How long a client may pause in the middle of sending a request.
const READ_DEADLINE: Duration = Duration::from_secs(60);
/// Frames up to this length, such as pings, are always read without waiting for the process's memory budget
/// for requests.
const TINY_BYTES: usize = 128;
/// How often a session's timeout is renewed while its client's request waits for the memory budget for
/// requests. The socket isn't read meanwhile, so the client's pings can't renew the session.
const QUEUED_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// While a client has fewer requests outstanding than this, its frames of up to `SMALL_BYTES` are read
/// without waiting for the memory budget for requests.
const SMALL_OUTSTANDING: usize = 8;

/// The two channels on which client connections send to the driver, which is the task that runs Paxos and the
/// tree.
#[derive(Clone, Debug)]
pub(crate) struct DriverChannels {
    /// The channel that is served with priority: for new connections, pings, and everything from brokers.
    pub urgent: mpsc::Sender<DriverInput>,
    pub ordinary: mpsc::Sender<DriverInput>,
}

/// The limits, log and security policy that all client connections share.
#[derive(Clone, Debug)]
pub(crate) struct ClientConnectionSettings {
    /// The longest frame that a client may send, in bytes.
    pub frame: usize,
    /// The total bytes that are queued for all clients, and not sent yet.
    pub unsent: UnsentBytes,
    /// Logs why a connection ended.
    pub client_log: ClientProblemLogger,
    /// Decides who may connect.
    pub trust: Trust,
}

enum End {
    /// The connection broke, or the client closed it.
    Closed(io::Error),
    Rejected(ClientProblem),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        let is_stall = error.kind() == io::ErrorKind::TimedOut && error.raw_os_error().is_none();
        if is_stall { Self::Rejected(ClientProblem::Stalled) } else { Self::Closed(error) }
    }
}

/// Serves the client until either side closes the connection.
pub(super) async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    id: ConnectionId,
    lanes: &DriverChannels,
    limits: ClientConnectionSettings,
    permit: &mut ClientPortPermit,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%peer, %error, "can't switch Nagle's algorithm off");
    }

    let mut frames = FrameReader::new(Budget::of_process(), READ_DEADLINE).with_quick_acks();
    let trust = &limits.trust;
    let decoder = FrameDecoder::new(limits.frame);
    let greeting = async {
        let stream = tls::accept(stream, trust.credentials()).await.map_err(End::Rejected)?;
        first(&stream, &mut frames, decoder).await.map(|first| (Arc::new(stream), first))
    };
    let Some(greeting) = permit.unless_evicted(timeout(HANDSHAKE_DEADLINE, greeting)).await else {
        tracing::debug!(%peer, "a silent connection is evicted for a new one");
        return;
    };

    let (stream, connect) = match greeting {
        Ok(Ok((stream, FirstFrame::Connect(connect)))) if is_allowed(&stream, trust) => (stream, connect),
        Ok(Ok((_, FirstFrame::Connect(_)))) => {
            limits.client_log.report(peer, &ClientProblem::Plaintext);
            return;
        }
        Ok(Ok((stream, FirstFrame::Word(word)))) => {
            respond_to_word(word, &stream, trust, &lanes.urgent).await;
            return;
        }
        // Don't log a failed TLS handshake from loopback while security is off (`Mode::Open`). This server's
        // own broker causes those: it tries TLS before the ensemble has the cluster secret that TLS needs.
        Ok(Err(End::Rejected(ClientProblem::Tls)))
            if trust.mode() == Mode::Open && peer.ip().is_loopback() =>
        {
            return;
        }
        Ok(Err(End::Rejected(why))) => {
            limits.client_log.report(peer, &why);
            return;
        }
        Ok(Err(End::Closed(error))) => {
            tracing::debug!(%peer, %error, "a client closed before its first request");
            return;
        }
        Err(_) => {
            tracing::debug!(%peer, "a client sent no request in time");
            return;
        }
    };

    let transport = Box::new(transport(&stream, peer, trust, &connect));
    if !transport.is_broker
        && let Err(why) = permit.make_ordinary()
    {
        limits.client_log.report(peer, &why);
        return;
    }

    let is_broker = transport.is_broker;
    let driver = if is_broker { &lanes.urgent } else { &lanes.ordinary };
    let outbox = Arc::new(ClientOutbox::new(limits.unsent).with_socket(Arc::<Stream>::downgrade(&stream)));
    let input = DriverInput::Connect { connection: id, transport, connect, outbox: Arc::clone(&outbox) };
    if lanes.urgent.send(input).await.is_err() {
        return;
    }

    // If this task is aborted, the guard aborts the outbox, which ends the separate task that writes to the
    // socket.
    let _end = DropGuard::new(&outbox, |outbox| outbox.abort());
    let sender = tokio::spawn(send(Arc::clone(&stream), Arc::clone(&outbox)));
    let reader =
        RequestReader { decoder, connection: id, outbox: &outbox, driver, pings: &lanes.urgent, is_broker };
    let ended = tokio::select! {
        biased;
        () = tls::until_disallowed(trust, || is_allowed(&stream, trust)) => Err(End::Rejected(ClientProblem::Revoked)),
        ended = reader.receive(&stream, &mut frames) => ended,
    };

    report_end(&limits.client_log, peer, ended, &outbox);
    // Tell the driver (the task that runs the tree) that the connection is closed. Sending fails only if the
    // driver has ended, and then nobody needs to know.
    let _ = driver.send(DriverInput::Closed { connection: id }).await;
    outbox.abort();
    let _ = sender.await;
}

fn report_end(log: &ClientProblemLogger, peer: SocketAddr, ended: Result<(), End>, outbox: &ClientOutbox) {
    match ended {
        Ok(()) => {}
        Err(End::Closed(error)) => tracing::debug!(%peer, %error, "a client's connection broke"),
        Err(End::Rejected(why)) => log.report(peer, &why),
    }
    if outbox.is_unread() {
        log.report(peer, &ClientProblem::Unread);
    }
}

/// Whether the connection is encrypted where it must be, and its certificate, if any, is still trusted.
fn is_allowed(stream: &Stream, trust: &Trust) -> bool {
    if stream.is_tls() {
        stream.peer_certificates().is_empty() || tls::subject(stream, trust.credentials()).is_some()
    } else {
        trust.mode() != Mode::Required
    }
}

fn transport(stream: &Stream, peer: SocketAddr, trust: &Trust, connect: &ConnectRequest) -> ClientTransport {
    let name = stream.peer_certificates().first().and_then(|leaf| principal::subject(leaf));
    let subject = tls::subject(stream, trust.credentials());

    // A broker identifies itself by the last digits of its session timeout, which any client can imitate. The
    // mark grants no access to nodes, only priority and exemption from the limits on ordinary clients.
    let may_be_broker = trust.mode() != Mode::Required || subject == Some(Subject::Server);
    let is_broker = may_be_broker && broker_session::is_marked(connect.timeout_ms);
    ClientTransport {
        peer,
        is_tls: stream.is_tls(),
        is_broker,
        subject,
        distinguished_name: name.unwrap_or_default(),
    }
}

impl NonBlockingSocket for Stream {
    fn try_send(&self, frames: &[u8]) -> usize {
        // Write nothing on a TLS connection: the caller is the driver, the single task that runs the tree,
        // and encryption is left to the connection's own sending task. An error is ignored here, because the
        // sending task gets the same error again.
        if self.is_tls() { 0 } else { self.try_write(frames).unwrap_or(0) }
    }

    fn acknowledge(&self) {
        loggos_platform::socket::acknowledge_now(self.tcp().as_fd());
    }
}

/// What a client sends first: a connect request, or a four-letter word.
enum FirstFrame {
    Connect(ConnectRequest),
    Word(FourLetterWord),
}

async fn first(read: &Stream, frames: &mut FrameReader, decoder: FrameDecoder) -> Result<FirstFrame, End> {
    let begins = loop {
        if let Some(begins) = frames.bytes().first_chunk::<4>() {
            break *begins;
        }
        fill(read, frames).await?;
    };
    if let Some(word) = FourLetterWord::of_bytes(&begins) {
        return Ok(FirstFrame::Word(with_argument(word, read, frames).await?));
    }

    loop {
        // If the first four bytes are no valid frame length, the client doesn't speak ZooKeeper's protocol:
        // no connect request is that long. `of_first_bytes` tells from the bytes what went wrong, for the
        // log.
        if let Some(len) =
            frames.head(decoder).map_err(|_| End::Rejected(ClientProblem::of_first_bytes(begins)))?
        {
            let (frame, _) =
                frames.frame(read, len, (len > SMALL_BYTES).then_some(Lane::Coordinator)).await?;
            let connect = ConnectRequest::decode(frame).map(FirstFrame::Connect);
            return connect.map_err(|_| End::Rejected(ClientProblem::NoSession));
        }
        fill(read, frames).await?;
    }
}

/// Reads the word's argument. Only `stmk` has one.
async fn with_argument(
    word: FourLetterWord,
    read: &Stream,
    frames: &mut FrameReader,
) -> io::Result<FourLetterWord> {
    let FourLetterWord::Stmk(_) = word else { return Ok(word) };
    loop {
        if let Some(mask) = frames.bytes().get(4..).and_then(|rest| rest.first_chunk::<8>()) {
            return Ok(FourLetterWord::Stmk(i64::from_be_bytes(*mask)));
        }
        fill(read, frames).await?;
    }
}

async fn fill(read: &Stream, frames: &mut FrameReader) -> io::Result<()> {
    if frames.fill(read).await? { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

struct RequestReader<'a> {
    decoder: FrameDecoder,
    connection: ConnectionId,
    outbox: &'a ClientOutbox,
    driver: &'a mpsc::Sender<DriverInput>,
    pings: &'a mpsc::Sender<DriverInput>,
    /// Whether the client is a broker. A broker's requests don't wait for the process's memory budget for
    /// requests, because the requests that have used up that budget may themselves be waiting for a broker.
    is_broker: bool,
}

impl RequestReader<'_> {
    /// Keeps the session alive while its request waits for the memory budget, during which the socket, and so
    /// the client's pings, aren't read. Returns only when the driver (the task that runs the tree) has ended.
    ///
    /// A dead client's session isn't kept for long: a client that stalls in the middle of a request is
    /// disconnected while other requests wait for memory.
    async fn report_queued(&self) {
        loop {
            tokio::time::sleep(QUEUED_REPORT_INTERVAL).await;
            let queued = DriverInput::Queued { connection: self.connection };
            if Budget::of_process().has_waiters() && self.pings.send(queued).await.is_err() {
                return;
            }
        }
    }

    async fn receive(&self, read: &Stream, frames: &mut FrameReader) -> Result<(), End> {
        let Self { connection, outbox, .. } = *self;
        loop {
            while let Some(len) = frames.head(self.decoder).map_err(|error| End::Rejected(why(error)))? {
                if !outbox.wait_for_capacity().await {
                    return Ok(());
                }

                let free = if outbox.outstanding() < SMALL_OUTSTANDING { SMALL_BYTES } else { TINY_BYTES };
                let needs_permit = len > free && !self.is_broker;
                let (frame, permit) = tokio::select! {
                    biased;
                    frame = frames.frame(read, len, needs_permit.then_some(Lane::Coordinator)) => frame?,
                    () = self.report_queued() => return Ok(()),
                    () = outbox.ended() => return Ok(()),
                };

                let (header, request) =
                    Request::decode(frame).map_err(|_| End::Rejected(ClientProblem::Unreadable))?;
                let lane = if matches!(request, Ok(Request::Ping)) { self.pings } else { self.driver };
                let arrival = IncomingZkRequest { header, request, at: Instant::now(), permit };
                outbox.begin_request();
                if lane.send(DriverInput::Request { connection, arrival }).await.is_err() {
                    return Ok(());
                }
            }

            tokio::select! {
                is_open = frames.fill(read) => if !is_open? { return Ok(()) },
                () = outbox.ended() => return Ok(()),
            }
        }
    }
}

const fn why(error: FrameError) -> ClientProblem {
    match error {
        FrameError::Oversize { length, limit } => ClientProblem::TooLong { bytes: length, most: limit },
        FrameError::Negative { .. } => ClientProblem::Unreadable,
    }
}

async fn send(stream: Arc<Stream>, outbox: Arc<ClientOutbox>) {
    while let Some(frames) = outbox.next().await {
        match timeout(WRITE_DEADLINE, stream.send(&frames)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => break,
            Err(_) => {
                outbox.give_up();
                break;
            }
        }
    }
    // Even if the shutdown fails, the reading task learns through the outbox that the connection has ended.
    let _ = timeout(WORD_DEADLINE, (&*stream).shutdown()).await;
    outbox.abort();
}

async fn respond_to_word(
    word: FourLetterWord,
    stream: &Stream,
    trust: &Trust,
    driver: &mpsc::Sender<DriverInput>,
) {
    // When authentication is required, only `ruok` and `isro` stay open to everybody, because health probes
    // need them. The other four-letter words show sessions and addresses, and need a server's
    // certificate.
    let is_public = trust.mode() != Mode::Required
        || matches!(word, FourLetterWord::Ruok | FourLetterWord::Isro | FourLetterWord::Refused(_));
    if !is_public && tls::subject(stream, trust.credentials()) != Some(Subject::Server) {
        send_text(stream, WORD_REFUSED).await;
        return;
    }

    let (response, report) = oneshot::channel();
    let report = match driver.send(DriverInput::Word { word, response }).await {
        Ok(()) => timeout(WORD_DEADLINE, report).await.ok().and_then(Result::ok),
        Err(_) => None,
    };
    let text = match report {
        Some(report) => four_letter::respond(word, &report),
        None => four_letter::NOT_SERVING.to_owned(),
    };
    send_text(stream, &text).await;
}

/// Sends `text`, the response to a four-letter word, and closes the connection.
pub(super) async fn send_text(mut stream: &Stream, text: &str) {
    // Errors are ignored: the connection ends either way.
    let _ = timeout(WORD_DEADLINE, async {
        stream.send(text.as_bytes()).await?;
        stream.shutdown().await?;
        // Read and discard the client's remaining bytes until it closes. Closing a socket with unread bytes
        // would reset the connection, which could lose the response.
        let mut rest = [0; 64];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    })
    .await;
}
