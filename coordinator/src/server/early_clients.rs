//! Holds the clients that connect before the server has joined an ensemble or read its ledger (the Paxos log
//! on disk). Joining can take as long as another machine takes to start.
//!
//! Four-letter words get their response at once, as in ZooKeeper. Otherwise an orchestrator's health check
//! would kill the server, and the ensemble would never form. All other clients wait until the server is
//! ready.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::ReadBuf;
use tokio::net::{TcpListener, TcpStream};

use super::connection::send_text;
use crate::mode::ServerMode;
use crate::wire::four_letter::{self, FourLetterReport, FourLetterWord};

/// How often the connections that wait for the server to become ready are checked for a four-letter word.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The clients that wait for the server to become ready.
#[derive(Debug, Default)]
pub(crate) struct EarlyClients {
    waiting: Vec<(TcpStream, SocketAddr)>,
}

impl EarlyClients {
    /// Accepts clients for as long as the future is polled. Up to `most` clients wait here, and further
    /// clients in the kernel's backlog.
    pub async fn accept(&mut self, listener: &TcpListener, most: usize) -> Infallible {
        let mut polls = tokio::time::interval(POLL_INTERVAL);
        loop {
            tokio::select! {
                accepted = listener.accept(), if self.waiting.len() < most => match accepted {
                    Ok(client) => self.waiting.push(client),
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a client connection; retrying shortly");
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                },
                _ = polls.tick() => self.respond_to_words(),
            }
        }
    }

    pub fn into_waiting(self) -> Vec<(TcpStream, SocketAddr)> {
        self.waiting
    }

    fn respond_to_words(&mut self) {
        for (stream, peer) in std::mem::take(&mut self.waiting) {
            let mut begins = [0; 4];
            // Peek without waiting. No waker is needed, because a timer repeats this check every
            // `POLL_INTERVAL`.
            let mut context = Context::from_waker(Waker::noop());
            let sent = stream.poll_peek(&mut context, &mut ReadBuf::new(&mut begins));
            if matches!(sent, Poll::Ready(Ok(0) | Err(_))) {
                // The client has closed the connection.
                continue;
            }

            // If fewer than four bytes have arrived, the rest of `begins` is zero and matches no four-letter
            // word, so the client keeps waiting.
            let Some(word) = FourLetterWord::of_bytes(&begins) else {
                self.waiting.push((stream, peer));
                continue;
            };

            let text = four_letter::respond(
                word,
                &FourLetterReport { mode: ServerMode::Looking, ..FourLetterReport::default() },
            );
            tokio::spawn(async move {
                send_text(&stream.into(), &text).await;
            });
        }
    }
}
