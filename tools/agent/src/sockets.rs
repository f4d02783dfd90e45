//! Reads the inputs that other programs write to: stdin, and sockets for lines and for syslog.
//!
//! Records go into a bounded channel. While their topic's spool is full, senders on streams wait; datagrams
//! are read, dropped and counted, because an unread `/dev/log` would block every caller of `syslog(3)`.
//!
//! At a shutdown, each input is read until the kernel has nothing more for it, and is then closed.

use std::io::{self, PipeReader, Read};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use loggos_runtime::options;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncReadExt, Interest};
use tokio::net::UnixDatagram;
use tokio::sync::mpsc::OwnedPermit;
use tokio::sync::{Semaphore, mpsc, watch};

use crate::framing::{self, Frame, Framer};
use crate::item::{Item, ItemBatch, Stamp, Stamper};
use crate::kernel_drops::KernelDrops;
use crate::lines::Lines;
use crate::listener::{Format, Socket};
use crate::loss::log_loss;
use crate::status::{Status, add};
use crate::syslog;
use crate::text::Rules;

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
/// How long a socket is still read at a shutdown. The runtime learns only after a turn that a connection
/// which was accepted just now has data.
const CLOSE_DELAY: Duration = Duration::from_millis(50);

/// Turns an input's bytes into records, and has the channel to its topic.
#[derive(Debug)]
pub struct Outlet {
    /// The source of the records.
    pub stamp: Stamp,
    pub rules: Rules,
    pub batches: mpsc::Sender<ItemBatch>,
    /// Whether the topic's records wait for space in its spool.
    pub is_spool_full: Arc<AtomicBool>,
    pub status: Arc<Status>,
}

impl Outlet {
    fn message(
        &self,
        stamper: &mut Stamper<'_>,
        frame: Frame,
        offset: u64,
        peer: Option<SocketAddr>,
    ) -> Item {
        let mut headers = if frame.first { syslog::headers(&frame.text) } else { Vec::new() };
        headers.extend(peer.map(|peer| ("peer", peer.ip().to_canonical().to_string().into())));
        headers.extend(frame.piece_header());
        add(&self.status.records_read, 1);
        add(&self.status.bytes_read, frame.text.len() as u64);
        stamper.item(frame.text, offset, headers)
    }

    fn lines(&self, lines: &mut Lines, bytes: &[u8]) -> ItemBatch {
        let records = lines.push(&self.rules, bytes);
        add(&self.status.records_read, records.list.len() as u64 + records.filtered);
        add(&self.status.records_filtered, records.filtered);
        add(&self.status.bytes_read, bytes.len() as u64);

        let mut stamper = self.stamp.at(options::now());
        let items = records.list.into_iter().map(|record| {
            let flag = record.flag.map(|flag| (flag.header(), Bytes::from_static(b"1")));
            stamper.item(record.text, record.offset, flag)
        });
        items.collect()
    }

    /// Drops the unfinished line of a stream that was cut off before its end, if the input has masks: they
    /// can't match a part of a secret, and the rest will never come. Returns whether it was dropped.
    fn drop_half_line(&self) -> bool {
        if !self.rules.filter.has_masks() {
            return false;
        }

        add(&self.status.records_dropped, 1);
        log_loss!(
            WARN,
            path = &*self.stamp.path(),
            "a stream was cut off within a line, which is dropped because its input has a mask"
        );
        true
    }
}

/// A socket's outlet, which each reload replaces. A shutdown drops the sending half.
///
/// Records are made only once their place in the channel is reserved, and sent without a wait in between. So
/// none is made for a channel that a reload has closed.
#[derive(Clone, Debug)]
pub struct CurrentOutlet(pub watch::Receiver<Arc<Outlet>>);

impl CurrentOutlet {
    fn get(&self) -> Arc<Outlet> {
        Arc::clone(&self.0.borrow())
    }

