//! The client's view of a cluster: partition leaders, and the connections to them.
//!
//! The metadata is a snapshot that each refresh replaces. Concurrent refreshes are coalesced, and consecutive
//! ones are at least the retry backoff apart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use loggos_boxed::boxed;
use loggos_limits::Backoff;
use loggos_protocol::address;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{self, MetadataRequest};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, PrivateTag};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Security;
use crate::config::ClusterConfig;
use crate::connection::{Connection, Responder};
use crate::deadline::{bounded, deadline_after};
use crate::error::ClientError;
use crate::metadata::LeaderHint;
use crate::random::random;
use crate::warnings::Warnings;
use crate::wire::{check, wire_name};

pub use crate::metadata::{Metadata, Node, PartitionMetadata, TopicMetadata};

/// How long an unknown topic is retried, because a new one may not have reached all brokers yet.
const UNKNOWN_TOPIC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a broker before the request also goes to another. It doubles with each broker.
const HEDGE_DELAY: Duration = Duration::from_millis(250);
/// How long the other brokers have, after one that is cut off has responded. It may be the last survivor.
const SECOND_OPINION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a connection before another broker is tried in parallel.
const CONNECT_HEDGE_DELAY: Duration = Duration::from_millis(250);
/// The most expired topics that one request refreshes.
const REFRESH_BATCH: usize = 10_000;
/// Beyond this many refresh times, only those of topics that exist are kept.
const REFRESH_TIMES_SOFT_MAX: usize = 10_000;

/// The purpose of a connection. Each broker has one of each, because it responds in request order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Metadata, offsets and administration.
    Control,
    /// Produce requests.
    Produce,
    /// Fetch requests, which may wait for records.
    Fetch,
}

/// A cluster; clones share metadata and connections.
#[derive(Clone, Debug)]
pub struct Cluster {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    config: ClusterConfig,
    security: Security,
    metadata: Mutex<Arc<Metadata>>,
    changes: watch::Sender<()>,
    refreshed: Mutex<BTreeMap<TopicName, Instant>>,
    /// One refresh at a time.
    refreshing: Semaphore,
    /// The broker that last won a `call_any`. It is tried first next time.
    last_responder: Mutex<Option<String>>,
    slots: Mutex<BTreeMap<(String, Lane), Arc<Slot>>>,
    redirect: OnceLock<Redirect>,
    /// `None` once warnings are muted.
    warnings: Mutex<Option<Warnings>>,
}

/// See [`Cluster::redirect`].
struct Redirect(Box<dyn Fn(BrokerId) -> Option<String> + Send + Sync>);

impl Redirect {
    fn apply(&self, node: &mut Node) -> Option<()> {
        let address = (self.0)(node.id)?;
        let (host, port) = address::split(&address)?;
        node.port = port.into();
        node.host = address::without_brackets(host).to_owned();
        Some(())
    }
}

impl std::fmt::Debug for Redirect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Redirect")
    }
}

/// One connection, and the state of the attempts to open it.
#[derive(Debug)]
struct Slot {
    /// One attempt at a time.
    connecting: Semaphore,
    state: Mutex<SlotState>,
}

#[derive(Debug, Default)]
struct SlotState {
    connection: Option<Arc<Connection>>,
    failures: u32,
    not_before: Option<Instant>,
}

impl Cluster {
    /// A cluster that connects on first use.
    pub fn new(config: ClusterConfig) -> Self {
        Self::with_security(config, Security::plaintext())
    }

