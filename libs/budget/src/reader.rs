//! Reads frames: one read for a small request, no copy of a large one, and little memory while idle.
//!
//! A frame is read in two steps: its head, which tells what it is, and with a permit the rest. The sender
//! returns the permit if it falls behind, unless half of the budget holds such partial frames already.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use loggos_protocol::frame::{FrameDecoder, FrameError, PREFIX_LEN};
use loggos_storage::buffer::Buffer;
use loggos_trust::stream::Stream;
use tokio::io::Interest;
use tokio::time::{Instant, timeout_at};

use crate::{Budget, Lane, Permit};

/// So much of a frame is read without a permit.
pub const SMALL_BYTES: usize = 2 << 10;
/// The size of a frame's first read, unless the budget is full.
const FIRST_READ_BYTES: usize = 32 << 10;
/// A buffer up to this size serves the next frame too, once its last frame has been dropped.
const KEPT_BYTES: usize = 512;
/// A frame that lacks more than this gets pooled memory of its own.
const LARGE_BYTES: usize = 64 << 10;
/// The most that a frame lacks while Nagle's algorithm holds its rest back: a TCP segment of up to 64 KiB,
/// plus the TLS record that the segment completes, rounded up.
const HELD_BACK_BYTES_MAX: usize = 96 << 10;
/// A sender that pauses for so long inside a frame may be waiting for a TCP acknowledgement.
const PAUSE: Duration = Duration::from_millis(1);
/// A frame keeps pace if it would be complete in this time.
const PACE: Duration = Duration::from_secs(2);
/// A link is slow if a frame has waited so long for its bytes.
const SLOW: Duration = Duration::from_millis(500);
/// While others wait for the budget, a frame that holds some may pause for so long, and take so long in all.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a stalled frame checks whether others wait.
const STALL_CHECK: Duration = Duration::from_secs(1);

thread_local! {
    /// For first reads, so that a waiting request holds only the memory that it has received.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; FIRST_READ_BYTES]);
}

/// A large frame being received. Only the filled part is readable, because the rest holds earlier data.
struct PooledFrame {
    buffer: Buffer,
    filled: usize,
}

impl PooledFrame {
    fn new(len: usize) -> io::Result<Self> {
        Ok(Self { buffer: Buffer::new(len)?, filled: 0 })
    }

    /// Lets `read` fill more of the buffer, and returns its count of bytes.
    fn fill(&mut self, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<usize> {
        let count = read(&mut self.buffer[self.filled..])?;
        self.filled += count;
        Ok(count)
    }
}

impl AsRef<[u8]> for PooledFrame {
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.filled]
    }
}

/// What has been received of a connection's next frames.
pub struct FrameReader {
    budget: &'static Budget,
    bytes: BytesMut,
    /// Whether the memory of `bytes`, with the frames that were taken from it, is larger than `KEPT_BYTES`.
    is_grown: bool,
    /// Whether the last read of a head got less than it had room for, so that another would find nothing.
    is_drained: bool,
    /// The next frame without its prefix, if it is large. `bytes` is empty then.
    large: Option<PooledFrame>,
    /// How long a frame may pause while nobody waits for the budget.
    idle_timeout: Duration,
    acknowledges: bool,
    /// How long the latest frame with a permit has waited for its bytes.
    waited: Duration,
}

impl FrameReader {
    pub fn new(budget: &'static Budget, idle_timeout: Duration) -> Self {
        Self {
            budget,
            bytes: BytesMut::new(),
            is_grown: false,
            is_drained: false,
            large: None,
            idle_timeout,
            acknowledges: false,
            waited: Duration::ZERO,
        }
    }

    /// Acknowledges a partial frame at once, because a client with Nagle's algorithm holds the rest back.
    #[must_use]
    pub fn with_quick_acks(self) -> Self {
        Self { acknowledges: true, ..self }
    }

    /// The bytes from the next frame's prefix on.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The next frame's length, once all of it or [`SMALL_BYTES`] have arrived.
    #[inline]
    pub fn head(&self, decoder: FrameDecoder) -> Result<Option<usize>, FrameError> {
        let has_head = decoder.missing(&self.bytes)? == 0 || self.bytes.len() >= PREFIX_LEN + SMALL_BYTES;
        if !has_head {
            return Ok(None);
        }
        Ok(self.bytes.first_chunk().map(|prefix| u32::from_be_bytes(*prefix) as usize))
    }

