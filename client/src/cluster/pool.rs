//! Keeps one connection for each broker and lane. It opens on demand, with a backoff after each failure.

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
        let slot = self.inner.slots.lock().get(&(address.to_owned(), lane)).cloned()?;
        let state = slot.state.lock();
        state.connection.clone().filter(|connection| !connection.is_broken())
    }

    #[boxed]
    pub(super) async fn connect(&self, address: &str, lane: Lane) -> Result<Arc<Connection>, ClientError> {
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
        Box::pin(Connection::open_within(address, &config.client_id, security, expected.as_ref(), timeout))
            .await
    }

    /// The first response must come over TLS, which proves that the cluster is the one of these credentials.
    #[cfg(feature = "security")]
    fn may_do_without_tls(&self, error: &ClientError) -> bool {
        let Some(ConnectionError::Tls(failure)) = error.connection_error() else { return false };
        self.inner.last_responder.lock().is_some() && self.security().allows_plaintext_after(failure)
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
        match error.is_login_failure() && self.inner.last_responder.lock().is_some() {
            true => ClientError::Connect { address: address.to_owned(), reason: error.into() },
            false => error,
        }
    }
}
