//! A server's current security policy, shared by its broker, its coordinator and its HTTP port.
//!
//! Every change is on disk before it is visible, so a server that restarts is never more open than it was.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::credentials::Credentials;
use super::error::TrustError;
use super::exchange_key::ExchangeKey;
use super::files::{Found, SecurityFiles};
use super::notice::Notice;
use super::policy::{Mode, Policy, infer_was_opened};
use super::secret::ClusterSecret;
use super::state::{PeerTls, SecretOrigin, Stored};

/// The most notices of failed logins that wait. Changes of the policy have as many again, so that none is
/// crowded out.
const NOTICES_MAX: usize = 1024;

/// The security options of a server.
#[derive(Clone, Debug, Default)]
pub struct TrustOptions {
    /// The files of the data directory; `None` stores nothing.
    pub files: Option<SecurityFiles>,
    /// The secret for a data directory that has none.
    pub secret_file: Option<PathBuf>,
    /// The client properties for an external ZooKeeper.
    pub coordinator_config: Option<PathBuf>,
    /// Whether no server has ever come up on this directory, so that a wrong supplied secret can be
    /// corrected.
    pub is_unused: bool,
    /// Whether the server must serve nobody without TLS and a login, unless an operator has opened its
    /// cluster.
    pub secure: bool,
    /// Whether other machines can connect.
    pub is_exposed: bool,
    /// The host names and addresses for the server's certificate.
    pub names: Vec<String>,
}

#[derive(Clone, Debug, Default)]
struct Current {
    stored: Stored,
    credentials: Option<Arc<Credentials>>,
    peer_credentials: Option<Arc<Credentials>>,
    /// See [`Found::is_secret_moving`].
    is_secret_moving: bool,
}

#[derive(Debug, Default)]
struct Shared {
    options: TrustOptions,
    state: RwLock<Current>,
    /// A copy of the state's mode, for the request path.
    mode: AtomicU8,
    /// Held during a change, which waits for the disk.
    changing: Mutex<()>,
    changes: watch::Sender<()>,
    exchange_key: OnceLock<ExchangeKey>,
    notices: Mutex<Vec<Notice>>,
    noticed: Notify,
}

/// The handle on a server's mode and credentials. Clones share them; the default is mode `Local`.
///
/// The methods that change something block on the disk.
#[derive(Clone, Debug, Default)]
pub struct Trust(Arc<Shared>);

impl Trust {
    /// Reads the data directory, and stores a supplied secret there.
    pub fn open(options: TrustOptions) -> Result<Self, TrustError> {
        let supplied = options.secret_file.as_deref().map(ClusterSecret::read).transpose()?;
        let Found { mut stored, secret: own, is_secret_moving } = match &options.files {
            Some(files) => files.open()?,
            None => Found::default(),
        };
        if stored.mode == Mode::Local
            && (options.is_exposed || options.secure || own.is_some() || supplied.is_some())
        {
            stored.mode = Mode::Open;
        }
        if stored.was_opened.is_none() {
            let infer = |secret| infer_was_opened(stored.epoch, stored.mode, secret);
            stored.was_opened = Some(own.as_ref().is_some_and(infer));
        }

        // The stored secret wins, because a rotation outdates the supplied file. It may be replaced only
        // while no server has come up with it, as after a first start with the wrong file.
        let is_replaceable =
            options.is_unused && stored.epoch == 0 && stored.origin == SecretOrigin::Supplied;
        let is_corrected = is_replaceable && supplied.is_some() && supplied != own;
        let own = if is_corrected { None } else { own };
        if let Some(own) = &own
            && let Some(supplied) = &supplied
            && own.ids()[0] != supplied.ids()[0]
        {
            tracing::warn!(
                "--secret differs from the secret in the data directory, which is used; after a rotation, update that file"
            );
        }

        let trust = Self(Arc::new(Shared { options, ..Shared::default() }));
        let state = Current { is_secret_moving, ..trust.state_of(stored, own)? };
        trust.write_authority(&state);
        trust.publish(state);

        if let Some(supplied) = supplied {
            trust.change(&|stored, secret| {
                stored.origin = SecretOrigin::Supplied;
                secret.get_or_insert_with(|| supplied.clone());
            })?;
        }
        Ok(trust)
    }

