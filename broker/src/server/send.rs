//! Sends a response, which consists of encoded bytes and *slices* (ranges of segment files). Bytes go out by
//! `send` and slices by `sendfile`, so that records never pass through this process (decision 0003). With
//! TLS, slices are read and encrypted in chunks that fit the CPU's cache. A slice that was already read by
//! direct I/O is sent from memory.
//!
//! A network thread reads only bytes that are known to be in the page cache. If the file system can't tell
//! what is cached, the whole response is sent in blocking mode. The send leaves that mode while the socket is
//! full, and enters it again when the socket becomes writable.

use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use loggos_platform::socket;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_trust::stream::Stream;
use tokio::io::Interest;

use crate::blocking::blocking_if;
use crate::log::LogSlice;

/// A range of a segment file up to this size is copied into memory, and sent together with the response's
/// bytes around it. That saves the `sendfile` call.
const COPY_BYTES: usize = 16 << 10;
/// A response's encoded bytes and small file ranges are gathered in a buffer, which is sent once it reaches
/// this size.
const GATHER_BYTES: usize = 64 << 10;
/// The most bytes in one `sendfile` call or one read of the disk.
const PIECE_BYTES: usize = 1 << 20;

/// Sends responses on a client's socket.
#[derive(Clone, Copy)]
pub(super) struct ResponseSender<'a> {
    pub stream: &'a Stream,
    /// How long a send may wait for a client that doesn't read. The wait is bounded because an unsent
    /// response keeps deleted segment files open, and so their disk space in use.
    pub timeout: Duration,
}

