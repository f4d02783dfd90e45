//! Keeps the connections for each broker and lane. They open on demand, with a backoff after each failure.

use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::BrokerId;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::lane_slots::{ChosenSlot, LaneSlots, Slot, SlotState};
use super::{Cluster, Lane};
use crate::Security;
use crate::connection::{Connection, Lease, OpenTimeout, Responder};
use crate::deadline::deadline_after;
use crate::error::{ClientError, ConnectionError};
use crate::metadata::{Metadata, Node};

impl Cluster {
    /// The connection to a broker for one purpose, opened on demand.
    ///
    /// # Errors
    /// `Connect`; `Unreachable` if the broker is not in the metadata, or leaves meanwhile.
    #[boxed]
    pub async fn connection(&self, broker: BrokerId, lane: Lane) -> Result<Arc<Connection>, ClientError> {
        let left = || ClientError::Unreachable { last: ConnectionError::UnknownBroker(broker) };
        let address = self.known().brokers.get(&broker).map(Node::address).ok_or_else(left)?;
        if let Some(open) = self.open_connection(&address, lane) {
            return Ok(open);
        }

        let is_live = |metadata: &Metadata| metadata.brokers.contains_key(&broker);
        let connected =
            self.unless_replaced(self.connect(&address, lane), Duration::ZERO, Vec::new, is_live).await;
        connected.unwrap_or_else(|| Err(left()))
    }

    pub(super) fn open_connection(&self, address: &str, lane: Lane) -> Option<Arc<Connection>> {
        let ChosenSlot { slot, lease } = self.choose_slot(address, lane, None)?;
        Some(self.own_handle(slot.open_connection()?, lease))
    }

    #[boxed]
    pub(super) async fn connect(&self, address: &str, lane: Lane) -> Result<Arc<Connection>, ClientError> {
        let ChosenSlot { slot, lease } = match self.choose_slot(address, lane, None) {
            Some(chosen) => chosen,
            None => self.await_slot(address, lane).await?,
        };
        Ok(self.own_handle(self.connect_slot(address, &slot).await?, lease))
    }

    /// Every connection leaves the pool through here, so no request carries another cluster's client id.
    fn own_handle(&self, connection: Arc<Connection>, lease: Option<Lease>) -> Arc<Connection> {
        connection.handle(&self.inner.config.client_id, lease)
    }

    fn with_slots<T>(&self, address: &str, lane: Lane, work: impl FnOnce(&mut LaneSlots) -> T) -> T {
        work(self.inner.pool.slots.lock().entry((address.to_owned(), lane)).or_default())
    }

    /// `None` if other callers of a server hold all slots, and there is no `permit`.
    fn choose_slot(
        &self,
        address: &str,
        lane: Lane,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Option<ChosenSlot> {
        self.with_slots(address, lane, |slots| match self.request {
            Some(request) => slots.lease(request, permit),
            None => Some(slots.first()),
        })
    }

    async fn await_slot(&self, address: &str, lane: Lane) -> Result<ChosenSlot, ClientError> {
        let permits = self.with_slots(address, lane, |slots| slots.permits());
        let after = self.inner.config.request_timeout;
        let Ok(permit) = timeout_at(deadline_after(after), permits.acquire_owned()).await else {
            let late = ClientError::Timeout { what: "an idle connection".to_owned(), after };
            return Err(ClientError::Connect { address: address.to_owned(), reason: late.into() });
        };

        let permit = permit.expect("the semaphore is never closed");
        Ok(self.choose_slot(address, lane, Some(permit)).expect("there is a slot for each permit"))
    }

    #[boxed]
    async fn connect_slot(&self, address: &str, slot: &Slot) -> Result<Arc<Connection>, ClientError> {
        if let Some(open) = slot.open_connection() {
            return Ok(open);
        }

        let _permit = slot.connecting.acquire().await.expect("the semaphore is never closed");
        // The previous holder of the permit may have connected.
        if let Some(open) = slot.open_connection() {
            return Ok(open);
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
                Ok(connection)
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