    /// A handle without a data directory, for tools and tests.
    pub fn fixed(mode: Mode, secret: ClusterSecret) -> Self {
        let options = TrustOptions {
            names: vec!["localhost".to_owned(), "127.0.0.1".to_owned()],
            ..TrustOptions::default()
        };
        let trust = Self(Arc::new(Shared { options, ..Shared::default() }));
        trust.apply(&Policy::initial(mode, secret)).expect("nothing is written, and the names are valid");
        trust
    }

    /// The options that it was opened with.
    pub fn options(&self) -> &TrustOptions {
        &self.0.options
    }

    /// The current mode.
    pub fn mode(&self) -> Mode {
        // `publish` stores the discriminant, so this is the order in which `Mode` declares its variants.
        [Mode::Local, Mode::Open, Mode::Required][usize::from(self.0.mode.load(Ordering::Acquire))]
    }

    /// The credentials for all ports but the peer ports; `None` until the server has the secret.
    pub fn credentials(&self) -> Option<Arc<Credentials>> {
        self.0.state.read().credentials.clone()
    }

    /// The credentials for the peer ports. They have their own authority, which is all that a witness knows.
    pub fn peer_credentials(&self) -> Option<Arc<Credentials>> {
        self.0.state.read().peer_credentials.clone()
    }

    /// The state of TLS on the peer ports.
    pub fn peer_tls(&self) -> PeerTls {
        self.0.state.read().stored.peer_tls
    }

    /// How the server got its secret.
    pub fn origin(&self) -> SecretOrigin {
        self.0.state.read().stored.origin
    }

    /// The policy in force; `None` until the server has the secret.
    pub fn policy(&self) -> Option<Policy> {
        let Current { stored, credentials, .. } = &*self.0.state.read();
        Some(Policy {
            epoch: stored.epoch,
            mode: stored.mode,
            was_opened: stored.was_opened == Some(true),
            secret: credentials.as_ref()?.secret().clone(),
        })
    }

    /// Signals each later change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// The key for which this process is sent the secret.
    pub fn exchange_key(&self) -> &ExchangeKey {
        self.0.exchange_key.get_or_init(ExchangeKey::generate)
    }

    /// Whether the cluster needs no logins, and no operator has asked for that with `loggos security open`.
    pub fn is_open_by_default(&self) -> bool {
        let stored = self.0.state.read().stored;
        stored.mode != Mode::Required && stored.was_opened != Some(true)
    }

    /// Whether the server was started with `--secure`, and the policy that it knows is
    /// [open by default](Self::is_open_by_default). Such a server must serve no client.
    pub fn is_open_despite_flag(&self) -> bool {
        self.0.options.secure && self.is_open_by_default()
    }

    /// Passes a failed login on to the audit log, unless too many wait.
    pub fn report_failed_login(&self, peer: SocketAddr, mechanism: &'static str, user: Option<String>) {
        let mut notices = self.0.notices.lock();
        if notices.len() < NOTICES_MAX {
            notices.push(Notice::LoginFailed { peer, mechanism, user });
            self.0.noticed.notify_one();
        }
    }

    /// The notices since the last call. They include every change that [`mode`](Self::mode) has shown.
    pub fn take_notices(&self) -> Vec<Notice> {
        std::mem::take(&mut self.0.notices.lock())
    }

    /// Waits until there may be new notices.
    pub async fn noticed(&self) {
        self.0.noticed.notified().await;
    }

    /// Puts `--secure` into effect on a server that belongs to no cluster yet.
    pub fn secure_if_requested(&self) -> Result<(), TrustError> {
        self.change(&|stored, _| {
            if self.0.options.secure && stored.epoch == 0 {
                stored.mode = Mode::Required;
            }
        })
    }

    /// Undoes [`secure_if_requested`](Self::secure_if_requested), so that the server can join an open cluster
    /// when it starts without the flag.
    pub fn undo_secure(&self) -> Result<(), TrustError> {
        self.change(&|stored, _| {
            stored.mode = Mode::Open;
            stored.peer_tls = PeerTls::Off;
        })
    }

    /// Puts `--secure` into effect on the only server of its cluster, unless an operator has opened that.
    pub fn secure_standalone(&self) -> Result<(), TrustError> {
        if !self.is_open_despite_flag() {
            return Ok(());
        }

        self.change(&|stored, _| {
            stored.mode = Mode::Required;
            // A rotation has left its open policy in the registry, which would apply again at the same epoch.
            if stored.epoch > 0 {
                stored.epoch += 1;
            }
        })
    }

