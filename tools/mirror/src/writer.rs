//! One round of writes to one broker of the target.
//!
//! With given offsets, many requests are in flight, because a batch can't land at a wrong offset. Otherwise a
//! round has one piece per partition, and an idempotent producer makes its retry safe.

use std::collections::BTreeMap;
use std::ops::Range;
use std::slice::from_ref;
use std::time::Duration;

use loggos_client::admin::LATEST;
use loggos_client::{Admin, ClientError, Cluster, Isolation, Lane};
use loggos_protocol::batch::{Batch, BatchProducer};
use loggos_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicName,
    TopicPartition,
};
use loggos_protocol::kafka::messages::produce_response::PartitionProduceResponse;
use loggos_protocol::kafka::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use loggos_protocol::kafka::messages::{self, InitProducerIdRequest, ProduceRequest, WriteTxnMarkersRequest};
use loggos_protocol::kafka::{ErrorCode, StrBytes, produce};

use crate::error::{Trouble, is_lasting};
use crate::shape::Piece;

/// After this time without a response, a broker is checked for still being the leader.
const USUAL_ROUND: Duration = Duration::from_secs(1);

/// Who writes to a topic without given offsets.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    /// Absent if the broker has no idempotence.
    pub producer: Option<BatchProducer>,
    /// The producer in markers, which never has a transaction.
    marker: Option<BatchProducer>,
}

impl Identity {
    pub async fn new(cluster: &Cluster) -> Result<Self, ClientError> {
        Ok(Self { producer: new_producer(cluster).await?, marker: new_producer(cluster).await? })
    }
}

async fn new_producer(cluster: &Cluster) -> Result<Option<BatchProducer>, ClientError> {
    let request =
        InitProducerIdRequest::default().with_transactional_id(None).with_transaction_timeout_ms(i32::MAX);
    let response = match cluster.any().await?.call(&request, cluster.config().request_timeout).await {
        Err(ClientError::Unsupported { .. }) => return Ok(None),
        response => response?,
    };
    check(response.error_code, "requesting a producer id")?;
    let id = ProducerId::new(response.producer_id.0);
    let epoch = ProducerEpoch::new(response.producer_epoch);
    Ok(Some(BatchProducer { id, epoch, base_sequence: Sequence::new(0) }))
}

/// A partition's share of a round.
#[derive(Debug)]
pub struct Write {
    pub target: TopicPartition,
    pub pieces: Vec<Piece>,
    /// The producer that writes the pieces. Absent with given offsets.
    pub identity: Option<Identity>,
}

/// How many of a write's pieces were acknowledged, and why not the next.
#[derive(Clone, Debug, Default)]
pub struct Written {
    pub pieces: usize,
    pub failure: Option<Failure>,
}

#[derive(Clone, Debug)]
pub enum Failure {
    /// The pieces can be sent again unchanged.
    Retry(Trouble),
    /// The target's end must be read again first.
    Stop(Trouble),
}

pub async fn write(cluster: &Cluster, broker: BrokerId, writes: &[Write]) -> Vec<Written> {
    let mut written = vec![Written::default(); writes.len()];
    let round = async {
        produce(cluster, broker, writes, &mut written).await?;
        for (write, written) in writes.iter().zip(&mut written) {
            if let [Piece::Markers(offsets)] = &write.pieces[..] {
                written.note(mark(cluster, broker, write, offsets).await);
            }
        }
        Ok::<_, ClientError>(())
    };

    let targets: Vec<_> = writes.iter().map(|write| &write.target).collect();
    let outcome = tokio::select! {
        outcome = round => outcome,
        error = cluster.leader_replaced(broker, &targets, USUAL_ROUND) => Err(error),
    };

    // A piece that no response has acknowledged has failed, even if the round has not.
    let error =
        outcome.err().unwrap_or_else(|| ClientError::refused("writing", ErrorCode::UNKNOWN_SERVER_ERROR));
    for (write, written) in writes.iter().zip(&mut written) {
        if let Some(piece) = write.pieces.get(written.pieces) {
            written.note(Err(failure(write, piece, error.clone())));
        }
    }
    written
}

impl Written {
    /// Counts only up to the first failure, so the acknowledged pieces are a prefix of the write.
    fn note(&mut self, outcome: Result<(), Failure>) {
        if self.failure.is_some() {
            return;
        }
        match outcome {
            Ok(()) => self.pieces += 1,
            Err(failure) => self.failure = Some(failure),
        }
    }
}

async fn produce(
    cluster: &Cluster,
    broker: BrokerId,
    writes: &[Write],
    written: &mut [Written],
) -> Result<(), ClientError> {
    let timeout = cluster.config().request_timeout;
    let connection = cluster.connection(broker, Lane::Produce).await?;
    let mut pending = Vec::new();
    while let Some(request) = request(writes, pending.len(), timeout) {
        pending.push(connection.begin(&request, timeout).await?);
    }

    let positions: BTreeMap<&TopicPartition, usize> =
        writes.iter().map(|write| &write.target).zip(0..).collect();
    for (turn, pending) in pending.into_iter().enumerate() {
        for topic in pending.answer().await?.responses {
            let name = TopicName::from(topic.name.as_str());
            for response in topic.partition_responses {
                let target = TopicPartition::new(name.clone(), PartitionId::new(response.index));
                if let Some(&at) = positions.get(&target)
                    && written[at].pieces == turn
                    && let Some(piece) = writes[at].pieces.get(turn)
                {
                    written[at].note(acknowledged(&writes[at], piece, response));
                }
            }
        }
    }
    Ok(())
}

