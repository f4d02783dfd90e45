//! Reads the inputs that other programs write to: stdin, and sockets for lines and for syslog.
//!
//! Records go into a bounded channel. While their topic's spool is full, senders on streams wait; datagrams
//! are read, dropped and counted, because an unread `/dev/log` would block every caller of `syslog(3)`.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use loggos_runtime::options;
use tokio::io::{AsyncRead, AsyncReadExt, Interest};
use tokio::net::UnixDatagram;
use tokio::sync::{Semaphore, mpsc};

use crate::framing::{self, Frame, Framer};
use crate::item::{Item, ItemBatch, Origin, Stamp};
use crate::lines::Lines;
use crate::listener::{Format, Socket};
use crate::status::{Status, add};
use crate::syslog;

/// The bounds of a listener's connection limit; further senders wait to be accepted.
const CONNECTIONS: (u64, u64) = (256, 4_096);
/// Within these bounds, a listener may use one in this many of the process's descriptors.
const DESCRIPTOR_SHARE: u64 = 4;
/// An idle connection is probed after this time, so that a sender that vanished frees its slot.
const KEEPALIVE: Duration = Duration::from_secs(300);
/// How often datagrams that wait for the sender check whether the spool is full.
const FULL_CHECK: Duration = Duration::from_millis(50);
/// Bytes read at a time.
const CHUNK: usize = 16 * 1024;
/// The largest UDP datagram. The buffer of a UNIX socket grows as needed.
const DATAGRAM: usize = 64 * 1024;
/// Datagrams per batch.
const DATAGRAMS_PER_BATCH: usize = 128;
/// The pause after a failed accept, as when there are no descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct Outlet {
    /// The source of the records.
    pub stamp: Arc<Stamp>,
    pub batches: mpsc::Sender<ItemBatch>,
    /// Whether the topic's records wait for space in its spool.
    pub is_spool_full: Arc<AtomicBool>,
    pub status: Arc<Status>,
    /// The longest text.
    pub limit: usize,
}

impl Outlet {
    fn message(&self, frame: Frame, offset: u64, peer: Option<SocketAddr>) -> Item {
        let mut headers = if frame.first { syslog::headers(&frame.text) } else { Vec::new() };
        headers.extend(peer.map(|peer| ("peer", peer.ip().to_canonical().to_string().into())));
        headers.extend(frame.piece_header());
        add(&self.status.records_read, 1);
        add(&self.status.bytes_read, frame.text.len() as u64);
        self.stamp.item(frame.text, offset, options::now(), headers, Origin::None)
    }

    /// Hands datagrams to the sender, or drops them if the spool is full. Returns whether the sender still
    /// runs.
    async fn send_or_drop(&self, items: ItemBatch) -> bool {
        while self.batches.capacity() > 0 || !self.is_spool_full.load(Ordering::Relaxed) {
            if let Ok(permit) = tokio::time::timeout(FULL_CHECK, self.batches.reserve()).await {
                let Ok(permit) = permit else { return false };
                permit.send(items);
                return true;
            }
        }

        add(&self.status.records_dropped, items.len() as u64);
        // A flood must not keep the sender, which shares this thread, from running.
        tokio::task::yield_now().await;
        true
    }

    fn lines(&self, lines: &mut Lines, bytes: &[u8]) -> ItemBatch {
        let records = lines.push(bytes);
        let time = options::now();
        add(&self.status.records_read, records.len() as u64);
        add(&self.status.bytes_read, bytes.len() as u64);
        let items = records.into_iter().map(|record| {
            let flag = record.flag.map(|flag| (flag.header(), Bytes::from_static(b"1")));
            self.stamp.item(record.text, record.offset, time, flag, Origin::None)
        });
        items.collect()
    }
}

/// Serves until the receiver of batches is gone or the task is aborted.
pub async fn serve(socket: Socket, format: Format, outlet: Outlet) {
    let name = socket.address();
    match socket {
        Socket::Tcp(listener) => {
            let next = || async {
                let (stream, peer) = listener.accept().await?;
                let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE);
                socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
                Ok((stream, Some(peer)))
            };
            accept(&name, format, outlet, next).await;
        }
        Socket::Unix(listener) => {
            accept(&name, format, outlet, || async { Ok((listener.accept().await?.0, None)) }).await;
        }
        Socket::Udp(socket) => {
            let receive =
                |buffer: &mut Vec<u8>| socket.try_recv_from(buffer).map(|(count, peer)| (count, Some(peer)));
            datagrams(&name, outlet, || socket.readable(), receive).await;
        }
        Socket::Unixgram(socket) => {
            datagrams(
                &name,
                outlet,
                || socket.readable(),
                |buffer| Ok((receive_whole(&socket, buffer)?, None)),
            )
            .await;
        }
    }
}

