//! Asks transaction coordinators on other brokers to add a partition or group to a transaction, or to verify
//! that it was added (KIP-890). One AddPartitionsToTxn request per broker is in flight, and the next carries
//! all that accumulated meanwhile.

use std::collections::HashMap;
use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, TransactionalId};
use loggos_protocol::kafka::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use loggos_protocol::kafka::messages::{self, AddPartitionsToTxnRequest};
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use loggos_protocol::registry::transaction::{Participant, Producer};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::peers::{BrokerConnectionPool, wire_topics};

/// The most partitions and groups in one AddPartitionsToTxn request, and in the queue for one broker.
const BATCH: usize = 4096;
const VERSION: i16 = 5;

/// What a partition's leader or a group's coordinator asks of the transaction coordinator before a
/// transaction's first write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnlistMode {
    /// Add the partition or group to the transaction (transaction protocol version 2, KIP-890).
    Add,
    /// Check that the producer has already added the partition or group (transaction protocol version 1).
    Verify,
}

#[derive(Clone)]
pub(super) struct Enlistment {
    pub id: TransactionalId,
    pub producer: Producer,
    pub participant: Participant,
    pub mode: EnlistMode,
}

type Queued = (Enlistment, oneshot::Sender<ErrorCode>);

pub(super) struct Forwarder {
    peers: Arc<BrokerConnectionPool>,
    queues: Mutex<HashMap<BrokerId, mpsc::Sender<Queued>>>,
}

impl Forwarder {
    pub(super) fn new(peers: Arc<BrokerConnectionPool>) -> Self {
        Self { peers, queues: Mutex::default() }
    }

    pub(super) async fn send(&self, broker: BrokerId, enlistment: Enlistment) -> Result<(), ErrorCode> {
        let start = || {
            let (sender, queue) = mpsc::channel(BATCH);
            tokio::spawn(forward(Arc::clone(&self.peers), broker, queue));
            sender
        };
        let queue = {
            let mut queues = self.queues.lock();
            // A closed queue means that its broker's forwarding task has panicked. Remove the queue, so that
            // a new task is started. Otherwise one client's request could make all later requests to that
            // broker fail.
            queues.retain(|_, queue| !queue.is_closed());
            queues.entry(broker).or_insert_with(start).clone()
        };

        let (reply, response) = oneshot::channel();
        queue.send((enlistment, reply)).await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        response.await.unwrap_or(ErrorCode::COORDINATOR_NOT_AVAILABLE).ok()
    }
}

/// Sends the queued entries to `broker` in batched AddPartitionsToTxn requests, one request at a time, until
/// the `Forwarder` is dropped.
async fn forward(peers: Arc<BrokerConnectionPool>, broker: BrokerId, mut queue: mpsc::Receiver<Queued>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, BATCH).await > 0 {
        // Yield before sending. The other partitions of the same Produce request are about to be queued too,
        // and can then share one request and one write at the coordinator.
        tokio::task::yield_now().await;
        batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(BATCH - batch.len()));
        batch.retain(|(_, reply)| !reply.is_closed());

        // Send the batch, and match the results to its entries by position: the request keeps the batch's
        // order, and the broker responds in that order. A failed call has no results. The entries' reply
        // channels are then dropped, which `Forwarder::send` reports as COORDINATOR_NOT_AVAILABLE.
        let response = peers.call(broker, &request(&batch), VERSION).await.unwrap_or_default();
        let topics = response.results_by_transaction.iter().flat_map(|result| &result.topic_results);
        for ((_, reply), result) in batch.drain(..).zip(topics.flat_map(|topic| &topic.results_by_partition))
        {
            // Ignore a failed send: the caller may have timed out and dropped its receiver.
            let _ = reply.send(ErrorCode::new(result.partition_error_code));
        }
    }
}

fn request(batch: &[Queued]) -> AddPartitionsToTxnRequest {
    let runs = batch.chunk_by(|(a, _), (b, _)| (&a.id, a.producer, a.mode) == (&b.id, b.producer, b.mode));
    let transactions = runs.map(|run| {
        let (first, _) = &run[0];
        let topics = wire_topics(run.iter().map(|(one, _)| &one.participant)).into_iter();
        let topics =
            topics.map(|(name, ids)| AddPartitionsToTxnTopic::default().with_name(name).with_partitions(ids));
        AddPartitionsToTxnTransaction::default()
            .with_transactional_id(messages::TransactionalId(StrBytes::from_string(first.id.to_string())))
            .with_producer_id(messages::ProducerId(first.producer.id.raw()))
            .with_producer_epoch(first.producer.epoch.raw())
            .with_verify_only(first.mode == EnlistMode::Verify)
            .with_topics(topics.collect())
    });
    AddPartitionsToTxnRequest::default().with_transactions(transactions.collect())
}