    /// As [`new`](Self::new), with TLS and a login as `security` says.
    pub fn with_security(config: ClusterConfig, security: Security) -> Self {
        let inner = Inner {
            config,
            security,
            metadata: Mutex::default(),
            changes: watch::Sender::new(()),
            refreshed: Mutex::default(),
            refreshing: Semaphore::new(1),
            last_responder: Mutex::default(),
            slots: Mutex::default(),
            redirect: OnceLock::new(),
            warnings: Mutex::new(Some(Warnings::default())),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The cluster's connection settings.
    pub fn config(&self) -> &ClusterConfig {
        &self.inner.config
    }

    /// The TLS and login settings of the cluster's connections.
    pub fn security(&self) -> &Security {
        &self.inner.security
    }

    /// Dials each broker at the `host:port` that `address` returns, if any, instead of its advertised one.
    /// Call it once, before the first request.
    pub fn redirect(&self, address: impl Fn(BrokerId) -> Option<String> + Send + Sync + 'static) {
        self.inner.redirect.get_or_init(|| Redirect(Box::new(address)));
    }

    /// The cached metadata.
    pub fn known(&self) -> Arc<Metadata> {
        Arc::clone(&self.inner.metadata.lock())
    }

    /// Signals each change of the cached metadata.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.inner.changes.subscribe()
    }

    /// Applies leader hints (KIP-951), and returns the partitions whose leader has changed.
    pub(crate) fn apply_hints<'a>(
        &self,
        hints: impl Iterator<Item = LeaderHint<'a>>,
    ) -> BTreeSet<(&'a str, i32)> {
        let hints: Vec<_> = hints.filter(|hint| hint.leader >= 0 && self.known().accepts(hint)).collect();
        if hints.is_empty() {
            return BTreeSet::new();
        }

        // The signal may precede the change, because those that it wakes read the metadata under this lock.
        let mut known = self.inner.metadata.lock();
        self.inner.changes.send_replace(());
        let metadata = Arc::make_mut(&mut known);

        let mut moved = BTreeSet::new();
        for hint in hints {
            if metadata.apply_hint(&hint) {
                moved.insert((hint.topic, hint.partition));
            }
        }
        moved
    }

    /// A topic's metadata, from the cache unless that is too old.
    ///
    /// # Errors
    /// The broker's error code, after retries if it is retriable; `Unreachable`.
    #[boxed]
    pub async fn topic(&self, topic: &TopicName) -> Result<TopicMetadata, ClientError> {
        self.topic_until(topic, deadline_after(self.inner.config.request_timeout)).await
    }

    /// As [`topic`](Self::topic), with a deadline.
    #[boxed]
    pub async fn topic_until(
        &self,
        topic: &TopicName,
        deadline: Instant,
    ) -> Result<TopicMetadata, ClientError> {
        self.with_topic(topic, deadline).await?.require_topic(topic).cloned()
    }

    /// Metadata that has `topic`, from the cache unless that is too old.
    pub(crate) async fn with_topic(
        &self,
        topic: &TopicName,
        deadline: Instant,
    ) -> Result<Arc<Metadata>, ClientError> {
        let known = self.known();
        if known.require_topic(topic).is_ok() && !self.is_old(topic) {
            return Ok(known);
        }
        self.refresh_topic(topic, deadline).await
    }

