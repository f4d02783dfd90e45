//! Limits on the number and creation rate of connections: in total, per listener and per address.
//!
//! The cluster's servers are not counted. A server can be recognized only after its login, so a few
//! connections over a limit are kept briefly, *on probation*, and are closed unless they authenticate as
//! servers.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_limits::TokenBucket;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::rejection_log::{ClientRejection, RejectionKind};

/// The most connections on probation, in total and per IP address. Such a connection exceeds a connection
/// limit, and is kept briefly in case it authenticates as a server of the cluster.
const PROBATION: ConcurrencyBound = ConcurrencyBound { total: 256, per_address: 16 };
/// The most connections that may do expensive work before their login at the same time, in total and per IP
/// address. That work is a TLS handshake or receiving a large SASL message. Further connections wait.
const HANDSHAKES: ConcurrencyBound = ConcurrencyBound { total: 512, per_address: 32 };
/// A limit on the connection rate allows a burst of as many connections as the rate permits in this time.
/// This is also the longest that a connection is delayed by its IP address's rate limit.
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// A limit on concurrent use, for the whole broker and for each IP address.
struct ConcurrencyBound {
    total: usize,
    per_address: usize,
}

/// The limits that apply to one new connection.
pub(super) struct ConnectionAllowance {
    pub total: usize,
    /// The most connections that the file descriptors allow.
    pub descriptors: usize,
    pub of_listener: usize,
    pub of_address: usize,
    /// The most new connections per second from the client's IP address.
    pub address_rate: Option<f64>,
}

/// A token bucket for new connections, whose configured rate may change at any time.
#[derive(Default)]
pub(super) struct ConnectionRate(Option<TokenBucket>);

impl ConnectionRate {
    /// Takes `count` tokens, one for each new connection, at the rate `per_second`. Returns how long those
    /// connections must wait. A negative `count` returns tokens.
    pub fn take(&mut self, count: f64, per_second: f64, now: Instant) -> Duration {
        let bucket = self.0.get_or_insert_with(|| TokenBucket::new(per_second, RATE_WINDOW, now));
        bucket.set_rate(per_second, now);
        bucket.take(count, now)
    }
}

/// The state of one client IP address: its open connections, those that exceed a limit (`on_probation`), its
/// connection rate, and its permits for concurrent TLS handshakes.
struct AddressCounts {
    open: usize,
    on_probation: usize,
    rate: ConnectionRate,
    handshakes: Arc<Semaphore>,
}

/// The numbers of open connections, per listener and per IP address.
#[derive(Default)]
struct ConnectionCounts {
    by_listener: BTreeMap<usize, usize>,
    by_address: HashMap<IpAddr, AddressCounts>,
    on_probation: usize,
    /// When `by_address` reaches this many entries, idle addresses are evicted.
    sweep_at: usize,
}

/// Counts the open connections of all listeners, to enforce the connection limits.
pub(super) struct ConnectionQuotas {
    counts: Mutex<ConnectionCounts>,
    handshakes: Arc<Semaphore>,
}

/// Counts one connection against the connection limits until this value is dropped.
pub(super) struct ConnectionSlot {
    limits: Arc<ConnectionQuotas>,
    listener: usize,
    address: IpAddr,
    handshakes: Arc<Semaphore>,
    /// The rejection that names the limit which this connection exceeds, if any. Such a connection is kept
    /// briefly, in case it authenticates as a server of the cluster.
    pub excess: Option<ClientRejection>,
    /// How long the connection must wait because of its IP address's connection rate limit.
    pub delay: Duration,
}

impl ConnectionQuotas {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { counts: Mutex::default(), handshakes: Arc::new(Semaphore::new(HANDSHAKES.total)) })
    }

    /// How many connections count against the limits.
    pub fn open(&self) -> usize {
        self.counts.lock().by_listener.values().sum()
    }

    /// Counts a new connection, or returns the reason to close it at once.
    pub fn admit(
        self: &Arc<Self>,
        listener: usize,
        address: IpAddr,
        allowed: &ConnectionAllowance,
        now: Instant,
    ) -> Result<ConnectionSlot, ClientRejection> {
        let counts = &mut *self.counts.lock();
        counts.sweep(now);

        let total = counts.by_listener.values().sum();
        let of_listener = counts.by_listener.entry(listener).or_default();
        let known = counts.by_address.entry(address).or_insert_with(AddressCounts::new);
        let verdict = below(total, allowed.total, "max.connections")
            .and_then(|()| below(total, allowed.descriptors, "the limit of open files (ulimit -n)"))
            .and_then(|()| below(*of_listener, allowed.of_listener, "the listener's max.connections"))
            .and_then(|()| below(known.open, allowed.of_address, "max.connections.per.ip"))
            .and_then(|()| allowed.address_rate.map_or(Ok(Duration::ZERO), |rate| known.pace(rate, now)));

        let has_capacity =
            counts.on_probation < PROBATION.total && known.on_probation < PROBATION.per_address;
        let (delay, excess) = match verdict {
            Ok(delay) => {
                *of_listener += 1;
                known.open += 1;
                (delay, None)
            }
            Err(reason) if has_capacity => {
                counts.on_probation += 1;
                known.on_probation += 1;
                (Duration::ZERO, Some(reason))
            }
            Err(reason) => return Err(reason),
        };

        Ok(ConnectionSlot {
            limits: Arc::clone(self),
            listener,
            address,
            handshakes: Arc::clone(&known.handshakes),
            excess,
            delay,
        })
    }
}

