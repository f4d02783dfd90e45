//! This broker's presence in the ensemble: its registration, anew with each session, and the lease that each answer of
//! the ensemble gives it. Called by `broker`.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::BrokerEpoch;
use loggos_protocol::registry::endpoints::Endpoints;
use loggos_protocol::registry::record::BrokerRecord;
use loggos_registry::clock;
use loggos_registry::keep_alive::KeepAlive;
use loggos_registry::{Registry, RegistryError};
use loggos_trust::Trust;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::duplicate_id;
use super::identity::Identity;
use super::previous_session::LastLife;
use super::replaced_directory::{self, Distrusted};
use crate::error::BrokerError;
use crate::metadata::Metadata;
use crate::partition::Table;

/// Pause before something that the registry refused is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The shortest pause between two probes of the session.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(20);
/// A registration under our number that lasts for so long after our session has ended is hardly our own.
const SUSPICION: Duration = Duration::from_secs(10);

/// The data that this broker registers.
#[derive(Clone)]
pub struct Registration {
    /// Its id, and the lives that its data directory holds; the last is the current one.
    pub identity: Identity,
    /// Its listeners.
    pub endpoints: Endpoints,
    /// Its credentials, with which it asks a broker that has its id.
    pub trust: Trust,
    /// Where other brokers connect, if that is another place.
    pub replication: Option<(String, u16)>,
    /// Its rack.
    pub rack: Option<String>,
    /// The record of this life for the next start, if the directory can prove it.
    pub life: Option<Arc<Mutex<LastLife>>>,
    /// The server of the ensemble in whose process it lives, if there is one.
    pub beside: Option<u16>,
}

impl Registration {
    /// Ends the registration of this directory's last life, of which the lock says that it is over: the session would
    /// expire by itself, but only then.
    ///
    /// # Errors
    /// The registry's.
    pub async fn end_last(&self, registry: &Registry) -> Result<(), RegistryError> {
        let last = self.life.as_ref().and_then(|life| life.lock().session());
        match last {
            Some(session) => registry.end_life(self.identity.broker_id, session).await,
            None => Ok(()),
        }
    }

    /// Registers; gives the life that begins, and the session in which it lasts. It first leaves the ISRs of its `corrupt`
    /// logs. Until it succeeds nothing is changed that anybody lives on.
    ///
    /// # Errors
    /// `Taken` when another broker lives under this number; the registry's.
    pub async fn register(
        &self,
        registry: &Registry,
        corrupt: &Distrusted,
    ) -> Result<(BrokerEpoch, i64), BrokerError> {
        loop {
            let number = registry.number(self.identity.broker_id).await?;
            if number.holder.as_ref().is_some_and(|holder| holder.session != registry.session().id()) {
                duplicate_id::wait_out(registry, &self.trust, self.identity.broker_id, &number).await?;
            }
            if let Some(begun) = self.try_to_register(registry, corrupt).await? {
                return Ok(begun);
            }
        }
    }

    /// The same; `None` while somebody has the number.
    async fn try_to_register(
        &self,
        registry: &Registry,
        corrupt: &Distrusted,
    ) -> Result<Option<(BrokerEpoch, i64)>, RegistryError> {
        let (id, lives) = (self.identity.broker_id, &self.identity.lives);
        let session = registry.session().id();
        if let Some(life) = &self.life {
            life.lock().remember(session);
        }
        if let Some(server) = self.beside {
            registry.session().set_beside(server).await?;
        }
        let number = registry.number(id).await?;
        let begun = match &number.holder {
            // The answer to our own registration was lost.
            Some(holder) => (holder.session == session).then_some(holder.epoch),
            None => {
                let count = if !lives.hold(&number.life) {
                    replaced_directory::disown(registry, id, &number).await?
                } else if corrupt.is_empty() {
                    Some(number.lives)
                } else {
                    replaced_directory::distrust(registry, id, &number, corrupt).await?
                };
                let Some(count) = count else { return Ok(None) };
                registry.begin_life(id, &self.record(), (lives.last(), count)).await?
            }
        };
        Ok(begun.filter(|_| registry.session().id() == session).map(|epoch| (epoch, session)))
    }

    fn record(&self) -> BrokerRecord {
        let record = BrokerRecord::listening(&self.endpoints, self.rack.clone(), clock::now().raw())
            .with_features(crate::features::SUPPORTED)
            .with_lives(self.identity.lives.names());
        match &self.replication {
            Some((host, port)) => record.with_replication(host, *port),
            None => record,
        }
    }
}

/// Keeps a broker present.
pub struct Presence {
    registration: Registration,
    registry: Registry,
    metadata: Metadata,
    table: Arc<Table>,
}

impl Presence {
    /// Of this broker.
    pub const fn new(
        registration: Registration,
        registry: Registry,
        metadata: Metadata,
        table: Arc<Table>,
    ) -> Self {
        Self { registration, registry, metadata, table }
    }

    /// Renews the lease while `session` lasts, and everything when another one begins.
    pub async fn keep(self, mut session: i64) {
        let mut keep_alive = KeepAlive::new(self.registry.session().clone());
        loop {
            if self.registry.session().id() != session {
                self.table.lease().end();
                // This lets go of the old session, whose registration is in the way of the new one.
                keep_alive.restart();
                session = self.register_again().await;
                keep_alive.restart();
            }
            match keep_alive.probe(session).await {
                Ok(Some((sent, timeout))) => self.table.lease().confirm(sent, timeout),
                // An answer for another session does not renew this registration.
                Ok(None) => continue,
                Err(RegistryError::Expired) => self.table.lease().end(),
                Err(error) => tracing::debug!(%error, "failed to renew the lease; retrying"),
            }
            keep_alive.pause(PROBE_PAUSE_MIN).await;
        }
    }

    /// Registers under a new session; gives that session. The leaderships of the last life end.
    async fn register_again(&self) -> i64 {
        let id = self.registration.identity.broker_id;
        let (since, mut told) = (Instant::now(), false);
        loop {
            match self.registration.try_to_register(&self.registry, &Distrusted::default()).await {
                Ok(Some((epoch, session))) => {
                    let (table, view) = (Arc::clone(&self.table), self.metadata.clone());
                    let begun = tokio::task::spawn_blocking(move || {
                        table.set_epoch(epoch);
                        table.apply(&view.view())
                    });
                    if !matches!(begun.await, Ok(Ok(()))) {
                        tracing::warn!("failed to apply partition roles after registering again; retrying");
                        tokio::time::sleep(RETRY_PAUSE).await;
                        continue;
                    }
                    return session;
                }
                // Our own last session, until it ends; or somebody who took our number when it had ended.
                Ok(None) => {
                    if since.elapsed() >= SUSPICION && !std::mem::replace(&mut told, true) {
                        tracing::error!(broker = %id, "another broker has registered with this broker id; this one serves nothing until the other is stopped");
                    }
                    match self.registry.wait_vacant(id, SUSPICION).await {
                        Ok(()) => continue,
                        Err(error) => tracing::debug!(%error, "not registered yet"),
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to register this broker with the coordinator; retrying")
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
