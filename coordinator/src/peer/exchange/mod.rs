//! The secret exchange: the task that keeps a server's [`Trust`] (its cluster secret and security policy) in
//! step with its ensemble. The task polls the other servers in rounds (see `rules`), and applies the policy
//! that an operator writes to the tree. Once all servers have the secret and require TLS, only witnesses keep
//! polling.

mod rules;
#[cfg(test)]
mod simulation;

use std::convert::Infallible;
use std::io;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_trust::{ExchangeKey, LegacyExchangeKey, Mode, PeerTls, Policy, SecretOrigin, Trust, TrustError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::handshake::{PeerRequest, PeerResponse};
use super::send_request;
use rules::{ExchangeAction, SecretGrant};
pub(crate) use rules::{SecureJoinCheck, SecurityAnnouncement};

/// The first pause between two polls of the other servers' security state. It doubles while nothing changes.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The interval between warnings while the polls of the other servers' security state keep failing.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The servers that this server polls, in order to share the cluster secret and the security policy with
/// them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerList {
    pub addresses: Vec<String>,
    /// This server's index in `addresses`, if known.
    pub own: Option<usize>,
    /// Whether the addresses come from the membership, rather than from the command line.
    pub is_membership: bool,
}

#[derive(Debug, Default)]
struct Rounds {
    /// The servers that the next round of the secret exchange polls.
    list: ServerList,
    /// The checksum of the peer addresses that this server currently polls. It is published, so that the
    /// servers can check that they poll the same list. Secrets are accepted from no other address.
    polled: u32,
    grants: Vec<SecretGrant>,
    /// Whether every polled server had a cluster secret at the last poll.
    is_complete: bool,
    /// The data of the tree's node that holds the encrypted security policy.
    record: Bytes,
    /// Whether the security policy in `record` has changed, and is still to be applied to this server.
    is_record_new: bool,
    /// Whether this server has a leader, and has caught up with it.
    is_in_sync: bool,
    /// The result of the last poll for a new server with `--secure`.
    join_check: SecureJoinCheck,
    /// Why the last round of [`SecretExchange::run`] has failed.
    problem: Option<String>,
}

impl Rounds {
    const fn has_current_policy(&self) -> bool {
        self.is_in_sync && !self.is_record_new
    }
}

/// One server's side of the exchange of the cluster secret and the security policy.
#[derive(Debug)]
pub(crate) struct SecretExchange {
    pub trust: Trust,
    /// This process's key for receiving the cluster secret from servers that know only the first, pre-HPKE
    /// version of the exchange. Unset while this server takes no part in the exchange.
    key: OnceLock<LegacyExchangeKey>,
    is_witness: bool,
    state: Mutex<Rounds>,
    wake: Notify,
}

impl SecretExchange {
    pub fn new(trust: Trust, is_witness: bool, list: ServerList) -> Self {
        let key =
            if trust.mode() == Mode::Local { OnceLock::new() } else { LegacyExchangeKey::generate().into() };
        Self {
            trust,
            key,
            is_witness,
            state: Mutex::new(Rounds { list, ..Rounds::default() }),
            wake: Notify::new(),
        }
    }

    pub fn set_list(&self, list: ServerList) {
        self.state.lock().list = list;
        self.wake.notify_one();
    }

    /// Passes on the new data of the tree's node that holds the security policy, and wakes the exchange task
    /// to apply it.
    pub fn set_record(&self, record: Bytes) {
        let mut state = self.state.lock();
        state.record = record;
        state.is_record_new = true;
        self.wake.notify_one();
    }

    /// Records whether this server has caught up with a leader. The tree's policy must be passed on first.
    pub fn set_in_sync(&self, is_in_sync: bool) {
        self.state.lock().is_in_sync = is_in_sync;
    }

    /// Whether this server has caught up with a leader, and has applied the policy of its tree.
    pub fn has_current_policy(&self) -> bool {
        self.state.lock().has_current_policy()
    }

