//! Pipelines a connection's requests. The reader begins requests in order, and the writer awaits their
//! responses in that order and sends them. The queue between the two is bounded, so the broker stops reading
//! from a client that doesn't read its responses.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_budget::{Budget, FrameReader, Lane, Permit, SMALL_BYTES};
use loggos_protocol::error::WireError;
use loggos_protocol::frame::{FrameDecoder, PREFIX_LEN};
use loggos_protocol::kafka::{ApiKey, Request, StrBytes, decode_request, older, refuse};
use loggos_sync::when_woken;
use loggos_trust::stream::Stream;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::authenticator::{ConnectionAuthenticator, FrameDisposition};
use super::in_flight::{InFlightRequests, InFlightSlot, PRODUCE_REQUESTS_MAX, REQUESTS_MAX};
use super::response_buffer::{JOINED_BYTES, ResponseBuffer};
use super::send::ResponseSender;
use super::{diagnosis, request_metrics};
use crate::api::{
    self, ApiConnection, BrokerContext, HandlerResult, MemoryLease, RequestSource, ResponseAction,
};
use crate::lazy_timer::LazyTimer;
use crate::rejection_log::{ClientRejection, RejectionKind};

/// How long the broker waits for a rejected client to close first. kafka-python drops a response that arrives
/// together with the close.
const LINGER: Duration = Duration::from_millis(500);
/// How long a client has to read its last responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A longer `connections.max.idle.ms` counts as this long, which any clock can add.
const IDLE_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);
/// A request of at least this size keeps its reservation in the memory budget, as a [`MemoryLease`], until
/// its response is ready. A smaller request gives up its reservation as soon as it has begun.
const HELD_BYTES: usize = 16 << 10;
/// After this many requests, the reader yields to the writer and to the thread's other connections.
const REQUESTS_PER_TURN: usize = 64;

struct InFlight {
    progress: HandlerResult,
    /// The request's API key, size and arrival time, for the metrics; `None` if the request didn't reach the
    /// API.
    stats: Option<(ApiKey, usize, Instant)>,
}

/// Why the broker closes a connection.
pub(super) enum ConnectionEnd {
    /// An ordinary end, logged at debug level.
    Quiet(String),
    /// The client was rejected, which is logged.
    Rejected(ClientRejection),
}

impl From<io::Error> for ConnectionEnd {
    fn from(error: io::Error) -> Self {
        Self::Quiet(error.to_string())
    }
}

/// Serves requests until the client closes the connection or is rejected.
pub(super) async fn run(
    stream: &Stream,
    gate: &mut ConnectionAuthenticator<'_>,
    context: &Arc<BrokerContext>,
    connection: &Arc<ApiConnection>,
) -> Result<(), ConnectionEnd> {
    let window = &InFlightRequests::new();
    let reader = ConnectionReader { gate, context, connection, window, requests_in_turn: 0 };
    let idle = context.table.configs().connections_max_idle;
    let reading = pin!(reader.read(stream, idle));
    let mut writing = pin!(write(ResponseSender { stream, timeout: idle }, window, connection));

    // Run the reader and the writer together. When the reader ends, the writer still sends the remaining
    // responses. When a send fails, both end.
    tokio::select! {
        // The reader must be polled first, because `InFlightRequests` doesn't wake the writer.
        biased;
        reason = when_woken(reading) => {
            connection.hang_up();
            window.close();
            let written = writing.await;

            if matches!(reason, Err(ConnectionEnd::Quiet(_))) {
                let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain(stream.tcp())).await;
            }
            reason.and(written)?;
            let _ = tokio::time::timeout(LINGER, FrameReader::new(Budget::of_process(), idle).fill(stream)).await;
            Ok(())
        }
        reason = &mut writing => reason,
    }
}

/// Shuts down the sending side, and discards requests until the client closes too. Unread requests would turn
/// the close into a TCP reset, which can destroy responses that the client has yet to read.
async fn drain(tcp: &TcpStream) -> io::Result<()> {
    socket2::SockRef::from(tcp).shutdown(std::net::Shutdown::Write)?;
    let mut discarded = vec![0; JOINED_BYTES];
    while tcp.async_io(Interest::READABLE, || tcp.try_read(&mut discarded)).await? > 0 {}
    Ok(())
}