fn below(open: usize, limit: usize, config: &str) -> Result<(), ClientRejection> {
    if open < limit {
        return Ok(());
    }
    let remedy = format_args!("let clients keep theirs, or raise {config}");
    Err(ClientRejection::new(RejectionKind::Limit, format_args!("{limit} connections are open"), remedy))
}

impl ConnectionCounts {
    fn sweep(&mut self, now: Instant) {
        if self.by_address.len() >= self.sweep_at {
            self.by_address.retain(|_, known| {
                known.open + known.on_probation > 0
                    || known.rate.0.as_ref().is_some_and(|rate| !rate.is_full(now))
            });
            self.sweep_at = 2 * self.by_address.len() + 16;
        }
    }
}

impl AddressCounts {
    fn new() -> Self {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES.per_address));
        Self { open: 0, on_probation: 0, rate: ConnectionRate::default(), handshakes }
    }

    fn pace(&mut self, per_second: f64, now: Instant) -> Result<Duration, ClientRejection> {
        let delay = self.rate.take(1.0, per_second, now);
        if delay <= RATE_WINDOW {
            return Ok(delay);
        }

        // Refund the token of a rejected connection. Otherwise a client that keeps retrying would never get
        // in.
        self.rate.take(-1.0, per_second, now);
        let what = format_args!("it opens more than {per_second} connections a second");
        Err(ClientRejection::new(
            RejectionKind::Limit,
            what,
            "let it keep them, or raise its connection_creation_rate",
        ))
    }
}

/// The two permits that a TLS handshake or a large SASL message of an unauthenticated client needs: one of
/// the client's IP address, and one of the whole broker.
pub(super) type HandshakePermits = [Option<OwnedSemaphorePermit>; 2];

impl ConnectionSlot {
    /// Waits for the permits for a TLS handshake or a large login frame. The per-address permit is taken
    /// first, so that a stalling host can't use up the broker-wide permits.
    pub async fn turn(&self) -> HandshakePermits {
        let of_address = Arc::clone(&self.handshakes).acquire_owned().await.ok();
        let of_broker = Arc::clone(&self.limits.handshakes).acquire_owned().await.ok();
        [of_address, of_broker]
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let counts = &mut *self.limits.counts.lock();
        let Some(known) = counts.by_address.get_mut(&self.address) else { return };

        if self.excess.is_some() {
            counts.on_probation -= 1;
            known.on_probation -= 1;
        } else {
            *counts.by_listener.entry(self.listener).or_default() -= 1;
            known.open -= 1;
        }
    }
}

/// Looks up the hosts of `max.connections.per.ip.overrides`. Blocks.
pub(super) fn resolve_overrides(hosts: Vec<(String, usize)>) -> BTreeMap<IpAddr, usize> {
    let mut overrides = BTreeMap::new();
    for (host, count) in hosts {
        match (host.as_str(), 0).to_socket_addrs() {
            Ok(found) => overrides.extend(found.map(|address| (address.ip().to_canonical(), count))),
            Err(error) => {
                tracing::warn!(host, %error, "can't resolve a host of max.connections.per.ip.overrides; ignoring it")
            }
        }
    }
    overrides
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_applies_and_a_closed_connection_frees_its_slot() {
        let limits = ConnectionQuotas::new();
        let now = Instant::now();
        let allowed = ConnectionAllowance {
            total: 3,
            descriptors: 9,
            of_listener: 2,
            of_address: 1,
            address_rate: None,
        };
        let admit = |(listener, host)| limits.admit(listener, [10, 0, 0, host].into(), &allowed, now);
        for _ in 0..2 {
            let slots = [(0, 1), (1, 1), (0, 2), (0, 3), (1, 3), (1, 4)].map(|new| admit(new).unwrap());
            assert_eq!(
                slots.each_ref().map(|slot| slot.excess.is_none()),
                [true, false, true, false, true, false]
            );
            let waiting: Vec<_> = (0..100).filter_map(|_| admit((0, 5)).ok()).collect();
            assert_eq!(waiting.len(), PROBATION.per_address);
        }
    }

    #[test]
    fn a_client_that_retries_gets_exactly_its_rate() {
        let limits = ConnectionQuotas::new();
        let start = Instant::now();
        let allowed = ConnectionAllowance {
            total: 9,
            descriptors: 9,
            of_listener: 9,
            of_address: 9,
            address_rate: Some(5.0),
        };
        let admit =
            |ms| limits.admit(0, [10, 0, 0, 1].into(), &allowed, start + Duration::from_millis(ms)).unwrap();
        // The expected count: 50 connections in ten seconds at five per second, the initial burst of 5, and 5
        // more that are admitted with a delay.
        assert_eq!((0..10_100).filter(|ms| admit(*ms).excess.is_none()).count(), 50 + 5 + 5);
    }
}