    /// Reads more of a head; false at the end of the stream. It is safe to cancel.
    pub fn fill(&mut self, stream: &Stream) -> impl Future<Output = io::Result<bool>> {
        poll_fn(|task| self.poll_fill(stream, task))
    }

    /// As [`Self::fill`]. A poll that follows a wake-up reads without asking for the socket's readiness.
    pub fn poll_fill(&mut self, stream: &Stream, task: &mut Context<'_>) -> Poll<io::Result<bool>> {
        loop {
            if !std::mem::take(&mut self.is_drained) {
                match self.read_ahead(stream) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    read => return Poll::Ready(Ok(read? > 0)),
                }
            }

            // Only a sender whose next bytes are missing can be waiting for an acknowledgement.
            if !self.bytes.is_empty() {
                self.acknowledge(stream);
            }
            ready!(stream.poll_readable(task))?;
        }
    }

    /// Takes the frame whose [head](Self::head) has arrived, with a permit of `lane` if one is given.
    ///
    /// # Errors
    /// The socket's; `TimedOut` if the sender stalls. The connection must end then, as after a cancellation.
    pub async fn frame(
        &mut self,
        stream: &Stream,
        len: usize,
        lane: Option<Lane>,
    ) -> io::Result<(Bytes, Option<Permit>)> {
        let mut permit = None;
        if lane.is_some() {
            permit = self.acquire(lane, len).await;
            self.waited = Duration::ZERO;
        }

        if self.filled() < len && !self.read_body(stream, len)? {
            // Boxed, so that a connection's task doesn't carry its state.
            permit = Box::pin(self.await_body(stream, len, lane, permit)).await?;
        }
        Ok((self.take(len), permit))
    }

    async fn acquire(&self, lane: Option<Lane>, len: usize) -> Option<Permit> {
        let lane = match lane? {
            Lane::Produce if self.waited > SLOW => Lane::SlowProduce,
            lane => lane.for_length(len),
        };
        Some(self.budget.acquire(lane, len).await)
    }

    async fn await_body(
        &mut self,
        stream: &Stream,
        len: usize,
        lane: Option<Lane>,
        mut permit: Option<Permit>,
    ) -> io::Result<Option<Permit>> {
        let mut granted_at = Instant::now();
        let mut read_at = granted_at;
        let mut deadline = granted_at + FRAME_TIMEOUT;
        let mut filled_at_grant = 0;
        let mut parked = None;
        let mut has_paused = false;

        loop {
            let now = Instant::now();
            let filled = self.filled();
            let is_stalled = lane.is_some() && (now - read_at > STALL_TIMEOUT || now > deadline);
            if now - read_at > self.idle_timeout || (is_stalled && self.budget.has_waiters()) {
                let why = format!("it stalled after {filled} of a request's {len} bytes");
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }

            // The bytes since the grant have earned the permit until this time. After it, the frame is
            // parked: only what has arrived counts, and it queues again when more comes.
            let earned = granted_at + PACE.mul_f64((filled - filled_at_grant) as f64 / len as f64);
            if now >= earned && permit.is_some() {
                parked = self.budget.park(filled);
                if parked.is_some() {
                    drop(permit.take());
                }
                self.release_buffer(len);
            }

            // Acknowledging each piece would slow bulk traffic. Far from a frame's end, only a sender with a
            // full send buffer waits for an acknowledgement, and that shows as a pause.
            let mut check_at = if now < earned { earned } else { now + STALL_CHECK };
            if has_paused || len - filled <= HELD_BACK_BYTES_MAX {
                self.acknowledge(stream);
            } else {
                check_at = check_at.min(now + PAUSE);
            }

            let readable = timeout_at(check_at, stream.readable()).await;
            self.waited += now.elapsed();
            let Ok(readable) = readable else {
                has_paused = true;
                continue;
            };
            readable?;

            if let Some(_parked) = parked.take() {
                let queued_at = Instant::now();
                permit = self.acquire(lane, len).await;
                granted_at = Instant::now();
                filled_at_grant = filled;
                deadline += granted_at - queued_at;
            }

            if self.read_body(stream, len)? {
                return Ok(permit);
            }
            read_at = Instant::now();
        }
    }

    /// A reused buffer is resident as a whole, so a frame that stalls near its start moves out of it.
    fn release_buffer(&mut self, len: usize) {
        if let Some(large) = self.large.take_if(|large| large.filled <= 2 * LARGE_BYTES) {
            self.bytes.extend_from_slice(&(len as u32).to_be_bytes());
            self.bytes.extend_from_slice(large.as_ref());
        }
    }

    #[inline]
    fn filled(&self) -> usize {
        self.large.as_ref().map_or_else(|| self.bytes.len() - PREFIX_LEN, |large| large.filled)
    }

    fn take(&mut self, len: usize) -> Bytes {
        if let Some(large) = self.large.take() {
            return Bytes::from_owner(large);
        }

        self.is_grown |= self.bytes.capacity() > KEPT_BYTES;
        self.bytes.advance(PREFIX_LEN);
        let frame = self.bytes.split_to(len).freeze();
        // The next head must not keep this frame's memory while it waits for a permit.
        let is_rest_small = self.bytes.is_empty() || (len > self.bytes.len() && self.budget.is_full());
        if self.is_grown && is_rest_small {
            self.bytes = BytesMut::from(&self.bytes[..]);
            self.is_grown = false;
        }
        frame
    }

    /// Reads what has arrived of a frame, and returns whether it is complete.
    fn read_body(&mut self, stream: &Stream, len: usize) -> io::Result<bool> {
        if self.large.is_none() && len - self.filled() > LARGE_BYTES {
            let bytes = std::mem::take(&mut self.bytes);
            let mut begun = &bytes[PREFIX_LEN..];
            let large = self.large.insert(PooledFrame::new(len)?);
            large.fill(|spare| begun.read(spare))?;
        }

        while let missing @ 1.. = len.saturating_sub(self.filled()) {
            let read = match &mut self.large {
                Some(large) => large.fill(|spare| try_read(stream, spare)),
                None => {
                    let read_ahead_bytes = if self.budget.is_full() { 0 } else { len.min(LARGE_BYTES) };
                    self.bytes.reserve(missing + read_ahead_bytes);
                    stream.try_read_buf(&mut self.bytes)
                }
            };
            match read {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    fn read_ahead(&mut self, stream: &Stream) -> io::Result<usize> {
        let most = if self.budget.is_full() { PREFIX_LEN + SMALL_BYTES } else { FIRST_READ_BYTES };
        SCRATCH.with_borrow_mut(|scratch| {
            let count = try_read(stream, &mut scratch[..most])?;
            self.bytes.extend_from_slice(&scratch[..count]);
            self.is_drained = count < most && !stream.is_tls();
            Ok(count)
        })
    }

    fn acknowledge(&self, stream: &Stream) {
        if self.acknowledges {
            loggos_platform::socket::acknowledge_now(stream.tcp().as_fd());
        }
    }
}

/// Like [`Stream::try_read`], but a short read marks the socket as drained, which saves an empty read.
fn try_read(stream: &Stream, buffer: &mut [u8]) -> io::Result<usize> {
    if stream.is_tls() {
        return stream.try_read(buffer);
    }

    let mut count = 0;
    let read = stream.tcp().try_io(Interest::READABLE, || {
        count = (&*socket2::SockRef::from(stream.tcp())).read(buffer)?;
        if (1..buffer.len()).contains(&count) { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
    });
    if count > 0 { Ok(count) } else { read }
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::frame::put_frame;
    use loggos_storage::probe::incompressible;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    async fn connected() -> (TcpStream, Stream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        (client, listener.accept().await.expect("accepted").0.into())
    }

    /// The frames until the connection ends, and the error that ends it.
    async fn read_all(budget: &'static Budget, stream: Stream) -> (Vec<Vec<u8>>, Option<io::ErrorKind>) {
        let mut reader = FrameReader::new(budget, Duration::MAX);
        let mut found = Vec::new();
        while reader.fill(&stream).await.expect("read") {
            while let Some(len) = reader.head(FrameDecoder::default()).expect("a frame") {
                match reader.frame(&stream, len, Some(Lane::Produce)).await {
                    Ok((frame, _)) => found.push(frame.to_vec()),
                    Err(error) => return (found, Some(error.kind())),
                }
            }
        }
        (found, None)
    }

    fn budget(limit: usize) -> &'static Budget {
        Box::leak(Box::new(Budget::new(limit)))
    }

    #[tokio::test]
    async fn frames_of_any_size_arrive_whole_however_they_are_split() {
        let sizes = [0, 1, FIRST_READ_BYTES - 14, 250_000, 7, 140_000, LARGE_BYTES, LARGE_BYTES + 1, 9];
        let frames = sizes.map(incompressible);
        let mut wire = BytesMut::new();
        frames.iter().for_each(|frame| put_frame(&mut wire, frame));
        // The connection ends inside a large frame.
        put_frame(&mut wire, &frames[3]);
        wire.truncate(wire.len() - 1);
        for (piece, limit) in [(997, 1 << 20), (FIRST_READ_BYTES, 1 << 20), (usize::MAX, 1 << 20), (5000, 0)]
        {
            let (mut client, stream) = connected().await;
            let wire = wire.clone();
            tokio::spawn(async move {
                for piece in wire.chunks(piece) {
                    client.write_all(piece).await.expect("sent");
                    tokio::task::yield_now().await;
                }
            });
            let (found, error) = read_all(budget(limit), stream).await;
            assert!(found == frames && error == Some(io::ErrorKind::UnexpectedEof), "in pieces of {piece}");
        }
    }

    #[test]
    fn short_frames_pass_long_ones_within_a_bound() {
        use futures::FutureExt;
        for (lane, expected) in [(Lane::Produce, 33), (Lane::Coordinator, 9)] {
            let reader = FrameReader::new(budget(1 << 20), Duration::MAX);
            let acquire = |len| reader.acquire(Some(lane), len).now_or_never().flatten();
            let _long = acquire(1 << 20).expect("room");
            assert!(acquire(1 << 20).is_none());
            let short: Vec<_> = (0..100).map(|_| acquire(4 << 10)).collect();
            assert_eq!(short.iter().flatten().count(), expected);
        }
    }

    #[test]
    fn slow_links_wait_only_for_each_other() {
        use futures::FutureExt;
        let fast = FrameReader::new(budget(1 << 20), Duration::MAX);
        let slow = FrameReader { waited: PACE, ..FrameReader::new(fast.budget, Duration::MAX) };
        let acquire = |reader: &FrameReader| reader.acquire(Some(Lane::Produce), 1 << 20).now_or_never();
        assert_eq!([&slow, &slow, &fast].map(acquire).map(|permit| permit.is_some()), [true, false, true]);
    }

    #[cfg(target_os = "linux")]
    mod on_linux {
        use super::*;

        #[tokio::test]
        async fn a_partial_frame_is_acknowledged_near_its_end_and_after_a_pause() {
            const SENT_BYTES: usize = 2 * SMALL_BYTES;

            for len in [2 * SENT_BYTES, 10 * HELD_BACK_BYTES_MAX] {
                let mut wire = BytesMut::new();
                put_frame(&mut wire, &vec![0; len]);
                let (mut client, stream) = connected().await;
                client.write_all(&wire[..SENT_BYTES]).await.expect("sent");

                let mut reader = FrameReader::new(budget(2 << 20), Duration::MAX).with_quick_acks();
                while reader.bytes().len() < SENT_BYTES {
                    assert!(reader.fill(&stream).await.expect("read"));
                }

                // The kernel owes no acknowledgement now, so only the reader can turn the option on again.
                let socket = socket2::SockRef::from(stream.tcp());
                socket.set_tcp_quickack(false).expect("an option of TCP");
                let acknowledged = async {
                    while !socket.tcp_quickack().expect("an option of TCP") {
                        tokio::time::sleep(PAUSE).await;
                    }
                };

                tokio::select! {
                    () = acknowledged => {}
                    _ = reader.frame(&stream, len, None) => panic!("the frame is partial"),
                    () = tokio::time::sleep(FRAME_TIMEOUT) => panic!("no acknowledgement for {len} bytes"),
                }
            }
        }
    }

    mod system_tests {
        use super::*;

        #[tokio::test]
        async fn a_stalled_frame_yields_the_budget_and_resumes_unless_its_own_bytes_fill_it() {
            let frame = incompressible(100_000);
            let mut wire = BytesMut::new();
            put_frame(&mut wire, &frame);
            for (sent, expected) in
                [(9_000, (vec![frame.to_vec()], None)), (30_000, (vec![], Some(io::ErrorKind::TimedOut)))]
            {
                let (mut client, stream) = connected().await;
                let budget = budget(40_000);
                client.write_all(&wire[..sent]).await.expect("sent");
                let mut reading = std::pin::pin!(read_all(budget, stream));
                while !budget.is_full() {
                    tokio::task::yield_now().await;
                    assert!(futures::poll!(&mut reading).is_pending());
                }
                let resuming = async {
                    drop(budget.acquire(Lane::Produce, 1).await);
                    let _ = client.write_all(&wire[sent..]).await;
                    drop(client);
                };
                assert!(tokio::join!(reading, resuming).0 == expected, "after {sent} bytes");
            }
        }
    }
}