/// The half of a connection that reads and begins requests. Its methods return whether the connection stays
/// open.
struct ConnectionReader<'a, 'client> {
    gate: &'a mut ConnectionAuthenticator<'client>,
    context: &'a Arc<BrokerContext>,
    connection: &'a Arc<ApiConnection>,
    window: &'a InFlightRequests<InFlight>,
    /// The requests since the reader last yielded.
    requests_in_turn: usize,
}

impl ConnectionReader<'_, '_> {
    async fn read(mut self, stream: &Stream, idle: Duration) -> Result<(), ConnectionEnd> {
        let limit = self.context.table.configs().socket_request_max_bytes;
        let mut received = FrameReader::new(Budget::of_process(), idle).with_quick_acks();
        let mut is_new = true;
        let idle = idle.min(IDLE_MAX);
        let mut timer = LazyTimer::default();
        // The connection can't be idle for too long before this time, so requests needn't move it.
        let mut check_at = Instant::now() + idle;

        loop {
            if is_new && received.bytes().len() >= PREFIX_LEN {
                if let Some(reason) = diagnosis::foreign(received.bytes()) {
                    return Err(ConnectionEnd::Rejected(reason));
                }
                is_new = false;
            }

            let before_login = self.gate.frame_limit();
            let decoder = FrameDecoder::new(before_login.unwrap_or(limit));
            let explain =
                if before_login.is_some() { diagnosis::frame_before_login } else { diagnosis::frame };
            let no_frame = |error| ConnectionEnd::Rejected(explain(&error));
            if let Some(len) = received.head(decoder).map_err(no_frame)? {
                let connection = self.connection;
                let stays_open = tokio::select! {
                    biased;
                    stays_open = self.receive(stream, &mut received, len) => stays_open?,
                    never = report_hang_up(stream, connection) => match never {},
                };
                if stays_open {
                    continue;
                }
                return Ok(());
            }

            if !received.bytes().is_empty() {
                check_at = Instant::now() + idle;
            }
            let filled = poll_fn(|task| match received.poll_fill(stream, task) {
                Poll::Ready(is_open) => Poll::Ready(Some(is_open)),
                Poll::Pending => timer.poll_until(check_at.into(), task).map(|()| None),
            });
            match filled.await.transpose()? {
                Some(true) => {}
                Some(false) => return Ok(()),
                None => {
                    // A connection that waits for a response isn't idle.
                    let now = Instant::now();
                    check_at = self.window.idle_since().unwrap_or(now) + idle;
                    if check_at <= now {
                        return Err(ConnectionEnd::Quiet("idle for too long".to_owned()));
                    }
                }
            }
        }
    }

    /// Reads and begins the request whose first bytes have arrived; `len` is its size. Waits that concern
    /// only this client, such as for its quota, come before memory is reserved in the shared budget, so that
    /// they delay no other client.
    async fn receive(
        &mut self,
        stream: &Stream,
        received: &mut FrameReader,
        len: usize,
    ) -> Result<bool, ConnectionEnd> {
        // Yield now and then, so that a client with many queued requests doesn't hog the thread. The caller
        // watches for a disconnect during this yield, so the queued offset commits of a client that is gone
        // are still dropped.
        if self.requests_in_turn == REQUESTS_PER_TURN {
            self.requests_in_turn = 0;
            tokio::task::yield_now().await;
        }
        self.requests_in_turn += 1;

        let head = &received.bytes()[PREFIX_LEN..];
        let is_client = self.gate.is_accepted_client();
        let is_produce = head.first_chunk() == Some(&(ApiKey::Produce as i16).to_be_bytes());

        let BrokerContext { table, far_followers, .. } = self.context.as_ref();
        let bytes_max = || table.dirs().connection_bytes_max() + far_followers.connection_bytes();
        let requests_max = if is_client && is_produce { PRODUCE_REQUESTS_MAX } else { REQUESTS_MAX };
        let slot = self.window.reserve(len, bytes_max, requests_max).await;
        self.gate.reserve(PREFIX_LEN + len).await;

        let mut lane = None;
        if len > SMALL_BYTES && is_client {
            lane = Some(if is_produce { self.connection.take_produce_lane() } else { Lane::Broker });
            let client_id = || diagnosis::client_id(head).unwrap_or_default();
            if let Some(wait) = api::throttle_time(self.context, self.connection, client_id, is_produce) {
                Box::pin(sleep(wait)).await;
            }
        }

        let (frame, permit) = received.frame(stream, len, lane).await.map_err(unfinished)?;
        self.take(frame, slot, permit).await
    }

