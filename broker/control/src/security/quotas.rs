//! Client quotas: which quota applies to a client, the token buckets that clients share, and each
//! connection's throttle.
//!
//! A request is served and then charged. Its response carries the throttle time (KIP-219), and the
//! connection's next request of that type waits out the rest of that time, so the quota also holds for
//! clients that ignore the field.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_limits::TokenBucket;
use loggos_protocol::quota::{ClientEntity, EntityName, QuotaType, Throttled};
use loggos_registry::clock;
use parking_lot::Mutex;

use super::identity::Principal;
use super::store::SecurityStore;
use crate::client_text::printable;

loggos_metrics::declare! {
    QUOTA_THROTTLES_TOTAL: Counter(Count) = "loggos_quota_throttles_total",
        "Requests after which a client was over its quota";
}

/// The longest throttle time: below the 30 s after which clients give a request up.
const THROTTLE_MAX: Duration = Duration::from_secs(25);
/// The longest throttle time for `request_percentage`. It is short, because this quota also delays
/// heartbeats.
const REQUEST_THROTTLE_MAX: Duration = Duration::from_secs(1);
/// The most token buckets that are kept. Normally a default quota gives each user or client id its own
/// bucket. Beyond this limit, all further clients under one default quota share a bucket.
const METERS_MAX: usize = 100_000;
/// The most entries in the list of recently throttled clients that operators can query.
const REPORTED_MAX: usize = 100;
/// For how long after it was last throttled a client stays in the list of recently throttled clients.
const REPORTED_FOR_MS: i64 = 5 * 60 * 1000;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// The entities whose quotas can apply to a client, in Kafka's order of precedence.
fn precedence(user: &EntityName, client: &EntityName) -> Vec<ClientEntity> {
    let clients = || [client.clone(), EntityName::Default].into_iter();
    let mut entities = Vec::new();
    for user in [user, &EntityName::Default] {
        entities.extend(clients().map(|client| ClientEntity::UserClient(user.clone(), client)));
        entities.push(ClientEntity::User(user.clone()));
    }
    entities.extend(clients().map(ClientEntity::Client));
    entities
}

/// The key of the token bucket for a client under the quota that is configured for `entity`. Connections with
/// the same key share a bucket. The key has the client's actual names in place of `<default>`, so a default
/// quota gives each user or client id its own bucket.
fn sharers(entity: &ClientEntity, user: &EntityName, client: &EntityName) -> ClientEntity {
    match entity {
        ClientEntity::User(_) => ClientEntity::User(user.clone()),
        ClientEntity::UserClient(..) => ClientEntity::UserClient(user.clone(), client.clone()),
        _ => ClientEntity::Client(client.clone()),
    }
}

/// A token bucket that several connections share, with the total time for which it has throttled them
/// recently.
struct Meter {
    bucket: TokenBucket,
    limit: f64,
    set_for: ClientEntity,
    throttled: Duration,
    last_throttled_ms: i64,
}

type Meters = BTreeMap<(QuotaType, ClientEntity), Arc<Mutex<Meter>>>;

/// The token buckets of all client quotas on this broker.
pub struct ClientQuotaManager {
    store: SecurityStore,
    window: Duration,
    meters: Mutex<Meters>,
}

impl ClientQuotaManager {
    pub(super) fn new(store: SecurityStore, window: Duration) -> Self {
        Self { store, window, meters: Mutex::default() }
    }

    /// The quotas that apply to a request from this principal and client id. `cached` holds the result for
    /// the connection's previous request, and is recomputed if the principal, the client id or the stored
    /// quotas have changed.
    pub fn throttle(
        &self,
        cached: &Mutex<ConnectionThrottle>,
        principal: &Principal,
        client_id: &str,
    ) -> ConnectionThrottle {
        if !self.store.has_quotas() || matches!(principal, Principal::Server | Principal::Unauthenticated) {
            return ConnectionThrottle::default();
        }

        // Read the store's version before its quotas. If the quotas change in between, the cache gets the old
        // version, and the next request recomputes it. In the other order, old quotas could pass for current.
        let version = self.store.version();
        let user = principal.name();
        let mut cached = cached.lock();
        let is_current = cached.0.as_ref().is_some_and(|known| {
            known.version == version && known.user == user && known.client_id == client_id
        });
        if !is_current {
            let limits = self.limits(user, client_id);
            cached.0 = Some(Arc::new(ResolvedQuotas {
                version,
                user: user.to_owned(),
                client_id: client_id.to_owned(),
                limits,
            }));
        }
        cached.clone()
    }