    /// Refreshes until the metadata has `topic`. No error has an unknown outcome.
    #[boxed]
    pub(crate) async fn refresh_topic(
        &self,
        topic: &TopicName,
        deadline: Instant,
    ) -> Result<Arc<Metadata>, ClientError> {
        let unknown_deadline = deadline_after(UNKNOWN_TOPIC_TIMEOUT);
        let mut retry =
            self.retry("fetching metadata").read_only().when(ClientError::retriable).until(deadline);
        loop {
            let error = match retry.attempt(self.refresh(std::slice::from_ref(topic))).await {
                Ok(known) => match known.require_topic(topic) {
                    Ok(_) => return Ok(known),
                    Err(error) => error,
                },
                Err(error) if error.outcome_unknown() => ClientError::Unreachable { last: error.to_string() },
                Err(error) => error,
            };

            match error.code() {
                Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) if Instant::now() >= unknown_deadline => {
                    return Err(error);
                }
                Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::LEADER_NOT_AVAILABLE) => {
                    retry.poll_again(error, self.inner.config.retry_backoff).await?;
                }
                _ => retry.failed(error).await?,
            }
        }
    }

    /// The partitions of a topic; errors as [`topic`](Self::topic).
    #[boxed]
    pub async fn partitions(&self, topic: &TopicName) -> Result<Vec<PartitionId>, ClientError> {
        Ok(self.topic(topic).await?.partitions.into_keys().collect())
    }

    /// A partition's leader according to the cached metadata.
    ///
    /// # Errors
    /// As [`topic`](Self::topic); `UnknownPartition`, `NoLeader`.
    #[boxed]
    pub async fn leader(&self, partition: &TopicPartition) -> Result<BrokerId, ClientError> {
        let deadline = deadline_after(self.inner.config.request_timeout);
        self.with_topic(&partition.topic, deadline).await?.require_leader(partition)
    }

    fn is_old(&self, topic: &TopicName) -> bool {
        let refreshed = self.inner.refreshed.lock().get(topic).copied();
        refreshed.is_none_or(|at| at.elapsed() >= self.inner.config.metadata_max_age)
    }

    /// Refreshes topics whose metadata is too old, because they may have new partitions. Never creates a
    /// topic.
    pub(crate) async fn refresh_expired(&self) -> Result<(), ClientError> {
        let max_age = self.inner.config.metadata_max_age;
        let old: Vec<TopicName> = {
            let refreshed = self.inner.refreshed.lock();
            let old = refreshed.iter().filter(|(_, at)| at.elapsed() >= max_age);
            old.map(|(topic, _)| topic.clone()).collect()
        };
        if old.is_empty() {
            return Ok(());
        }

        let _permit = self.inner.refreshing.acquire().await.expect("the semaphore is never closed");
        for topics in old.chunks(REFRESH_BATCH) {
            self.fetch_metadata(Some(topics), false).await?;
            self.note_refreshed(topics);
        }
        Ok(())
    }

    fn note_refreshed(&self, topics: &[TopicName]) {
        let now = Instant::now();
        let known = self.known();
        let mut refreshed = self.inner.refreshed.lock();
        // `refresh_expired` sees only topics with a time, so a usable topic must keep its own. Any other is
        // refreshed by its next lookup.
        if refreshed.len() + topics.len() > REFRESH_TIMES_SOFT_MAX {
            refreshed.retain(|name, _| {
                known
                    .topics
                    .get(name)
                    .is_some_and(|topic| topic.error.is_none() || !topic.partitions.is_empty())
            });
        }
        refreshed.extend(topics.iter().map(|topic| (topic.clone(), now)));
    }

    /// Refreshes the metadata of `topics`, unless a concurrent call has just done so. The result includes
    /// each topic's error code.
    ///
    /// # Errors
    /// `Unreachable`, or the error of the last broker that was tried.
    #[boxed]
    pub async fn refresh(&self, topics: &[TopicName]) -> Result<Arc<Metadata>, ClientError> {
        let called = Instant::now();
        let _permit = self.inner.refreshing.acquire().await.expect("the semaphore is never closed");

        let not_before = {
            let refreshed = self.inner.refreshed.lock();
            let times: Vec<Option<Instant>> =
                topics.iter().map(|topic| refreshed.get(topic).copied()).collect();
            if !times.is_empty() && times.iter().all(|time| time.is_some_and(|time| time >= called)) {
                return Ok(self.known());
            }
            times.into_iter().flatten().min().map(|time| time + bounded(self.inner.config.retry_backoff))
        };
        if let Some(at) = not_before {
            sleep_until(at).await;
        }

        let metadata = self.fetch_metadata(Some(topics), self.inner.config.auto_create_topics).await?;
        self.note_refreshed(topics);
        Ok(metadata)
    }

    /// Refreshes `topics` without a backoff and without creating them, so the result is newer than this call.
    /// Errors as [`refresh`](Self::refresh).
    #[boxed]
    pub async fn refresh_now(&self, topics: &[TopicName]) -> Result<Arc<Metadata>, ClientError> {
        self.fetch_metadata(Some(topics), false).await
    }

    /// Refreshes all topics; errors as [`refresh`](Self::refresh).
    #[boxed]
    pub async fn refresh_all(&self) -> Result<Arc<Metadata>, ClientError> {
        self.fetch_metadata(None, false).await
    }

    #[boxed]
    async fn fetch_metadata(
        &self,
        topics: Option<&[TopicName]>,
        may_create: bool,
    ) -> Result<Arc<Metadata>, ClientError> {
        let named = |topic: &TopicName| MetadataRequestTopic::default().with_name(Some(wire_name(topic)));
        let request = MetadataRequest::default()
            .with_topics(topics.map(|topics| topics.iter().map(named).collect()))
            .with_allow_auto_topic_creation(may_create);

        let mut response = self.call_any(&request, None).await?;
        // Producers and consumers name their topics. A tool that surveys the cluster doesn't wait for others.
        if is_cut_off(&response)
            && topics.is_some_and(|topics| !topics.is_empty())
            && let Ok(Some(current)) = timeout(SECOND_OPINION_TIMEOUT, self.second_opinion(&request)).await
        {
            response = current;
        }

        check(response.error_code, "fetching metadata")?;
        if is_withheld(&response) {
            return Err(ClientError::login_required(&self.inner.config.bootstrap.join(",")));
        }

        let mut current = self.inner.metadata.lock();
        let mut updated = current.reported(&response, topics);
        if let Some(redirect) = self.inner.redirect.get() {
            for node in updated.brokers.values_mut() {
                redirect.apply(node);
            }
        }

        if topics.is_some() {
            // Most refreshes change nothing, and a copy costs as much as there are partitions.
            if current.contains(&updated) {
                return Ok(Arc::clone(&current));
            }
            for (name, topic) in &current.topics {
                updated.topics.entry(name.clone()).or_insert_with(|| topic.clone());
            }
        }

        *current = Arc::new(updated);
        self.inner.changes.send_replace(());
        Ok(Arc::clone(&current))
    }

    /// The first response of another broker that is not cut off. That broker gets the next requests too.
    async fn second_opinion(&self, request: &MetadataRequest) -> Option<messages::MetadataResponse> {
        let deadline = deadline_after(SECOND_OPINION_TIMEOUT);
        let addresses = self.addresses();
        let mut responses = FuturesUnordered::new();
        for address in addresses.iter().skip(1) {
            responses.push(self.call_at_address(address, request, None, deadline));
        }

        while let Some((address, response)) = responses.next().await {
            if let Ok(response) = response
                && !is_cut_off(&response)
            {
                *self.inner.last_responder.lock() = Some(address.to_owned());
                return Some(response);
            }
        }
        None
    }

    /// Sends a request that any broker can serve at once, in `version` or the highest. While no response
    /// comes, it also goes to other brokers, and the first response wins. No attempt is cancelled, as its
    /// broker may only be distant.
    pub(crate) async fn call_any<T: KafkaRequest>(
        &self,
        request: &T,
        version: Option<i16>,
    ) -> Result<T::Response, ClientError> {
        let deadline = deadline_after(self.inner.config.request_timeout);
        let first = self.any().await?.address().to_owned();
        let others: Vec<String> = self.addresses().into_iter().filter(|address| *address != first).collect();
        let mut others = others.iter();

        let mut delay = HEDGE_DELAY;
        let mut responses = FuturesUnordered::new();
        responses.push(self.call_at_address(&first, request, version, deadline));
        loop {
            tokio::select! {
                biased;
                Some((address, response)) = responses.next() => match response {
                    Ok(response) => {
                        *self.inner.last_responder.lock() = Some(address.to_owned());
                        return Ok(response);
                    }
                    Err(error) if error.retriable() => match others.next() {
                        Some(address) => responses.push(self.call_at_address(address, request, version, deadline)),
                        None if responses.is_empty() => return Err(error),
                        None => {}
                    },
                    Err(error) => return Err(error),
                },
                () = sleep(delay), if !others.as_slice().is_empty() => {
                    delay = delay.saturating_mul(2);
                    if let Some(address) = others.next() {
                        responses.push(self.call_at_address(address, request, version, deadline));
                    }
                }
            }
        }
    }

    async fn call_at_address<'a, T: KafkaRequest>(
        &self,
        address: &'a str,
        request: &T,
        version: Option<i16>,
        deadline: Instant,
    ) -> (&'a str, Result<T::Response, ClientError>) {
        let response = async {
            let connection = self.connect(address, Lane::Control).await?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            match version {
                Some(version) => connection.call_at(request, version, remaining).await,
                None => connection.call(request, remaining).await,
            }
        };
        (address, response.await)
    }

    /// The known addresses, starting with the broker that responded last.
    fn addresses(&self) -> Vec<String> {
        let mut addresses: Vec<String> = self.known().brokers.values().map(Node::address).collect();
        for address in &self.inner.config.bootstrap {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }

        let last_responder = self.inner.last_responder.lock().clone();
        if let Some(last_responder) = last_responder
            && let Some(at) = addresses.iter().position(|address| *address == last_responder)
        {
            addresses[..=at].rotate_right(1);
        }
        addresses
    }

    /// A connection to any broker: an open one, or else the first that succeeds.
    ///
    /// # Errors
    /// `Unreachable` with the last failure; `Refused` if the first login fails.
    #[boxed]
    pub async fn any(&self) -> Result<Arc<Connection>, ClientError> {
        let addresses = self.addresses();
        if let Some(open) = addresses.iter().find_map(|address| self.open_connection(address, Lane::Control))
        {
            return Ok(open);
        }

        let mut last = ClientError::Unreachable { last: "no address is given".to_owned() };
        let mut attempts = FuturesUnordered::new();
        let mut next = addresses.iter();
        loop {
            let has_more = match next.next() {
                Some(address) => {
                    attempts.push(self.connect(address, Lane::Control));
                    true
                }
                None => false,
            };

            tokio::select! {
                biased;
                Some(outcome) = attempts.next() => match outcome {
                    Ok(connection) => return Ok(connection),
                    // A rejected login says more than a broker that is down, so it stays the error.
                    Err(_) if last.is_login_failure() => {}
                    Err(error) if error.is_login_failure() => last = error,
                    Err(error) => last = ClientError::Unreachable { last: error.to_string() },
                },
                // The broker may be stalled, so the next one is tried in parallel.
                () = sleep(CONNECT_HEDGE_DELAY), if has_more => {}
                else => return Err(last),
            }
        }
    }

    /// The connection to a broker for one purpose, opened on demand.
    ///
    /// # Errors
    /// `Connect`; `Unreachable` if the broker is not in the metadata, or leaves meanwhile.
    #[boxed]
    pub async fn connection(&self, broker: BrokerId, lane: Lane) -> Result<Arc<Connection>, ClientError> {
        let left = || ClientError::Unreachable { last: format!("broker {broker} is not in the cluster") };
        let address = self.known().brokers.get(&broker).map(Node::address).ok_or_else(left)?;
        if let Some(open) = self.open_connection(&address, lane) {
            return Ok(open);
        }

        let is_live = |metadata: &Metadata| metadata.brokers.contains_key(&broker);
        let connected =
            self.unless_replaced(self.connect(&address, lane), Duration::ZERO, Vec::new, is_live).await;
        connected.unwrap_or_else(|| Err(left()))
    }

    fn open_connection(&self, address: &str, lane: Lane) -> Option<Arc<Connection>> {
        let slot = self.inner.slots.lock().get(&(address.to_owned(), lane)).cloned()?;
        let state = slot.state.lock();
        state.connection.clone().filter(|connection| !connection.is_broken())
    }

    #[boxed]
    async fn connect(&self, address: &str, lane: Lane) -> Result<Arc<Connection>, ClientError> {
        if let Some(open) = self.open_connection(address, lane) {
            return Ok(open);
        }

        let slot = {
            let mut slots = self.inner.slots.lock();
            let slot = slots
                .entry((address.to_owned(), lane))
                .or_insert_with(|| Arc::new(Slot { connecting: Semaphore::new(1), state: Mutex::default() }));
            Arc::clone(slot)
        };
        let _permit = slot.connecting.acquire().await.expect("the semaphore is never closed");
        // The previous holder of the permit may have connected.
        if let Some(open) = self.open_connection(address, lane) {
            return Ok(open);
        }

        let not_before = slot.state.lock().not_before;
        if let Some(at) = not_before {
            sleep_until(at).await;
        }

        let config = &self.inner.config;
        let deadline = deadline_after(config.connect_timeout);
        let (client_id, expected) = (&config.client_id, self.expected_at(address));
        let opened =
            Connection::open_expecting(address, client_id, self.security(), expected.as_ref(), deadline)
                .await;
        let opened = opened.map_err(|error| self.retry_later_logins(address, error));

        let mut state = slot.state.lock();
        match opened {
            Ok(connection) => {
                let connection = Arc::new(connection);
                *state = SlotState { connection: Some(Arc::clone(&connection)), ..SlotState::default() };
                Ok(connection)
            }
            Err(error) => {
                state.failures += 1;
                state.not_before = Some(Instant::now() + self.backoff(state.failures));
                Err(error)
            }
        }
    }

    /// Who must respond at a remembered address; `None` if only a current one will do.
    fn expected_at(&self, address: &str) -> Option<Responder> {
        #[cfg(feature = "security")]
        {
            let settings = self.security().settings();
            let (has_tls, sends_secret) = (settings.tls.is_some(), settings.sasl.is_some());
            let peer_check = loggos_dial::PeerCheck::Ids { has_tls, sends_secret };
            if !peer_check.allows_remembered() {
                return None;
            }
        }

        let known = self.known();
        let broker = known.brokers.values().find(|node| node.address() == address);
        Some(Responder::new(known.cluster_id.clone()?, broker.map(|node| node.id)))
    }

    /// Once the cluster has responded, a failed login is retriable, so that queued records outlast a change
    /// of password.
    fn retry_later_logins(&self, address: &str, error: ClientError) -> ClientError {
        match error.is_login_failure() && self.inner.last_responder.lock().is_some() {
            true => ClientError::Connect { address: address.to_owned(), reason: error.to_string() },
            false => error,
        }
    }

    /// The backoff after `failures` in a row: exponential, with 20% jitter.
    pub fn backoff(&self, failures: u32) -> Duration {
        let config = &self.inner.config;
        let backoff = Backoff { first: config.retry_backoff, max: config.retry_backoff_max };
        bounded(backoff.delay(failures)) * (800 + random() % 400) / 1000
    }

    /// Logs failures at debug level only, for a program that reports them itself.
    pub fn mute_warnings(&self) {
        *self.inner.warnings.lock() = None;
    }

    /// Logs a failure that no caller sees: once as a warning if its cause persists, and else at debug level.
    pub(crate) fn warn(&self, operation: &'static str, error: &ClientError) {
        self.warn_for_topic(operation, None, error);
    }

    pub(crate) fn warn_for_topic(
        &self,
        operation: &'static str,
        topic: Option<&TopicName>,
        error: &ClientError,
    ) {
        let now = Instant::now().into_std();
        let is_new = match self.inner.warnings.lock().as_mut() {
            Some(warnings) => warnings.admit(operation, topic, error, now),
            None => false,
        };

        match is_new {
            true => tracing::warn!(%error, "{operation} failed"),
            false => tracing::debug!(%error, "{operation} failed"),
        }
    }
}

