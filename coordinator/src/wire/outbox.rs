//! The frames that wait to be sent to one client, in the order in which the driver (the task that runs Paxos
//! and the tree) queued them.
//!
//! The driver never waits for a client. Instead, the server stops reading the requests of a client that reads
//! slowly ([`ClientOutbox::wait_for_capacity`]). The client is disconnected when its unsent bytes exceed
//! [`BYTES_MAX`], or when they exceed `BYTES_THROTTLE` while those of all clients together exceed
//! [`BYTES_ALL`]. The session survives the disconnect.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Enough for most replies, and still a cheap allocation.
const USUAL_FRAME_BYTES: usize = 256;
/// With this many outstanding requests, the client's socket isn't read.
const OUTSTANDING_MAX: usize = 1000;
/// With this many unsent bytes, the client's socket isn't read.
const BYTES_THROTTLE: usize = 1 << 20;
/// A client with more unsent bytes than this is disconnected.
const BYTES_MAX: usize = 64 << 20;
/// While the unsent bytes of all clients together exceed this, any client with more than [`BYTES_THROTTLE`]
/// is disconnected. A quarter of the process's memory limit applies instead if that is less.
const BYTES_ALL: usize = 1 << 30;
/// The most queued bytes that `flush_directly` writes to the socket on the caller's task. More bytes are left
/// to the connection's sending task.
const BYTES_DIRECT: usize = 4 << 10;

/// The calls on a client's socket that never wait.
pub(crate) trait NonBlockingSocket: Send + Sync {
    /// Writes a prefix of `frames`, possibly empty, and returns its length.
    fn try_send(&self, frames: &[u8]) -> usize;

    /// Sends a TCP ACK now, instead of delaying it. Until the ACK arrives, a client with Nagle's algorithm
    /// holds its next request back.
    fn acknowledge(&self);
}

/// Unsent bytes of all clients of a server.
pub(crate) type UnsentBytes = Arc<AtomicUsize>;

/// The bounded queue of frames that wait to be sent to one client.
#[derive(Debug, Default)]
pub(crate) struct ClientOutbox {
    state: Mutex<QueuedFrames>,
    socket: Option<Weak<dyn NonBlockingSocket>>,
    all: UnsentBytes,
    outstanding: AtomicUsize,
    /// Wakes the task that writes the queued frames to the client's socket.
    sender: Notify,
    /// Wakes the task that reads the client's requests, when it may read again or the connection has ended.
    reader: Notify,
}

#[derive(Debug, Default)]
struct QueuedFrames {
    frames: BytesMut,
    /// Bytes that the sending task has taken, and may not have written yet.
    sending: usize,
    /// Whether the connection is closing: no more frames are accepted, and it ends when the queued frames are
    /// sent.
    closing: bool,
    /// The connection has ended.
    ended: bool,
    /// Whether the connection was ended because the client didn't read its replies.
    unread: bool,
}

impl ClientOutbox {
    /// An empty queue for one client. Its unsent bytes are also added to `all`, the total of all clients.
    pub fn new(all: UnsentBytes) -> Self {
        Self {
            state: Mutex::default(),
            socket: None,
            all,
            outstanding: AtomicUsize::default(),
            sender: Notify::default(),
            reader: Notify::default(),
        }
    }

    /// Enables [`ClientOutbox::flush_directly`] and [`ClientOutbox::acknowledge`].
    pub fn with_socket(mut self, socket: Weak<dyn NonBlockingSocket>) -> Self {
        self.socket = Some(socket);
        self
    }

    /// Lets `write` append frames. They are sent at the next [`ClientOutbox::flush`].
    pub fn queue(&self, write: impl FnOnce(&mut BytesMut)) {
        let mut state = self.state.lock();
        if state.closing || state.ended {
            return;
        }

        // The writer takes the whole buffer, so most frames begin an empty one, and would grow it in steps.
        state.frames.reserve(USUAL_FRAME_BYTES);
        let before = state.frames.len();
        write(&mut state.frames);
        let grown = state.frames.len() - before;
        let all = self.all.fetch_add(grown, Ordering::Relaxed) + grown;

        let exceeds_total = state.frames.len() > BYTES_THROTTLE && all > loggos_budget::fitted(BYTES_ALL, 4);
        if exceeds_total || state.frames.len() > BYTES_MAX {
            self.all.fetch_sub(state.frames.len(), Ordering::Relaxed);
            state.frames = BytesMut::new();
            state.ended = true;
            state.unread = true;
            drop(state);
            self.wake_both();
        }
    }

    /// Wakes the task that writes the queued frames to the client's socket.
    pub fn flush(&self) {
        self.sender.notify_one();
    }

    /// Sends the queued frames, as [`ClientOutbox::flush`] does. But if there are at most `BYTES_DIRECT`
    /// bytes and the connection's sending task is idle, writes them to the socket right here, which saves
    /// waking that task.
    pub fn flush_directly(&self) {
        let mut state = self.state.lock();
        let is_direct =
            state.sending == 0 && !state.ended && (1..=BYTES_DIRECT).contains(&state.frames.len());
        if is_direct && let Some(socket) = self.socket() {
            let sent = socket.try_send(&state.frames);
            state.frames.advance(sent);
            self.all.fetch_sub(sent, Ordering::Relaxed);
        }

        if state.frames.is_empty() {
            // Everything is sent, so free the buffer: an idle connection should hold no memory.
            state.frames = BytesMut::new();
        } else {
            self.flush();
        }
    }

    pub fn acknowledge(&self) {
        if let Some(socket) = self.socket() {
            socket.acknowledge();
        }
    }

    /// Ends the connection when what is queued now has been sent.
    pub fn close(&self) {
        self.state.lock().closing = true;
        self.sender.notify_one();
    }

