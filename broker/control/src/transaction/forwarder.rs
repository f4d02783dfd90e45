//! Forwards requests to add or verify participants to other brokers (KIP-890). One AddPartitionsToTxn request
//! per broker is in flight, and the next carries all that accumulated meanwhile.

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

/// The most participants in a request, and in the queue.
const BATCH: usize = 4096;
const VERSION: i16 = 5;

/// What a partition's leader or a group's coordinator asks of the transaction coordinator before a
/// transaction's first write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnlistMode {
    /// Add the participant to the transaction (protocol version 2).
    Add,
    /// Check that the producer has already added the participant (protocol version 1).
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
            // Replace a forwarding task that has panicked over one client's request, or it would fail all
            // other clients' requests.
            queues.retain(|_, queue| !queue.is_closed());
            queues.entry(broker).or_insert_with(start).clone()
        };

        let (reply, response) = oneshot::channel();
        queue.send((enlistment, reply)).await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        response.await.unwrap_or(ErrorCode::COORDINATOR_NOT_AVAILABLE).ok()
    }
}

/// Serves one broker's queue until the forwarder is dropped.
async fn forward(peers: Arc<BrokerConnectionPool>, broker: BrokerId, mut queue: mpsc::Receiver<Queued>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, BATCH).await > 0 {
        // Yield, because the other partitions of the same Produce request are about to follow, and can share
        // one write.
        tokio::task::yield_now().await;
        batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(BATCH - batch.len()));
        batch.retain(|(_, reply)| !reply.is_closed());

        // Results are matched by position: `request` keeps the batch's order, and a broker responds to every
        // participant in the request's order. After a failed call there are no results. Draining then drops
        // the replies, which `send` reports as COORDINATOR_NOT_AVAILABLE.
        let response = peers.call(broker, &request(&batch), VERSION).await.unwrap_or_default();
        let topics = response.results_by_transaction.iter().flat_map(|result| &result.topic_results);
        for ((_, reply), result) in batch.drain(..).zip(topics.flat_map(|topic| &topic.results_by_partition))
        {
            // The caller may have given up.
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
