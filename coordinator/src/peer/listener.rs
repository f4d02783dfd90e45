//! Incoming peer connections: their frames and questions go to the driver.
//!
//! Before the server belongs to a cell, it answers only requests for its description. Called by `start`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use loggos_trust::{Mode, PeerTls, SecretOrigin, Subject, Trust};
use parking_lot::RwLock;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::PeerEvent;
use super::exchange::SecretExchange;
use super::framing::{self, FRAME_LIMIT, FramedSocket};
use super::handshake::{Answer, Channel, Hello, Question, ServerInfo, Welcome};
use crate::client_log::{ClientLog, Reason};
use crate::config::descriptor_limit;
use crate::paxos::codec::decode_envelope;
use crate::paxos::event::Identity;
use crate::paxos::membership::Change;
use crate::tls;

/// Connections of others at one time: two of each member, and questions.
const CONNECTIONS_MAX: usize = 512;
/// Under a low descriptor limit, each of the two ports gets one descriptor in so many, but not less than the
/// minimum.
const DESCRIPTORS_PER_CONNECTION: usize = 16;
const CONNECTIONS_MIN: usize = 16;
/// The deadline for a peer's first frame.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// A question is answered by then.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// Out of descriptors, accepting rests for this long.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The longest frame of a connection that may only ask public questions.
const UNAUTHENTICATED_FRAME_LIMIT: usize = 16 << 10;
/// What a server without the secret is told.
pub(crate) const NEEDS_SECRET: &str = "a server that joins a secured cell, or has lost its disk, needs the cluster \
     secret: copy the file `secret` from another server's data directory, and start with --secret FILE";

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

/// What both listeners share.
#[derive(Debug)]
pub(crate) struct Shared {
    /// It changes once, when the server becomes a member.
    pub state: RwLock<ListenerState>,
    pub exchange: Arc<SecretExchange>,
    pub log: ClientLog,
}

/// Why a connection has ended.
enum End {
    Broken(io::Error),
    Rejected(Reason),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        // Frames that are too long or malformed.
        if error.kind() == io::ErrorKind::Other {
            Self::Rejected(Reason::NoPeer)
        } else {
            Self::Broken(error)
        }
    }
}

/// Accepts on `listener` until it is dropped with its task.
pub(crate) async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let most = (descriptor_limit() / DESCRIPTORS_PER_CONNECTION).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
    let places = Arc::new(Semaphore::new(most));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a peer connection; retrying shortly");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
            shared.log.report(peer, &Reason::Full { most });
            continue;
        };
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            match serve(stream, &shared).await {
                // While a cell forms, some servers have the secret before others.
                Err(End::Rejected(Reason::Tls)) if shared.exchange.trust.mode() != Mode::Local => {}
                Err(End::Rejected(reason)) => shared.log.report(peer, &reason),
                Err(End::Broken(error)) => tracing::debug!(%error, "a peer's connection ended"),
                Ok(()) => {}
            }
            drop(place);
        });
    }
}

async fn serve(tcp: TcpStream, shared: &Shared) -> Result<(), End> {
    let trust = &shared.exchange.trust;
    let late = |_| io::Error::from(io::ErrorKind::TimedOut);
    framing::configure(&tcp)?;
    let accepted = timeout(HELLO_DEADLINE, tls::accept(tcp, trust.peer_credentials())).await.map_err(late)?;
    let stream = Arc::new(accepted.map_err(End::Rejected)?);
    let is_server = || tls::subject(&stream, trust.peer_credentials()) == Some(Subject::Server);
    let is_allowed = || trust.peer_tls() < PeerTls::Required || is_server();
    let limit = if is_allowed() { FRAME_LIMIT } else { UNAUTHENTICATED_FRAME_LIMIT };
    let mut socket = FramedSocket::new(Arc::clone(&stream), limit);
    let hello = timeout(HELLO_DEADLINE, socket.frame()).await.map_err(late)??;
    let hello = Hello::decode(hello).map_err(io::Error::other)?;
    if hello.channel != Channel::Question {
        return tokio::select! {
            biased;
            () = tls::until_disallowed(trust, is_allowed) => Err(End::Rejected(Reason::NoServer)),
            ended = receive(socket, hello, shared) => Ok(ended?),
        };
    }
    let question = timeout(HELLO_DEADLINE, socket.frame()).await.map_err(late)??;
    let question = Question::decode(question).map_err(io::Error::other)?;
    if !is_public(&question, trust) && !is_server() {
        socket.send(&Answer::Rejected(NEEDS_SECRET.to_owned()).encode()).await?;
        return Err(End::Rejected(Reason::NoServer));
    }
    let answer = timeout(ANSWER_DEADLINE, answer(question, shared)).await.map_err(late)?;
    Ok(socket.send(&answer.encode()).await?)
}

/// Whether a question is answered without a server's certificate.
fn is_public(question: &Question, trust: &Trust) -> bool {
    match question {
        Question::Announcement { .. } => true,
        Question::Policy { .. } | Question::Unauthenticated => false,
        _ if trust.peer_tls() < PeerTls::Required => true,
        // An open cell that made its own secret lets servers join, and gives it to them once they are
        // members.
        Question::Info | Question::Change(Change::Join { .. }) => {
            trust.mode() == Mode::Open && trust.origin() != SecretOrigin::Supplied
        }
        _ => false,
    }
}

/// Passes a peer's messages to the driver.
async fn receive(mut socket: FramedSocket, hello: Hello, shared: &Shared) -> io::Result<()> {
    let ListenerState::Member { identity, bulk_port, frames, .. } = shared.state.read().clone() else {
        return Err(io::Error::new(io::ErrorKind::NotConnected, "no member of a cell yet"));
    };
    // Also to strangers: they learn that they have dialled the wrong server.
    let (ensemble, server, incarnation) = (identity.ensemble, identity.server, identity.incarnation);
    let welcome = Welcome { ensemble, server, incarnation, bulk_port };
    socket.send(&welcome.encode()).await?;
    if hello.ensemble != identity.ensemble {
        return Err(io::Error::other("a server of another cell"));
    }
    loop {
        let envelope = decode_envelope(socket.frame().await?).map_err(io::Error::other)?;
        let fits = envelope.ensemble == identity.ensemble
            && envelope.to == identity.server
            && envelope.from == hello.from
            && envelope.from_incarnation == hello.incarnation;
        if fits && frames.send(PeerEvent::Frame(envelope)).await.is_err() {
            return Ok(());
        }
    }
}

async fn answer(question: Question, shared: &Shared) -> Answer {
    let exchange = &shared.exchange;
    let answer = match question {
        Question::Announcement { needs_secret } => {
            exchange.announce(needs_secret).map(|own| Answer::json(&own))
        }
        Question::Policy { for_witness } => exchange.record(for_witness).map(Answer::Data),
        _ => return ask_driver(question, shared).await,
    };
    answer.unwrap_or_else(|| Answer::Rejected("it has no cluster secret".to_owned()))
}

async fn ask_driver(question: Question, shared: &Shared) -> Answer {
    let questions = match shared.state.read().clone() {
        ListenerState::Joining(info) if question == Question::Info => return Answer::ServerInfo(info),
        ListenerState::Joining(_) => {
            return Answer::Rejected("this server belongs to no cell yet".to_owned());
        }
        ListenerState::Member { questions, .. } => questions,
    };
    let (answer, answered) = oneshot::channel();
    if questions.send(PendingQuestion { question, answer }).await.is_err() {
        return Answer::Rejected("the server stops".to_owned());
    }
    answered.await.unwrap_or_else(|_| Answer::Rejected("the server stops".to_owned()))
}
