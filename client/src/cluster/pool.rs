//! Keeps the connections for each broker and lane. They open on demand, with a backoff after each failure.

use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::BrokerId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use super::{Cluster, Lane};
use crate::Security;
use crate::connection::{Connection, OpenTimeout, Responder};
use crate::error::{ClientError, ConnectionError};
use crate::metadata::{Metadata, Node};

/// The connections to one broker for one purpose.
pub(super) type LaneSlots = Vec<Arc<Slot>>;

/// One connection, and the state of the attempts to open it.
#[derive(Debug)]
pub(super) struct Slot {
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

impl Slot {
    fn open_connection(&self) -> Option<Arc<Connection>> {
        self.state.lock().connection.clone().filter(|connection| !connection.is_broken())
    }

    /// How many requests a new one would wait for.
    fn load(&self) -> usize {
        let is_connecting = self.connecting.available_permits() == 0;
        let in_flight = self.open_connection().map_or(0, |connection| connection.requests_in_flight());
        in_flight + usize::from(is_connecting)
    }
}

impl Cluster {
    /// The connection to a broker for one purpose, opened on demand.
    ///
    /// # Errors
    /// `Connect`; `Unreachable` if the broker is not in the metadata, or leaves meanwhile.
    #[boxed]
    pub async fn connection(&self, broker: BrokerId, lane: Lane) -> Result<Arc<Connection>, ClientError> {
        let left = || ClientError::Unreachable { last: ConnectionError::UnknownBroker(broker) };
        let address = self.known().brokers.get(&broker).map(Node::address).ok_or_else(left)?;
        let slot = self.slot(&address, lane);
        if let Some(open) = slot.open_connection() {
            return Ok(self.with_own_client_id(open));
        }

        let is_live = |metadata: &Metadata| metadata.brokers.contains_key(&broker);
        let connected =
            self.unless_replaced(self.connect_slot(&address, &slot), Duration::ZERO, Vec::new, is_live).await;
        connected.unwrap_or_else(|| Err(left()))
    }

    pub(super) fn open_connection(&self, address: &str, lane: Lane) -> Option<Arc<Connection>> {
        self.slot(address, lane).open_connection().map(|open| self.with_own_client_id(open))
    }

    pub(super) async fn connect(&self, address: &str, lane: Lane) -> Result<Arc<Connection>, ClientError> {
        self.connect_slot(address, &self.slot(address, lane)).await
    }

    /// Every connection leaves the pool through here, so no request carries another cluster's client id.
    fn with_own_client_id(&self, connection: Arc<Connection>) -> Arc<Connection> {
        connection.with_client_id(&self.inner.config.client_id)
    }

    /// The slot with the least load, or a new one if all are busy and the lane may have more.
    fn slot(&self, address: &str, lane: Lane) -> Arc<Slot> {
        let limit = if lane == Lane::Fetch { self.inner.fetch_connections_max } else { 1 };
        let mut lanes = self.inner.pool.slots.lock();
        let slots = lanes.entry((address.to_owned(), lane)).or_default();

        let loads = slots.iter().take(limit).map(|slot| (slot.load(), slot));
        if let Some((load, slot)) = loads.min_by_key(|(load, _)| *load)
            && (load == 0 || slots.len() >= limit)
        {
            return Arc::clone(slot);
        }

        let slot = Arc::new(Slot { connecting: Semaphore::new(1), state: Mutex::default() });
        slots.push(Arc::clone(&slot));
        slot
    }

    #[boxed]
    async fn connect_slot(&self, address: &str, slot: &Slot) -> Result<Arc<Connection>, ClientError> {
        if let Some(open) = slot.open_connection() {
            return Ok(self.with_own_client_id(open));
        }

        let _permit = slot.connecting.acquire().await.expect("the semaphore is never closed");
        // The previous holder of the permit may have connected.
        if let Some(open) = slot.open_connection() {
            return Ok(self.with_own_client_id(open));
        }

        let not_before = slot.state.lock().not_before;
        if let Some(at) = not_before {
            sleep_until(at).await;
        }

        let mut opened = self.open(address, self.security()).await;
        if opened.as_ref().is_err_and(|error| self.may_do_without_tls(error)) {
            opened = self.open(address, &Security::plaintext()).await;
        }
        let opened = opened.map_err(|error| self.retry_later_logins(address, error));

        let mut state = slot.state.lock();
        match opened {
            Ok(connection) => {
                let connection = Arc::new(connection);
                *state = SlotState { connection: Some(Arc::clone(&connection)), ..SlotState::default() };
                Ok(self.with_own_client_id(connection))
            }
            Err(error) => {
                state.failures += 1;
                state.not_before = Some(Instant::now() + self.backoff(state.failures));
                Err(error)
            }
        }
    }

    #[boxed]
    async fn open(&self, address: &str, security: &Security) -> Result<Connection, ClientError> {
        let config = &self.inner.config;
        let timeout = OpenTimeout::AfterLookup {
            lookup: config.request_timeout.max(config.connect_timeout),
            connect: config.connect_timeout,
        };
        let expected = self.expected_at(address);
        // Clippy sees `#[boxed]` functions unboxed. Without this box, the callers' futures nest too deeply.
        Box::pin(Connection::open_within(
            address,
            &self.inner.pool.client_id,
            security,
            expected.as_ref(),
            timeout,
        ))
        .await
    }

    /// The first response must come over TLS, which proves that the cluster is the one of these credentials.
    #[cfg(feature = "security")]
    fn may_do_without_tls(&self, error: &ClientError) -> bool {
        let Some(ConnectionError::Tls(failure)) = error.connection_error() else { return false };
        self.inner.pool.last_responder.lock().is_some() && self.security().allows_plaintext_after(failure)
    }

    #[cfg(not(feature = "security"))]
    const fn may_do_without_tls(&self, _: &ClientError) -> bool {
        false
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
        match error.is_login_failure() && self.inner.pool.last_responder.lock().is_some() {
            true => ClientError::Connect { address: address.to_owned(), reason: error.into() },
            false => error,
        }
    }
}
