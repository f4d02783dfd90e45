//! One socket to one broker: negotiated versions, pipelined requests, and responses matched by correlation
//! id.
//!
//! A broker responds in request order, so a slow request delays later ones. Fetches therefore have their own
//! connection; see [`Lane`](crate::cluster::Lane). A connection that breaks, or on which a response is late,
//! fails everything in flight and is never used again.
//!
//! A request's timeout counts silence. It starts again whenever a part of a large frame is read or written,
//! so a slow link delays a transfer but doesn't end it. It also starts again when a response's throttle time
//! ends, because the broker reads no request until then.

#[cfg(test)]
pub(crate) mod in_memory;
#[cfg(feature = "security")]
mod login;
mod open;
mod responder;
mod socket;
mod throttle_time;

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use loggos_boxed::boxed;
use loggos_protocol::kafka::{ApiKey, KafkaRequest, VersionRange, api, decode_response, encode_request};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::open::OpenTimeout;
pub use self::responder::Responder;
use self::socket::{read_responses, write_requests};
use crate::deadline::deadline_after;
use crate::error::{ClientError, ConnectionError};

/// The most requests in flight on one connection. Further ones wait.
const IN_FLIGHT_LIMIT: usize = 64;
/// Encoded requests that wait for the socket.
const WRITE_QUEUE: usize = 16;
/// An idle connection is closed a minute before brokers would close it, and before a middlebox drops it
/// silently.
const IDLE_LIMIT: Duration = Duration::from_secs(9 * 60);
/// From version 13, Produce and Fetch address topics by id only. A caller that has the ids chooses such a
/// version itself.
const LAST_VERSION_WITH_NAMES: i16 = 12;

/// Reserves a shared connection for one caller, until that caller's handles and requests have ended.
pub(crate) type Lease = Arc<OwnedSemaphorePermit>;

/// A connection; cheap to share behind an `Arc`.
#[derive(Debug)]
pub struct Connection {
    /// Only the client id and the lease differ among the handles of one socket.
    client_id: String,
    lease: Option<Lease>,
    shared: Arc<Shared>,
    outgoing: mpsc::Sender<Outgoing>,
    permits: Arc<Semaphore>,
    versions: Arc<BTreeMap<i16, VersionRange>>,
    tasks: Arc<SocketTasks>,
    #[cfg(feature = "security")]
    session: Option<Arc<login::Session>>,
}

/// Closes the socket when its last [`Connection`] is dropped.
#[derive(Debug)]
struct SocketTasks {
    shared: Arc<Shared>,
    reader: AbortHandle,
    /// The task that waits for a lookup, if the socket leads to a remembered address.
    confirming: OnceLock<AbortHandle>,
}

#[derive(Debug)]
struct Shared {
    address: String,
    state: Mutex<Requests>,
    /// Notifies the writer that the reader has ended.
    ended: Notify,
}

#[derive(Debug)]
struct Requests {
    next_correlation: i32,
    waiting: BTreeMap<i32, Waiting>,
    broken: Option<ClientError>,
    /// The time of the last request or response.
    used: Instant,
    /// When a part of an unfinished frame was last read or written, or when a later throttle time ends.
    progressed: Option<Instant>,
    /// When the throttle time of the last throttled response ends.
    throttled_until: Option<Instant>,
    has_response: bool,
}

/// A request in flight. It holds the permit, so that a cancelled call doesn't free its slot early.
#[derive(Debug)]
struct Waiting {
    /// The request's API key and version.
    api: (i16, i16),
    response: oneshot::Sender<Result<Bytes, ClientError>>,
    deadline: Instant,
    timeout: Duration,
    _permit: OwnedSemaphorePermit,
    lease: Option<Lease>,
}

#[derive(Debug)]
struct Outgoing {
    frame: Bytes,
    written: Option<oneshot::Sender<()>>,
}

/// A request in flight. [`Pending::answer`] waits for its response.
#[derive(Debug)]
pub struct Pending<T> {
    pub(crate) sent: Sent,
    pub(crate) version: i16,
    request: PhantomData<fn() -> T>,
}

/// The part of [`Pending`] that is the same for every type of request, and so is compiled once.
#[derive(Debug)]
pub(crate) struct Sent {
    shared: Arc<Shared>,
    response: oneshot::Receiver<Result<Bytes, ClientError>>,
    deadline: Instant,
    timeout: Duration,
}

