//! The entry point of the transaction coordinator: checks that this broker coordinates a request's
//! transactional id, and passes the request to the task that runs the state machine (`driver`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_limits::Backoff;
use loggos_protocol::ids::{BrokerId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_protocol::registry::transaction::{Participant, Producer, TransactionRecord};
use loggos_registry::{Registry, RegistryError};
use tokio::sync::{mpsc, oneshot};

use super::forwarder::{EnlistMode, Enlistment, Forwarder};
use super::machine::{TransactionOperation, TransactionReply, TransactionRequest};
use super::peers::BrokerConnectionPool;
use super::routing;
use crate::controller::Admin;
use crate::group::ownership::group_coordinator::GroupCoordinator;
use crate::metadata::{ClusterView, Metadata};

/// How long a producer's request waits for the markers of its last transaction.
pub const CLIENT_WAIT: Duration = Duration::from_secs(1);
/// How long a request may take in all.
const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// How long [`TransactionCoordinator::enlist`] retries adding a partition or group to a transaction. This is
/// longer than the failover of a transaction coordinator takes.
const ENLIST_DEADLINE: Duration = Duration::from_millis(1500);
const ENLIST_BACKOFF: Backoff = Backoff::from_millis(1, 64);
/// The most commands that may be queued for the task that runs the transaction state machine.
pub(super) const QUEUE: usize = 4096;
/// The longest transactional id, and the longest id of a group in a transaction, in bytes.
const NAME_BYTES_MAX: usize = 4096;

/// A message to the task that runs the transaction coordinator's state machine.
pub enum TransactionCommand {
    Request(TransactionRequest, oneshot::Sender<TransactionReply>),
    /// Load this transactional id and continue its unfinished transaction, which a scan of the registry has
    /// found.
    Adopt(TransactionalId),
}

/// This broker's transaction coordinator, which also forwards requests to other brokers' transaction
/// coordinators.
pub struct TransactionCoordinator {
    pub(super) me: BrokerId,
    pub(super) registry: Registry,
    pub(super) metadata: Metadata,
    pub(super) admin: Admin,
    pub(super) groups: Arc<GroupCoordinator>,
    pub(super) peers: Arc<BrokerConnectionPool>,
    pub(super) commands: mpsc::Sender<TransactionCommand>,
    /// The number of transactional ids that this broker coordinates: the count from the last scan of the
    /// registry, plus the ids created since.
    pub(super) ids: AtomicUsize,
    /// Whether the next routine scan of this broker's transactional ids must run. Set when a transaction is
    /// written, or the last scan failed or found an unfinished transaction.
    pub(super) needs_scan: AtomicBool,
    forwarder: Forwarder,
}

/// Whether a transactional id, or the id of a group in a transaction, has an allowed length.
pub const fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= NAME_BYTES_MAX
}

/// Logs a registry error, and returns the error code for clients.
pub(super) fn unavailable(error: &RegistryError) -> ErrorCode {
    // Log a registry outage only at debug level: the code that keeps this broker registered in ZooKeeper
    // already reports it.
    if error.retriable() {
        tracing::debug!(%error, "can't reach the registry for a transaction");
    } else {
        tracing::warn!(%error, "the registry rejected access to a transaction's state; retrying");
    }
    ErrorCode::COORDINATOR_NOT_AVAILABLE
}

impl TransactionCoordinator {
    /// Creates a transaction coordinator that uses the cluster metadata and configs of the group coordinator
    /// `groups`. Also returns the receiving end of its command queue, which must be passed to `run`.
    pub fn new(
        me: BrokerId,
        registry: Registry,
        admin: Admin,
        groups: Arc<GroupCoordinator>,
        peers: BrokerConnectionPool,
    ) -> (Arc<Self>, mpsc::Receiver<TransactionCommand>) {
        let (commands, queue) = mpsc::channel(QUEUE);
        let peers = Arc::new(peers);
        let transactions = Self {
            me,
            registry,
            metadata: groups.metadata.clone(),
            admin,
            groups,
            forwarder: Forwarder::new(Arc::clone(&peers)),
            peers,
            commands,
            ids: AtomicUsize::new(0),
            needs_scan: AtomicBool::new(true),
        };
        (Arc::new(transactions), queue)
    }

