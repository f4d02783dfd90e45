//! The transactional part of Produce: which batches a request may carry, and the coordinator's errors.

use std::sync::Arc;

use futures::FutureExt;
use loggos_protocol::batch::{Batch, BatchHeader};
use loggos_protocol::ids::{ProducerId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::produce_in_place::Target;

use super::ProduceParams;
use super::checks::ProducePartition;
use crate::api::{BrokerContext, RequestContext};
use crate::partition::append_policy::BatchRejection;
use crate::partition::{Acks, Partition, RETRY_BATCH, TransactionVerifier, TransactionalBatch};
use crate::transaction::{EnlistMode, Participant, Producer};

/// The first version that knows `TRANSACTION_ABORTABLE`.
const ABORTABLE: i16 = 11;
/// The first Produce version that uses transaction protocol version 2 (KIP-890), in which Produce itself adds
/// its partitions to the transaction.
const ADDS_PARTITIONS: i16 = 12;

/// The transaction that a Produce request names.
pub(super) struct ProduceTransaction {
    id: TransactionalId,
    version: i16,
}

impl ProduceTransaction {
    /// The request's transaction. Fails if the transactional batches have different producer ids.
    pub(super) fn of(
        id: &str,
        body: &[u8],
        batches: &[ProducePartition],
        version: i16,
    ) -> Result<Self, ErrorCode> {
        let headers =
            batches.iter().filter_map(|batch| BatchHeader::decode(&body[batch.records.clone()]).ok());
        let mut producers = headers.filter(BatchHeader::is_transactional).map(|header| header.producer_id);
        let first = producers.next().unwrap_or(ProducerId::NONE);
        if producers.any(|other| other != first) {
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        }
        Ok(Self { id: TransactionalId::new(id), version })
    }

    /// Prepares a transactional batch for [`crate::partition::Appender::append_transactional`].
    pub(super) fn batch(
        terms: &ProduceParams,
        context: &RequestContext,
        target: &Target,
        partition: &Partition,
        batch: Batch,
        sent_bytes: usize,
    ) -> Result<TransactionalBatch, BatchRejection> {
        let rejected = |code, why: &str| Err(BatchRejection::new(code, why));
        let Ok(Some(transaction)) = &terms.transaction else {
            return rejected(
                ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
                "the request has no transactional id",
            );
        };
        if terms.acks == Acks::None {
            return rejected(ErrorCode::INVALID_REQUIRED_ACKS, "a transaction needs acknowledgements");
        }
        if batch.header.has_given_offset() {
            return rejected(ErrorCode::INVALID_RECORD, "a mirrored topic takes no transactions");
        }

        let verify = transaction.verifier(context, partition, &batch.header);
        Ok(TransactionalBatch {
            batch,
            sent_bytes,
            acks: terms.acks,
            restarts_sequence: transaction.version >= ADDS_PARTITIONS,
            verify,
            order: Arc::clone(&context.connection.producer_order),
            target: target.clone(),
        })
    }

    fn verifier(
        &self,
        context: &BrokerContext,
        partition: &Partition,
        header: &BatchHeader,
    ) -> TransactionVerifier {
        let transactions = Arc::clone(&context.transactions);
        let id = self.id.clone();
        let version = self.version;
        let producer = Producer { id: header.producer_id, epoch: header.producer_epoch };
        let participant = Participant::Partition(partition.topic().clone(), partition.id());
        let mode = if version >= ADDS_PARTITIONS { EnlistMode::Add } else { EnlistMode::Verify };

        Box::new(move || {
            let transactions = Arc::clone(&transactions);
            let id = id.clone();
            let participant = participant.clone();
            let enlisted = async move { transactions.enlist(&id, producer, participant, mode).await };
            enlisted.map(move |result| result.map_err(|code| produce_code(code, version))).boxed()
        })
    }
}

/// Maps an error of the transaction coordinator to a code that producers of Produce `version` understand.
const fn produce_code(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH => ErrorCode::INVALID_PRODUCER_EPOCH,
        ErrorCode::TRANSACTION_ABORTABLE if version < ABORTABLE => ErrorCode::INVALID_TXN_STATE,
        ErrorCode::TRANSACTION_ABORTABLE
        | ErrorCode::INVALID_TXN_STATE
        | ErrorCode::INVALID_REQUEST
        | ErrorCode::POLICY_VIOLATION
        | ErrorCode::INVALID_PRODUCER_ID_MAPPING => code,
        _ => RETRY_BATCH,
    }
}

/// The error message for a rejected transactional batch.
pub(super) fn explain(code: ErrorCode) -> Option<String> {
    let message = match code {
        RETRY_BATCH => "the transaction coordinator is unavailable, or too few replicas are in sync",
        ErrorCode::TRANSACTION_ABORTABLE | ErrorCode::INVALID_TXN_STATE => {
            "the batch is not part of the producer's open transaction; abort it and begin another"
        }
        ErrorCode::INVALID_PRODUCER_EPOCH => {
            "the transaction timed out, or a newer producer uses the same transactional.id"
        }
        _ => return None,
    };
    Some(message.to_owned())
}
