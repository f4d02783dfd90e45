//! Incoming peer connections: their frames and questions go to the driver.
//!
//! Before the server belongs to a cell, it answers only requests for its description. Called by `start`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::PeerEvent;
use super::framing::FramedSocket;
use super::handshake::{Answer, Channel, Hello, Question, ServerInfo, Welcome};
use crate::paxos::codec::decode_envelope;
use crate::paxos::event::Identity;

/// Connections of others at one time: two of each member, and questions.
const CONNECTIONS_MAX: usize = 512;
/// The deadline for a peer's first frame.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// A question is answered by then.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// Out of descriptors, accepting rests for this long.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A question with the way back.
#[derive(Debug)]
pub(crate) struct PendingQuestion {
    pub question: Question,
    pub answer: oneshot::Sender<Answer>,
}

/// The handler of incoming connections.
#[derive(Clone, Debug)]
pub(crate) enum ListenerState {
    /// A server without a cell, with its description.
    Joining(Box<ServerInfo>),
    /// A member at work.
    Member {
        identity: Identity,
        bulk_port: u16,
        frames: mpsc::Sender<PeerEvent>,
        questions: mpsc::Sender<PendingQuestion>,
    },
}

/// The state that both listeners share. It changes once, when the server becomes a member.
pub(crate) type SharedState = Arc<RwLock<ListenerState>>;

/// Accepts on `listener` until it is dropped with its task.
pub(crate) async fn accept(listener: TcpListener, state: SharedState) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a peer connection; retrying shortly");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
        let state = Arc::clone(&state);
        connections.spawn(async move {
            if let Err(error) = serve(stream, &state).await {
                tracing::debug!(%error, "a peer's connection ended");
            }
            drop(place);
        });
    }
}

async fn serve(stream: TcpStream, state: &SharedState) -> io::Result<()> {
    let mut socket = FramedSocket::new(stream)?;
    let late = |_| io::Error::from(io::ErrorKind::TimedOut);
    let hello = timeout(HELLO_DEADLINE, socket.frame()).await.map_err(late)??;
    let hello = Hello::decode(hello).map_err(io::Error::other)?;
    if hello.channel == Channel::Question {
        let question = timeout(HELLO_DEADLINE, socket.frame()).await.map_err(late)??;
        let question = Question::decode(question).map_err(io::Error::other)?;
        let answer = timeout(ANSWER_DEADLINE, answer(question, state)).await.map_err(late)?;
        return socket.send(&answer.encode()).await;
    }
    let ListenerState::Member { identity, bulk_port, frames, .. } = state.read().clone() else {
        return Err(io::Error::other("no member of a cell yet"));
    };
    // Also to strangers: they learn that they have dialled the wrong server.
    let (cell, server, incarnation) = (identity.cell, identity.server, identity.incarnation);
    let welcome = Welcome { cell, server, incarnation, bulk_port };
    socket.send(&welcome.encode()).await?;
    if hello.cell != identity.cell {
        return Err(io::Error::other("a server of another cell"));
    }
    loop {
        let envelope = decode_envelope(socket.frame().await?).map_err(io::Error::other)?;
        let fits = envelope.cell == identity.cell
            && envelope.to == identity.server
            && envelope.from == hello.from
            && envelope.from_incarnation == hello.incarnation;
        if fits && frames.send(PeerEvent::Frame(envelope)).await.is_err() {
            return Ok(());
        }
    }
}

async fn answer(question: Question, state: &SharedState) -> Answer {
    let questions = match state.read().clone() {
        ListenerState::Joining(info) if question == Question::Info => return Answer::ServerInfo(info),
        ListenerState::Joining(_) => {
            return Answer::Refused("this server belongs to no cell yet".to_owned());
        }
        ListenerState::Member { questions, .. } => questions,
    };
    let (answer, answered) = oneshot::channel();
    if questions.send(PendingQuestion { question, answer }).await.is_err() {
        return Answer::Refused("the server stops".to_owned());
    }
    answered.await.unwrap_or_else(|_| Answer::Refused("the server stops".to_owned()))
}
