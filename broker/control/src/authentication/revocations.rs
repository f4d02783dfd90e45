//! Revocation of client certificates that the cluster's built-in CA has issued. The registry stores a time
//! per user, and the user's certificates issued before that time are invalid.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::registry::access::sanitize;
use loggos_registry::{Registry, RegistryError, clock};
use serde_json::{Value, json};
use tokio::sync::watch;

const ROOT: &str = "/cluster/security/users";
const NOT_BEFORE: &str = "not_before_ms";
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The longest time that a client with a certificate waits for this broker's first read of the revocations
/// from the registry.
const LOAD_DEADLINE: Duration = Duration::from_secs(10);

/// Each user's revocation time, keyed by the path of the user's node; `None` until the times have been read.
type RevocationTimes = Option<BTreeMap<String, i64>>;

/// This broker's copy of the times before which each user's certificates are revoked.
#[derive(Default)]
pub(super) struct CertificateRevocations(watch::Sender<RevocationTimes>);

impl CertificateRevocations {
    /// Whether a user's certificate issued at `issued_at`, in seconds, is known not to be revoked.
    pub fn allows(&self, user: &str, issued_at: i64) -> bool {
        let is_later = |not_before: &i64| issued_at.saturating_mul(1000) >= *not_before;
        self.0.borrow().as_ref().is_some_and(|times| times.get(&path(user)).is_none_or(is_later))
    }

    pub async fn loaded(&self) {
        let _ = tokio::time::timeout(LOAD_DEADLINE, self.changes().wait_for(Option::is_some)).await;
    }

    pub fn changes(&self) -> watch::Receiver<RevocationTimes> {
        self.0.subscribe()
    }

    /// Keeps the revocations up to date with the registry. Never returns.
    #[boxed]
    pub async fn follow(&self, registry: &Registry) {
        loop {
            if let Err(error) = self.watch(registry).await {
                tracing::debug!(%error, "can't read the revoked certificates; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn watch(&self, registry: &Registry) -> Result<(), RegistryError> {
        // Sync first, or a lagging coordination server could hide revocations.
        let connection = registry.session().connection();
        registry.session().sync().await?;

        // The watch comes before the reads, so that no revocation falls between them.
        let mut watch = registry.session().watch_tree(ROOT).await?;
        let mut paths: Vec<_> =
            registry.session().children(ROOT).await?.iter().map(|name| format!("{ROOT}/{name}")).collect();
        let mut times = BTreeMap::new();

        loop {
            for (path, node) in registry.nodes(paths).await? {
                match node.and_then(|node| revoked_before(&path, &node.data)) {
                    Some(time) => times.insert(path, time),
                    None => times.remove(&path),
                };
            }

            // After a reconnection, return an error so that the caller starts over. The new connection may be
            // to a coordination server that lags behind, and the earlier `sync` covered only the old server.
            if registry.session().connection() != connection {
                return Err(RegistryError::Lost);
            }

            self.0.send_if_modified(|known| {
                let before = known.replace(times.clone());
                before.as_ref() != Some(&times)
            });

            let Some(changed) = watch.changed().await else { return Ok(()) };
            paths = vec![changed];
        }
    }
}

/// Revokes all certificates issued to a user so far. Certificates record their time of issue in whole
/// seconds, so the revocation covers the rest of the current second. Returns that rest: the caller must wait
/// so long before it issues a new certificate.
pub async fn revoke_certificates(registry: &Registry, user: &str) -> Result<Duration, RegistryError> {
    // Revoke up to the later of this machine's clock (`local`) and the cluster's majority time (`now`). A
    // certificate carries the time of the machine that issued it, which may be either.
    let path = path(user);
    let now = clock::now().max(clock::local()).raw();
    let rest_of_second = 1000 - now.rem_euclid(1000);

    registry.create_parents(&path).await?;
    registry.session().create_if_absent(&path, &[]).await?;
    let node = registry.session().get(&path).await?.ok_or(RegistryError::Conflict)?;

    let mut record = record(&node.data);
    record[NOT_BEFORE] = record[NOT_BEFORE].as_i64().max(Some(now + rest_of_second)).into();
    registry.session().set(&path, record.to_string().as_bytes(), Some(node.version)).await?;
    Ok(Duration::from_millis(rest_of_second.unsigned_abs()))
}

/// Parses a user's revocation node into the time before which the user's certificates are revoked. An
/// unreadable node may have held any time, so it revokes all the user's certificates.
fn revoked_before(path: &str, data: &[u8]) -> Option<i64> {
    // A node is created empty, before its first revocation is written.
    if data.is_empty() {
        return None;
    }

    let time = record(data)[NOT_BEFORE].as_i64();
    if time.is_none() {
        tracing::warn!(%path, "a revocation is unreadable; all of the user's certificates are refused until they are revoked again");
    }
    Some(time.unwrap_or(i64::MAX))
}

fn path(user: &str) -> String {
    format!("{ROOT}/{}", sanitize(user))
}

fn record(data: &[u8]) -> Value {
    serde_json::from_slice(data).ok().filter(Value::is_object).unwrap_or_else(|| json!({"version": 1}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_revocation_revokes_every_certificate() {
        let path = path("alice");
        assert_eq!(revoked_before(&path, b""), None);
        assert_eq!(revoked_before(&path, br#"{"not_before_ms":7}"#), Some(7));
        assert_eq!(revoked_before(&path, br#"{"not_before_ms":"7"}"#), Some(i64::MAX));
        assert_eq!(revoked_before(&path, b"corrupt"), Some(i64::MAX));
    }
}