    fn limits(&self, user: &str, client_id: &str) -> BTreeMap<QuotaType, Limit> {
        let user = EntityName::new(Some(user));
        let client = EntityName::new(Some(client_id));
        // Shorten the client id for the bucket's key: clients choose their ids, of up to 32 KiB.
        let short = EntityName::Named(printable(client_id));

        let state = self.store.state();
        let mut limits = BTreeMap::new();
        for entity in precedence(&user, &client) {
            for (quota, limit) in state.quotas.get(&entity).into_iter().flatten() {
                limits
                    .entry(*quota)
                    .or_insert_with(|| self.limit(*quota, *limit, &entity, sharers(&entity, &user, &short)));
            }
        }
        limits
    }

    /// Attaches a connection to the token bucket with the key `sharers`, and creates the bucket if needed.
    /// `set_for` is the entity on which the quota is configured. If the bucket is overdrawn, the connection
    /// starts out throttled, so that reconnecting gains nothing.
    fn limit(&self, quota: QuotaType, limit: f64, set_for: &ClientEntity, sharers: ClientEntity) -> Limit {
        let now = Instant::now();
        let mut meters = self.meters.lock();
        let mut key = (quota, sharers);
        if meters.len() >= METERS_MAX && !meters.contains_key(&key) {
            key.1 = set_for.clone();
        }

        let shared = meters.entry(key).or_insert_with(|| {
            let bucket = TokenBucket::new(limit, self.window, now);
            let set_for = set_for.clone();
            Arc::new(Mutex::new(Meter {
                bucket,
                limit,
                set_for,
                throttled: Duration::ZERO,
                last_throttled_ms: 0,
            }))
        });

        let mut meter = shared.lock();
        meter.limit = limit;
        meter.set_for = set_for.clone();
        meter.bucket.set_rate(limit, now);
        Limit {
            meter: Arc::clone(shared),
            until: Mutex::new(now + capped(quota, meter.bucket.take(0.0, now))),
        }
    }

    /// Evicts idle token buckets until the task is aborted.
    pub(super) async fn expire(&self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            let now = Instant::now();
            let since = clock::now().raw() - REPORTED_FOR_MS;
            self.meters.lock().retain(|_, shared| {
                let mut meter = shared.lock();
                if meter.last_throttled_ms <= since {
                    meter.throttled = Duration::ZERO;
                }
                // Keep a bucket while a connection uses it, it has throttled recently, or it hasn't refilled.
                // Any other bucket equals a new one, so evicting it lets no client escape throttling.
                Arc::strong_count(shared) > 1 || !meter.throttled.is_zero() || !meter.bucket.is_full(now)
            });
        }
    }

    /// The clients that were throttled recently, the longest throttle time first.
    pub fn throttled(&self) -> Vec<Throttled> {
        let mut throttled = Vec::new();
        for ((quota, sharers), shared) in self.meters.lock().iter() {
            let meter = shared.lock();
            if meter.throttled.is_zero() {
                continue;
            }
            throttled.push(Throttled {
                client: sharers.to_string(),
                quota: quota.key().to_owned(),
                limit: meter.limit,
                set_for: meter.set_for.to_string(),
                throttle_ms: meter.throttled.as_millis() as u64,
                last_seen_ms: meter.last_throttled_ms,
            });
        }

        throttled.sort_by_key(|one| std::cmp::Reverse(one.throttle_ms));
        throttled.truncate(REPORTED_MAX);
        throttled
    }
}

