//! Brokers that have recently left the cluster. Metadata still lists them to librdkafka's producers and
//! consumers.
//!
//! librdkafka drops a broker that Metadata omits, but keeps that broker cached as a group's coordinator.
//! `send_offsets_to_transaction` then waits forever (librdkafka#5511). If the broker is listed but
//! unreachable, librdkafka looks up the new coordinator.
//!
//! A broker that has left and neither answers nor refuses connections, such as a paused machine, is *silent*.
//! A silent broker is listed twice: with port 0, and then with its real port. librdkafka applies the entries
//! in order, before it handles any other response, and a changed address makes it give up its requests in
//! flight to that broker. The second entry ensures that no client keeps the false address. A transactional
//! producer would copy that address once the broker is its coordinator again, and never correct the copy,
//! because librdkafka ignores the address that FindCoordinator gives for a transactional id.
//!
//! A consumer with a rack id gets only the silent ones of the departed brokers. Such a consumer can keep
//! fetching from a dead follower for as long as Metadata lists that broker, because of a race in librdkafka
//! that the `fetch::redirect` module describes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use loggos_client::connection::Connection;
use loggos_protocol::ids::{BrokerId, ProducerId};
use loggos_protocol::kafka::messages::MetadataRequest;
use parking_lot::Mutex;

use crate::dialer::Dialer;
use crate::metadata::{BrokerView, ClusterView, Metadata};

/// How long Metadata responses still list a broker that has left the cluster. This is librdkafka's default
/// `metadata.max.age.ms`, after which librdkafka forgets an unused cached coordinator.
const LISTED_FOR: Duration = Duration::from_secs(15 * 60);
/// The timeout for connecting to a broker that has left the cluster. If the broker neither responds nor
/// refuses the connection in this time, it counts as *silent*, and clients are made to refresh their
/// metadata.
const PROBE_TIMEOUT: Duration = Duration::from_millis(150);

/// Remembers the live brokers and those that have recently left the cluster, and which of the latter are
/// silent (they neither answer nor refuse connections).
#[derive(Default)]
pub struct DepartedBrokers {
    known: Mutex<BTreeMap<BrokerId, KnownBroker>>,
    /// How many times a broker has left the cluster and then neither answered nor refused a connection.
    silences: AtomicU64,
}

/// One connection's copy of `DepartedBrokers::silences`, the count of brokers that have stopped responding,
/// as of the client's last metadata refresh. While the copy is lower than that count, the client must be made
/// to refresh its metadata.
pub(super) struct KnownSilences(AtomicU64);