impl Connection {
    fn start(
        (read_half, write_half): (
            impl AsyncRead + Send + Unpin + 'static,
            impl AsyncWrite + Send + Unpin + 'static,
        ),
        address: &str,
        client_id: &str,
        idle_limit: Duration,
    ) -> Self {
        let shared = Arc::new(Shared {
            address: address.to_owned(),
            state: Mutex::new(Requests {
                next_correlation: 0,
                waiting: BTreeMap::new(),
                broken: None,
                used: Instant::now(),
                progressed: None,
                throttled_until: None,
                has_response: false,
            }),
            ended: Notify::new(),
        });

        let (outgoing, queue) = mpsc::channel(WRITE_QUEUE);
        let reader = tokio::spawn(read_responses(Arc::clone(&shared), read_half, idle_limit)).abort_handle();
        // The writer drains its queue and ends once the sender is dropped.
        tokio::spawn(write_requests(Arc::clone(&shared), write_half, queue));

        let permits = Arc::new(Semaphore::new(IN_FLIGHT_LIMIT));
        let tasks =
            Arc::new(SocketTasks { shared: Arc::clone(&shared), reader, confirming: OnceLock::new() });
        Self {
            client_id: client_id.to_owned(),
            lease: None,
            shared,
            outgoing,
            permits,
            versions: Arc::default(),
            tasks,
            #[cfg(feature = "security")]
            session: None,
        }
    }

    /// A handle on this connection's socket, for requests that carry `client_id` and keep `lease`.
    pub(crate) fn handle(self: Arc<Self>, client_id: &str, lease: Option<Lease>) -> Arc<Self> {
        if self.client_id == client_id && lease.is_none() {
            return self;
        }

        Arc::new(Self {
            client_id: client_id.to_owned(),
            lease,
            shared: Arc::clone(&self.shared),
            outgoing: self.outgoing.clone(),
            permits: Arc::clone(&self.permits),
            versions: Arc::clone(&self.versions),
            tasks: Arc::clone(&self.tasks),
            #[cfg(feature = "security")]
            session: self.session.clone(),
        })
    }

    /// Whether the throttle time of a response has yet to end.
    pub(crate) fn is_throttled(&self) -> bool {
        self.shared.state.lock().throttled_until.is_some_and(|end| end > Instant::now())
    }

    /// The broker's `host:port`.
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// Closes the connection, and returns the error with which the requests in flight fail.
    pub(crate) fn disconnect(&self, reason: &'static str) -> ClientError {
        self.fail(ConnectionError::ClosedByClient(reason))
    }

    /// As [`disconnect`](Self::disconnect), after a failure.
    pub(crate) fn fail(&self, reason: ConnectionError) -> ClientError {
        self.shared.fail(self.shared.disconnected(reason));
        self.shared.broken()
    }

