//! Moves bytes between rustls and a non-blocking socket.

use std::cell::RefCell;
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use rustls::server::{Acceptor, ClientHello};
use rustls::{Connection, ServerConfig};
use tokio::io::ReadBuf;
use tokio::net::TcpStream;

use super::read_socket;

/// The most bytes that are encrypted or decrypted at once.
const STEP_BYTES: usize = 64 << 10;

thread_local! {
    /// Ciphertext on its way from the socket to rustls, which by itself would make a system call per 4 KiB.
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; STEP_BYTES]);
}

/// An established TLS session.
pub(super) struct Session {
    pub connection: Connection,
    /// Decrypted and not yet read.
    plaintext: BytesMut,
    /// The peer sends no more. All our protocols frame their messages, so a missing close_notify is no error.
    ended: bool,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Session {
    /// Completes the handshake.
    pub async fn establish(tcp: &TcpStream, mut connection: Connection) -> io::Result<Self> {
        // `write` bounds the buffer instead.
        connection.set_buffer_limit(None);
        let mut session = Self { connection, plaintext: BytesMut::new(), ended: false };

        loop {
            while unless_blocked(session.flush(tcp))?.is_none() {
                tcp.writable().await?;
            }
            if !session.connection.is_handshaking() {
                return Ok(session);
            }
            if session.ended {
                return Err(closed_in_handshake());
            }

            tcp.readable().await?;
            unless_blocked(session.fill(tcp))?;
        }
    }

    /// Whether a read succeeds without the socket.
    pub fn is_readable(&self) -> bool {
        self.ended || !self.plaintext.is_empty()
    }

    pub fn read(&mut self, tcp: &TcpStream, buffer: &mut ReadBuf<'_>) -> io::Result<usize> {
        while !self.is_readable() {
            self.fill(tcp)?;
        }

        let count = self.plaintext.len().min(buffer.remaining());
        buffer.put_slice(&self.plaintext[..count]);
        self.plaintext.advance(count);
        if self.plaintext.is_empty() {
            // An idle connection keeps no buffer.
            self.plaintext = BytesMut::new();
        }
        Ok(count)
    }

    /// Decrypts straight into the caller's buffer.
    pub fn read_buf(&mut self, tcp: &TcpStream, buffer: &mut BytesMut) -> io::Result<usize> {
        let before = buffer.len();
        buffer.extend_from_slice(&std::mem::take(&mut self.plaintext));
        while buffer.len() == before && !self.ended {
            self.receive(tcp, buffer)?;
        }
        Ok(buffer.len() - before)
    }

    fn fill(&mut self, tcp: &TcpStream) -> io::Result<()> {
        let mut plaintext = std::mem::take(&mut self.plaintext);
        let received = self.receive(tcp, &mut plaintext);
        self.plaintext = plaintext;
        received
    }

    /// Reads the socket once and decrypts every complete record.
    fn receive(&mut self, tcp: &TcpStream, plaintext: &mut BytesMut) -> io::Result<()> {
        CIPHERTEXT.with_borrow_mut(|scratch| {
            let count = read_socket(tcp, &mut ReadBuf::new(scratch))?;
            let mut ciphertext = &scratch[..count];
            self.ended = count == 0;
            plaintext.reserve(count);

            while !ciphertext.is_empty() && !self.ended {
                self.connection.read_tls(&mut ciphertext)?;
                let state = self.connection.process_new_packets().map_err(|error| {
                    // The alert gives the peer the reason, if it still listens.
                    let _ = self.flush(tcp);
                    invalid(error)
                })?;
                self.ended = state.peer_has_closed();

                let mut reader = self.connection.reader();
                while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                    plaintext.extend_from_slice(chunk);
                    let taken = chunk.len();
                    reader.consume(taken);
                }
            }
            Ok(())
        })
    }

    /// Encrypts one step, once the socket has taken the step before.
    pub fn write(&mut self, tcp: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        self.flush(tcp)?;
        let step = &bytes[..bytes.len().min(STEP_BYTES)];
        self.connection.writer().write_all(step)?;
        unless_blocked(self.flush(tcp))?;
        Ok(step.len())
    }

    pub fn flush(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut NonBlocking(tcp))?;
        }
        Ok(())
    }

    /// Sends close_notify, if the socket takes it now.
    pub fn close(&mut self, tcp: &TcpStream) {
        self.connection.send_close_notify();
        let _ = self.flush(tcp);
    }
}

/// Reads the client's hello and starts a server connection with the chosen config.
pub(super) async fn read_hello(
    tcp: &TcpStream,
    choose: &(dyn Fn(&ClientHello<'_>) -> Arc<ServerConfig> + Sync),
) -> io::Result<Connection> {
    let mut acceptor = Acceptor::default();
    // Until the socket is known to be writable, an alert could not be sent.
    tcp.writable().await?;
    let accepted = loop {
        tcp.readable().await?;
        if unless_blocked(acceptor.read_tls(&mut NonBlocking(tcp)))? == Some(0) {
            return Err(closed_in_handshake());
        }
        if let Some(accepted) = acceptor.accept().transpose() {
            break accepted;
        }
    };

    let connection = accepted.and_then(|accepted| {
        let config = choose(&accepted.client_hello());
        accepted.into_connection(config)
    });
    connection.map(Connection::from).map_err(|(error, mut alert)| {
        let _ = alert.write_all(&mut NonBlocking(tcp));
        invalid(error)
    })
}

/// `None` in place of `WouldBlock`.
pub(super) fn unless_blocked<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}

pub(super) fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

fn closed_in_handshake() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed during the TLS handshake")
}

/// The socket as rustls wants it.
struct NonBlocking<'a>(&'a TcpStream);

impl Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(pieces)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