    /// Ends the connection now.
    pub fn abort(&self) {
        self.state.lock().ended = true;
        self.wake_both();
    }

    /// Ends the connection because the client doesn't read.
    pub fn give_up(&self) {
        self.state.lock().unread = true;
        self.abort();
    }

    /// Whether the connection ended because the client didn't read.
    pub fn is_unread(&self) -> bool {
        self.state.lock().unread
    }

    /// Counts a request as outstanding.
    pub fn begin_request(&self) {
        self.outstanding.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request as completed.
    pub fn complete_request(&self) {
        if self.outstanding.fetch_sub(1, Ordering::Relaxed) == OUTSTANDING_MAX {
            self.reader.notify_one();
        }
    }

    pub fn outstanding(&self) -> usize {
        self.outstanding.load(Ordering::Relaxed)
    }

    /// Waits for frames to send, and takes them. `None` once the connection has ended, or is closing and has
    /// nothing left to send.
    pub async fn next(&self) -> Option<BytesMut> {
        loop {
            {
                let mut state = self.state.lock();
                // A new call means that the caller has sent the frames from the previous call, so subtract
                // them from the total of unsent bytes.
                self.all.fetch_sub(std::mem::take(&mut state.sending), Ordering::Relaxed);

                if state.ended {
                    return None;
                }
                if !state.frames.is_empty() {
                    let frames = std::mem::take(&mut state.frames);
                    state.sending = frames.len();
                    drop(state);
                    if frames.len() >= BYTES_THROTTLE {
                        self.reader.notify_one();
                    }
                    return Some(frames);
                }
                if state.closing {
                    return None;
                }
            }
            self.sender.notified().await;
        }
    }

    /// Waits until another request may be read; false if the connection has ended.
    pub async fn wait_for_capacity(&self) -> bool {
        loop {
            {
                let state = self.state.lock();
                if state.ended {
                    return false;
                }
                if state.frames.len() < BYTES_THROTTLE && self.outstanding() < OUTSTANDING_MAX {
                    return true;
                }
            }
            self.reader.notified().await;
        }
    }

    /// Waits for the connection's end.
    pub async fn ended(&self) {
        while !self.state.lock().ended {
            self.reader.notified().await;
        }
    }

    fn socket(&self) -> Option<Arc<dyn NonBlockingSocket>> {
        self.socket.as_ref()?.upgrade()
    }

    fn wake_both(&self) {
        self.sender.notify_one();
        self.reader.notify_one();
    }
}

impl Drop for ClientOutbox {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        self.all.fetch_sub(state.frames.len() + state.sending, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// A socket that accepts two bytes per write.
    #[derive(Default)]
    struct NarrowSocket(Mutex<Vec<u8>>);

    impl NonBlockingSocket for NarrowSocket {
        fn try_send(&self, frames: &[u8]) -> usize {
            self.0.lock().extend(frames.iter().take(2));
            frames.len().min(2)
        }

        fn acknowledge(&self) {}
    }

    #[test]
    fn a_direct_write_never_overtakes_the_sending_task() {
        let socket = Arc::new(NarrowSocket::default());
        let all = UnsentBytes::default();
        let outbox = ClientOutbox::new(Arc::clone(&all)).with_socket(Arc::<NarrowSocket>::downgrade(&socket));
        let send = |bytes: &[u8]| {
            outbox.queue(|out| out.extend_from_slice(bytes));
            outbox.flush_directly();
        };
        let take = || outbox.next().now_or_never().flatten().unwrap_or_default();
        send(b"abc");
        assert_eq!(take(), "c");
        send(b"d");
        assert_eq!(take(), "d");
        assert_eq!(take(), "");
        send(b"e");
        assert_eq!(*socket.0.lock(), b"abe");
        assert_eq!(all.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn what_is_queued_before_the_close_is_sent_and_nothing_after() {
        let outbox = ClientOutbox::default();
        outbox.queue(|out| out.extend_from_slice(b"a"));
        outbox.queue(|out| out.extend_from_slice(b"b"));
        outbox.close();
        outbox.queue(|out| out.extend_from_slice(b"c"));
        assert_eq!(outbox.next().await.as_deref(), Some(&b"ab"[..]));
        assert_eq!(outbox.next().await, None);
    }

    #[tokio::test]
    async fn a_reader_waits_for_responses_and_a_large_backlog_disconnects() {
        let outbox = ClientOutbox::default();
        (0..OUTSTANDING_MAX).for_each(|_| outbox.begin_request());
        let (has_capacity, ()) =
            tokio::join!(outbox.wait_for_capacity(), async { outbox.complete_request() });
        assert!(has_capacity);
        outbox.queue(|out| out.resize(BYTES_MAX + 1, 0));
        assert!(!outbox.wait_for_capacity().await);
        assert_eq!(outbox.next().await, None);
    }

    #[tokio::test]
    async fn backlogs_are_bounded_in_total_and_a_client_that_keeps_up_stays() {
        let all = UnsentBytes::default();
        all.store(BYTES_ALL, Ordering::Relaxed);
        let modest = ClientOutbox::new(Arc::clone(&all));
        let greedy = ClientOutbox::new(Arc::clone(&all));
        for _ in 0..4 {
            modest.queue(|out| out.resize(BYTES_THROTTLE, 0));
            assert_eq!(modest.next().await.map(|frames| frames.len()), Some(BYTES_THROTTLE));
        }
        greedy.queue(|out| out.resize(BYTES_THROTTLE + 1, 0));
        assert!(!greedy.wait_for_capacity().await);
        drop((modest, greedy));
        assert_eq!(all.load(Ordering::Relaxed), BYTES_ALL, "all is given back");
    }
}