    /// The error for a request that the broker has put off because of a quota.
    pub(crate) fn throttled(&self) -> ClientError {
        let until = self.shared.state.lock().throttled_until;
        let throttle_time = until.map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()));
        ClientError::Throttled { address: self.shared.address.clone(), throttle_time }
    }

    /// The error for fetches that the broker keeps discarding because of a quota.
    pub(crate) fn quota_too_low(&self) -> ClientError {
        ClientError::QuotaTooLow { address: self.shared.address.clone() }
    }

    /// Whether the connection has failed. A broken connection never works again.
    pub fn is_broken(&self) -> bool {
        let state = self.shared.state.lock();
        // Nobody else notices that the response to a cancelled call is overdue.
        let is_overdue = |oldest: &Waiting| {
            oldest.response.is_closed() && state.extended(oldest.deadline, oldest.timeout) <= Instant::now()
        };
        if !state.waiting.values().next().is_some_and(is_overdue) {
            return state.broken.is_some();
        }

        drop(state);
        self.disconnect("a response is overdue");
        true
    }

    /// The highest version of `key` that both sides support.
    pub fn version_of(&self, key: ApiKey) -> Option<i16> {
        let ours = api::of(key)?.versions;
        let theirs = self.versions.get(&(key as i16))?;
        let limit =
            if matches!(key, ApiKey::Produce | ApiKey::Fetch) { LAST_VERSION_WITH_NAMES } else { i16::MAX };
        let version = ours.max.min(theirs.max).min(limit);
        (version >= ours.min && version >= theirs.min).then_some(version)
    }

    /// Whether the broker serves this version of `key`.
    pub(crate) fn supports(&self, key: ApiKey, version: i16) -> bool {
        self.versions.get(&(key as i16)).is_some_and(|theirs| (theirs.min..=theirs.max).contains(&version))
    }

    /// Sends a request and waits for its response. `timeout` limits silence, not the length of a transfer.
    ///
    /// # Errors
    /// `Unsupported`, `Wire`, `Disconnected`; `Timeout`, after which the connection is broken.
    pub async fn call<T: KafkaRequest>(
        &self,
        request: &T,
        timeout: Duration,
    ) -> Result<T::Response, ClientError> {
        self.call_at(request, self.agreed::<T>()?, timeout).await
    }

    /// As [`call`](Self::call), in a specific version.
    pub async fn call_at<T: KafkaRequest>(
        &self,
        request: &T,
        version: i16,
        timeout: Duration,
    ) -> Result<T::Response, ClientError> {
        let frame = self.encode(request, version)?;
        let response = self.exchange(frame, timeout).await?;
        decode::<T>(response, version)
    }

    /// Sends a request after all whose `begin` returned earlier; errors as [`call`](Self::call). `timeout`
    /// runs from now.
    pub async fn begin<T: KafkaRequest>(
        &self,
        request: &T,
        timeout: Duration,
    ) -> Result<Pending<T>, ClientError> {
        let version = self.agreed::<T>()?;
        self.begin_at(request, version, timeout).await
    }

    /// As [`begin`](Self::begin), in no higher version than `max_version`.
    pub(crate) async fn begin_up_to<T: KafkaRequest>(
        &self,
        request: &T,
        max_version: i16,
        timeout: Duration,
    ) -> Result<Pending<T>, ClientError> {
        self.begin_at(request, self.agreed::<T>()?.min(max_version), timeout).await
    }

    /// As [`begin`](Self::begin), in a specific version.
    pub async fn begin_at<T: KafkaRequest>(
        &self,
        request: &T,
        version: i16,
        timeout: Duration,
    ) -> Result<Pending<T>, ClientError> {
        let sent = self.send(self.encode(request, version)?, timeout).await?;
        Ok(Pending { sent, version, request: PhantomData })
    }

    /// Encodes a request without its correlation id, which it gets when it is queued.
    fn encode<T: KafkaRequest>(&self, request: &T, version: i16) -> Result<Bytes, ClientError> {
        Ok(encode_request(version, 0, Some(&self.client_id), request)?)
    }

    #[boxed]
    async fn exchange(&self, frame: Bytes, timeout: Duration) -> Result<Bytes, ClientError> {
        self.enqueue_in_session(frame, timeout).await?.receive().await
    }

    #[boxed]
    async fn send(&self, frame: Bytes, timeout: Duration) -> Result<Sent, ClientError> {
        self.enqueue_in_session(frame, timeout).await
    }

    async fn enqueue_in_session(&self, frame: Bytes, timeout: Duration) -> Result<Sent, ClientError> {
        #[cfg(feature = "security")]
        let _session = self.hold_session(timeout).await?;
        self.enqueue(frame, timeout).await
    }

    /// Waits for capacity among the requests in flight and in the writer's queue, and queues the request.
    async fn enqueue(&self, frame: Bytes, timeout: Duration) -> Result<Sent, ClientError> {
        let deadline = deadline_after(timeout);
        let acquiring = Arc::clone(&self.permits).acquire_owned();
        let permit = self.shared.unless_silent(deadline, timeout, acquiring).await?;
        let permit = permit.expect("the semaphore is never closed");
        let slot = self.shared.unless_silent(deadline, timeout, self.outgoing.reserve()).await?;
        let slot = slot.map_err(|_| self.shared.broken())?;

        // Nothing waits from here on, so a cancelled call is either registered and queued, or neither. It is
        // registered first, because the reader breaks the connection at a response that it doesn't expect.
        let (sender, response) = oneshot::channel();
        let lease = self.lease.clone();
        let waiting =
            Waiting { api: api_of(&frame), response: sender, deadline, timeout, _permit: permit, lease };
        let correlation = self.shared.register(waiting)?;
        slot.send(Outgoing { frame: with_correlation_id(frame, correlation), written: None });
        Ok(Sent { shared: Arc::clone(&self.shared), response, deadline, timeout })
    }

    /// Sends a request that has no response (Produce with `acks=0`), and returns once it is written to the
    /// socket.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn send_only<T: KafkaRequest>(
        &self,
        request: &T,
        timeout: Duration,
    ) -> Result<(), ClientError> {
        self.write(self.encode(request, self.agreed::<T>()?)?, timeout).await
    }

    #[boxed]
    async fn write(&self, frame: Bytes, timeout: Duration) -> Result<(), ClientError> {
        #[cfg(feature = "security")]
        let _session = self.hold_session(timeout).await?;
        let frame = with_correlation_id(frame, self.shared.next_correlation()?);
        let (written, done) = oneshot::channel();

        let deadline = deadline_after(timeout);
        let queueing = self.outgoing.send(Outgoing { frame, written: Some(written) });
        let queued = self.shared.unless_silent(deadline, timeout, queueing).await?;
        queued.map_err(|_| self.shared.broken())?;

        let outcome = self.shared.unless_silent(deadline, timeout, done).await?;
        outcome.map_err(|_| self.shared.broken())
    }

    pub(crate) fn agreed<T: KafkaRequest>(&self) -> Result<i16, ClientError> {
        self.agreed_version(T::KEY)
    }

    fn agreed_version(&self, key: i16) -> Result<i16, ClientError> {
        let api = api::find(key);
        let version = api.and_then(|api| self.version_of(api.key));
        version.ok_or_else(|| ClientError::Unsupported {
            address: self.shared.address.clone(),
            api: api.map_or("this request", |api| api.name),
        })
    }
}

