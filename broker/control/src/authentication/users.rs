//! Looks up the users' SCRAM credentials. Passwords that arrive by SASL/PLAIN or HTTP are checked against the
//! same credentials.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::quota::ClientEntity;
use loggos_protocol::registry::access;
use loggos_protocol::registry::record::{ConfigRecord, Record};
use loggos_registry::Registry;
use loggos_trust::Trust;
use loggos_trust::password::Password;
use loggos_trust::sasl::scram::{Credential, Hash, ITERATIONS};
use loggos_trust::sasl::{Mechanism, SaslError, nonce};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::outcome::{AuthenticationFailure, AuthenticationGrant};
use crate::security::SecurityStore;
use loggos_config::Configs;

pub const NAME_BYTES_MAX: usize = 1024;
/// How long a login waits for the registry. After that, this broker's cached credentials decide.
const SYNC_DEADLINE: Duration = Duration::from_millis(500);
/// The most logins that read the registry at the same time. The reads share the broker's one ZooKeeper
/// session, so more of them would delay the broker's own requests.
const SYNCS_MAX: usize = 16;
/// The most users whose last correct password is cached.
const VERIFIED_MAX: usize = 10_000;

/// A random HMAC key of this process. The cache of verified passwords stores their HMACs under this key. A
/// broker without the cluster's secret also derives from this key the fake SCRAM credentials that it shows
/// for unknown users.
static PROCESS_KEY: LazyLock<String> = LazyLock::new(nonce);

pub fn credential_in(configs: &Configs, hash: Hash) -> Option<Credential> {
    configs.get(hash.mechanism().name())?.parse().ok()
}

/// Looks up users' SCRAM credentials, and checks passwords against them.
pub struct CredentialCache {
    store: SecurityStore,
    registry: Registry,
    trust: Trust,
    syncs: Semaphore,
    /// A single permit, so that PBKDF2 uses one core at most.
    hashing: Arc<Semaphore>,
    verified: Mutex<HashMap<String, VerifiedPassword>>,
}

/// A cache entry for a password that matched a credential.
#[derive(Clone)]
struct VerifiedPassword {
    hash: Hash,
    credential: Credential,
    keyed_hash: Vec<u8>,
}

impl CredentialCache {
    pub(super) fn new(store: SecurityStore, registry: Registry, trust: Trust) -> Self {
        let syncs = Semaphore::new(SYNCS_MAX);
        let hashing = Arc::new(Semaphore::new(1));
        Self { store, registry, trust, syncs, hashing, verified: Mutex::default() }
    }

    /// A user's SCRAM credential, from this broker's copy of the registry.
    pub fn credential(&self, user: &str, hash: Hash) -> Option<Credential> {
        credential_in(&self.store.user_config(user)?, hash)
    }

    /// A fake credential for an unknown user, so that a login doesn't reveal whether the user exists.
    pub fn decoy(&self, user: &str, hash: Hash) -> Credential {
        let shared = self.trust.credentials().map(|credentials| credentials.secret().salt_key());
        Credential::decoy(
            hash,
            shared.as_ref().map_or(PROCESS_KEY.as_bytes(), |key| key),
            user,
            *ITERATIONS.start(),
        )
    }

    /// Brings this broker's copy of a user's credentials up to date, before each login. The update can't be
    /// deferred until a login fails: in SCRAM the broker sends the credential's salt before it sees the
    /// client's proof. The update takes equally long for a user that doesn't exist.
    #[boxed]
    pub async fn sync(&self, user: &str) {
        if user.len() > NAME_BYTES_MAX {
            return;
        }

        let latest = async {
            let _turn = self.syncs.acquire().await;
            self.registry.session().get_latest(&access::entity_path(&ClientEntity::user(user))).await
        };
        let Ok(Ok(node)) = tokio::time::timeout(SYNC_DEADLINE, latest).await else { return };

        let latest = node.and_then(|node| ConfigRecord::from_bytes(&node.data).ok());
        let latest = latest.map(|record| record.config).unwrap_or_default();
        if Hash::ALL.into_iter().any(|hash| credential_in(&latest, hash) != self.credential(user, hash)) {
            self.store.refresh().await;
        }
    }

    pub(super) async fn check_password(
        &self,
        user: &str,
        password: Password,
    ) -> Result<AuthenticationGrant, AuthenticationFailure> {
        let keyed_hash = Hash::Sha256.hmac(PROCESS_KEY.as_bytes(), password.expose().as_bytes());
        if let Some(grant) = self.cached_grant(user, &keyed_hash) {
            return Ok(grant);
        }

        self.sync(user).await;
        let turn = Arc::clone(&self.hashing).acquire_owned().await;
        // Check the cache of verified passwords again, after the wait for the hashing permit. Clients of one
        // user tend to connect together, and another may have had the same password verified meanwhile.
        if let Some(grant) = self.cached_grant(user, &keyed_hash) {
            return Ok(grant);
        }

        let known = Hash::ALL.map(|hash| (hash, self.credential(user, hash)));
        let failure = match known {
            [(_, None), (_, None)] => AuthenticationFailure::unknown_user(user, Mechanism::Plain),
            _ => AuthenticationFailure::from(SaslError::WrongProof).of(user),
        };

        // If the user has no credential, hash the password against a fake credential, so that timing doesn't
        // reveal whether a user exists. No password matches a fake credential.
        let candidates = known.map(|(hash, known)| (hash, known.unwrap_or_else(|| self.decoy(user, hash))));
        let matching = loggos_scheduler::spawn_blocking(move || {
            let _turn = turn;
            candidates.into_iter().find(|(hash, credential)| credential.matches(*hash, password.expose()))
        });
        let (hash, credential) = matching.await.ok().flatten().ok_or(failure)?;

        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified
            .insert(user.to_owned(), VerifiedPassword { hash, credential: credential.clone(), keyed_hash });
        Ok(AuthenticationGrant::by_credential(user, hash, credential))
    }

    /// Authenticates without PBKDF2 if `keyed_hash`, the password's HMAC, equals that of the user's last
    /// correct password, and the user's credential is unchanged since. The comparison need not take constant
    /// time, because no client can compute an HMAC under the random `PROCESS_KEY`.
    fn cached_grant(&self, user: &str, keyed_hash: &[u8]) -> Option<AuthenticationGrant> {
        let known = self.verified.lock().get(user).filter(|known| known.keyed_hash == keyed_hash)?.clone();
        let current = self.credential(user, known.hash).filter(|current| *current == known.credential)?;
        Some(AuthenticationGrant::by_credential(user, known.hash, current))
    }
}
