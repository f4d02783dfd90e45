//! One connection. One half takes frames and begins requests in their order; the other awaits the answers in that
//! order and sends them. Between them lies a bounded queue: a client that doesn't read its answers is not read
//! from, and costs no more than the queue.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use loggos_protocol::error::WireError;
use loggos_protocol::frame::{FrameDecoder, FrameError, PREFIX_LEN};
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::{ApiKey, Request, StrBytes, decode_request, refuse};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use super::send::send;
use super::{diagnosis, request_metrics};
use crate::api::{self, Answer, Context, Outcome, Reached, Sessions};
use crate::log::LogSlice;
use crate::refusal_log::{self, Kind, Reason};

/// Requests of one connection that are under way at the same time.
const UNDER_WAY: usize = 64;
/// KiB of requests of one connection that are under way at the same time; a larger one goes alone.
const UNDER_WAY_KIB: u32 = 8 << 10;
/// Bytes that are read at once; a larger frame gets the room that it needs as its bytes come.
const READ_BYTES: usize = 64 << 10;
/// Room that an idle connection keeps.
const IDLE_BYTES: usize = 1 << 10;
/// Silence after which the kernel asks whether the peer is still there.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// A request that was begun.
struct Begun {
    answer: Answer,
    /// The room that it holds until its answer is sent.
    held: Option<OwnedSemaphorePermit>,
    /// Its API key, size and arrival time; `None` if it couldn't be decoded.
    asked: Option<(ApiKey, usize, Instant)>,
}

/// Why a connection is closed from here.
enum End {
    /// It came to its end.
    Quiet(String),
    /// The client's request was refused; this is logged.
    Refused(Reason),
}

impl From<std::io::Error> for End {
    fn from(error: std::io::Error) -> Self {
        Self::Quiet(error.to_string())
    }
}

/// The `client.id` of the connection's first request.
type ClientId = OnceLock<StrBytes>;

/// Serves a connection until its end.
pub(super) async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    context: Arc<Context>,
    mut stop: watch::Receiver<bool>,
) {
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE);
    // Neither is worth refusing a connection for.
    let _ = stream.set_nodelay(true);
    let _ = socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    let stream = Arc::new(stream);
    let (begun, answers) = mpsc::channel::<Begun>(UNDER_WAY);
    let sessions = Arc::new(Sessions::of(peer, Reached(stream.local_addr().ok())));
    let name = ClientId::new();
    let reading = read(&stream, (peer, &name), &sessions, &context, begun);
    let writing = write(&stream, answers);
    let ended = async {
        // When no more requests come, the answers to those before are still sent; when answers can't be sent, no
        // more requests are taken.
        let (mut reading, mut writing) = (std::pin::pin!(reading), std::pin::pin!(writing));
        tokio::select! {
            reason = &mut reading => {
                sessions.hang_up();
                let last = writing.await;
                reason.and(last)
            }
            reason = &mut writing => reason,
        }
    };
    let reason = tokio::select! {
        reason = ended => reason,
        () = told_to_stop(&mut stop) => Ok(()),
    };
    match reason {
        Ok(()) => tracing::trace!(%peer, "connection closed"),
        Err(End::Quiet(reason)) => tracing::debug!(%peer, reason, "connection closed"),
        Err(End::Refused(reason)) => refusal_log::tell(peer, name.get().map(|name| name.as_str()), &reason),
    }
}