    /// Whether this server's `--secure` lets it join the servers of its command line.
    pub fn join_check(&self) -> SecureJoinCheck {
        if self.trust.options().secure { self.state.lock().join_check } else { SecureJoinCheck::Allowed }
    }

    /// The number of servers that the exchange polls, including this server; 0 while a member is still
    /// replaying its log, and so doesn't know the membership.
    pub fn listed(&self) -> usize {
        self.state.lock().list.addresses.len()
    }

    /// This server's public security state (its announcement), for a peer that polls it. `needs_secret` says
    /// that the peer lacks the cluster secret. Such a request also makes a server in security mode `local`,
    /// which otherwise has no secret, start to take part in the exchange.
    pub fn announce(&self, needs_secret: bool) -> Option<SecurityAnnouncement> {
        let is_first = self.key.get().is_none() && self.key.set(LegacyExchangeKey::generate()).is_ok();
        if is_first || needs_secret {
            self.wake.notify_one();
        }
        self.announcement()
    }

    fn announcement(&self) -> Option<SecurityAnnouncement> {
        let state = self.state.lock();
        // A standalone server is about to apply its `--secure`.
        let is_securing = state.list.addresses.len() == 1 && self.trust.is_open_despite_flag();
        let policy = self.trust.policy();
        Some(SecurityAnnouncement {
            key: self.key.get()?.public().to_vec(),
            hpke_key: Some(self.trust.exchange_key().public().to_vec()),
            is_supplied: self.trust.origin() == SecretOrigin::Supplied,
            is_local: self.trust.mode() == Mode::Local,
            secret_ids: policy.as_ref().map(|policy| policy.secret.ids()).unwrap_or_default(),
            epoch: policy.as_ref().map_or(0, |policy| policy.epoch),
            is_required: self.trust.mode() == Mode::Required,
            was_opened: Some(policy.is_some_and(|policy| policy.was_opened)),
            is_catching_up: !state.has_current_policy() || is_securing,
            peer_tls: self.trust.peer_tls(),
            is_member: state.list.is_membership,
            is_witness: self.is_witness,
            list: state.polled,
            grants: state.grants.clone(),
        })
    }

    /// Why the last poll of the other servers for the cluster secret and the policy has failed, if it has.
    pub fn problem(&self) -> Option<String> {
        self.state.lock().problem.clone()
    }