    /// Decodes a frame, checks the client's authentication, and begins the request. The rarely used futures
    /// for authentication are boxed, so that they don't enlarge every connection's task.
    async fn take(
        &mut self,
        frame: Bytes,
        slot: InFlightSlot,
        mut permit: Option<Permit>,
    ) -> Result<bool, ConnectionEnd> {
        if self.gate.expects_raw() {
            let verdict = Box::pin(self.gate.raw_message(&frame)).await;
            return Ok(self.follow(verdict, slot));
        }

        if self.gate.client_id.is_none() {
            self.gate.client_id = diagnosis::client_id(&frame).map(|id| StrBytes::from_string(id.to_owned()));
        }
        let decoded = decode_request(frame.clone()).or_else(|error| decode_older(&frame, error));
        let mut request = match decoded.and_then(served) {
            Ok(request) => request,
            Err(error) => return self.reject(&frame, &error, slot),
        };
        self.connection.overtaking.note_request(request.header.key());

        if !self.gate.is_open_for(request.header.key()) {
            match Box::pin(self.gate.inspect(&request)).await {
                Ok(FrameDisposition::Pass) => {}
                Ok(verdict) => return Ok(self.follow(verdict, slot)),
                Err(error) => return self.reject(&frame, &error, slot),
            }
        }
        if api::must_reconnect(self.context, self.connection, &request) {
            return Err(ConnectionEnd::Quiet(
                "the client needs new metadata, as a broker is silent or cut off".to_owned(),
            ));
        }

        let key = request.header.key();
        let bytes = PREFIX_LEN + frame.len();
        drop(frame);

        let stats = Some((key, bytes, Instant::now()));
        let mut progress = if older::is_older(&request.header) {
            // The converter keeps the header until the response is sent, and a client id in the request's
            // buffer would keep the whole frame in memory.
            request.header.client_id = request.header.client_id.as_ref().map(api::detached);
            Box::pin(api::begin_older(self.context, self.connection, request, &mut permit)).await
        } else {
            api::begin(self.context, self.connection, &request, RequestSource::Client, &mut permit).await
        };
        if bytes < HELD_BYTES {
            drop(permit);
        } else if let Some(permit) = permit {
            progress = holding(key, progress, permit);
        }
        self.window.push(InFlight { progress, stats }, slot);

        if key == ApiKey::Produce && self.connection.producer_order.is_full(|| self.context.table.all().len())
        {
            return Err(ConnectionEnd::Quiet("too many refused batches await their retry".to_owned()));
        }
        Ok(true)
    }

    /// Responds to a request that can't be decoded, if the protocol has a response for it.
    fn reject(&self, frame: &Bytes, error: &WireError, slot: InFlightSlot) -> Result<bool, ConnectionEnd> {
        // An ApiVersions request that is too new is routine: this response tells the client which version to
        // use.
        if let Some(response) = refuse(frame, error) {
            return Ok(self.follow(FrameDisposition::Reply(response), slot));
        }

        let reason = diagnosis::request(frame, error);
        // Record a client with an unsupported request version for `loggos doctor`, but only if the client is
        // logged in or needs no login. Otherwise anyone could cause warnings there, or push out the records
        // of real clients.
        if reason.kind == RejectionKind::Version && self.gate.is_accepted_client() {
            let client_id = diagnosis::client_id(frame).unwrap_or_default();
            self.context.facts.refused.note(
                client_id,
                self.gate.address().ip(),
                &reason.text,
                Instant::now(),
            );
        }
        Err(ConnectionEnd::Rejected(reason))
    }