impl Drop for SocketTasks {
    fn drop(&mut self) {
        self.reader.abort();
        if let Some(confirming) = self.confirming.get() {
            confirming.abort();
        }
        self.shared.fail(ClientError::Closed);
    }
}

impl<T: KafkaRequest> Pending<T> {
    /// Waits for the response; errors as [`Connection::call`].
    pub async fn answer(self) -> Result<T::Response, ClientError> {
        decode::<T>(self.sent.response().await?, self.version)
    }
}

impl Sent {
    /// Waits for the frame of the response.
    #[boxed]
    pub(crate) async fn response(self) -> Result<Bytes, ClientError> {
        self.receive().await
    }

    async fn receive(self) -> Result<Bytes, ClientError> {
        match self.shared.unless_silent(self.deadline, self.timeout, self.response).await {
            Err(error) => {
                // All later responses on this socket are stuck behind the missing one.
                self.shared.fail(error.clone());
                Err(error)
            }
            Ok(Err(_)) => Err(self.shared.broken()),
            Ok(Ok(response)) => response,
        }
    }
}

pub(crate) fn decode<T: KafkaRequest>(frame: Bytes, version: i16) -> Result<T::Response, ClientError> {
    Ok(decode_response::<T>(frame, version)?.1)
}

/// The key and the version of an encoded request, which follow the frame's length.
fn api_of(frame: &[u8]) -> (i16, i16) {
    (i16::from_be_bytes([frame[4], frame[5]]), i16::from_be_bytes([frame[6], frame[7]]))
}

/// The id follows the frame's length, the key and the version. The frame has one owner, so it isn't copied.
fn with_correlation_id(frame: Bytes, correlation_id: i32) -> Bytes {
    let mut frame = BytesMut::from(frame);
    frame[8..12].copy_from_slice(&correlation_id.to_be_bytes());
    frame.freeze()
}

impl Shared {
    /// Waits for `work` until `deadline`, and beyond it while a transfer has progressed within `timeout`.
    async fn unless_silent<F: Future>(
        &self,
        mut deadline: Instant,
        timeout: Duration,
        work: F,
    ) -> Result<F::Output, ClientError> {
        let mut work = pin!(work);
        loop {
            if let Ok(output) = timeout_at(deadline, work.as_mut()).await {
                return Ok(output);
            }

            let extended = self.state.lock().extended(deadline, timeout);
            if extended == deadline {
                return Err(self.late(timeout));
            }
            deadline = extended;
        }
    }

