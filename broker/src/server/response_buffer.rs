//! Buffers a connection's finished responses, and sends them as soon as no further response is ready. Small
//! responses share a reused buffer, which is usually sent without allocating a future.

use std::io;
use std::task::Poll;

use bytes::BytesMut;
use futures::future::BoxFuture;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::recycle_response;

use super::send::ResponseSender;
use crate::api::ConvertedResponse;
use crate::log::LogSlice;

/// Responses that are ready at the same time are written to the socket together, up to about this total size.
pub(super) const JOINED_BYTES: usize = 16 << 10;
/// The buffer capacity that an idle connection keeps, and the largest response that is copied into the
/// buffer.
const KEPT_BYTES: usize = 512;

/// The finished responses of a connection that have not been sent yet.
pub(super) struct ResponseBuffer<'a> {
    sender: ResponseSender<'a>,
    /// Small responses, which are sent before `parts`.
    frames: Vec<u8>,
    parts: Vec<Part<LogSlice>>,
    /// The bytes added since the last flush.
    bytes: usize,
}

impl<'a> ResponseBuffer<'a> {
    pub(super) const fn new(sender: ResponseSender<'a>) -> Self {
        Self { sender, frames: Vec::new(), parts: Vec::new(), bytes: 0 }
    }

    /// Adds a response, and returns its size.
    #[inline]
    pub(super) fn push_frame(&mut self, frame: BytesMut) -> usize {
        if !self.parts.is_empty() || frame.len() > KEPT_BYTES {
            return self.push_parts(vec![Part::Bytes(frame.freeze())]);
        }

        let bytes = frame.len();
        self.frames.extend_from_slice(&frame);
        self.bytes += bytes;
        recycle_response(frame);
        bytes
    }

    /// Adds a response that consists of encoded bytes and ranges of segment files, and returns its size.
    pub(super) fn push_parts(&mut self, parts: Vec<Part<LogSlice>>) -> usize {
        let bytes = parts.iter().map(length).sum();
        if self.parts.is_empty() {
            self.parts = parts
        } else {
            self.parts.extend(parts)
        }
        self.bytes += bytes;
        bytes
    }

    /// Sends the buffered responses and then the down-converted `response`. Returns the size of `response`.
    pub(super) async fn send_converted(&mut self, mut response: ConvertedResponse) -> io::Result<usize> {
        self.flush().await?;

        let bytes = response.remaining();
        let mut step = Vec::new();
        while response.remaining() > 0 {
            response.next_step(&mut step).await?;
            let has_more = response.remaining() > 0;
            self.sender.send_bytes(&step, has_more).await?;
        }
        Ok(bytes)
    }

    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= JOINED_BYTES
    }

    /// Awaits `next`. If `next` isn't ready immediately, sends the buffered responses meanwhile.
    pub(super) async fn wait_for<T>(&mut self, mut next: impl Future<Output = T> + Unpin) -> io::Result<T> {
        if self.bytes > 0 {
            if let Poll::Ready(ready) = futures::poll!(&mut next) {
                return Ok(ready);
            }
            if !self.try_flush()? {
                // Keep polling `next` during the send. `next` may be a request that holds resources which
                // other requests wait for, so it must make progress even if this client doesn't read.
                return tokio::try_join!(biased; self.flush(), async { Ok(next.await) })
                    .map(|((), ready)| ready);
            }
            // `next` was pending a moment ago, and its task is woken when that changes.
            futures::pending!();
        }

        Ok(next.await)
    }

    /// Sends the buffered responses as far as that needs no waiting. Returns whether everything was sent.
    #[inline]
    fn try_flush(&mut self) -> io::Result<bool> {
        if !self.parts.is_empty() {
            return Ok(false);
        }

        let sent = self.sender.try_send(&self.frames)?;
        if sent < self.frames.len() {
            self.frames.drain(..sent);
            return Ok(false);
        }

        self.clear();
        Ok(true)
    }

    /// Sends all buffered responses. The future is boxed to keep the callers' futures small.
    pub(super) fn flush(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.sender.send_bytes(&self.frames, !self.parts.is_empty()).await?;
            self.clear();
            self.sender.send(std::mem::take(&mut self.parts)).await
        })
    }

    #[inline]
    fn clear(&mut self) {
        self.bytes = 0;
        self.frames.clear();
        self.frames.shrink_to(KEPT_BYTES);
    }
}

fn length(part: &Part<LogSlice>) -> usize {
    match part {
        Part::Bytes(bytes) => bytes.len(),
        Part::Records(slice) => slice.len(),
    }
}
