//! The task that keeps a server's [`Trust`] in step with its cell: it runs the rounds of `rules`, and applies the policy
//! that an operator writes to the tree. Once all servers have the secret and require TLS, only witnesses poll.

mod rules;
#[cfg(test)]
mod simulation;

use std::convert::Infallible;
use std::io;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_trust::{ExchangeKey, Mode, PeerTls, Policy, Trust, TrustError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ask;
use super::handshake::{Answer, Question};
pub(crate) use rules::Announcement;
use rules::{Action, Grant};

/// The pause between rounds; it doubles while nothing happens,
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// up to this.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The interval between warnings about a round that fails.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The servers to poll.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerList {
    pub addresses: Vec<String>,
    /// This server's position, where it is known.
    pub own: Option<usize>,
    /// Whether this is the membership, and not yet the list of the command line.
    pub is_membership: bool,
}

#[derive(Debug, Default)]
struct State {
    /// The list of the next round.
    list: ServerList,
    /// The checksum of the current round's list: grants are accepted from no other address.
    polled: u32,
    grants: Vec<Grant>,
    /// Whether every listed server had a secret in the last round.
    is_complete: bool,
    /// The data of the tree's policy node, until it is applied.
    record: Option<Bytes>,
}

/// One server's side of the exchange.
#[derive(Debug)]
pub(crate) struct SecretExchange {
    pub trust: Trust,
    /// Unset while the server takes no part in the exchange.
    key: OnceLock<ExchangeKey>,
    is_witness: bool,
    state: Mutex<State>,
    wake: Notify,
}

impl SecretExchange {
    pub fn new(trust: Trust, is_witness: bool, list: ServerList) -> Self {
        let key = if trust.mode() == Mode::Local { OnceLock::new() } else { ExchangeKey::generate().into() };
        Self {
            trust,
            key,
            is_witness,
            state: Mutex::new(State { list, ..State::default() }),
            wake: Notify::new(),
        }
    }

    pub fn set_list(&self, list: ServerList) {
        self.state.lock().list = list;
        self.wake();
    }

    /// The policy node has changed.
    pub fn set_record(&self, record: Bytes) {
        self.state.lock().record = Some(record);
        self.wake();
    }

    /// Asks for another round.
    fn wake(&self) {
        self.wake.notify_one();
    }

    /// The number of listed servers; 0 while a member replays its log.
    pub fn listed(&self) -> usize {
        self.state.lock().list.addresses.len()
    }

    /// Answers another server. That brings a server in mode `local` into the exchange.
    pub fn announce(&self, needs_secret: bool) -> Option<Announcement> {
        let is_first = self.key.get().is_none() && self.key.set(ExchangeKey::generate()).is_ok();
        if is_first || needs_secret {
            self.wake();
        }
        self.announcement()
    }

    fn announcement(&self) -> Option<Announcement> {
        let (state, policy) = (self.state.lock(), self.trust.policy());
        Some(Announcement {
            key: self.key.get()?.public().to_vec(),
            is_local: self.trust.mode() == Mode::Local,
            secret_ids: policy.as_ref().map(|policy| policy.secret.ids()).unwrap_or_default(),
            epoch: policy.map_or(0, |policy| policy.epoch),
            is_required: self.trust.mode() == Mode::Required,
            peer_tls: self.trust.peer_tls(),
            is_member: state.list.is_membership,
            is_witness: self.is_witness,
            list: state.polled,
            grants: state.grants.clone(),
        })
    }

    /// Runs rounds for as long as it is polled.
    pub async fn run(&self) -> Infallible {
        let (mut pause, mut warned) = (PAUSE_MIN, None::<Instant>);
        loop {
            let before = self.announcement();
            let outcome = self.round().await;
            if let Err(error) = &outcome
                && warned.is_none_or(|at| at.elapsed() > WARNING_INTERVAL)
            {
                warned = Some(Instant::now());
                tracing::warn!(
                    "can't synchronise the security settings with the cell, and will retry: {error}"
                );
            }
            let after = self.announcement();
            pause = if before == after { (pause * 2).min(PAUSE_MAX) } else { PAUSE_MIN };
            // A witness has no tree, so it polls for the policy.
            let must_poll = |own: Announcement| {
                own.is_witness
                    || !own.is_member
                    || !self.state.lock().is_complete
                    || own.peer_tls < PeerTls::Required
            };
            tokio::time::sleep(PAUSE_MIN).await;
            tokio::select! {
                () = self.wake.notified() => {}
                () = tokio::time::sleep(pause - PAUSE_MIN), if outcome.is_err() || after.is_some_and(must_poll) => {}
            }
        }
    }

