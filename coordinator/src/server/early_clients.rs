//! Clients that come before the server belongs to a cell, or has read what it keeps: that can take as long as another
//! machine takes to start.
//!
//! Four-letter words are answered at once, as in ZooKeeper. Otherwise an orchestrator's health check would kill the
//! server, and the cell would never form. All others wait, and are served then. Used by `start`.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::ReadBuf;
use tokio::net::{TcpListener, TcpStream};

use super::connection::send_text;
use crate::wire::four_letter::{self, Report, Word};

/// How often those who wait are looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The clients that wait for the server to become ready.
#[derive(Debug, Default)]
pub(crate) struct EarlyClients {
    waiting: Vec<(TcpStream, SocketAddr)>,
}

impl EarlyClients {
    /// Minds the clients for as long as it's polled. At `most` so many wait; the kernel keeps some more.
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
                _ = polls.tick() => self.answer_words(),
            }
        }
    }

    /// The connections that are still waiting.
    pub fn into_waiting(self) -> Vec<(TcpStream, SocketAddr)> {
        self.waiting
    }

    fn answer_words(&mut self) {
        for (stream, peer) in std::mem::take(&mut self.waiting) {
            let mut begins = [0; 4];
            // Nobody is woken by it: they are looked at often enough.
            let mut nobody = Context::from_waker(Waker::noop());
            let sent = stream.poll_peek(&mut nobody, &mut ReadBuf::new(&mut begins));
            if matches!(sent, Poll::Ready(Ok(0) | Err(_))) {
                // Gone again.
                continue;
            }
            // Bytes that haven't arrived are zero, and match no word.
            let Some(word) = Word::of_bytes(&begins) else {
                self.waiting.push((stream, peer));
                continue;
            };
            let text = four_letter::answer(word, &Report { mode: "looking", ..Report::default() });
            tokio::spawn(async move {
                send_text(&stream.into(), &text).await;
            });
        }
    }
}
