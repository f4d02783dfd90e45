//! The queue of frames on their way to one peer.
//!
//! The caller writes directly to the socket while the socket has space, because waking a task would cost more
//! than the write. The remainder, and all later frames, wait for the link's task.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, BytesMut};
use loggos_protocol::frame::PREFIX_LEN;
use loggos_trust::stream::Stream;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::paxos::codec::encode_envelope;
use crate::paxos::message::{Envelope, PaxosMessage};
use crate::paxos::monotonic_time::MonotonicTime;
use crate::paxos::traffic::ResendFilter;

/// The most queued bytes. Further frames are dropped.
const WAITING_MAX: usize = 32 << 20;
/// How long heartbeats are not copied to the peer's second connection after the main connection has timed
/// out. Heartbeats that wait behind large messages are normally copied there, but that would hide a main
/// connection that delivers nothing. Longer than the write timeout, so that a reconnected main connection
/// that is still broken times out before the copying resumes.
const DISTRUST: Duration = Duration::from_secs(10);

/// Why the last attempt to connect failed.
#[derive(Clone, Debug)]
pub(super) struct DialFailure {
    pub address: String,
    pub cause: String,
}

/// The latest failures to connect or send to the peer, which are kept across reconnects.
#[derive(Debug, Default)]
struct History {
    dial_failure: Option<DialFailure>,
    timed_out_at: Option<Instant>,
}

/// The queue for one peer. It drops all frames while there is no connection.
#[derive(Debug)]
pub(super) struct SendQueue {
    /// The zero of the clock for [`ResendFilter`].
    created: Instant,
    state: Mutex<LinkBuffer>,
    history: Mutex<History>,
    /// Wakes the connection's task, to write the bytes that `flush` couldn't write without blocking.
    rest: Notify,
}

#[derive(Debug, Default)]
struct LinkBuffer {
    stream: Option<Arc<Stream>>,
    waiting: BytesMut,
    /// Whether the connection's own task is writing to the socket. `flush` must not write meanwhile, or
    /// frames would interleave.
    is_taken: bool,
    traffic: ResendFilter,
    /// The last time that client writes, forwarded to the leader through this queue, may have been lost to a
    /// full queue or a broken connection.
    lost_commands_at: Option<Instant>,
}

impl LinkBuffer {
    fn has_room(&self) -> bool {
        self.stream.is_some() && self.waiting.len() <= WAITING_MAX
    }

    fn push(&mut self, envelope: &Envelope) {
        let start = self.waiting.len();
        self.waiting.put_bytes(0, PREFIX_LEN);
        encode_envelope(envelope, &mut self.waiting);

        let length = self.waiting.len() - start - PREFIX_LEN;
        let length = u32::try_from(length).expect("a frame is shorter than what may wait");
        self.waiting[start..start + PREFIX_LEN].copy_from_slice(&length.to_be_bytes());
    }
}

impl SendQueue {
    pub fn new() -> Self {
        Self {
            created: Instant::now(),
            state: Mutex::default(),
            history: Mutex::default(),
            rest: Notify::new(),
        }
    }

    /// Sets the socket for later frames, and queues `first`, which must precede all other frames.
    pub fn on_connected(&self, stream: Arc<Stream>, first: &Envelope) {
        self.history.lock().dial_failure = None;

        let mut state = self.state.lock();
        *state = LinkBuffer {
            stream: Some(stream),
            lost_commands_at: state.lost_commands_at,
            ..LinkBuffer::default()
        };
        state.push(first);
    }

    pub fn is_connected(&self) -> bool {
        self.state.lock().stream.is_some()
    }

    pub fn on_disconnected(&self) {
        *self.state.lock() = LinkBuffer { lost_commands_at: Some(Instant::now()), ..LinkBuffer::default() };
    }

    pub fn on_dial_failed(&self, failure: Option<DialFailure>) {
        self.history.lock().dial_failure = failure;
    }

    /// Why there is no connection, once an attempt has failed.
    pub fn dial_failure(&self) -> Option<DialFailure> {
        self.history.lock().dial_failure.clone()
    }

    /// Records that the connection has timed out because the peer received nothing.
    pub fn on_timed_out(&self) {
        self.history.lock().timed_out_at = Some(Instant::now());
    }

    /// Whether this connection hasn't timed out recently, so that its queued heartbeats may be copied to the
    /// peer's second connection. If the network drops only large packets, such copies would keep a leader in
    /// office whose proposals never arrive.
    fn delivers(&self) -> bool {
        self.history.lock().timed_out_at.is_none_or(|at| at.elapsed() >= DISTRUST)
    }

    /// Queues a frame for the next [`SendQueue::flush`], or drops it. Returns its [overtaking
    /// copy](ResendFilter::overtaking_copy), which the caller sends on the peer's second connection, if the
    /// frame is urgent and would wait behind large messages here.
    pub fn send(&self, envelope: &Envelope) -> Option<Envelope> {
        let now = MonotonicTime::ZERO.after(self.created.elapsed());
        let state = &mut *self.state.lock();
        let copy = state.traffic.overtaking_copy(envelope, now);

        if state.has_room() && state.traffic.admit(envelope, now) {
            state.push(envelope);
        } else if matches!(envelope.message, PaxosMessage::Forward { .. }) {
            state.lost_commands_at = Some(Instant::now());
        }
        if copy.is_some() && self.delivers() { copy } else { None }
    }

    /// See [`ResendFilter::on_responses_lost`].
    pub fn on_responses_lost(&self) {
        self.state.lock().traffic.on_responses_lost();
    }

    /// For how long no client write that was forwarded to the leader through this queue can have been lost;
    /// `Duration::MAX` if none was.
    pub fn lossless_for(&self) -> Duration {
        let state = self.state.lock();
        if state.is_taken {
            // Report no loss while the socket is backed up. A reported loss makes the clients' writes be
            // forwarded again, which would overflow the queue and cause the next loss.
            return Duration::MAX;
        }
        state.lost_commands_at.map_or(Duration::MAX, |at| at.elapsed())
    }

    /// Writes as much of the queue as the socket takes.
    pub fn flush(&self) {
        let state = &mut *self.state.lock();
        let Some(stream) = &state.stream else { return };
        if state.is_taken || state.waiting.is_empty() {
            return;
        }

        // An error is ignored here, because the connection's own task gets the same error again.
        if let Ok(written) = stream.try_write(&state.waiting) {
            state.waiting.advance(written);
        }
        if !state.waiting.is_empty() || stream.has_unsent() {
            state.is_taken = true;
            self.rest.notify_one();
        }
    }

    /// Waits for bytes that didn't fit into the socket, and takes them. The caller must write them before the
    /// next call.
    pub async fn rest(&self) -> BytesMut {
        loop {
            {
                let mut state = self.state.lock();
                let has_ciphertext = state.stream.as_ref().is_some_and(|stream| stream.has_unsent());
                if state.is_taken && (has_ciphertext || !state.waiting.is_empty()) {
                    return std::mem::take(&mut state.waiting);
                }
                state.is_taken = false;
            }
            self.rest.notified().await;
        }
    }
}

/// Waits for the connection to end. The peer sends nothing on it, so any read means the end.
pub(super) async fn ended(stream: &Stream) -> io::Error {
    loop {
        if let Err(error) = stream.readable().await {
            return error;
        }
        match stream.try_read(&mut [0; 16]) {
            Ok(_) => return io::ErrorKind::UnexpectedEof.into(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return error,
        }
    }
}