/// Receives a datagram of any size: only the sender's buffer limits it.
fn receive_whole(socket: &UnixDatagram, buffer: &mut Vec<u8>) -> io::Result<usize> {
    let peek = || loggos_platform::socket::next_datagram_bytes(socket.as_fd());
    let size = socket.try_io(Interest::READABLE, peek)?;
    buffer.resize(size.max(buffer.len()), 0);
    socket.try_recv(buffer)
}

async fn accept<S, F>(name: &str, format: Format, outlet: Outlet, next: impl Fn() -> F)
where
    S: AsyncRead + Unpin + Send + 'static,
    F: Future<Output = io::Result<(S, Option<SocketAddr>)>>,
{
    let descriptors = loggos_platform::process::descriptor_limit().unwrap_or(u64::MAX);
    let limit = (descriptors / DESCRIPTOR_SHARE).clamp(CONNECTIONS.0, CONNECTIONS.1);
    let slots = Arc::new(Semaphore::new(limit as usize));
    let faults = &outlet.status.faults;

    // The connections end with the listener, so that their senders notice a reload.
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let (stream, peer) = match next().await {
            Ok(accepted) => accepted,
            Err(error) => {
                faults.report(name, format!("a connection can't be accepted: {error}; senders wait"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        if slots.available_permits() == 0 {
            faults.report(name, format!("all {limit} connections are in use; further senders wait"));
        }
        let slot = Arc::clone(&slots).acquire_owned().await.expect("the semaphore is never closed");
        faults.clear(name);

        let outlet = outlet.clone();
        while connections.try_join_next().is_some() {}
        connections.spawn(async move {
            let _slot = slot;
            read_stream(stream, peer, format, &outlet).await;
        });
    }
}

async fn read_stream(
    mut stream: impl AsyncRead + Unpin,
    peer: Option<SocketAddr>,
    format: Format,
    outlet: &Outlet,
) {
    let mut lines = Lines::new(outlet.limit);
    let mut messages = Framer::new(outlet.limit);
    let mut chunk = vec![0; CHUNK];
    let mut offset = 0;
    loop {
        let count = stream.read(&mut chunk).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "a sender's connection broke; what it has sent is shipped");
            0
        });

        let mut items = Vec::new();
        match format {
            Format::Lines => items = outlet.lines(&mut lines, &chunk[..count]),
            Format::Syslog => {
                messages.push(&chunk[..count]);
                while let Some(frame) = messages.next(count == 0) {
                    let length = frame.text.len() as u64;
                    items.push(outlet.message(frame, offset, peer));
                    offset += length;
                }
            }
        }

        if !items.is_empty() && outlet.batches.send(items).await.is_err() {
            return;
        }
        if count == 0 {
            return;
        }
    }
}

async fn datagrams<F: Future<Output = io::Result<()>>>(
    name: &str,
    outlet: Outlet,
    wait: impl Fn() -> F,
    receive: impl Fn(&mut Vec<u8>) -> io::Result<(usize, Option<SocketAddr>)>,
) {
    let mut buffer = vec![0; DATAGRAM];
    let mut number = 0;
    loop {
        if let Err(error) = wait().await {
            outlet.status.faults.report(name, format!("the socket failed and is closed: {error}"));
            return;
        }

        let mut items = Vec::new();
        let mut bytes = 0;
        for _ in 0..DATAGRAMS_PER_BATCH {
            let Ok((count, peer)) = receive(&mut buffer) else { break };
            for frame in framing::split(framing::unwrap_datagram(&buffer[..count]), outlet.limit) {
                items.push(outlet.message(frame, number, peer));
                number += 1;
            }
            bytes += count;
            if bytes >= DATAGRAM {
                break;
            }
        }

        if !outlet.send_or_drop(items).await {
            return;
        }
    }
}

/// Reads stdin to its end, on a thread of its own.
pub fn read_stdin(outlet: &Outlet) -> io::Result<()> {
    let mut stdin = io::stdin().lock();
    let mut lines = Lines::new(outlet.limit);
    let mut chunk = vec![0; CHUNK];
    loop {
        let count = match stdin.read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            other => other?,
        };
        let items = outlet.lines(&mut lines, &chunk[..count]);
        if !items.is_empty() && outlet.batches.blocking_send(items).is_err() {
            return Ok(());
        }
        if count == 0 {
            return Ok(());
        }
    }
}