    /// A part of a frame was read or written, and more of it is to come.
    fn note_progress(&self) {
        let mut state = self.state.lock();
        state.progressed = state.progressed.max(Some(Instant::now()));
    }

    /// The broker reads no request for `throttle_time`, so all timeouts start again after that time.
    fn note_throttle(&self, throttle_time: Duration) {
        let end = Some(deadline_after(throttle_time));
        let mut state = self.state.lock();
        state.throttled_until = end;
        state.progressed = state.progressed.max(end);
    }

    fn register(&self, waiting: Waiting) -> Result<i32, ClientError> {
        let mut state = self.state.lock();
        if let Some(error) = &state.broken {
            return Err(error.clone());
        }

        let correlation = state.take_correlation();
        state.waiting.insert(correlation, waiting);
        Ok(correlation)
    }

    fn next_correlation(&self) -> Result<i32, ClientError> {
        let mut state = self.state.lock();
        match &state.broken {
            Some(error) => Err(error.clone()),
            None => Ok(state.take_correlation()),
        }
    }

    /// Marks the connection as broken, with the first reason that was seen, and fails everything in flight.
    fn fail(&self, error: ClientError) {
        let (error, waiting) = {
            let mut state = self.state.lock();
            let error = state.broken.get_or_insert(error).clone();
            (error, std::mem::take(&mut state.waiting))
        };

        for (_, waiting) in waiting {
            // The caller may have stopped waiting.
            let _ = waiting.response.send(Err(error.clone()));
        }
    }

    /// Marks the connection as broken if it has been idle for `limit`, or returns when to check again.
    fn close_if_idle(&self, limit: Duration) -> Result<(), Instant> {
        let mut state = self.state.lock();
        if !state.waiting.is_empty() {
            return Err(Instant::now() + limit);
        }
        if state.used.elapsed() < limit {
            return Err(state.used + limit);
        }

        let idle = self.disconnected(ConnectionError::Idle(limit));
        state.broken.get_or_insert(idle);
        Ok(())
    }

    fn broken(&self) -> ClientError {
        self.state
            .lock()
            .broken
            .clone()
            .unwrap_or_else(|| self.disconnected(ConnectionError::ClosedByClient("closed")))
    }

    fn disconnected(&self, reason: ConnectionError) -> ClientError {
        ClientError::Disconnected { address: self.address.clone(), reason }
    }

    fn late(&self, after: Duration) -> ClientError {
        ClientError::Timeout { what: format!("a response from {}", self.address), after }
    }
}

impl Requests {
    /// The deadline of a request, given the progress of transfers. Those ahead of it count too, because its
    /// response waits behind them.
    fn extended(&self, deadline: Instant, timeout: Duration) -> Instant {
        let after_progress = self.progressed.and_then(|at| at.checked_add(timeout));
        after_progress.map_or(deadline, |later| later.max(deadline))
    }

    fn close_reason(&self) -> ConnectionError {
        if !self.has_response {
            return ConnectionError::ClosedWithoutResponse;
        }
        // Request 0 is ApiVersions, the only one that brokers serve before a login.
        match self.waiting.contains_key(&1) {
            true => ConnectionError::ClosedAtFirstRequest,
            false => ConnectionError::ClosedByBroker,
        }
    }