    /// Polls the listed servers once, and acts on their answers.
    pub async fn round(&self) -> io::Result<()> {
        self.apply_record().await?;
        let list = self.state.lock().list.clone();
        self.state.lock().polled = crc32fast::hash(list.addresses.join(",").as_bytes());
        let (Some(key), Some(own)) = (self.key.get(), self.announcement()) else { return Ok(()) };
        let listed = poll(&list, &own).await;
        self.state.lock().is_complete =
            listed.iter().all(|other| other.as_ref().is_some_and(Announcement::has_secret));
        let mut grants = Vec::new();
        for action in rules::decide(&own, self.trust.origin(), &listed) {
            match action {
                Action::Generate => self.change(Trust::generate_secret).await?,
                Action::Accept { from, grant } => {
                    self.apply(key.open(&from.key, &grant.sealed).and_then(|plain| Policy::decode(&plain)))
                        .await?;
                }
                Action::Grant { to } => {
                    let sealed =
                        self.policy(to.is_witness).and_then(|policy| key.seal(&to.key, &policy.encode()));
                    grants.extend(sealed.map(|sealed| Grant { recipient: to.key.clone(), sealed }));
                }
                Action::FetchPolicy(position) => self.fetch_policy(&list.addresses[position]).await?,
                Action::Raise(peer_tls) => self.change(move |trust| trust.raise_peer_tls(peer_tls)).await?,
            }
        }
        self.state.lock().grants = grants;
        let mut answers = list.addresses.iter().zip(&listed);
        let problem = answers
            .find_map(|(address, other)| Some(format!("{address} {}", mismatch(&own, other.as_ref()?)?)));
        problem.map_or(Ok(()), |problem| Err(io::Error::other(problem)))
    }

    /// The policy in force, as a witness or a full server may know it.
    pub fn policy(&self, for_witness: bool) -> Option<Policy> {
        self.trust.policy().map(|policy| if for_witness { policy.for_witness() } else { policy })
    }

    async fn apply_record(&self) -> io::Result<()> {
        let Some(record) = self.state.lock().record.clone() else { return Ok(()) };
        // A record that doesn't open is forged, or is replayed from the log and older than the secret.
        if let Some(policy) = self.open(&record).filter(|policy| policy.epoch > 0) {
            self.apply(Some(policy)).await?;
        }
        self.state.lock().record.take_if(|latest| *latest == record);
        Ok(())
    }

    async fn fetch_policy(&self, address: &str) -> io::Result<()> {
        let question = Question::Policy { for_witness: self.is_witness };
        self.apply(self.open(&ask_data(&self.trust, address, &question).await?)).await
    }

    fn open(&self, record: &[u8]) -> Option<Policy> {
        Policy::open(record, &self.policy(self.is_witness)?.secret)
    }

    async fn apply(&self, policy: Option<Policy>) -> io::Result<()> {
        let policy = policy.ok_or_else(|| io::Error::other("another server's policy can't be decrypted"))?;
        self.change(move |trust| trust.apply(&policy)).await
    }

    /// Changes the trust on a thread that may wait for the disk.
    pub async fn change(
        &self,
        change: impl FnOnce(&Trust) -> Result<(), TrustError> + Send + 'static,
    ) -> io::Result<()> {
        let trust = self.trust.clone();
        tokio::task::spawn_blocking(move || change(&trust)).await?.map_err(io::Error::other)
    }
}

/// A difference that only the operator can resolve.
fn mismatch(own: &Announcement, other: &Announcement) -> Option<&'static str> {
    if own.has_secret() && other.has_secret() && !own.shares_secret(other) {
        Some(
            "has another cluster secret; copy the file `secret` from a working server's data directory to the one that differs, and restart it",
        )
    } else if !own.is_member && !other.is_member && own.is_required != other.is_required {
        Some(
            "and this server differ in --secure; give it to all servers, or start all on empty directories without it",
        )
    } else {
        None
    }
}

async fn poll(list: &ServerList, own: &Announcement) -> Vec<Option<Announcement>> {
    let start = |(position, address): (usize, &String)| {
        let (address, own, is_own) = (address.clone(), own.clone(), list.own == Some(position));
        tokio::spawn(async move {
            if is_own { Some(own) } else { announcement_of(&address, !own.has_secret()).await.ok() }
        })
    };
    let mut listed = Vec::new();
    for asking in list.addresses.iter().enumerate().map(start).collect::<Vec<_>>() {
        listed.push(asking.await.ok().flatten());
    }
    listed
}

/// Fetches a server's announcement, without TLS. An older version closes the connection instead.
pub(crate) async fn announcement_of(address: &str, needs_secret: bool) -> io::Result<Announcement> {
    let data = ask_data(&Trust::default(), address, &Question::Announcement { needs_secret }).await?;
    Ok(serde_json::from_slice(&data)?)
}

/// Asks a question whose answer is [`Answer::Data`].
pub(crate) async fn ask_data(trust: &Trust, address: &str, question: &Question) -> io::Result<Bytes> {
    match ask(trust, address, None, question).await?.0 {
        Answer::Data(data) => Ok(data),
        Answer::Refused(why) => Err(io::Error::other(why)),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