/// Whether a Loggos broker has said that it is cut off from its cluster, so that its leaders may be stale.
fn is_cut_off(response: &messages::MetadataResponse) -> bool {
    response.unknown_tagged_fields.contains_key(&(PrivateTag::CutOff as i32))
}

/// Whether this is Loggos' response to a client that has not logged in. It must not pass for an empty
/// cluster.
fn is_withheld(response: &messages::MetadataResponse) -> bool {
    let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED.raw();
    response.cluster_id.is_none()
        && response.controller_id.0 < 0
        && response.topics.iter().all(|topic| topic.error_code == denied)
}

#[cfg(test)]
mod tests {
    use loggos_protocol::kafka::messages::metadata_response::MetadataResponseTopic;

    use super::*;

    #[test]
    fn existing_topics_keep_their_refresh_times_however_many_they_are() {
        let names = Vec::from_iter(
            (0..=REFRESH_TIMES_SOFT_MAX).map(|number| TopicName::from(number.to_string().as_str())),
        );
        let topics =
            names.iter().map(|name| MetadataResponseTopic::default().with_name(Some(wire_name(name))));
        let response = messages::MetadataResponse::default().with_topics(topics.collect());
        let cluster = Cluster::new(ClusterConfig::new("127.0.0.1:0"));
        *cluster.inner.metadata.lock() = Arc::new(Metadata::default().reported(&response, Some(&names)));

        cluster.note_refreshed(&names);
        cluster.note_refreshed(&[TopicName::from("absent")]);
        cluster.note_refreshed(&names[..1]);

        assert!(names.iter().all(|name| !cluster.is_old(name)));
        assert!(cluster.is_old(&TopicName::from("absent")));
    }
}