    /// Waits until a shutdown closes the socket.
    async fn closed(mut self) {
        while self.0.changed().await.is_ok() {}
        tokio::time::sleep(CLOSE_DELAY).await;
    }

    /// Waits for a place for one batch, across reloads. Returns `None` if the agent ends.
    async fn reserve(&mut self) -> Option<(Arc<Outlet>, OwnedPermit<ItemBatch>)> {
        loop {
            let outlet = Arc::clone(&self.0.borrow_and_update());
            if let Ok(permit) = outlet.batches.clone().reserve_owned().await {
                return Some((outlet, permit));
            }
            self.0.changed().await.ok()?;
        }
    }

    /// As `reserve`, but returns no place if the spool is full.
    async fn reserve_unless_full(&mut self) -> Option<(Arc<Outlet>, Option<OwnedPermit<ItemBatch>>)> {
        loop {
            let outlet = self.get();
            if outlet.batches.capacity() == 0 && outlet.is_spool_full.load(Ordering::Relaxed) {
                return Some((outlet, None));
            }
            if let Ok(reserved) = tokio::time::timeout(FULL_CHECK, self.reserve()).await {
                return reserved.map(|(outlet, permit)| (outlet, Some(permit)));
            }
        }
    }
}

/// Serves until a shutdown, or until the task is aborted.
pub async fn serve(socket: Socket, format: Format, outlet: CurrentOutlet) {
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
            datagrams(&name, socket.as_fd(), outlet, || socket.readable(), receive).await;
        }
        Socket::Unixgram(socket) => {
            datagrams(
                &name,
                socket.as_fd(),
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

async fn accept<S, F>(name: &str, format: Format, outlet: CurrentOutlet, next: impl Fn() -> F)
where
    S: AsyncRead + Unpin + Send + 'static,
    F: Future<Output = io::Result<(S, Option<SocketAddr>)>>,
{
    let descriptors = loggos_platform::process::descriptor_limit().unwrap_or(u64::MAX);
    let limit = (descriptors / DESCRIPTOR_SHARE).clamp(CONNECTIONS.0, CONNECTIONS.1);
    let slots = Arc::new(Semaphore::new(limit as usize));

    // The connections end with the listener, so that their senders notice its removal.
    let mut connections = tokio::task::JoinSet::new();
    let mut closed = pin!(outlet.clone().closed());
    loop {
        let accepted = tokio::select! {
            biased;
            accepted = next() => accepted,
            () = &mut closed => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                outlet
                    .get()
                    .status
                    .faults
                    .report(name, format!("a connection can't be accepted: {error}; senders wait"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        if slots.available_permits() == 0 {
            outlet
                .get()
                .status
                .faults
                .report(name, format!("all {limit} connections are in use; further senders wait"));
        }
        let slot = Arc::clone(&slots).acquire_owned().await.expect("the semaphore is never closed");
        outlet.get().status.faults.clear(name);

        let outlet = outlet.clone();
        while connections.try_join_next().is_some() {}
        connections.spawn(async move {
            let _slot = slot;
            read_stream(stream, peer, format, outlet).await;
        });
    }

    while connections.join_next().await.is_some() {}
}

async fn read_stream(
    mut stream: impl AsyncRead + Unpin,
    peer: Option<SocketAddr>,
    format: Format,
    mut current: CurrentOutlet,
) {
    let mut lines = Lines::default();
    let mut messages = Framer::default();
    let mut chunk = vec![0; CHUNK];
    let mut offset = 0;
    let mut closed = pin!(current.clone().closed());
    loop {
        let outcome = tokio::select! {
            biased;
            outcome = stream.read(&mut chunk) => outcome,
            () = &mut closed => Err(io::ErrorKind::ConnectionAborted.into()),
        };
        if let Err(error) = &outcome {
            tracing::debug!(%error, "a sender's connection was cut off");
            if (lines.is_pending() || messages.is_pending()) && current.get().drop_half_line() {
                return;
            }
        }

        let count = outcome.unwrap_or(0);
        let Some((outlet, permit)) = current.reserve().await else { return };

        let mut items = Vec::new();
        match format {
            Format::Lines => items = outlet.lines(&mut lines, &chunk[..count]),
            Format::Syslog => {
                let mut stamper = outlet.stamp.at(options::now());
                messages.push(&chunk[..count]);
                while let Some(frame) = messages.next(count == 0, outlet.rules.limit, &outlet.rules.filter) {
                    let length = frame.text.len();
                    if messages.is_dropped() {
                        outlet.status.count_filtered(length);
                    } else {
                        items.push(outlet.message(&mut stamper, frame, offset, peer));
                    }
                    offset += length as u64;
                }
            }
        }

        if !items.is_empty() {
            permit.send(items);
        }
        if count == 0 {
            return;
        }
    }
}

async fn datagrams<F: Future<Output = io::Result<()>>>(
    name: &str,
    socket: BorrowedFd<'_>,
    mut current: CurrentOutlet,
    wait: impl Fn() -> F,
    receive: impl Fn(&mut Vec<u8>) -> io::Result<(usize, Option<SocketAddr>)>,
) {
    let mut buffer = vec![0; DATAGRAM];
    let mut number = 0;
    let mut drops = KernelDrops::new(name, socket);
    let mut closed = pin!(current.clone().closed());
    loop {
        let readiness = tokio::select! {
            biased;
            readiness = wait() => readiness,
            () = &mut closed => return drops.check(&current.get().status),
        };
        if let Err(error) = readiness {
            current.get().status.faults.report(name, format!("the socket failed and is closed: {error}"));
            return;
        }
        let Some((outlet, permit)) = current.reserve_unless_full().await else { return };

        let Rules { limit, filter, .. } = &outlet.rules;
        let mut stamper = outlet.stamp.at(options::now());
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut received = 0;
        for _ in 0..DATAGRAMS_PER_BATCH {
            let Ok((count, peer)) = receive(&mut buffer) else { break };
            let message = framing::unwrap_datagram(&buffer[..count]);
            if filter.drops(&message) {
                outlet.status.count_filtered(message.len());
            } else {
                for frame in framing::split(filter.mask(message), *limit) {
                    items.push(outlet.message(&mut stamper, frame, number, peer));
                    number += 1;
                }
            }

            received += 1;
            bytes += count;
            if bytes >= DATAGRAM {
                break;
            }
        }

        // A buffer that has overflowed holds a backlog, so a lone datagram is spared the system call.
        if received > 1 {
            drops.check(&outlet.status);
        }

        let Some(permit) = permit else {
            add(&outlet.status.records_dropped, items.len() as u64);
            // A flood must not keep the sender, which shares this thread, from running.
            tokio::task::yield_now().await;
            continue;
        };
        if !items.is_empty() {
            permit.send(items);
        }
    }
}

/// Reads stdin on a thread of its own: to its end, or until it has nothing more and `closing` has no writer.
pub fn read_stdin(outlet: &Outlet, closing: &PipeReader) -> io::Result<()> {
    let mut stdin = io::stdin().lock();
    let mut lines = Lines::default();
    let mut chunk = vec![0; CHUNK];
    loop {
        // A read of this size bypasses the buffer of `stdin`, so the descriptor shows all that is unread.
        let mut waited_for = [PollFd::new(&stdin, PollFlags::IN), PollFd::new(closing, PollFlags::IN)];
        match poll(&mut waited_for, None) {
            Err(Errno::INTR) => continue,
            other => other?,
        };

        let is_readable = !waited_for[0].revents().is_empty();
        if !is_readable && lines.is_pending() && outlet.drop_half_line() {
            return Ok(());
        }

        let outcome = if is_readable { stdin.read(&mut chunk) } else { Ok(0) };
        let count = match outcome {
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