fn capped(quota: QuotaType, wait: Duration) -> Duration {
    wait.min(if quota == QuotaType::Request { REQUEST_THROTTLE_MAX } else { THROTTLE_MAX })
}

/// One connection's state for one type of quota: the shared token bucket, and the end of the connection's
/// throttle time.
struct Limit {
    meter: Arc<Mutex<Meter>>,
    /// When this connection's throttle time ends. Later usage by other connections that share the bucket
    /// doesn't postpone it, so no connection starves.
    until: Mutex<Instant>,
}

/// The quotas that apply to a user and client id, as resolved when the `SecurityStore` had this `version`.
struct ResolvedQuotas {
    version: u64,
    user: String,
    client_id: String,
    limits: BTreeMap<QuotaType, Limit>,
}

/// A connection's quotas and throttle times. The `Default` value has no quotas.
#[derive(Clone, Default)]
pub struct ConnectionThrottle(Option<Arc<ResolvedQuotas>>);

impl ConnectionThrottle {
    #[inline]
    fn of(&self, quota: QuotaType) -> Option<&Limit> {
        self.0.as_ref()?.limits.get(&quota)
    }

    /// The quota's value, if there is one.
    #[inline]
    pub fn limit(&self, quota: QuotaType) -> Option<f64> {
        self.of(quota).map(|limit| limit.meter.lock().limit)
    }

    /// Charges `amount` to the quota's token bucket. If that overdraws the bucket, this connection is
    /// throttled.
    pub fn charge(&self, quota: QuotaType, amount: f64) {
        let limit = match self.of(quota) {
            Some(limit) if amount > 0.0 => limit,
            _ => return,
        };

        let mut meter = limit.meter.lock();
        let now = Instant::now();
        let until = now + capped(quota, meter.bucket.take(amount, now));
        let before = std::mem::replace(&mut *limit.until.lock(), until);

        if until > now {
            meter.throttled += until.saturating_duration_since(before.max(now));
            meter.last_throttled_ms = clock::now().raw();
            QUOTA_THROTTLES_TOTAL.with([("quota", quota.key())]).increment(1);
        }
    }

    /// Takes back a charge for work that has failed.
    pub fn refund(&self, quota: QuotaType, amount: f64) {
        let Some(limit) = self.of(quota) else { return };

        let mut meter = limit.meter.lock();
        let now = Instant::now();
        let until = now + capped(quota, meter.bucket.take(-amount, now));
        let mut current = limit.until.lock();
        *current = until.min(*current);
    }

    /// What is left of the throttle time.
    pub fn remaining(&self, quota: QuotaType) -> Duration {
        self.of(quota)
            .map_or(Duration::ZERO, |limit| limit.until.lock().saturating_duration_since(Instant::now()))
    }

    /// The `throttle_time_ms` for a response: the remaining throttle time under `quota` or under
    /// `request_percentage`, whichever is longer.
    #[inline]
    pub fn time_ms(&self, quota: QuotaType) -> i32 {
        if self.0.is_none() {
            return 0;
        }

        let remaining = self.remaining(quota).max(self.remaining(QuotaType::Request));
        i32::try_from(remaining.as_micros().div_ceil(1000)).unwrap_or(i32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn precedence_and_sharing_are_kafkas() {
        let user = EntityName::new(Some("u"));
        let client = EntityName::new(Some("c"));
        let lines = precedence(&user, &client)
            .into_iter()
            .map(|entity| format!("{entity} => {}", sharers(&entity, &user, &client)));
        let expected = [
            "user u, client-id c => user u, client-id c",
            "user u, client-id <default> => user u, client-id c",
            "user u => user u",
            "user <default>, client-id c => user u, client-id c",
            "user <default>, client-id <default> => user u, client-id c",
            "user <default> => user u",
            "client-id c => client-id c",
            "client-id <default> => client-id c",
        ];
        assert_eq!(lines.collect::<Vec<_>>(), expected);
    }
}