    fn follow(&self, verdict: FrameDisposition, slot: InFlightSlot) -> bool {
        let stays_open = !matches!(verdict, FrameDisposition::Close(_));
        let (FrameDisposition::Reply(bytes) | FrameDisposition::Close(Some(bytes))) = verdict else {
            self.window.release(slot, Instant::now());
            return stays_open;
        };

        let progress = HandlerResult::Complete(ResponseAction::Frame(bytes.into()));
        self.window.push(InFlight { progress, stats: None }, slot);
        stays_open
    }
}

fn unfinished(error: io::Error) -> ConnectionEnd {
    if error.kind() != io::ErrorKind::TimedOut {
        return error.into();
    }
    ConnectionEnd::Rejected(ClientRejection::new(
        RejectionKind::Limit,
        error,
        "check its network, or raise queued.max.request.bytes",
    ))
}

/// Keeps a request's reservation in the memory budget (`permit`) until its response is ready. Produce is
/// exempt because its appended records are limited as unflushed writes instead. Fetches and JoinGroup are
/// exempt because they wait for other clients, whose requests need the memory.
fn holding(key: ApiKey, progress: HandlerResult, permit: Permit) -> HandlerResult {
    match (key, progress) {
        (ApiKey::Produce | ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::JoinGroup, progress)
        | (_, progress @ HandlerResult::Complete(_)) => progress,
        (_, progress) => progress.holding(Some(MemoryLease::of(permit))),
    }
}

/// Marks `connection` as closed as soon as the client disconnects, even while its requests are still unread
/// in the socket. Offset commits among those requests are then dropped, so that they can't overwrite newer
/// commits.
async fn report_hang_up(stream: &Stream, connection: &ApiConnection) -> Infallible {
    if loggos_platform::socket::wait_for_hang_up(stream.tcp()).await.is_ok() {
        connection.hang_up();
    }
    std::future::pending().await
}

/// Decodes a frame as a request in an old protocol version, after the normal decoder has failed with `error`.
#[cold]
fn decode_older(frame: &Bytes, error: WireError) -> Result<Request, WireError> {
    // ZooKeeper's connect request would be mistaken for an empty Produce of version 0.
    if diagnosis::is_zookeeper(frame) { Err(error) } else { older::decode_request(frame.clone()) }
}

#[inline]
fn served(request: Request) -> Result<Request, WireError> {
    let key = request.header.key();
    if api::is_served(key) { Ok(request) } else { Err(WireError::UnknownKey { key: key as i16 }) }
}

async fn write(
    sender: ResponseSender<'_>,
    window: &InFlightRequests<InFlight>,
    connection: &ApiConnection,
) -> Result<(), ConnectionEnd> {
    let mut output = ResponseBuffer::new(sender);
    while let Some((InFlight { progress, stats }, slot)) =
        output.wait_for(poll_fn(|_| window.poll_next())).await?
    {
        let outcome = match progress {
            HandlerResult::Complete(outcome) => outcome,
            HandlerResult::Pending(pending) => output.wait_for(pending).await?,
        };

        let sent = match outcome {
            ResponseAction::Frame(frame) => output.push_frame(frame),
            ResponseAction::Reply(parts) => output.push_parts(parts),
            ResponseAction::Converted(response) => Box::pin(output.send_converted(*response)).await?,
            ResponseAction::NoResponse => 0,
            ResponseAction::Close(reason) => {
                output.flush().await?;
                let name = stats.map_or_else(|| "a request".to_owned(), |(key, ..)| format!("{key:?}"));
                let remedy = "the protocol has no response for this error";
                return Err(ConnectionEnd::Rejected(ClientRejection::new(
                    RejectionKind::Request,
                    format_args!("{name} failed, {reason}"),
                    remedy,
                )));
            }
        };
        if output.is_full() {
            output.flush().await?;
        }

        let now = Instant::now();
        if let Some((key, bytes, at)) = stats {
            request_metrics::record(key, bytes, sent, now - at);
        }
        window.release(slot, now);

        if stats.is_some_and(|(key, ..)| connection.closes_after(key)) {
            output.flush().await?;
            return Err(ConnectionEnd::Quiet("the coordinator of the client's group is silent".to_owned()));
        }
    }

    Ok(output.flush().await?)
}
