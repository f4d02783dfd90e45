//! A TCP stream, plain or with TLS, that one task reads while another writes.
//!
//! A plain stream passes every call to its socket, so `sendfile` on [`Stream::tcp`] stays possible. A TLS
//! stream keeps its session behind a lock that is held for one bounded step, never across a wait.

mod failure;
mod session;

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use loggos_boxed::boxed;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ClientHello;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

pub use failure::{handshake_advice, has_hung_up, tls_error};
use session::{Session, invalid, read_hello, unless_blocked};

/// How long a TLS handshake may take.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The content type of a handshake record: the first byte of every TLS client.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Waits for a client's first byte, without consuming it, and returns whether it starts a TLS handshake.
///
/// # Errors
/// The socket's error.
pub async fn starts_with_tls(tcp: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    tcp.peek(&mut first).await?;
    Ok(first == [HANDSHAKE_RECORD])
}

/// A connection, plain or with TLS. With TLS, writes through [`AsyncWrite`] need a flush.
#[derive(Debug)]
pub struct Stream {
    tcp: TcpStream,
    tls: Option<Box<Mutex<Session>>>,
}

impl From<TcpStream> for Stream {
    fn from(tcp: TcpStream) -> Self {
        Self { tcp, tls: None }
    }
}

impl Stream {
    /// Performs the server's side of a TLS handshake.
    ///
    /// # Errors
    /// The socket's error, `TimedOut`, or one that [`tls_error`] explains.
    #[boxed]
    pub async fn accept(tcp: TcpStream, config: Arc<ServerConfig>) -> io::Result<Self> {
        Self::accept_with(tcp, &|_| Arc::clone(&config)).await
    }

    /// As [`accept`](Self::accept), with a config that depends on the client's hello.
    ///
    /// # Errors
    /// As [`accept`](Self::accept).
    #[boxed]
    pub async fn accept_with(
        tcp: TcpStream,
        choose: &(dyn Fn(&ClientHello<'_>) -> Arc<ServerConfig> + Sync),
    ) -> io::Result<Self> {
        let accepting = async {
            let connection = read_hello(&tcp, choose).await?;
            Self::handshake(tcp, connection).await
        };
        // Boxed, so that plain connections don't carry the handshake's state in their tasks.
        tokio::time::timeout(HANDSHAKE_TIMEOUT, Box::pin(accepting)).await?
    }

    /// Performs the client's side of a TLS handshake.
    ///
    /// # Errors
    /// As [`accept`](Self::accept).
    pub async fn connect(
        tcp: TcpStream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Self> {
        let connecting =
            Box::pin(Self::handshake(tcp, ClientConnection::new(config, name).map_err(invalid)?.into()));
        tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await?
    }

    async fn handshake(tcp: TcpStream, connection: Connection) -> io::Result<Self> {
        let session = Session::establish(&tcp, connection).await?;
        Ok(Self { tcp, tls: Some(Box::new(Mutex::new(session))) })
    }

    /// The socket, for its addresses and options. Only a plain stream may be read or written through it.
    pub const fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Whether the stream is encrypted.
    pub const fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The peer's verified certificate chain, leaf first; empty if it presented none.
    pub fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        let chain =
            self.tls.as_ref().and_then(|tls| Some(tls.lock().connection.peer_certificates()?.to_vec()));
        chain.unwrap_or_default()
    }

    /// The negotiated application protocol.
    pub fn alpn(&self) -> Option<Vec<u8>> {
        self.tls.as_ref()?.lock().connection.alpn_protocol().map(<[u8]>::to_vec)
    }

    /// Waits until a read may succeed.
    ///
    /// # Errors
    /// The socket's error.
    pub async fn readable(&self) -> io::Result<()> {
        if self.tls.as_ref().is_some_and(|tls| tls.lock().is_readable()) {
            return Ok(());
        }
        self.tcp.readable().await
    }

    /// As [`Stream::readable`], and cheaper, but only one task may wait in this way.
    ///
    /// # Errors
    /// The socket's.
    #[inline]
    pub fn poll_readable(&self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.tls.as_ref().is_some_and(|tls| tls.lock().is_readable()) {
            return Poll::Ready(Ok(()));
        }
        self.tcp.poll_read_ready(task)
    }

    /// Reads without waiting; 0 at the end of the stream.
    ///
    /// # Errors
    /// `WouldBlock`, or an error of the socket or of TLS.
    pub fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.tls {
            None => self.tcp.try_read(buffer),
            Some(tls) => tls.lock().read(&self.tcp, &mut ReadBuf::new(buffer)),
        }
    }

    /// Appends to `buffer` without waiting; 0 at the end of the stream. TLS may grow the buffer by one step.
    ///
    /// # Errors
    /// As [`try_read`](Self::try_read).
    pub fn try_read_buf(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        match &self.tls {
            None => self.tcp.try_read_buf(buffer),
            Some(tls) => tls.lock().read_buf(&self.tcp, buffer),
        }
    }

    /// Waits until a write may succeed.
    ///
    /// # Errors
    /// The socket's error.
    pub async fn writable(&self) -> io::Result<()> {
        self.tcp.writable().await
    }

    /// Writes without waiting. TLS may accept bytes that the socket has not yet taken: see
    /// [`has_unsent`](Self::has_unsent).
    ///
    /// # Errors
    /// `WouldBlock`, or the socket's error.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.tls {
            None => self.tcp.try_write(bytes),
            Some(tls) => tls.lock().write(&self.tcp, bytes),
        }
    }

    /// Whether ciphertext waits for the next write or flush.
    pub fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.lock().connection.wants_write())
    }

    /// Writes all bytes and flushes.
    ///
    /// # Errors
    /// The socket's error.
    pub async fn send(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = poll_fn(|cx| self.poll_writing(cx, || self.try_write(bytes))).await?;
            bytes = &bytes[written..];
        }
        poll_fn(|cx| self.poll_flushed(cx)).await
    }

    /// Splits the stream for two tasks. Dropping the write half shuts down writing.
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        let stream = Arc::new(self);
        (ReadHalf(Arc::clone(&stream)), WriteHalf(stream))
    }

    fn poll_reading(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            if !self.tls.as_ref().is_some_and(|tls| tls.lock().is_readable()) {
                ready!(self.tcp.poll_read_ready(cx))?;
            }

            let read = match &self.tls {
                None => read_socket(&self.tcp, buffer),
                Some(tls) => tls.lock().read(&self.tcp, buffer),
            };
            if unless_blocked(read)?.is_some() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn poll_writing<T>(
        &self,
        cx: &mut Context<'_>,
        write: impl Fn() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            ready!(self.tcp.poll_write_ready(cx))?;
            if let Some(written) = unless_blocked(write())? {
                return Poll::Ready(Ok(written));
            }
        }
    }

    fn poll_flushed(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.tls {
            Some(tls) if self.has_unsent() => self.poll_writing(cx, || tls.lock().flush(&self.tcp)),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn notify_close(&self) {
        if let Some(tls) = &self.tls {
            tls.lock().close(&self.tcp);
        }
    }

    fn shut_down(&self) -> io::Result<()> {
        self.notify_close();
        socket2::SockRef::from(&self.tcp).shutdown(std::net::Shutdown::Write)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // Without close_notify, OpenSSL clients report an error instead of a disconnect.
        self.notify_close();
    }
}

/// Reads once. A short read has drained the socket, so its readiness is cleared without another system call.
fn read_socket(tcp: &TcpStream, buffer: &mut ReadBuf<'_>) -> io::Result<usize> {
    let mut read = 0;
    let outcome = tcp.try_io(Interest::READABLE, || {
        read = tcp.try_read_buf(buffer)?;
        if read > 0 && buffer.remaining() > 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(read) }
    });
    if read > 0 { Ok(read) } else { outcome }
}