    fn take_correlation(&mut self) -> i32 {
        self.used = Instant::now();
        let correlation = self.next_correlation;
        self.next_correlation = correlation.checked_add(1).unwrap_or(0);
        correlation
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_port_of_another_protocol_is_named() {
        let cases: [(&[u8], ConnectionError); 3] = [
            (b"HTTP/1.1 400 Bad Request", ConnectionError::HttpPort),
            (&[0x15, 3, 3, 0, 2], ConnectionError::TlsPort),
            (b"", ConnectionError::ClosedWithoutResponse),
        ];
        for (response, expected) in cases {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address").to_string();
            let server = async {
                let (mut socket, _) = listener.accept().await.expect("a client");
                socket.read_buf(&mut Vec::with_capacity(1024)).await.expect("a request");
                socket.write_all(response).await.expect("a response");
            };
            let client = Connection::open(&address, "test", Instant::now() + Duration::from_secs(60));
            let error = tokio::join!(server, client).1.expect_err("no broker");
            assert_eq!(error.connection_error(), Some(&expected));
        }
    }

    #[tokio::test]
    async fn a_cancelled_call_still_detects_a_dead_connection() {
        let (stream, _silent) = tokio::io::duplex(1024);
        let connection = Connection::start(tokio::io::split(stream), "a:1", "test", IDLE_LIMIT);
        let request = loggos_protocol::kafka::messages::ApiVersionsRequest::default();
        let limit = Duration::from_millis(5);
        drop(connection.begin_at(&request, 0, limit).await.expect("sent"));
        tokio::time::sleep(limit).await;
        assert!(connection.is_broken());
    }

    #[test]
    fn a_slow_transfer_outlasts_the_timeout_and_a_silent_one_does_not() {
        const TIMEOUT: Duration = Duration::from_secs(6);
        const PIECE: usize = 1000;
        const FRAME: usize = 100 * PIECE;

        // The broker reads and then writes one piece a second, and stalls after `pieces` of its response.
        let exchange = async |pieces: usize| {
            let (stream, mut broker) = tokio::io::duplex(PIECE);
            let connection = Connection::start(tokio::io::split(stream), "a:1", "test", IDLE_LIMIT);
            tokio::spawn(async move {
                for _ in 0..FRAME / PIECE {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    broker.read_exact(&mut [0; PIECE]).await.expect("a piece of the request");
                }

                let mut response = vec![0; FRAME];
                response[..4].copy_from_slice(&(FRAME as u32 - 4).to_be_bytes());
                for piece in response.chunks(PIECE).take(pieces) {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    broker.write_all(piece).await.expect("the client reads");
                }
                tokio::time::sleep(10 * TIMEOUT).await;
            });
            connection.exchange(vec![0; FRAME].into(), TIMEOUT).await
        };

        tokio::time::simulate(async {
            assert_eq!(exchange(FRAME / PIECE).await.expect("a response").len(), FRAME - 4);
            assert!(matches!(exchange(50).await, Err(ClientError::Timeout { .. })));
        });
    }

    #[test]
    fn requests_behind_a_throttled_response_outlast_their_timeout() {
        use loggos_protocol::kafka::encode_body;
        use loggos_protocol::kafka::messages::{ProduceRequest, ProduceResponse};

        const TIMEOUT: Duration = Duration::from_secs(6);
        const THROTTLE_TIME: Duration = Duration::from_secs(40);
        const REQUESTS: i32 = 3;

        tokio::time::simulate(async {
            let (stream, mut broker) = tokio::io::duplex(4096);
            let connection = Connection::start(tokio::io::split(stream), "a:1", "test", IDLE_LIMIT);
            let mut pending = Vec::new();
            for _ in 0..REQUESTS {
                pending
                    .push(connection.begin_at(&ProduceRequest::default(), 8, TIMEOUT).await.expect("sent"));
            }

            tokio::spawn(async move {
                let response =
                    ProduceResponse::default().with_throttle_time_ms(THROTTLE_TIME.as_millis() as i32);
                let body = encode_body("Produce", 8, &response).expect("valid");
                let length = (size_of::<i32>() + body.len()) as i32;
                for correlation in 0..REQUESTS {
                    let frame = [&length.to_be_bytes()[..], &correlation.to_be_bytes(), &body].concat();
                    broker.write_all(&frame).await.expect("the client reads");
                    tokio::time::sleep(THROTTLE_TIME).await;
                }
            });

            // The last response is awaited first, so no decoding has told of the throttle.
            for pending in pending.into_iter().rev() {
                pending.answer().await.expect("a response");
            }
        });
    }

    #[tokio::test]
    async fn an_idle_connection_is_closed() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let stream = tokio::net::TcpStream::connect(&address).await.expect("a connection");
        let (mut other, _) = listener.accept().await.expect("its other end");
        let connection = Connection::start(stream.into_split(), &address, "test", Duration::from_millis(20));
        let mut byte = [0];
        let read = timeout(Duration::from_secs(60), other.read(&mut byte)).await;
        assert_eq!(read.expect("in time").expect("a clean end"), 0);
        assert!(connection.is_broken(), "the next request gets a new one");
    }
}
