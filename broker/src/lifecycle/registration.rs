//! Registers this broker in each new registry session. Also renews the broker's lease, the time until which
//! its session can't have expired and it may act as a leader, with each response of the coordinator.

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

use super::completeness::ReplicaInventory;
use super::duplicate_id;
use super::identity::DirectoryIdentity;
use super::previous_session::PreviousSession;
use super::replaced_directory::{self, ReplicaWithdrawal};
use crate::config::Configs;
use crate::error::BrokerError;
use crate::metadata::Metadata;
use crate::partition::ReplicaManager;
use crate::tasks;

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The shortest pause between two keep-alive requests for the registry session.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(20);
/// If the id stays registered for this long after this broker's session has ended, another broker probably
/// has the id.
const DUPLICATE_AFTER: Duration = Duration::from_secs(10);

/// What a broker needs to register with the coordinator, at its start and in each later session.
#[derive(Clone)]
pub struct BrokerRegistrant {
    /// The identity of the first log directory: the broker id, the cluster id, and the names of the broker's
    /// incarnations (registered runs). The last name is that of the current run.
    pub identity: DirectoryIdentity,
    pub(super) inventory: ReplicaInventory,
    /// After a clean stop of the cluster's only server: the broker epoch whose partition leaderships this
    /// start keeps without elections. Cleared after the first registration, so a later session needs
    /// elections.
    pub(super) continued_epoch: Option<BrokerEpoch>,
    pub endpoints: Endpoints,
    /// The broker's credentials, for probing another broker that has its id.
    pub trust: Trust,
    /// The address to which other brokers connect for replication, if it differs from the listener's.
    pub replication: Option<(String, u16)>,
    pub rack: Option<String>,
    /// The topic defaults that the broker was started with.
    pub topic_defaults: Configs,
    /// Whether the broker was started with `--tier`.
    pub has_tier_store: bool,
    /// Whether the file system of any log directory ignores case.
    pub ignores_case: bool,
    /// The file that records the session for the next start, if its lock could be taken.
    pub session_file: Option<Arc<Mutex<PreviousSession>>>,
    /// The id of the coordinator in this process, if there is one.
    pub local_coordinator: Option<u16>,
}

impl BrokerRegistrant {
    /// Ends the registration that the previous broker process on this data directory has left, without
    /// waiting for its session to expire. Holding the lock on `session_file` proves that the previous process
    /// has ended.
    pub async fn end_previous(&self, registry: &Registry) -> Result<(), RegistryError> {
        let last = self.session_file.as_ref().and_then(|file| file.lock().session());
        match last {
            Some(session) => registry.end_life(self.identity.broker_id, session).await,
            None => Ok(()),
        }
    }

    /// Withdraws the replicas that may lack acknowledged records from their ISRs, and registers the broker.
    /// Returns the broker epoch and the session id. Until the call succeeds, nothing changes that a live
    /// broker with this id depends on.
    ///
    /// `surveyed` is the broker's last incarnation (registered run) that the registry had when the start was
    /// planned. Fails with `Interrupted` if the registry has since rolled back to an earlier incarnation, and
    /// with `DuplicateId` if a live broker has this id.
    pub async fn register(
        &self,
        registry: &Registry,
        surveyed: &str,
    ) -> Result<(BrokerEpoch, i64), BrokerError> {
        loop {
            let number = registry.number(self.identity.broker_id).await?;
            if number.life != surveyed && self.has_outlived(&number.life) {
                return Err(BrokerError::Interrupted);
            }
            if number.holder.as_ref().is_some_and(|holder| holder.session != registry.session().id()) {
                duplicate_id::await_vacancy(registry, &self.trust, self.identity.broker_id, &number).await?;
            }
            if let Some(registered) = self.try_to_register(registry).await? {
                return Ok(registered);
            }
        }
    }

    /// Whether `incarnation` names an earlier run of this broker on these log directories, and not the
    /// current run.
    fn has_outlived(&self, incarnation: &str) -> bool {
        let incarnations = &self.identity.incarnations;
        incarnation != incarnations.last() && incarnations.contains(incarnation)
    }

    /// One attempt to register; `None` while another session has the id.
    ///
    /// A registered broker can be elected wherever an ISR or ELR names it. So the broker first leaves the
    /// ISRs and ELRs of partitions whose records its directories may lack. The registration is conditional on
    /// the registry's count of this id's registrations, and so fails if another process has registered with
    /// the id since those partitions were chosen.
    async fn try_to_register(
        &self,
        registry: &Registry,
    ) -> Result<Option<(BrokerEpoch, i64)>, RegistryError> {
        let id = self.identity.broker_id;
        let incarnations = &self.identity.incarnations;
        debug_assert!(incarnations.is_begun(), "a broker registers an unnamed or completed incarnation");

        let session = registry.session().id();
        if let Some(file) = self.session_file.clone() {
            let _ = tasks::spawn_blocking(move || file.lock().store(session)).await;
        }
        if let Some(server) = self.local_coordinator {
            registry.session().set_beside(server).await?;
        }

        let number = registry.number(id).await?;
        let registered = match &number.holder {
            // If this session holds the id, an earlier attempt succeeded, and only its response was lost.
            Some(holder) => (holder.session == session).then_some(holder.epoch),
            None => {
                let count = match ReplicaWithdrawal::due(id, &number.life, &self.inventory) {
                    Some(withdrawal) => replaced_directory::withdraw(registry, &number, &withdrawal).await?,
                    None => Some(number.lives),
                };
                let Some(count) = count else { return Ok(None) };
                registry.begin_life(id, &self.record(), (incarnations.last(), count)).await?
            }
        };

        let Some(epoch) = registered else { return Ok(None) };
        // If the client has opened a new session meanwhile, it is unknown which of the two sessions holds the
        // registration. Let the caller try again.
        if registry.session().id() != session {
            return Ok(None);
        }
        Ok(Some((epoch, session)))
    }