    pub fn coordinator(&self, view: &ClusterView, id: &TransactionalId) -> Option<BrokerId> {
        routing::coordinator_of_bucket(view, &path::transaction_bucket(id))
    }

    /// Serves a request for an id that this broker coordinates.
    #[boxed]
    pub async fn request(&self, request: TransactionRequest) -> TransactionReply {
        if !is_valid_name(request.id.as_str()) {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        // Fail unless ZooKeeper has recently confirmed this broker's session. Safety doesn't depend on that,
        // since every write is a compare-and-set. But the client of a broker that is cut off should look for
        // another coordinator.
        self.groups.liveness.ensure().await?;
        let coordinator = self
            .coordinator(&self.metadata.view(), &request.id)
            .ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        if coordinator != self.me {
            return Err(ErrorCode::NOT_COORDINATOR);
        }

        let response = tokio::time::timeout(REQUEST_DEADLINE, async {
            let (reply, receiver) = oneshot::channel();
            self.commands.send(TransactionCommand::Request(request, reply)).await.ok()?;
            receiver.await.ok()
        });
        response.await.ok().flatten().unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))
    }

    /// The current record of an id that this broker coordinates.
    #[boxed]
    pub async fn describe(&self, id: TransactionalId) -> Result<TransactionRecord, ErrorCode> {
        let request = TransactionRequest {
            id,
            operation: TransactionOperation::Describe,
            connection: None,
            max_wait: CLIENT_WAIT,
        };
        self.request(request).await?.record.map(|record| *record).ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)
    }

    /// Adds a participant (a partition or a group) to a producer's transaction, or verifies that it was
    /// added, at whichever broker coordinates the transaction. After a success, the participant is sure to
    /// get a marker for a commit or abort that was decided after this call began. So what the producer writes
    /// there next can't be left without a marker.
    ///
    /// # Errors
    /// `PRODUCER_FENCED`, `INVALID_PRODUCER_ID_MAPPING`, `TRANSACTION_ABORTABLE`; `COORDINATOR_NOT_AVAILABLE`
    /// if a retry may help.
    #[boxed]
    pub async fn enlist(
        &self,
        id: &TransactionalId,
        producer: Producer,
        participant: Participant,
        mode: EnlistMode,
    ) -> Result<(), ErrorCode> {
        let enlistment = Enlistment { id: id.clone(), producer, participant, mode };
        let attempts = tokio::time::timeout(ENLIST_DEADLINE, async {
            let mut backoff = ENLIST_BACKOFF.first;
            loop {
                match self.enlist_once(enlistment.clone()).await {
                    Err(ErrorCode::CONCURRENT_TRANSACTIONS | ErrorCode::OPERATION_NOT_ATTEMPTED) => {}
                    Err(code) if code.retriable() => {}
                    result => return result,
                }
                tokio::time::sleep(backoff).await;
                backoff = ENLIST_BACKOFF.after(backoff);
            }
        });
        attempts.await.unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))
    }

    async fn enlist_once(&self, enlistment: Enlistment) -> Result<(), ErrorCode> {
        let coordinator = self.coordinator(&self.metadata.view(), &enlistment.id);
        if let Some(other) = coordinator.filter(|broker| *broker != self.me) {
            return self.forwarder.send(other, enlistment).await;
        }

        let Enlistment { id, producer, participant, mode } = enlistment;
        let operation = match mode {
            EnlistMode::Add => TransactionOperation::Add(producer, vec![participant]),
            EnlistMode::Verify => TransactionOperation::Verify(producer, participant),
        };
        self.request(TransactionRequest { id, operation, connection: None, max_wait: CLIENT_WAIT })
            .await
            .map(drop)
    }
}