/// The request with each write's batch number `turn`, if any has one.
fn request(writes: &[Write], turn: usize, timeout: Duration) -> Option<ProduceRequest> {
    let batches = writes.iter().filter_map(|write| match write.pieces.get(turn) {
        Some(Piece::Batch(batch)) => Some((&write.target, stamped(batch.clone(), write.identity).to_bytes())),
        _ => None,
    });
    let request = produce::request(batches, timeout);
    if request.topic_data.is_empty() { None } else { Some(request) }
}

fn stamped(mut batch: Batch, identity: Option<Identity>) -> Batch {
    let Some(identity) = identity else {
        batch.header.give_offset(batch.header.base_offset);
        return batch;
    };

    batch.header.base_offset = Offset::ZERO;
    batch.header.leader_epoch = LeaderEpoch::NONE;
    if let Some(BatchProducer { id, epoch, base_sequence }) = identity.producer {
        batch.restamp_producer(id, epoch, base_sequence);
    }
    batch
}

/// A piece counts as written only if the broker has stored it at the offset that it has in the source.
fn acknowledged(write: &Write, piece: &Piece, response: PartitionProduceResponse) -> Result<(), Failure> {
    let expected = piece.offsets().start;
    let code = ErrorCode::new(response.error_code);
    if code.is_none() {
        return landed(write, expected, Offset::new(response.base_offset));
    }

    let hint = match code {
        ErrorCode::MESSAGE_TOO_LARGE => Some("raise max.message.bytes of the target's topic"),
        ErrorCode::INVALID_TIMESTAMP => Some("raise message.timestamp.*.max.ms of the target's topic"),
        _ => None,
    };
    let message = hint.map(str::to_owned).or(response.error_message.map(|message| message.to_string()));
    Err(failure(
        write,
        piece,
        ClientError::Refused { what: format!("writing offset {expected}"), code, message },
    ))
}

fn landed(write: &Write, expected: Offset, found: Offset) -> Result<(), Failure> {
    if found == expected {
        return Ok(());
    }
    Err(Failure::Stop(Trouble::OtherWriter { target: write.target.clone(), expected, found }))
}

fn failure(write: &Write, piece: &Piece, error: ClientError) -> Failure {
    let target = write.target.clone();
    // The failed write may have been stored. A given offset or a sequence number keeps a batch from being
    // stored twice; a marker has neither.
    let is_repeatable =
        matches!(piece, Piece::Batch(_)) && write.identity.is_none_or(|own| own.producer.is_some());
    match error.code() {
        Some(ErrorCode::INVALID_RECORD) if write.identity.is_none() => {
            Failure::Stop(Trouble::Overtaken(target, error))
        }
        // Retention has removed the producer's state.
        Some(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::UNKNOWN_PRODUCER_ID) => {
            Failure::Stop(Trouble::Overtaken(target, error))
        }
        _ if is_lasting(&error) && matches!(piece, Piece::Markers(_)) => {
            Failure::Stop(Trouble::NoMarkers(target, error))
        }
        _ if is_lasting(&error) || !is_repeatable => Failure::Stop(Trouble::Partition(target, error)),
        _ => Failure::Retry(Trouble::Partition(target, error)),
    }
}

/// Gives each of `offsets` an abort marker, which no consumer shows.
async fn mark(
    cluster: &Cluster,
    broker: BrokerId,
    write: &Write,
    offsets: &Range<Offset>,
) -> Result<(), Failure> {
    let admin = Admin::new(cluster.clone());
    let target = &write.target;
    let what = "writing transaction markers";
    let end = async {
        let producer = write.identity.and_then(|identity| identity.marker);
        let producer = producer.ok_or_else(|| ClientError::refused(what, ErrorCode::UNSUPPORTED_VERSION))?;
        let topic = WritableTxnMarkerTopic::default()
            .with_name(wire_name(&target.topic))
            .with_partition_indexes(vec![target.partition.raw()]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(producer.id.raw().into())
            .with_producer_epoch(producer.epoch.raw())
            .with_topics(vec![topic]);
        let markers = vec![marker; (offsets.end.raw() - offsets.start.raw()) as usize];

        let response =
            admin.broker(broker).call(&WriteTxnMarkersRequest::default().with_markers(markers)).await?;
        for result in
            response.markers.iter().flat_map(|marker| &marker.topics).flat_map(|topic| &topic.partitions)
        {
            check(result.error_code, what)?;
        }

        // The response has no offsets.
        let mut ends =
            admin.broker(broker).list_offsets(from_ref(target), LATEST, Isolation::ReadUncommitted).await?;
        let (end, _) =
            ends.remove(target).ok_or_else(|| ClientError::NoLeader { partition: target.clone() })??;
        Ok::<_, ClientError>(end)
    };

    match end.await {
        // A response can come before the last marker is replicated.
        Ok(end) if end < offsets.end => Err(Failure::Stop(Trouble::Busy(target.clone()))),
        Ok(end) => landed(write, offsets.end, end),
        Err(error) => Err(failure(write, &write.pieces[0], error)),
    }
}

fn check(code: i16, what: &str) -> Result<(), ClientError> {
    ErrorCode::new(code).ok().map_err(|code| ClientError::refused(what, code))
}

fn wire_name(topic: &TopicName) -> messages::TopicName {
    StrBytes::from_string(topic.to_string()).into()
}
