//! A large Fetch response that is down-converted to an old message format. The encoded response, called the
//! frame, counts against the broker's memory budget for requests while it is in memory.
//!
//! Other consumers may be waiting for that memory. So the frame is dropped if its client is slow to read, and
//! is rebuilt from the log when the client continues.

use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures::future::BoxFuture;
use loggos_budget::{Budget, Lane, Permit};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// The converted response is sent as copies of this many bytes at a time. A send that blocks then holds only
/// its copy, and the whole response can be freed meanwhile.
pub(super) const STEP_BYTES: usize = 64 << 10;
/// While other requests wait for memory, a converted response is freed once its client has not read for this
/// long, or once the response is `FRAME_TIMEOUT` old. The response is rebuilt from the log when the client
/// continues.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);
const FRAME_TIMEOUT: Duration = Duration::from_secs(2);
/// A converted response is freed once its client has not read for this long, even if no request waits for
/// memory. The response is rebuilt from the log when the client continues.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const STALL_CHECK: Duration = Duration::from_millis(50);

/// Builds a converted response again from the log, after it was freed to save memory. Yields `None` if the
/// records can no longer be read.
pub(crate) type FrameRebuilder = Box<dyn FnMut() -> BoxFuture<'static, Option<ChargedFrame>> + Send>;

/// Holds the encoded response; `None` while the response is freed because its client is slow to read.
type FrameSlot = Mutex<Option<ChargedFrame>>;

pub(crate) struct ChargedFrame {
    frame: Bytes,
    _permit: Permit,
    built_at: Instant,
    read_at: Instant,
}

impl ChargedFrame {
    pub(crate) fn new(frame: Bytes) -> Self {
        let permit = Budget::of_process().charge(Lane::Conversion, frame.len());
        let now = Instant::now();
        Self { frame, _permit: permit, built_at: now, read_at: now }
    }

    fn must_yield(&self) -> bool {
        let pause = self.read_at.elapsed();
        let is_slow = pause >= STALL_TIMEOUT || self.built_at.elapsed() >= FRAME_TIMEOUT;
        pause >= IDLE_TIMEOUT || (is_slow && Budget::of_process().has_waiters())
    }
}

pub struct ConvertedResponse {
    slot: Arc<FrameSlot>,
    rebuild: FrameRebuilder,
    len: usize,
    /// The checksum of the response as it was first built. If the response is freed and rebuilt from the log,
    /// the new bytes must match: after an unclean election, the log may have different records of the same
    /// length.
    checksum: u32,
    /// How many bytes of the frame have been handed out for sending.
    position: usize,
}

impl ConvertedResponse {
    pub(crate) fn new(frame: ChargedFrame, rebuild: FrameRebuilder) -> Self {
        let checksum = crc32fast::hash(&frame.frame);
        Self { len: frame.frame.len(), checksum, slot: watched(frame), rebuild, position: 0 }
    }

    /// How many bytes of the frame are still to be sent.
    pub const fn remaining(&self) -> usize {
        self.len - self.position
    }

    /// Replaces `step` with the next chunk of the encoded response. Rebuilds the response from the log if it
    /// was freed because the client was slow.
    ///
    /// # Errors
    /// Fails if the response can't be rebuilt with the same bytes. The caller must then close the connection.
    pub async fn next_step(&mut self, step: &mut Vec<u8>) -> io::Result<()> {
        while !self.copy_step(step) {
            let lost = || io::Error::other("the records of its unread response are gone");
            let frame = (self.rebuild)().await.ok_or_else(lost)?;
            if crc32fast::hash(&frame.frame) != self.checksum {
                return Err(lost());
            }
            self.slot = watched(frame);
        }
        Ok(())
    }

    /// Copies the next chunk of the encoded response into `step`. Returns `false` if the response has been
    /// freed, and must be rebuilt first.
    fn copy_step(&mut self, step: &mut Vec<u8>) -> bool {
        let mut slot = self.slot.lock();
        let Some(charged) = slot.as_mut() else { return false };

        let end = self.len.min(self.position + STEP_BYTES);
        step.clear();
        step.extend_from_slice(&charged.frame[self.position..end]);
        charged.read_at = Instant::now();

        self.position = end;
        if end == self.len {
            *slot = None;
        }
        true
    }
}

impl fmt::Debug for ConvertedResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConvertedResponse").field("len", &self.len).finish_non_exhaustive()
    }
}

/// Puts the encoded response into a shared slot, and spawns a task that frees the response if the client
/// stops reading. A task is needed because nothing polls the response while the client's socket is full.
fn watched(frame: ChargedFrame) -> Arc<FrameSlot> {
    let slot = Arc::new(Mutex::new(Some(frame)));
    tokio::spawn(drop_when_stalled(Arc::downgrade(&slot)));
    slot
}

async fn drop_when_stalled(slot: Weak<FrameSlot>) {
    loop {
        sleep(STALL_CHECK).await;
        let Some(slot) = slot.upgrade() else { return };
        let mut frame = slot.lock();
        if frame.as_ref().is_none_or(ChargedFrame::must_yield) {
            *frame = None;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn dropped_and_rebuilt_as(bytes: &'static [u8]) -> ConvertedResponse {
        let rebuild: FrameRebuilder =
            Box::new(move || std::future::ready(Some(ChargedFrame::new(Bytes::from_static(bytes)))).boxed());
        let response = ConvertedResponse::new(ChargedFrame::new(Bytes::from_static(b"first")), rebuild);
        *response.slot.lock() = None;
        response
    }

    #[tokio::test]
    async fn a_rebuilt_frame_is_sent_only_if_it_is_the_same() {
        let mut step = Vec::new();
        dropped_and_rebuilt_as(b"first").next_step(&mut step).await.expect("the same frame");
        assert_eq!(step, b"first");

        assert!(dropped_and_rebuilt_as(b"other").next_step(&mut step).await.is_err());
    }
}
