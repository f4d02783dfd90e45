//! Reads frames: one read for a small request, no copy of a large one, and no memory while idle.

use std::cell::RefCell;
use std::io::{self, Read};

use bytes::{Bytes, BytesMut};
use loggos_protocol::frame::{FrameDecoder, FrameError, PREFIX_LEN};
use loggos_storage::buffer::Buffer;
use loggos_trust::stream::Stream;
use tokio::io::Interest;

/// The size of a frame's first read.
const FIRST_READ_BYTES: usize = 32 << 10;
/// A frame that lacks more than this gets pooled memory of its own.
const LARGE_BYTES: usize = 64 << 10;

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

    fn is_complete(&self) -> bool {
        self.filled == self.buffer.len()
    }
}

impl AsRef<[u8]> for PooledFrame {
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.filled]
    }
}

/// What has been received of a connection's next frames.
#[derive(Default)]
pub(super) struct Received {
    bytes: BytesMut,
    /// The next frame without its prefix, if it is large. `bytes` is empty then.
    large: Option<PooledFrame>,
}

impl Received {
    /// The bytes from the next frame's prefix on, unless a large frame is being received.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Takes the next frame, if it is complete.
    pub(super) fn frame(&mut self, decoder: FrameDecoder) -> Result<Option<Bytes>, FrameError> {
        if self.large.is_some() {
            return Ok(self.large.take_if(|frame| frame.is_complete()).map(Bytes::from_owner));
        }
        let frame = decoder.decode(&mut self.bytes)?;
        if self.bytes.is_empty() {
            self.bytes = BytesMut::new();
        }
        Ok(frame)
    }

    /// Reads at least a byte; false at the end of the stream. The frame in [`Received::bytes`] lacks
    /// `missing` bytes. It is safe to cancel.
    pub(super) async fn fill(&mut self, stream: &Stream, missing: usize) -> io::Result<bool> {
        loop {
            stream.readable().await?;
            match self.try_fill(stream, missing) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Ok(read? > 0),
            }
        }
    }

    fn try_fill(&mut self, stream: &Stream, missing: usize) -> io::Result<usize> {
        if missing > LARGE_BYTES && self.large.is_none() {
            let bytes = std::mem::take(&mut self.bytes);
            let mut begun = &bytes[PREFIX_LEN..];
            self.large.insert(PooledFrame::new(begun.len() + missing)?).fill(|spare| begun.read(spare))?;
        }
        if let Some(large) = &mut self.large {
            return large.fill(|spare| try_read(stream, spare));
        }
        if !self.bytes.is_empty() {
            self.bytes.reserve(missing + (self.bytes.len() + missing).min(LARGE_BYTES));
            return stream.try_read_buf(&mut self.bytes);
        }
        SCRATCH.with_borrow_mut(|scratch| {
            let count = try_read(stream, scratch)?;
            self.bytes.extend_from_slice(&scratch[..count]);
            Ok(count)
        })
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

    #[tokio::test]
    async fn frames_of_any_size_arrive_whole_however_they_are_split() {
        let sizes = [0, 1, FIRST_READ_BYTES - 14, 250_000, 7, 140_000, LARGE_BYTES, LARGE_BYTES + 1, 9];
        let (frames, mut wire) = (sizes.map(incompressible), BytesMut::new());
        frames.iter().for_each(|frame| put_frame(&mut wire, frame));
        // The connection ends inside a large frame.
        put_frame(&mut wire, &frames[3]);
        wire.truncate(wire.len() - 1);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        for piece in [997, FIRST_READ_BYTES, usize::MAX] {
            let mut client =
                TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
            let stream = Stream::from(listener.accept().await.expect("accepted").0);
            let wire = wire.clone();
            tokio::spawn(async move {
                for piece in wire.chunks(piece) {
                    client.write_all(piece).await.expect("sent");
                    tokio::task::yield_now().await;
                }
            });
            let (decoder, mut received, mut found) =
                (FrameDecoder::default(), Received::default(), Vec::new());
            while received
                .fill(&stream, decoder.missing(received.bytes()).expect("a frame"))
                .await
                .expect("read")
            {
                while let Some(frame) = received.frame(decoder).expect("a frame") {
                    found.push(frame.to_vec());
                }
            }
            assert!(found == frames, "in pieces of {piece}");
        }
    }
}