    /// Repeats `round`, with pauses, until the future is dropped.
    pub async fn run(&self) -> Infallible {
        let mut pause = PAUSE_MIN;
        let mut warned = None::<Instant>;
        loop {
            let before = self.announcement();
            let outcome = self.round().await;
            self.state.lock().problem = outcome.as_ref().err().map(ToString::to_string);
            if let Err(error) = &outcome
                && warned.is_none_or(|at| at.elapsed() > WARNING_INTERVAL)
            {
                warned = Some(Instant::now());
                tracing::warn!(
                    "can't synchronise the security settings with the other servers, and will retry: {error}"
                );
            }

            let after = self.announcement();
            pause = if before == after { (pause * 2).min(PAUSE_MAX) } else { PAUSE_MIN };
            // Keep polling the peers until this server is a member, all servers have the secret, and peer TLS
            // is required. A witness polls forever, because it has no tree from which to learn of a new
            // security policy.
            let must_poll = |own: SecurityAnnouncement| {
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

    /// Polls the listed servers once, and acts on their responses.
    pub async fn round(&self) -> io::Result<()> {
        self.apply_record().await?;

        let list = self.state.lock().list.clone();
        self.state.lock().polled = crc32fast::hash(list.addresses.join(",").as_bytes());
        let Some(key) = self.key.get() else { return Ok(()) };
        let Some(own) = self.announcement() else { return Ok(()) };

        let listed = poll(&list, &own).await;
        self.state.lock().is_complete =
            listed.iter().all(|other| other.as_ref().is_some_and(SecurityAnnouncement::has_secret));
        self.state.lock().join_check = SecureJoinCheck::of(&listed);

        let mut grants = Vec::new();
        for action in rules::decide(&own, self.trust.origin(), &listed) {
            match action {
                ExchangeAction::Generate => self.change(Trust::generate_secret).await?,
                ExchangeAction::Accept { from, grant } => {
                    let plain = if grant.is_hpke {
                        self.trust.exchange_key().open(&grant.sealed)
                    } else {
                        key.open(&from.key, &grant.sealed)
                    };
                    self.apply(plain.and_then(|plain| Policy::decode(&plain))).await?;
                }
                ExchangeAction::Grant { to } => {
                    if let Some(policy) = self.policy(to.is_witness)
                        && let Some(grant) = seal_grant(key, to, &policy)
                    {
                        grants.push(grant);
                    }
                }
                ExchangeAction::FetchPolicy(position) => self.fetch_policy(&list.addresses[position]).await?,
                ExchangeAction::Raise(peer_tls) => {
                    self.change(move |trust| trust.raise_peer_tls(peer_tls)).await?
                }
            }
        }
        self.state.lock().grants = grants;

        for (address, other) in list.addresses.iter().zip(&listed) {
            if let Some(other) = other
                && let Some(problem) = mismatch(&own, other)
            {
                return Err(io::Error::other(format!("{address} {problem}")));
            }
        }
        Ok(())
    }

    /// The encrypted security policy, for a peer that has requested it. While the cluster secret is being
    /// replaced, this is the tree's policy node, because only that copy has the new secret encrypted for the
    /// peer.
    pub fn record(&self, for_witness: bool) -> Option<Bytes> {
        let policy = self.policy(for_witness)?;
        Some(if policy.secret.is_replacing() {
            self.state.lock().record.clone()
        } else {
            policy.seal().into()
        })
    }

    /// The security policy in force. With `for_witness`, the reduced form that a witness (a voter without a
    /// tree) may know, which lacks the full cluster secret.
    fn policy(&self, for_witness: bool) -> Option<Policy> {
        self.trust.policy().map(|policy| if for_witness { policy.for_witness() } else { policy })
    }

    async fn apply_record(&self) -> io::Result<()> {
        let record = {
            let state = self.state.lock();
            state.is_record_new.then(|| state.record.clone())
        };
        let Some(record) = record else { return Ok(()) };

        // Ignore a policy record that can't be decrypted. It is forged, or was replayed from the log and is
        // older than the current cluster secret.
        //
        // Also ignore a policy of epoch 0. Every real write of the policy node raises the epoch, so such a
        // record is a copy that a client has put there. The copy could undo `--secure`, which changes the
        // mode without raising the epoch.
        if let Some(policy) = self.open(&record).filter(|policy| policy.epoch > 0) {
            self.apply(Some(policy)).await?;
        }

        // If the policy node has changed again meanwhile, keep `is_record_new` set, so that the next round
        // applies the newer data.
        let mut state = self.state.lock();
        state.is_record_new = state.record != record;
        Ok(())
    }

    async fn fetch_policy(&self, address: &str) -> io::Result<()> {
        let request = PeerRequest::Policy { for_witness: self.is_witness };
        let record = request_data(&self.trust, address, &request).await?;
        self.apply(self.open(&record)).await
    }

    fn open(&self, record: &[u8]) -> Option<Policy> {
        Policy::open_as(record, &self.policy(self.is_witness)?.secret, self.trust.exchange_key())
    }

    async fn apply(&self, policy: Option<Policy>) -> io::Result<()> {
        let policy = policy.ok_or_else(|| io::Error::other("another server's policy can't be decrypted"))?;
        self.change(move |trust| trust.apply(&policy)).await
    }

    /// Applies a change to the [`Trust`] on a blocking thread, since the change is written to disk.
    pub async fn change(
        &self,
        change: impl FnOnce(&Trust) -> Result<(), TrustError> + Send + 'static,
    ) -> io::Result<()> {
        let trust = self.trust.clone();
        tokio::task::spawn_blocking(move || change(&trust)).await?.map_err(io::Error::other)
    }
}

/// Encrypts the security policy, which includes the cluster secret, for the server `to`: with HPKE if that
/// server has announced an HPKE key, and otherwise with the older scheme, using this process's key `own`.
fn seal_grant(own: &LegacyExchangeKey, to: &SecurityAnnouncement, policy: &Policy) -> Option<SecretGrant> {
    let sealed = match &to.hpke_key {
        Some(key) => ExchangeKey::seal(key, &policy.encode()),
        None => own.seal(&to.key, &policy.encode()),
    };
    Some(SecretGrant { recipient: to.key.clone(), sealed: sealed?, is_hpke: to.hpke_key.is_some() })
}

/// Describes a difference between two servers' security settings that only the operator can resolve.
fn mismatch(own: &SecurityAnnouncement, other: &SecurityAnnouncement) -> Option<&'static str> {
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

async fn poll(list: &ServerList, own: &SecurityAnnouncement) -> Vec<Option<SecurityAnnouncement>> {
    let start = |(position, address): (usize, &String)| {
        let address = address.clone();
        let own = own.clone();
        let is_own = list.own == Some(position);
        tokio::spawn(async move {
            if is_own { Some(own) } else { announcement_of(&address, !own.has_secret()).await.ok() }
        })
    };

    let mut listed = Vec::new();
    for task in list.addresses.iter().enumerate().map(start).collect::<Vec<_>>() {
        listed.push(task.await.ok().flatten());
    }
    listed
}

/// Fetches a server's announcement (its public security state), without TLS. A version that predates the
/// secret exchange closes the connection instead.
///
/// An announcement holds no secret in the clear: a *grant* in it is the policy, encrypted for one listed
/// server.
pub(crate) async fn announcement_of(address: &str, needs_secret: bool) -> io::Result<SecurityAnnouncement> {
    let data = request_data(&Trust::default(), address, &PeerRequest::Announcement { needs_secret }).await?;
    Ok(serde_json::from_slice(&data)?)
}

/// Sends a request whose response is [`PeerResponse::Data`].
pub(crate) async fn request_data(trust: &Trust, address: &str, request: &PeerRequest) -> io::Result<Bytes> {
    match send_request(trust, address, None, request).await?.0 {
        PeerResponse::Data(data) => Ok(data),
        PeerResponse::Rejected(why) => Err(io::Error::other(why)),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

#[cfg(test)]
mod tests {
    use loggos_trust::ClusterSecret;

    use super::*;

    #[test]
    fn a_server_that_announces_no_hpke_key_gets_a_grant_of_the_first_version() {
        let [sender, old] = [(); 2].map(|()| LegacyExchangeKey::generate());
        let released = serde_json::json!({
            "key": old.public(), "secret_ids": [], "epoch": 0, "is_required": false, "is_local": false, "peer_tls": "off",
            "is_member": true, "is_witness": false, "list": 0, "grants": [{"recipient": [1], "sealed": [2]}],
        });
        let mut to: SecurityAnnouncement = serde_json::from_value(released).unwrap();
        assert!(!to.grants[0].is_hpke);
        let policy =
            Policy { epoch: 1, mode: Mode::Open, was_opened: false, secret: ClusterSecret::generate() };
        let grant = seal_grant(&sender, &to, &policy).unwrap();
        assert_eq!((grant.is_hpke, old.open(sender.public(), &grant.sealed)), (false, Some(policy.encode())));

        let new = ExchangeKey::generate();
        to.hpke_key = Some(new.public().to_vec());
        let grant = seal_grant(&sender, &to, &policy).unwrap();
        assert_eq!((grant.is_hpke, new.open(&grant.sealed)), (true, Some(policy.encode())));
    }
}