impl Default for KnownSilences {
    /// Starts at the highest count, so that the client never seems to have missed a broker's failure, and is
    /// never forced to refresh its metadata. `DepartedBrokers::subscribe` lowers the count.
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

/// A broker that is live, or has left the cluster recently.
struct KnownBroker {
    broker: BrokerView,
    /// When the broker left the cluster; `None` while it is live.
    left: Option<Instant>,
    is_silent: bool,
    /// The transactional producers that have been made to look up a group of this silent broker again.
    redirected: BTreeSet<ProducerId>,
}

impl KnownBroker {
    fn is_expired(&self, now: Instant) -> bool {
        self.left.is_some_and(|left| left + LISTED_FOR <= now)
    }
}

/// Whether a client is librdkafka or one of its bindings.
pub(super) fn is_librdkafka(software: &str) -> bool {
    ["rdkafka", "confluent-kafka", "karafka", "waterdrop"].iter().any(|name| software.contains(name))
}

/// Whether the response to `request` lists departed brokers: only for librdkafka, and only if the request
/// names topics. librdkafka's admin calls name none, and so get only the live brokers.
pub(super) fn are_listed_for(software: &str, request: &MetadataRequest) -> bool {
    is_librdkafka(software) && request.topics.as_ref().is_some_and(|topics| !topics.is_empty())
}

impl DepartedBrokers {
    /// Tracks the brokers in the cluster metadata until the task is ended. When a broker leaves, tries to
    /// connect to it, to find out whether it has stopped responding without closing its connections.
    pub async fn follow(self: Arc<Self>, metadata: Metadata, dialer: Dialer) {
        let mut views = metadata.changes();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            for (id, broker) in self.update(&view, Instant::now()) {
                tokio::spawn(Arc::clone(&self).probe(id, broker, dialer.clone()));
            }
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Records the brokers of `view`, and returns the brokers that have just left.
    fn update(&self, view: &ClusterView, now: Instant) -> Vec<(BrokerId, BrokerView)> {
        let mut known = self.known.lock();
        known.retain(|_, one| !one.is_expired(now));

        let mut left = Vec::new();
        for (id, one) in
            known.iter_mut().filter(|(id, one)| one.left.is_none() && !view.brokers.contains_key(id))
        {
            one.left = Some(now);
            left.push((*id, one.broker.clone()));
        }

        for (id, broker) in &view.brokers {
            if known.get(id).is_none_or(|one| one.left.is_some() || one.broker != *broker) {
                let redirected = BTreeSet::new();
                let live = KnownBroker { broker: broker.clone(), left: None, is_silent: false, redirected };
                known.insert(*id, live);
            }
        }
        left
    }

    async fn probe(self: Arc<Self>, id: BrokerId, broker: BrokerView, dialer: Dialer) {
        let client_id = dialer.client_id();
        let security = dialer.security();
        let later = tokio::time::Instant::now() + 2 * PROBE_TIMEOUT;
        let opening = Connection::open_with_security(&broker.replication, &client_id, &security, later);
        if tokio::time::timeout(PROBE_TIMEOUT, opening).await.is_err()
            && let Some(one) = self.known.lock().get_mut(&id).filter(|one| one.left.is_some())
        {
            tracing::info!(broker = %id, "a broker has left and does not respond; clients are made to refresh their metadata");
            one.is_silent = true;
            self.silences.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// From now on, the connection that owns `known` is forced to refresh its metadata whenever a broker
    /// leaves the cluster and stops responding. The refresh is forced with an error, so this applies only to
    /// librdkafka and the Java client, which by default retry until their records time out.
    pub(super) fn subscribe(&self, software: &str, known: &KnownSilences) {
        if is_librdkafka(software) || software == "apache-kafka-java" {
            known.0.store(self.silences.load(Ordering::Acquire), Ordering::Release);
        }
    }

    /// Whether a broker has gone silent (left the cluster, and neither answers nor refuses connections) since
    /// the last call with this connection's `known`. Updates `known`, so that each such event is reported
    /// once.
    pub(super) fn take_news(&self, known: &KnownSilences) -> bool {
        let silences = self.silences.load(Ordering::Acquire);
        known.0.load(Ordering::Acquire) < silences
            && known.0.fetch_max(silences, Ordering::AcqRel) < silences
            && self.known.lock().values().any(|one| one.is_silent)
    }

    /// Whether a broker that `was_coordinator` of the producer's group is silent. Returns `true` only once
    /// for each producer and silence.
    pub(super) fn take_silent_coordinator(
        &self,
        producer: ProducerId,
        was_coordinator: impl Fn(BrokerId) -> bool,
        now: Instant,
    ) -> bool {
        let mut is_news = false;
        for (id, known) in self.known.lock().iter_mut() {
            if known.is_silent && !known.is_expired(now) && was_coordinator(*id) {
                is_news |= known.redirected.insert(producer);
            }
        }
        is_news
    }

    /// The recently departed brokers, each with whether it is silent (neither answers nor refuses
    /// connections). Omits a broker whose address a live broker has taken over.
    pub(super) fn missing_from(&self, view: &ClusterView, now: Instant) -> Vec<(BrokerId, BrokerView, bool)> {
        let is_replaced = |old: &BrokerView| {
            view.brokers.values().any(|live| (&live.host, live.port) == (&old.host, old.port))
        };
        let known = self.known.lock();
        let missing = known.iter().filter(|(id, one)| {
            !view.brokers.contains_key(id) && !one.is_expired(now) && !is_replaced(&one.broker)
        });
        missing.map(|(id, one)| (*id, one.broker.clone(), one.is_silent)).collect()
    }
}