async fn read(
    stream: &TcpStream,
    (peer, name): (SocketAddr, &ClientId),
    sessions: &Arc<Sessions>,
    context: &Arc<Context>,
    begun: mpsc::Sender<Begun>,
) -> Result<(), End> {
    let configs = context.table.configs();
    let limit = usize::try_from(configs.number("socket.request.max.bytes")).unwrap_or(usize::MAX);
    let idle = configs.duration("connections.max.idle.ms");
    drop(configs);
    let decoder = FrameDecoder::new(limit);
    let room = Arc::new(Semaphore::new(UNDER_WAY_KIB as usize));
    let no_frame = |error: FrameError| End::Refused(diagnosis::frame(&error));
    let mut buffer = BytesMut::new();
    let mut is_new = true;
    loop {
        if is_new && buffer.len() >= PREFIX_LEN {
            if let Some(reason) = diagnosis::foreign(&buffer) {
                return Err(End::Refused(reason));
            }
            is_new = false;
        }
        while let Some(frame) = decoder.decode(&mut buffer).map_err(no_frame)? {
            let request = match decode_request(frame.clone()).and_then(served) {
                Ok(request) => request,
                Err(error) => {
                    let reason = diagnosis::request(&frame, &error);
                    let called = diagnosis::client_id(&frame);
                    if let Some(called) = called {
                        name.get_or_init(|| StrBytes::from_string(called.to_owned()));
                    }
                    let Some(answer) = refuse(&frame, &error).or_else(|| diagnosis::no_login(&frame)) else {
                        return Err(End::Refused(reason));
                    };
                    // Newer clients learn from the refusal which ApiVersions to ask for: all of them begin like that.
                    if !frame.starts_with(&(ApiKey::ApiVersions as i16).to_be_bytes()) {
                        refusal_log::tell(peer, called, &reason);
                    }
                    let answer = Answer::Now(Outcome::Reply(vec![Part::Bytes(answer)]));
                    if begun.send(Begun { answer, held: None, asked: None }).await.is_err() {
                        return Ok(());
                    }
                    continue;
                }
            };
            if let Some(called) = &request.header.client_id {
                name.get_or_init(|| called.clone());
            }
            // A client that sends faster than the disk takes it waits here, and holds no more memory than this.
            let kib = u32::try_from(frame.len() >> 10).unwrap_or(u32::MAX).min(UNDER_WAY_KIB);
            let Ok(held) = Arc::clone(&room).acquire_many_owned(kib).await else { return Ok(()) };
            let bytes = PREFIX_LEN + frame.len();
            drop(frame);
            if !begin(context, sessions, &begun, (request, bytes, held)).await {
                return Ok(());
            }
        }
        if buffer.is_empty() && buffer.capacity() > IDLE_BYTES {
            // Thousands of idle connections hold no memory to speak of.
            buffer = BytesMut::new();
        }
        let missing = decoder.missing(&buffer).map_err(no_frame)?;
        match tokio::time::timeout(idle, fill(stream, &mut buffer, missing)).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => return Ok(()),
            Ok(Err(error)) => return Err(error.into()),
            Err(_) if begun.capacity() == UNDER_WAY => {
                return Err(End::Quiet("idle for too long".to_owned()));
            }
            Err(_) => {}
        }
    }
}

/// A request, if there is a handler for it.
fn served(request: Request) -> Result<Request, WireError> {
    let key = request.header.key();
    if api::SERVED.contains(&key) { Ok(request) } else { Err(WireError::UnknownKey { key: key as i16 }) }
}

/// Begins a request and queues its answer; false when the connection has ended.
async fn begin(
    context: &Arc<Context>,
    sessions: &Arc<Sessions>,
    begun: &mpsc::Sender<Begun>,
    (request, bytes, held): (Request, usize, OwnedSemaphorePermit),
) -> bool {
    // A place for the answer first: nothing is begun that could not be answered.
    let Ok(place) = begun.reserve().await else { return false };
    if request.header.key() == ApiKey::Produce {
        context.backpressure.wait().await;
    }
    let asked = Some((request.header.key(), bytes, Instant::now()));
    place.send(Begun { answer: api::begin(context, sessions, request).await, held: Some(held), asked });
    true
}

/// Reads what there is, at least a byte; false at the end of the stream.
async fn fill(stream: &TcpStream, buffer: &mut BytesMut, missing: usize) -> std::io::Result<bool> {
    loop {
        stream.readable().await?;
        // Room for the frame under way, so that it lies in one piece, but never far ahead of what has come.
        let room = missing.clamp(PREFIX_LEN, buffer.len().max(READ_BYTES));
        buffer.reserve(room.max(READ_BYTES.min(room * 2)).max(IDLE_BYTES));
        match stream.try_read_buf(buffer) {
            Ok(0) => return Ok(false),
            Ok(_) => return Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

async fn write(stream: &TcpStream, mut answers: mpsc::Receiver<Begun>) -> Result<(), End> {
    while let Some(Begun { answer, held, asked }) = answers.recv().await {
        let outcome = match answer {
            Answer::Now(outcome) => outcome,
            Answer::Later(later) => later.await,
        };
        let sent = match outcome {
            Outcome::Reply(parts) => {
                let bytes = parts.iter().map(length).sum();
                send(stream, parts).await?;
                bytes
            }
            Outcome::Silence => 0,
            Outcome::Close(reason) => {
                let name = asked.map_or_else(|| "a request".to_owned(), |(key, ..)| format!("{key:?}"));
                let remedy = "closing is the only answer that there is";
                return Err(End::Refused(Reason::new(
                    Kind::Request,
                    format_args!("{name} failed, {reason}"),
                    remedy,
                )));
            }
        };
        if let Some((key, bytes, at)) = asked {
            request_metrics::answered(key, (bytes, sent), at.elapsed());
        }
        drop(held);
    }
    Ok(())
}

fn length(part: &Part<LogSlice>) -> usize {
    match part {
        Part::Bytes(bytes) => bytes.len(),
        Part::Records(slice) => slice.len(),
    }
}

/// Is done when the broker stops.
pub(super) async fn told_to_stop(stop: &mut watch::Receiver<bool>) {
    // Without a sender there is no broker any more.
    let _ = stop.wait_for(|stop| *stop).await;
}
