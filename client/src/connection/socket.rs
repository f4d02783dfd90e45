//! The two tasks of a connection: one reads responses, the other writes requests.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use loggos_protocol::frame::{FrameDecoder, FrameError, make_room};
use loggos_protocol::kafka;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::throttle_time::throttle_time;
use super::{Outgoing, Shared};
use crate::deadline::deadline_after;
use crate::error::ConnectionError;

/// A broker that reads nothing for this long is considered dead.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The least buffer space reserved for a read.
const READ_RESERVE_MIN: usize = 16 * 1024;
/// The most buffer space reserved for a read, so that a frame costs memory only as its bytes arrive.
const READ_RESERVE_MAX: usize = 1024 * 1024;
/// The first bytes of a TLS alert, which Kafka's TLS ports send in response to a plaintext request.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

pub(super) async fn read_responses(
    shared: Arc<Shared>,
    mut socket: impl AsyncRead + Unpin,
    idle_limit: Duration,
) {
    let idle = async {
        let mut at = Instant::now() + idle_limit;
        loop {
            sleep_until(at).await;
            match shared.close_if_idle(idle_limit) {
                Ok(()) => return,
                Err(later) => at = later,
            }
        }
    };

    let reason = tokio::select! {
        biased;
        read = read_until_broken(&shared, &mut socket) => match read {
            Ok(()) => shared.state.lock().close_reason(),
            // A server that closes before it has read the first request resets the connection.
            Err(ConnectionError::Io { kind: ErrorKind::ConnectionReset, .. })
                if !shared.state.lock().has_response =>
            {
                ConnectionError::ClosedWithoutResponse
            }
            Err(error) => error,
        },
        () = idle => ConnectionError::Idle(idle_limit),
    };

    shared.fail(shared.disconnected(reason));
    shared.ended.notify_one();
}

async fn read_until_broken(
    shared: &Shared,
    socket: &mut (impl AsyncRead + Unpin),
) -> Result<(), ConnectionError> {
    let unframed = |error: FrameError| ConnectionError::InvalidResponse(error.to_string());
    let decoder = FrameDecoder::default();
    let mut buffer = BytesMut::new();
    loop {
        while let Some(frame) = decoder.decode(&mut buffer).map_err(unframed)? {
            let correlation = kafka::correlation_id(&frame).ok_or_else(|| {
                ConnectionError::InvalidResponse("a response without a correlation id".to_owned())
            })?;
            let waiting = {
                let mut state = shared.state.lock();
                state.used = Instant::now();
                state.has_response = true;
                state.waiting.remove(&correlation)
            };
            let Some(waiting) = waiting else {
                let problem = format!("a response to request {correlation}, which is not in flight");
                return Err(ConnectionError::InvalidResponse(problem));
            };

            let (key, version) = waiting.api;
            if let Some(throttle_time) = throttle_time(key, version, &frame) {
                shared.note_throttle(throttle_time);
            }

            // The lease ends first, so that the caller's next request finds this connection idle.
            drop(waiting.lease);

            // The caller may have stopped waiting.
            drop(waiting.response.send(Ok(frame)));
        }

        if !buffer.is_empty() {
            shared.note_progress();
        }

        let missing = decoder.missing(&buffer).map_err(unframed)?;
        make_room(&mut buffer, missing.min(READ_RESERVE_MAX), READ_RESERVE_MIN);
        if socket.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }

        // The buffer begins with a frame's length. As lengths, both prefixes exceed the decoder's limit.
        if buffer.starts_with(&TLS_ALERT) {
            return Err(ConnectionError::TlsPort);
        }
        if buffer.starts_with(b"HTTP") {
            return Err(ConnectionError::HttpPort);
        }
    }
}

pub(super) async fn write_requests(
    shared: Arc<Shared>,
    mut socket: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<Outgoing>,
) {
    loop {
        let outgoing = tokio::select! {
            biased;
            // The socket closes only when both halves are dropped.
            () = shared.ended.notified() => return,
            outgoing = queue.recv() => outgoing,
        };
        let Some(outgoing) = outgoing else { return };

        if let Err(error) = write_frame(&shared, &mut socket, &outgoing.frame).await {
            shared.fail(shared.disconnected(error));
            return;
        }
        if let Some(written) = outgoing.written {
            // The caller may have stopped waiting.
            let _ = written.send(());
        }
    }
}

/// Writes a frame, for as long as the broker keeps reading.
async fn write_frame(
    shared: &Shared,
    socket: &mut (impl AsyncWrite + Unpin),
    mut frame: &[u8],
) -> Result<(), ConnectionError> {
    let silent = |_| ConnectionError::WriteTimeout(WRITE_TIMEOUT);
    loop {
        let writing = shared.unless_silent(deadline_after(WRITE_TIMEOUT), WRITE_TIMEOUT, socket.write(frame));
        let written = writing.await.map_err(silent)??;
        if written == frame.len() {
            break;
        }
        if written == 0 {
            return Err(io::Error::from(ErrorKind::WriteZero).into());
        }

        frame = &frame[written..];
        shared.note_progress();
    }

    let flushing = shared.unless_silent(deadline_after(WRITE_TIMEOUT), WRITE_TIMEOUT, socket.flush());
    Ok(flushing.await.map_err(silent)??)
}
