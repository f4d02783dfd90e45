//! The producer's tasks. One per broker sends the ready batches and handles the responses. A supervisor
//! refreshes metadata, gets the producer id and expires old records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use loggos_protocol::ids::{
    BrokerId, Offset, ProducerEpoch, ProducerId, TopicName, TopicPartition, TransactionalId,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use loggos_protocol::kafka::messages::produce_response::PartitionProduceResponse;
use loggos_protocol::kafka::messages::{self, InitProducerIdRequest, ProduceRequest, ProduceResponse};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::RecordMeta;
use super::accumulator::{Accumulator, Failure, OutgoingBatch, Settings};
use crate::cluster::{Cluster, Lane};
use crate::config::{Acks, ProducerConfig};
use crate::connection::Connection;
use crate::error::ClientError;
use crate::failover::FAILOVER_CHECK;
use crate::metadata::LeaderHint;
use crate::wire::{by_topic, check, millis, wire_text};

/// How often the supervisor checks for expired records.
const SUPERVISOR_TICK: Duration = Duration::from_millis(100);
/// How often an idle worker wakes up.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// Receives a record's outcome.
pub(super) type Waiter = oneshot::Sender<Result<RecordMeta, ClientError>>;

/// What the Produce requests of a transactional producer need.
#[derive(Debug)]
pub(crate) struct Transactional {
    pub id: TransactionalId,
    /// The highest version that its transaction protocol allows.
    pub produce_version: i16,
}

/// The state that the producer's handle and its tasks share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) cluster: Cluster,
    pub(super) config: ProducerConfig,
    transactional: Option<Transactional>,
    pub(super) accumulator: Mutex<Accumulator<Waiter>>,
    /// Notified when records are resolved.
    pub(super) freed: Notify,
    /// Wakes the supervisor.
    pub(super) wake_supervisor: Notify,
    /// Wakes the workers.
    signal: watch::Sender<u64>,
    started: Instant,
    stale: Mutex<BTreeSet<TopicName>>,
    /// The last error that belongs to no batch, such as a failed metadata refresh.
    pub(super) last_failure: Mutex<Option<String>>,
    /// Why a batch was last queued again.
    pub(super) retry_reason: Mutex<Option<ClientError>>,
}