impl ResponseSender<'_> {
    /// Sends all parts.
    ///
    /// # Errors
    /// An error of the socket, `TimedOut`, or `UnexpectedEof` if a file is shorter than its slice. After any
    /// error, the connection must be closed.
    pub(super) async fn send(self, parts: Vec<Part<LogSlice>>) -> io::Result<()> {
        if let [Part::Bytes(bytes)] = parts.as_slice() {
            // A response in one part needs no copy.
            return self.send_bytes(bytes, false).await;
        }

        // If the file system can't tell whether the records are in the page cache, any read may block. Then
        // enter Tokio's blocking mode once for the whole response, instead of once for each read.
        let may_block =
            parts.iter().any(|part| matches!(part, Part::Records(slice) if slice.is_cache_unknown()));
        let mut sending = pin!(self.send_parts(parts));
        poll_fn(|context| blocking_if(may_block, || sending.as_mut().poll(context))).await
    }

    async fn send_parts(self, parts: Vec<Part<LogSlice>>) -> io::Result<()> {
        let mut gathered = Vec::new();
        let mut parts = parts.into_iter().peekable();
        while let Some(part) = parts.next() {
            match part {
                Part::Bytes(bytes) => gathered.extend_from_slice(&bytes),
                Part::Records(slice) => {
                    let should_copy = slice.len() <= COPY_BYTES && slice.prefetched().is_none();
                    let is_copied = should_copy && copy(&slice, &mut gathered);
                    if !is_copied {
                        self.send_bytes(&gathered, true).await?;
                        gathered.clear();
                        self.send_slice(slice).await?;
                    }
                }
            }

            if gathered.len() >= GATHER_BYTES {
                self.send_bytes(&gathered, parts.peek().is_some()).await?;
                gathered.clear();
            }
        }

        self.send_bytes(&gathered, false).await
    }

    /// Sends as much as a plaintext socket accepts without waiting, and returns that length. Sends nothing
    /// with TLS.
    #[inline]
    pub(super) fn try_send(self, bytes: &[u8]) -> io::Result<usize> {
        if self.stream.is_tls() {
            return Ok(0);
        }

        match self.stream.tcp().try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
            sent => sent,
        }
    }

    /// Sends all of `bytes`. `more` tells the kernel that more data follows, so that it can fill its packets.
    pub(super) async fn send_bytes(self, bytes: &[u8], more: bool) -> io::Result<()> {
        if self.stream.is_tls() {
            for step in bytes.chunks(GATHER_BYTES) {
                self.in_time(self.stream.send(step)).await?;
            }
            return Ok(());
        }

        let stream = self.stream.tcp();
        let mut sent = 0;
        while sent < bytes.len() {
            let send = || socket::send(stream.as_fd(), &bytes[sent..], more);
            sent += match stream.try_io(Interest::WRITABLE, send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.in_time(stream.async_io(Interest::WRITABLE, send)).await?
                }
                count => count?,
            };
        }
        Ok(())
    }

    async fn send_slice(self, slice: LogSlice) -> io::Result<()> {
        if let Some(bytes) = slice.prefetched() {
            return self.send_bytes(&bytes, false).await;
        }
        if slice.file().descriptor().is_none() {
            return self.send_bytes(&slice.read()?, false).await;
        }

        slice.write_buffered();
        if slice.is_cache_unknown() {
            return self.send_blocking(&slice).await;
        }

        let mut offset = slice.position();
        let end = slice.position() + slice.len() as u64;
        while offset < end {
            let count = usize::try_from(end - offset).unwrap_or(usize::MAX).min(PIECE_BYTES);
            offset += if is_cached(&slice, offset, count) || load(&slice, offset, count).await {
                self.send_file(&slice, offset, count).await?
            } else {
                // The bytes may not be in the page cache, or not yet written to the file. Read them on
                // another thread, because a network thread must not block.
                let slice_for_thread = slice.clone();
                let read = move || {
                    let mut bytes = vec![0; count];
                    slice_for_thread.read_exact_at(&mut bytes, offset).map(|()| bytes)
                };
                let bytes = tokio::task::spawn_blocking(read).await.map_err(io::Error::other)??;
                self.send_bytes(&bytes, offset + (count as u64) < end).await?;
                count as u64
            };
        }
        Ok(())
    }

    /// Sends a slice that may not be in the page cache, so any read may block. Uses `sendfile` as far as that
    /// works, and copies the rest through a small buffer.
    async fn send_blocking(self, slice: &LogSlice) -> io::Result<()> {
        let mut offset = slice.position();
        let end = slice.position() + slice.len() as u64;
        while offset < end {
            let count = ((end - offset) as usize).min(PIECE_BYTES);
            let is_unwritten = slice.file().is_cached(offset, count as u64) == Some(false);
            if is_unwritten || self.stream.is_tls() {
                break;
            }

            let Some(sent) = self.try_send_file_blocking(slice, offset, count).await? else { break };
            offset += sent;
        }

        let mut buffer = Vec::new();
        while offset < end {
            buffer.resize(((end - offset) as usize).min(GATHER_BYTES), 0);
            slice.read_exact_at(&mut buffer, offset)?;
            offset += buffer.len() as u64;
            self.send_bytes(&buffer, offset < end).await?;
        }
        Ok(())
    }

    /// Sends up to `count` bytes of the file from `offset` on, and returns how many were sent. Returns `None`
    /// if `sendfile` fails. The caller then falls back to a separate read and send, whose errors show whether
    /// the disk, the socket or only `sendfile` is at fault.
    async fn try_send_file_blocking(
        self,
        slice: &LogSlice,
        offset: u64,
        count: usize,
    ) -> io::Result<Option<u64>> {
        let stream = self.stream.tcp();
        let sending = stream.async_io(Interest::WRITABLE, || {
            let Some(descriptor) = slice.file().descriptor() else { return Ok(None) };
            match slice.read_isolated(|| socket::send_file(stream.as_fd(), descriptor, offset, count)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
                Ok(0) | Err(_) => Ok(None),
                Ok(sent) => Ok(Some(sent as u64)),
            }
        });
        self.in_time(sending).await
    }

    /// Sends up to `count` cached bytes of the file from `offset` on, and returns how many were sent.
    async fn send_file(self, slice: &LogSlice, offset: u64, count: usize) -> io::Result<u64> {
        if self.stream.is_tls() {
            return self.encrypt_file(slice, offset, count).await;
        }

        let stream = self.stream.tcp();
        let sending = stream.async_io(Interest::WRITABLE, || {
            let descriptor = slice.file().descriptor().ok_or(io::ErrorKind::Unsupported)?;
            socket::send_file(stream.as_fd(), descriptor, offset, count)
        });
        let sent = self.in_time(sending).await?;
        if sent == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(sent as u64) }
    }

    /// Sends `count` cached bytes of the file through TLS.
    async fn encrypt_file(self, slice: &LogSlice, offset: u64, count: usize) -> io::Result<u64> {
        let mut buffer = vec![0; count.min(GATHER_BYTES)];
        for done in (0..count).step_by(GATHER_BYTES) {
            let step = &mut buffer[..(count - done).min(GATHER_BYTES)];
            slice.file().read_exact_at(step, offset + done as u64)?;
            self.in_time(self.stream.send(step)).await?;
        }

        // Yield after a chunk of the maximum size, so that a large response doesn't starve the thread's other
        // connections.
        if count == PIECE_BYTES {
            tokio::task::yield_now().await;
        }
        Ok(count as u64)
    }

    /// Awaits one write, with the send timeout. A timer is set only if the write can't finish immediately.
    async fn in_time<T>(self, write: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let mut write = pin!(write);
        if let Poll::Ready(written) = futures::poll!(&mut write) {
            return written;
        }

        let written = Box::pin(tokio::time::timeout(self.timeout, write)).await;
        written.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "it doesn't read its responses"))?
    }
}

/// Appends the bytes of a small file range to `gathered`. Returns `false` if they aren't in the page cache,
/// or after a read error.
fn copy(slice: &LogSlice, gathered: &mut Vec<u8>) -> bool {
    if slice.is_cache_unknown() { slice.copy(gathered) } else { slice.copy_if_cached(gathered) }
}

/// Whether the range is known to be readable without waiting for the disk.
fn is_cached(slice: &LogSlice, position: u64, len: usize) -> bool {
    slice.file().is_cached(position, len as u64) == Some(true)
}

/// Loads the range into the page cache on another thread. Returns whether it is cached.
async fn load(slice: &LogSlice, position: u64, len: usize) -> bool {
    let own = slice.clone();
    let load = move || own.read_isolated(|| own.file().load(position, len as u64));
    let loaded = tokio::task::spawn_blocking(load).await;
    matches!(loaded, Ok(Ok(()))) && is_cached(slice, position, len)
}
