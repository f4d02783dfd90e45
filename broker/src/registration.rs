//! This broker's presence in the ensemble: its registration, anew with each session, and the lease that each answer of
//! the ensemble gives it. Called by `broker`.

use std::sync::Arc;
use std::time::Duration;

use loggos_client::registry::{Registry, RegistryError};
use loggos_protocol::ids::BrokerEpoch;
use loggos_protocol::registry::record::BrokerRecord;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::clock;
use crate::duplicate_id;
use crate::error::BrokerError;
use crate::identity::Identity;
use crate::last_life::LastLife;
use crate::metadata::Metadata;
use crate::partition::Table;
use crate::partition::lease::{Moment, Stalls};
use crate::replaced_directory;

/// Pause before something that the registry refused is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Questions to the ensemble within one lease.
const BEATS: u32 = 6;
/// But no more often than this.
const BEAT_MIN: Duration = Duration::from_millis(20);
/// A registration under our number that lasts for so long after our session has ended is hardly our own.
const SUSPICION: Duration = Duration::from_secs(10);

/// The data that this broker registers.
#[derive(Clone)]
pub struct Registration {
    /// Its id, and the lives that its data directory holds; the last is the current one.
    pub identity: Identity,
    /// Where clients connect.
    pub host: String,
    /// And on which port.
    pub port: u16,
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

    /// Registers; gives the life that begins, and the session in which it lasts. Until it succeeds nothing is changed that
    /// anybody lives on.
    ///
    /// # Errors
    /// `Taken` when another broker lives under this number; the registry's.
    pub async fn register(&self, registry: &Registry) -> Result<(BrokerEpoch, i64), BrokerError> {
        loop {
            let number = registry.number(self.identity.broker_id).await?;
            if number.holder.as_ref().is_some_and(|holder| holder.session != registry.session().id()) {
                duplicate_id::wait_out(registry, self.identity.broker_id, &number).await?;
            }
            if let Some(begun) = self.try_to_register(registry).await? {
                return Ok(begun);
            }
        }
    }

    /// The same; `None` while somebody has the number.
    async fn try_to_register(
        &self,
        registry: &Registry,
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
                let count = if lives.hold(&number.life) {
                    Some(number.lives)
                } else {
                    replaced_directory::disown(registry, id, &number).await?
                };
                let Some(count) = count else { return Ok(None) };
                registry.begin_life(id, &self.record(), (lives.last(), count)).await?
            }
        };
        Ok(begun.filter(|_| registry.session().id() == session).map(|epoch| (epoch, session)))
    }

    fn record(&self) -> BrokerRecord {
        let record = BrokerRecord::plaintext(&self.host, self.port, self.rack.clone(), clock::now().raw())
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
        let mut generation = self.registry.generation();
        let base = self.registry.session().asked_timeout();
        let mut stalls = Stalls::default();
        // When the ensemble was certain to hear of the session last: it has just been registered in.
        let mut heard = clock::moment();
        loop {
            if self.registry.session().id() != session {
                self.table.lease().end();
                session = self.begin_again().await;
                heard = clock::moment();
            }
            let sent = clock::moment();
            match self.touch(heard).await {
                // Of another session it would say nothing about the registration in this one.
                Ok((answered, timeout)) if answered == session => {
                    heard = sent;
                    self.table.lease().confirm(sent, timeout);
                    // An answer that takes long says the same as a pause that does: of our machine, or the ensemble's.
                    let now = clock::moment();
                    stalls.measured(now, now.since(sent));
                }
                Ok(_) => continue,
                Err(RegistryError::Expired) => self.table.lease().end(),
                Err(error) => tracing::debug!(%error, "the lease is not renewed"),
            }
            let pause = (self.registry.session().timeout() / BEATS).max(BEAT_MIN);
            let before = clock::moment();
            tokio::select! {
                () = tokio::time::sleep(pause) => {
                    let now = clock::moment();
                    stalls.measured(now, now.since(before) - i64::try_from(pause.as_millis()).unwrap_or(0));
                }
                changed = generation.changed() => if changed.is_err() { return },
            }
            self.registry.session().ask_for(stalls.patience(clock::moment(), base));
        }
    }

    /// Has the ensemble answer. After a silence that was long enough to end the session its end may be decided, and on its
    /// way, when a `sync` is answered still: only a write is ordered behind it, and refused.
    async fn touch(&self, heard: Moment) -> Result<(i64, Duration), RegistryError> {
        let (session, timeout) = self.registry.session().touch().await?;
        if u128::try_from(clock::moment().since(heard)).unwrap_or(0) >= timeout.as_millis() {
            self.registry.session().prove().await?;
        }
        Ok((session, timeout))
    }

    /// Registers under a new session; gives that session. The leaderships of the last life end.
    async fn begin_again(&self) -> i64 {
        let id = self.registration.identity.broker_id;
        let (since, mut told) = (Instant::now(), false);
        loop {
            match self.registration.try_to_register(&self.registry).await {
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