impl Shared {
    pub(super) fn new(
        cluster: Cluster,
        config: ProducerConfig,
        settings: Settings,
        transactional: Option<Transactional>,
    ) -> Self {
        Self {
            cluster,
            config,
            transactional,
            accumulator: Mutex::new(Accumulator::new(settings)),
            freed: Notify::new(),
            wake_supervisor: Notify::new(),
            signal: watch::Sender::new(0),
            started: Instant::now(),
            stale: Mutex::default(),
            last_failure: Mutex::default(),
            retry_reason: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Wakes all workers.
    pub(super) fn wake(&self) {
        self.signal.send_modify(|reasons| *reasons = reasons.wrapping_add(1));
    }

    fn mark_stale(&self, topic: &TopicName) {
        self.stale.lock().insert(topic.clone());
        self.wake_supervisor.notify_one();
    }

    pub(super) fn fail(&self, failed: Vec<(Waiter, ClientError)>) {
        if failed.is_empty() {
            return;
        }
        for (waiter, error) in failed {
            // The caller may have dropped its `Delivery`.
            let _ = waiter.send(Err(error));
        }
        self.freed.notify_waiters();
    }

    /// The batches to send to one broker now, or when to check again.
    fn drain(
        &self,
        broker: BrokerId,
        cursor: &mut Option<TopicPartition>,
    ) -> (Vec<OutgoingBatch>, Option<Duration>) {
        let metadata = self.cluster.known();
        let leads = |at: &TopicPartition| metadata.leader(&at.topic, at.partition) == Some(broker);
        let now = self.now();
        let (drained, next) = {
            let mut accumulator = self.accumulator.lock();
            let drained = accumulator.drain(now, &leads, self.config.max_request_bytes, cursor);
            let next = if drained.outgoing_batches.is_empty() { accumulator.next_wake(now) } else { None };
            (drained, next)
        };
        self.fail(drained.failed);
        (drained.outgoing_batches, next.map(|at| at.saturating_sub(now)))
    }

    fn acknowledge(&self, outgoing: &OutgoingBatch, base: Offset) {
        let written = self.accumulator.lock().acknowledged(&outgoing.partition, outgoing.batch, base);
        let partition = outgoing.partition.partition;
        for (waiter, offset) in written {
            // The caller may have dropped its `Delivery`.
            let _ = waiter.send(Ok(RecordMeta { partition, offset }));
        }
    }

    fn fail_batch(&self, outgoing: OutgoingBatch, error: ClientError) {
        if error.stale_metadata() {
            self.mark_stale(&outgoing.partition.topic);
        }
        tracing::debug!(partition = %outgoing.partition, %error, "a batch was not written");
        let failure = classify(error, self.accumulator.lock().is_idempotent());
        if let Failure::Retry(error) = &failure {
            *self.retry_reason.lock() = Some(error.clone());
        }
        self.requeue(outgoing, failure);
    }

    fn requeue(&self, outgoing: OutgoingBatch, failure: Failure) {
        let failed = self.accumulator.lock().failed(self.now(), outgoing, failure);
        self.fail(failed);
    }

    /// Applies a response's leader hints, and returns the partitions whose leader has changed.
    fn apply_hints<'a>(&self, response: &'a ProduceResponse) -> BTreeSet<(&'a str, i32)> {
        self.cluster.apply_hints(response.responses.iter().flat_map(|topic| {
            topic.partition_responses.iter().map(|result| LeaderHint {
                topic: topic.name.as_str(),
                partition: result.index,
                leader: result.current_leader.leader_id.0,
                epoch: result.current_leader.leader_epoch,
            })
        }))
    }

    /// Fails all batches of a request.
    fn fail_batches(&self, outgoing_batches: Vec<OutgoingBatch>, error: &ClientError) {
        for outgoing in outgoing_batches {
            self.fail_batch(outgoing, error.clone());
        }
        self.wake();
    }

    /// Resolves a request's batches by its response.
    fn complete(
        &self,
        broker: BrokerId,
        outgoing_batches: Vec<OutgoingBatch>,
        result: Result<ProduceResponse, ClientError>,
    ) {
        let response = match result {
            Ok(response) => response,
            Err(error) => return self.fail_batches(outgoing_batches, &error),
        };
        let mut responses = BTreeMap::new();
        for topic in &response.responses {
            responses.extend(
                topic
                    .partition_responses
                    .iter()
                    .map(|partition| ((topic.name.as_str(), partition.index), partition)),
            );
        }
        let moved = self.apply_hints(&response);
        let known = self.cluster.known();
        for outgoing in outgoing_batches {
            let at = (outgoing.partition.topic.as_str(), outgoing.partition.partition.raw());
            match responses.get(&at) {
                Some(result) if is_written(result) => {
                    self.acknowledge(&outgoing, Offset::new(result.base_offset))
                }
                Some(result) => {
                    let error = rejection(&outgoing.partition, result);
                    // An earlier response may have named the new leader already.
                    let leader = known.leader(&outgoing.partition.topic, outgoing.partition.partition);
                    if moved.contains(&at)
                        || (error.stale_metadata() && leader.is_some_and(|id| id != broker))
                    {
                        self.requeue(outgoing, Failure::Moved(error));
                    } else {
                        self.fail_batch(outgoing, error);
                    }
                }
                None => {
                    let reason = "its response omits the partition".to_owned();
                    let address = "the leader".to_owned();
                    self.fail_batch(outgoing, ClientError::Disconnected { address, reason });
                }
            }
        }
        self.freed.notify_waiters();
        self.wake();
    }

    fn expire(&self) {
        let last_failure = self.last_failure.lock().clone();
        let mut expired = self.accumulator.lock().expire(self.now());
        for (_, error) in &mut expired {
            if let ClientError::Undelivered { last: last @ None, .. } = error {
                last.clone_from(&last_failure);
            }
        }
        self.fail(expired);
    }
}

fn is_written(result: &PartitionProduceResponse) -> bool {
    let code = ErrorCode::new(result.error_code);
    // A duplicate means that the broker has the records, but no longer knows their offset.
    code.is_none() || code == ErrorCode::DUPLICATE_SEQUENCE_NUMBER
}

fn rejection(partition: &TopicPartition, result: &PartitionProduceResponse) -> ClientError {
    ClientError::Refused {
        what: format!("writing to {partition}"),
        code: ErrorCode::new(result.error_code),
        message: result.error_message.as_ref().map(ToString::to_string),
    }
}

fn classify(error: ClientError, idempotent: bool) -> Failure {
    let is_sequence_error = matches!(
        error.code(),
        Some(
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                | ErrorCode::UNKNOWN_PRODUCER_ID
                | ErrorCode::INVALID_PRODUCER_EPOCH
        )
    );
    let too_large =
        matches!(error.code(), Some(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE));
    if too_large {
        Failure::TooLarge(error)
    } else if is_sequence_error && idempotent {
        Failure::Sequence(error)
    } else if error.retriable() || error.code() == Some(ErrorCode::CONCURRENT_TRANSACTIONS) {
        Failure::Retry(error)
    } else {
        Failure::Fatal(error)
    }
}

/// Runs until it is aborted, and all workers with it.
pub(super) async fn supervise(shared: Arc<Shared>) {
    let mut workers = JoinSet::new();
    let mut working = BTreeSet::new();
    let mut failures = 0;
    loop {
        while let Some(ended) = workers.try_join_next() {
            if let Ok(broker) = ended {
                working.remove(&broker);
            }
        }
        let outcome = match init_producer_id(&shared).await {
            Ok(()) => refresh_metadata(&shared).await,
            Err(error) => {
                if !error.retriable() {
                    // The broker will never grant a producer id, and nothing is in flight.
                    let failed = shared.accumulator.lock().fail_all(&error);
                    shared.fail(failed);
                }
                Err(error)
            }
        };
        failures = if outcome.is_ok() { 0 } else { failures + 1 };
        *shared.last_failure.lock() = outcome.err().map(|error| error.to_string());
        shared.expire();
        for &broker in shared.cluster.known().brokers.keys() {
            if working.insert(broker) {
                workers.spawn(work(Arc::clone(&shared), broker));
            }
        }
        if failures > 0 {
            sleep(shared.cluster.backoff(failures)).await;
        } else {
            tokio::select! {
                () = shared.wake_supervisor.notified() => {}
                () = sleep(SUPERVISOR_TICK) => {}
            }
        }
    }
}

/// Requests a producer id once the first record is queued.
async fn init_producer_id(shared: &Shared) -> Result<(), ClientError> {
    let needed = {
        let accumulator = shared.accumulator.lock();
        accumulator.lacks_identity() && accumulator.used() > 0
    };
    if !needed {
        return Ok(());
    }
    let connection = shared.cluster.any().await?;
    // Without a transactional id the timeout means nothing; Java's client says the same.
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_transaction_timeout_ms(i32::MAX)
        .with_producer_id(messages::ProducerId(ProducerId::NONE.raw()))
        .with_producer_epoch(-1);
    let response = match connection.call(&request, shared.config.cluster.request_timeout).await {
        Ok(response) => response,
        Err(ClientError::Unsupported { address, .. }) => {
            tracing::warn!(
                broker = address,
                "the broker does not support idempotence; continuing without it, so retries may duplicate records"
            );
            shared.accumulator.lock().disable_idempotence();
            shared.wake();
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    check(response.error_code, "requesting a producer id")?;
    let (id, epoch) = (ProducerId::new(response.producer_id.0), ProducerEpoch::new(response.producer_epoch));
    shared.accumulator.lock().set_identity(id, epoch);
    shared.wake();
    Ok(())
}

/// Refreshes the topics with stale leaders, and those with records but no leader.
async fn refresh_metadata(shared: &Shared) -> Result<(), ClientError> {
    let mut topics = std::mem::take(&mut *shared.stale.lock());
    let metadata = shared.cluster.known();
    {
        let accumulator = shared.accumulator.lock();
        let leaderless =
            accumulator.waiting_partitions().filter(|at| metadata.leader(&at.topic, at.partition).is_none());
        topics.extend(leaderless.map(|at| at.topic.clone()));
    }
    if topics.is_empty() {
        return shared.cluster.refresh_expired().await;
    }
    let topics: Vec<TopicName> = topics.into_iter().collect();
    let refreshed = shared.cluster.refresh(&topics).await;
    if refreshed.is_err() {
        shared.stale.lock().extend(topics);
    }
    shared.wake();
    refreshed.map(|_| ())
}

/// The requests in flight to one broker.
#[derive(Default)]
struct InFlight {
    responses: FuturesUnordered<BoxFuture<'static, ()>>,
    /// Their topics.
    topics: BTreeSet<TopicName>,
    connection: Option<Arc<Connection>>,
    /// When to check whether the broker still leads.
    failover: Option<Instant>,
}

impl InFlight {
    fn add(
        &mut self,
        connection: Arc<Connection>,
        topics: BTreeSet<TopicName>,
        completion: BoxFuture<'static, ()>,
    ) {
        self.responses.push(completion);
        self.topics.extend(topics);
        self.connection = Some(connection);
        self.failover.get_or_insert_with(|| Instant::now() + FAILOVER_CHECK);
    }

    /// A response has arrived.
    fn note_response(&mut self) {
        self.failover = (!self.responses.is_empty()).then(|| Instant::now() + FAILOVER_CHECK);
        if self.responses.is_empty() {
            // Don't keep an unused connection alive.
            (self.topics, self.connection) = (BTreeSet::new(), None);
        }
    }

    /// The topics of the requests in flight, if it is time to check their leaders.
    fn recheck(&mut self) -> Option<&BTreeSet<TopicName>> {
        self.failover.filter(|at| *at <= Instant::now())?;
        self.failover = Some(Instant::now() + FAILOVER_CHECK);
        Some(&self.topics)
    }
}

/// Serves one broker until it leaves the cluster.
async fn work(shared: Arc<Shared>, broker: BrokerId) -> BrokerId {
    let mut signal = shared.signal.subscribe();
    let mut in_flight = InFlight::default();
    let mut cursor = None;
    loop {
        signal.borrow_and_update();
        let is_known = shared.cluster.known().brokers.contains_key(&broker);
        if let Some(connection) = in_flight.connection.as_ref().filter(|_| !is_known) {
            // Its partitions have other leaders, and a stalled broker may never respond.
            connection.disconnect("it has left the cluster");
        }
        in_flight.recheck().into_iter().flatten().for_each(|topic| shared.mark_stale(topic));
        let mut wake =
            in_flight.failover.map_or(IDLE_TICK, |at| at.saturating_duration_since(Instant::now()));
        if in_flight.responses.len() < shared.config.max_in_flight {
            let (outgoing_batches, next) = shared.drain(broker, &mut cursor);
            if !outgoing_batches.is_empty() {
                dispatch(&shared, broker, outgoing_batches, &mut in_flight).await;
                continue;
            }
            wake = next.unwrap_or(IDLE_TICK).min(wake);
            if in_flight.responses.is_empty() && !is_known {
                return broker;
            }
        }
        tokio::select! {
            Some(()) = in_flight.responses.next() => in_flight.note_response(),
            changed = signal.changed() => if changed.is_err() { return broker },
            () = sleep(wake) => {}
        }
    }
}

/// Sends one request, and adds it to `in_flight` unless it is resolved at once.
async fn dispatch(
    shared: &Arc<Shared>,
    broker: BrokerId,
    outgoing_batches: Vec<OutgoingBatch>,
    in_flight: &mut InFlight,
) {
    let timeout = shared.config.cluster.request_timeout;
    let connection = match shared.cluster.connection(broker, Lane::Produce).await {
        Ok(connection) => connection,
        Err(error) => return shared.fail_batches(outgoing_batches, &error),
    };
    let outgoing_batches: Vec<OutgoingBatch> =
        outgoing_batches.into_iter().map(OutgoingBatch::seal).collect();
    let transactional = shared.transactional.as_ref();
    let request = request_of(&shared.config, &outgoing_batches)
        .with_transactional_id(transactional.map(|one| wire_text(one.id.as_str()).into()));
    if shared.config.acks == Acks::None {
        match connection.send_only(&request, timeout).await {
            Ok(()) => {
                outgoing_batches.iter().for_each(|outgoing| shared.acknowledge(outgoing, Offset::new(-1)));
                shared.freed.notify_waiters();
            }
            Err(error) => shared.fail_batches(outgoing_batches, &error),
        }
        return;
    }
    match connection
        .begin_up_to(&request, transactional.map_or(i16::MAX, |one| one.produce_version), timeout)
        .await
    {
        Ok(pending) => {
            let (shared, held) = (Arc::clone(shared), Arc::clone(&connection));
            let topics = outgoing_batches.iter().map(|outgoing| outgoing.partition.topic.clone()).collect();
            let completion = async move {
                let response = pending.answer().await;
                // The connection must outlive the wait for its responses.
                drop(held);
                shared.complete(broker, outgoing_batches, response);
            };
            in_flight.add(connection, topics, Box::pin(completion));
        }
        Err(error) => shared.fail_batches(outgoing_batches, &unsent(error)),
    }
}

/// Maps an error from before the request was sent to one whose outcome is certain.
fn unsent(error: ClientError) -> ClientError {
    match error {
        ClientError::Disconnected { address, reason } => ClientError::Connect { address, reason },
        ClientError::Timeout { what, .. } => ClientError::Connect {
            address: "the leader".to_owned(),
            reason: format!("{what} takes too long"),
        },
        other => other,
    }
}

fn request_of(config: &ProducerConfig, outgoing_batches: &[OutgoingBatch]) -> ProduceRequest {
    let entries = outgoing_batches.iter().map(|outgoing| {
        let data = PartitionProduceData::default()
            .with_index(outgoing.partition.partition.raw())
            .with_records(outgoing.sealed().map(loggos_protocol::batch::Batch::to_bytes));
        (&outgoing.partition, data)
    });
    let topic =
        |name, partitions| TopicProduceData::default().with_name(name).with_partition_data(partitions);
    ProduceRequest::default()
        .with_acks(config.acks.raw())
        .with_timeout_ms(millis(config.cluster.request_timeout))
        .with_topic_data(by_topic(entries, topic))
}
