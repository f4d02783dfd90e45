//! The requests of a test to its server, one a line.

use std::io::{self, BufRead, Read};

use rustix::fs::{FileType, fstat};
use tokio::sync::{mpsc, oneshot};

/// Requests that may wait for their turn.
const QUEUE_LENGTH: usize = 64;
/// The rest of a longer line is ignored.
const LINE_BYTES_MAX: u64 = 256;

pub enum Request {
    Stop,
    Start,
    Unknown(String),
}

/// Whether the end of stdin means that the server's owner is gone. Under CI or `&` stdin is often
/// `/dev/null`, which ends at once, and reading a terminal would stop a background process.
pub fn is_pipe() -> bool {
    let kind = fstat(io::stdin()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
}

/// Reads stdin on a thread. Both channels close at its end, the second even while requests are queued.
pub fn read() -> io::Result<(mpsc::Receiver<Request>, oneshot::Receiver<()>)> {
    let (queue, requests) = mpsc::channel(QUEUE_LENGTH);
    let (is_open, closed) = oneshot::channel::<()>();

    std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        let _is_open = is_open;
        let mut stdin = io::stdin().lock();
        while let Some(line) = next_line(&mut stdin) {
            let request = match line.trim() {
                "" => continue,
                "stop" => Request::Stop,
                "start" => Request::Start,
                other => Request::Unknown(other.to_owned()),
            };
            if queue.blocking_send(request).is_err() {
                return;
            }
        }
    })?;
    Ok((requests, closed))
}

/// `None` at the end of the input. A socket whose peer was killed may report an error instead.
fn next_line(input: &mut impl BufRead) -> Option<String> {
    let mut line = Vec::new();
    if input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).ok()? == 0 {
        return None;
    }

    if !line.ends_with(b"\n") {
        input.skip_until(b'\n').ok()?;
    }
    Some(String::from_utf8_lossy(&line).into_owned())
}