    fn record(&self) -> BrokerRecord {
        let record = BrokerRecord::listening(&self.endpoints, self.rack.clone(), clock::now().raw())
            .with_features(crate::features::BASELINE)
            .with_features(self.has_tier_store.then_some((crate::features::TIER_STORE, 1)).as_slice())
            .with_features(self.ignores_case.then_some((crate::features::IGNORES_CASE, 1)).as_slice())
            .with_topic_defaults(self.topic_defaults.clone())
            .with_continued_epoch(self.continued_epoch)
            .with_lives(&self.inventory.whole_incarnations());
        match &self.replication {
            Some((host, port)) => record.with_replication(host, *port),
            None => record,
        }
    }
}

/// Keeps a broker registered, and renews its lease: the time until which its registry session can't have
/// expired, so that the broker may act as a leader.
pub struct LeaseRenewer {
    registration: BrokerRegistrant,
    registry: Registry,
    metadata: Metadata,
    table: Arc<ReplicaManager>,
}

impl LeaseRenewer {
    pub const fn new(
        registration: BrokerRegistrant,
        registry: Registry,
        metadata: Metadata,
        table: Arc<ReplicaManager>,
    ) -> Self {
        Self { registration, registry, metadata, table }
    }

    /// Renews the lease while `session` lasts, and registers again in each new session.
    pub async fn run(self, mut session: i64) {
        let mut keep_alive = KeepAlive::new(self.registry.session().clone());
        loop {
            if self.registry.session().id() != session {
                self.table.lease().end();
                // Restart the keep-alive, so that it drops its handle of the old session. Until that session
                // ends, its registration blocks a new registration.
                keep_alive.restart();
                session = self.register_again().await;
                keep_alive.restart();
            }

            match keep_alive.probe(session).await {
                // The broker may lead only while its session can't have expired. Count that lease from when
                // the keep-alive was sent, so that a late response can't prolong the lease.
                Ok(Some((sent, timeout))) => self.table.fencing().renew_lease(sent, timeout),
                // A response for another session does not renew this registration.
                Ok(None) => continue,
                Err(RegistryError::Expired) => self.table.lease().end(),
                Err(error) => tracing::debug!(%error, "failed to renew the lease; retrying"),
            }
            keep_alive.pause(PROBE_PAUSE_MIN).await;
        }
    }

    /// Never returns if the registry has rolled back: it is older than the metadata that this broker has
    /// seen, or names an earlier run of this broker. The broker must then restart instead of registering
    /// again, because only a start checks the replicas against a rolled-back registry.
    async fn stop_if_registry_has_gone_back(&self) -> Result<(), RegistryError> {
        self.registry.session().sync().await?;
        let last = self.registry.number(self.registration.identity.broker_id).await?.life;
        if self.registration.has_outlived(&last) {
            self.metadata.note_gone_back();
        }

        if self.metadata.has_gone_back() {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    /// Registers in a new session, and returns the session id. Leaderships of the previous broker epoch end.
    async fn register_again(&self) -> i64 {
        debug_assert!(!self.table.lease().holds(clock::moment()), "the lease outlives its session");

        let id = self.registration.identity.broker_id;
        let since = Instant::now();
        let mut is_logged = false;
        loop {
            let attempt = async {
                self.stop_if_registry_has_gone_back().await?;
                self.registration.try_to_register(&self.registry).await
            };
            match attempt.await {
                // With several log directories, only set the new broker epoch here. Each directory's own task
                // then updates its partitions' roles, so that a hung disk doesn't keep the partitions on
                // other disks from being served.
                Ok(Some((epoch, session))) if self.table.dirs().are_several() => {
                    self.table.set_epoch(epoch);
                    return session;
                }
                Ok(Some((epoch, session))) => {
                    let table = Arc::clone(&self.table);
                    let view = self.metadata.clone();
                    let registered = tasks::spawn_blocking(move || {
                        table.set_epoch(epoch);
                        table.apply(&view.view())
                    });
                    if !matches!(registered.await, Ok(Ok(()))) {
                        tracing::warn!("failed to apply partition roles after registering again; retrying");
                        tokio::time::sleep(RETRY_PAUSE).await;
                        continue;
                    }
                    return session;
                }
                // This broker's previous session has not expired yet, or another broker has taken the id
                // since.
                Ok(None) => {
                    if since.elapsed() >= DUPLICATE_AFTER && !is_logged {
                        is_logged = true;
                        tracing::error!(broker = %id, "another broker has registered with this broker id; this one serves nothing until the other is stopped");
                    }
                    match self.registry.wait_vacant(id, DUPLICATE_AFTER).await {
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
