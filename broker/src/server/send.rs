//! Sends a response's parts: bytes by `send`, and file slices by `sendfile`, so that records never pass
//! through this process (docs/decisions/0003). With TLS, slices are read and encrypted in steps that fit the
//! CPU's cache. A slice that was read by direct I/O is sent from its memory.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_trust::stream::Stream;
use rustix::net::SendFlags;
use tokio::io::Interest;

use crate::log::LogSlice;

/// Slices up to this size are read and sent together with the bytes around them: one call instead of two.
const COPY_BYTES: usize = 16 << 10;
/// Copied parts are sent once they reach this size.
const GATHER_BYTES: usize = 64 << 10;
/// The most that one sendfile moves, or one read of the disk.
const PIECE_BYTES: usize = 1 << 20;

/// Sends all parts.
///
/// # Errors
/// The socket's; `UnexpectedEof` when a file is shorter than its slice: the connection must then be closed.
pub(super) async fn send(stream: &Stream, parts: Vec<Part<LogSlice>>) -> io::Result<()> {
    if let [Part::Bytes(bytes)] = parts.as_slice() {
        // A response in one part needs no copy.
        return send_bytes(stream, bytes, false).await;
    }
    let mut gathered = BytesMut::new();
    let mut parts = parts.into_iter().peekable();
    while let Some(part) = parts.next() {
        match part {
            Part::Bytes(bytes) => gathered.extend_from_slice(&bytes),
            Part::Records(slice)
                if slice.len() <= COPY_BYTES
                    && slice.prefetched().is_none()
                    && is_cached(&slice, slice.position(), slice.len()) =>
            {
                let start = gathered.len();
                gathered.resize(start + slice.len(), 0);
                slice.file().read_exact_at(&mut gathered[start..], slice.position())?;
            }
            Part::Records(slice) => {
                send_bytes(stream, &gathered, true).await?;
                gathered.clear();
                send_slice(stream, slice).await?;
            }
        }
        if gathered.len() >= GATHER_BYTES {
            send_bytes(stream, &gathered, parts.peek().is_some()).await?;
            gathered.clear();
        }
    }
    send_bytes(stream, &gathered, false).await
}

/// Whether the range is known to be readable without waiting for the disk.
fn is_cached(slice: &LogSlice, position: u64, len: usize) -> bool {
    slice.file().is_cached(position, len as u64) == Some(true)
}

/// Sends bytes. With `more`, the kernel waits for what follows.
async fn send_bytes(stream: &Stream, bytes: &[u8], more: bool) -> io::Result<()> {
    if stream.is_tls() {
        return stream.send(bytes).await;
    }
    let stream = stream.tcp();
    let flags = if more { SendFlags::NOSIGNAL | SendFlags::MORE } else { SendFlags::NOSIGNAL };
    let mut sent = 0;
    while sent < bytes.len() {
        let send = || rustix::net::send(stream, &bytes[sent..], flags).map_err(io::Error::from);
        sent += stream.async_io(Interest::WRITABLE, send).await?;
    }
    Ok(())
}

async fn send_slice(stream: &Stream, slice: LogSlice) -> io::Result<()> {
    if let Some(bytes) = slice.prefetched() {
        for step in bytes.chunks(if stream.is_tls() { GATHER_BYTES } else { PIECE_BYTES }) {
            send_bytes(stream, step, false).await?;
        }
        return Ok(());
    }
    if slice.file().descriptor().is_none() {
        return send_bytes(stream, &slice.read()?, false).await;
    }
    let (mut offset, end) = (slice.position(), slice.position() + slice.len() as u64);
    while offset < end {
        let count = usize::try_from(end - offset).unwrap_or(usize::MAX).min(PIECE_BYTES);
        offset += if is_cached(&slice, offset, count) || load(&slice, offset, count).await {
            send_file(stream, &slice, offset, count).await?
        } else {
            // The bytes may be unwritten or uncached, and a network thread must not block.
            let (file, theirs) = (Arc::clone(slice.file()), slice.clone());
            let read = move || {
                let mut bytes = vec![0; count];
                let read = file.read_exact_at(&mut bytes, offset);
                // The next fetch then locates the corruption.
                read.inspect_err(|_| theirs.invalidate()).map(|()| bytes)
            };
            let bytes = tokio::task::spawn_blocking(read).await.map_err(io::Error::other)??;
            send_bytes(stream, &bytes, offset + (count as u64) < end).await?;
            count as u64
        };
    }
    Ok(())
}

/// Loads the range into the page cache on another thread. Returns whether it is cached.
async fn load(slice: &LogSlice, position: u64, len: usize) -> bool {
    let file = Arc::clone(slice.file());
    let loaded = tokio::task::spawn_blocking(move || file.load(position, len as u64)).await;
    matches!(loaded, Ok(Ok(()))) && is_cached(slice, position, len)
}

/// Sends up to `count` bytes of the file from `offset` on, and returns how many were sent.
async fn send_file(stream: &Stream, slice: &LogSlice, offset: u64, count: usize) -> io::Result<u64> {
    if stream.is_tls() {
        return encrypt_file(stream, slice, offset, count).await;
    }
    let (stream, mut next) = (stream.tcp(), offset);
    let sent = stream
        .async_io(Interest::WRITABLE, || {
            let descriptor = slice.file().descriptor().ok_or(io::ErrorKind::Unsupported)?;
            Ok(rustix::fs::sendfile(stream, descriptor, Some(&mut next), count)?)
        })
        .await?;
    if sent == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(sent as u64) }
}

/// Sends `count` cached bytes of the file through TLS.
async fn encrypt_file(stream: &Stream, slice: &LogSlice, offset: u64, count: usize) -> io::Result<u64> {
    let mut buffer = vec![0; count.min(GATHER_BYTES)];
    for done in (0..count).step_by(GATHER_BYTES) {
        let step = &mut buffer[..(count - done).min(GATHER_BYTES)];
        slice.file().read_exact_at(step, offset + done as u64)?;
        stream.send(step).await?;
    }
    // Other connections of this thread get their turn between pieces.
    if count == PIECE_BYTES {
        tokio::task::yield_now().await;
    }
    Ok(count as u64)
}