/// The reading half of a [`Stream`].
#[derive(Debug)]
pub struct ReadHalf(Arc<Stream>);

/// The writing half of a [`Stream`].
#[derive(Debug)]
pub struct WriteHalf(Arc<Stream>);

impl Drop for WriteHalf {
    fn drop(&mut self) {
        // The peer may be gone already.
        let _ = self.0.shut_down();
    }
}

macro_rules! async_read {
    ($type:ty $(, $field:tt)?) => {
        impl AsyncRead for $type {
            fn poll_read(self: Pin<&mut Self>, cx: &mut Context, to: &mut ReadBuf) -> Poll<io::Result<()>> {
                self$(.$field)?.poll_reading(cx, to)
            }
        }
    };
}

macro_rules! async_write {
    ($type:ty $(, $field:tt)?) => {
        impl AsyncWrite for $type {
            fn poll_write(self: Pin<&mut Self>, cx: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
                self$(.$field)?.poll_writing(cx, || self$(.$field)?.try_write(bytes))
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
                self$(.$field)?.poll_flushed(cx)
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
                ready!(self$(.$field)?.poll_flushed(cx))?;
                Poll::Ready(self$(.$field)?.shut_down())
            }
        }
    };
}

async_read!(Stream);
async_read!(&Stream);
async_read!(ReadHalf, 0);
async_write!(Stream);
async_write!(&Stream);
async_write!(WriteHalf, 0);

#[cfg(test)]
mod tests {
    use rustls::RootCertStore;
    use rustls::crypto::aws_lc_rs::default_provider;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    async fn sockets() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    async fn handshake(is_trusted: bool) -> (io::Result<Stream>, io::Result<Stream>) {
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(is_trusted.then(|| issued.cert.der().clone()));
        let key = issued.signing_key.serialize_der().try_into().unwrap();
        let server = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let server = server.with_single_cert(vec![issued.cert.der().clone()], key).unwrap();
        let client = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (near, far) = sockets().await;
        let accepting = async {
            assert!(starts_with_tls(&far).await.unwrap());
            Stream::accept(far, server.into()).await
        };
        tokio::join!(Stream::connect(near, client.into(), "localhost".try_into().unwrap()), accepting)
    }

    #[tokio::test]
    async fn more_than_the_socket_buffers_hold_is_echoed_in_order() {
        let (near, far) = sockets().await;
        let (client, server) = handshake(true).await;
        let sent = (0..=250).collect::<Vec<u8>>().repeat(40_000);
        for (client, server) in [(near.into(), far.into()), (client.unwrap(), server.unwrap())] {
            let (mut read, mut write) = server.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut read, &mut write).await });
            let mut received = Vec::new();
            let mut reader = &client;
            let sending = async { client.send(&sent).await.and_then(|()| client.shut_down()) };
            tokio::try_join!(sending, reader.read_to_end(&mut received)).unwrap();
            assert!(received == sent);
        }
    }

    #[tokio::test]
    async fn the_server_learns_that_it_is_not_trusted() {
        let (client, server) = handshake(false).await;
        assert!(matches!(tls_error(&client.unwrap_err()), Some(rustls::Error::InvalidCertificate(_))));

        let error = server.unwrap_err();
        assert!(handshake_advice(&error).0.contains("doesn't trust"));
        assert!(!has_hung_up(&error));
    }
}