    /// Makes the cluster's secret, unless this server has one.
    pub fn generate_secret(&self) -> Result<(), TrustError> {
        self.change(&|stored, secret| {
            if secret.is_none() {
                stored.origin = SecretOrigin::Generated;
                *secret = Some(ClusterSecret::generate());
            }
        })
    }

    /// Takes over the cluster's policy, unless it is older than the one in force.
    pub fn apply(&self, policy: &Policy) -> Result<(), TrustError> {
        self.change(&|stored, secret| {
            if policy.epoch >= stored.epoch {
                stored.epoch = policy.epoch;
                stored.mode = policy.mode;
                stored.was_opened = Some(policy.was_opened);
                if secret.is_none() {
                    stored.origin = SecretOrigin::Received;
                }
                *secret = Some(policy.secret.clone());
            }
        })
    }

    /// Moves the peer ports forward to this state.
    pub fn raise_peer_tls(&self, peer_tls: PeerTls) -> Result<(), TrustError> {
        self.change(&|stored, _| stored.peer_tls = stored.peer_tls.max(peer_tls))
    }

    fn change(&self, edit: &dyn Fn(&mut Stored, &mut Option<ClusterSecret>)) -> Result<(), TrustError> {
        let _changing = self.0.changing.lock();
        let before = self.0.state.read().clone();
        let old_secret = before.credentials.as_deref().map(Credentials::secret);

        let mut stored = before.stored;
        let mut secret = old_secret.cloned();
        edit(&mut stored, &mut secret);
        if stored.mode == Mode::Local && secret.is_some() {
            stored.mode = Mode::Open;
        }
        if stored.mode == Mode::Required {
            stored.peer_tls = PeerTls::Required;
        }

        let new_secret = secret.as_ref().filter(|secret| Some(*secret) != old_secret);
        if stored == before.stored && new_secret.is_none() {
            return Ok(());
        }

        let is_policy_change = before.stored.mode != stored.mode || new_secret.is_some();
        let notice = match old_secret {
            Some(old) if is_policy_change => Some(Notice::PolicyChanged {
                modes: [before.stored.mode, stored.mode],
                secrets: [old, new_secret.unwrap_or(old)].map(ClusterSecret::describe),
            }),
            _ => None,
        };

        let mut is_secret_moving = false;
        if let Some(files) = &self.0.options.files {
            match &secret {
                Some(secret) if new_secret.is_some() || before.is_secret_moving => {
                    is_secret_moving = files.write_state_and_secret(stored, secret)?;
                }
                _ => files.write_state(stored)?,
            }
        }

        let mut state = Current { stored, is_secret_moving, ..before };
        if let Some(secret) = new_secret {
            state = Current { is_secret_moving, ..self.state_of(stored, Some(secret.clone()))? };
            self.write_authority(&state);
        }

        let authority = state.credentials.as_ref().map(|own| own.authority().fingerprint());
        tracing::info!(mode = %stored.mode, peer_tls = ?stored.peer_tls, authority, "the security settings have changed");

        // Locked before the state is published, so that whoever sees the new mode also gets its notice.
        let mut notices = self.0.notices.lock();
        self.publish(state);
        if notices.len() < 2 * NOTICES_MAX {
            notices.extend(notice);
            self.0.noticed.notify_one();
        }
        Ok(())
    }

    fn state_of(&self, stored: Stored, secret: Option<ClusterSecret>) -> Result<Current, TrustError> {
        let Some(secret) = secret else { return Ok(Current { stored, ..Current::default() }) };
        let peer_credentials = Some(Arc::new(Credentials::new(secret.for_witness(), &[])?));
        let credentials = Some(Arc::new(Credentials::new(secret, &self.0.options.names)?));
        Ok(Current { stored, credentials, peer_credentials, is_secret_moving: false })
    }

    fn publish(&self, state: Current) {
        let mode = state.stored.mode;
        *self.0.state.write() = state;
        self.0.mode.store(mode as u8, Ordering::Release);
        self.0.changes.send_replace(());
    }

    fn write_authority(&self, state: &Current) {
        if let Some(files) = &self.0.options.files
            && let Some(credentials) = &state.credentials
        {
            files.write_authority(credentials.authority());
        }
    }
}
