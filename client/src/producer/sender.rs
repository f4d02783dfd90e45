//! One task per broker, which sends the ready batches and handles the responses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{BrokerId, Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::ProduceResponse;
use loggos_protocol::kafka::messages::produce_response::PartitionProduceResponse;
use loggos_protocol::kafka::{ErrorCode, produce};
use tokio::time::{Instant, sleep_until};

use super::accumulator::{Failure, OutgoingBatch};
use super::shared::{PRODUCING, Shared};
use super::single_batch::{omitted, unreadable, unsent};
use crate::cluster::Lane;
use crate::config::Acks;
use crate::connection::Connection;
use crate::deadline::deadline_after;
use crate::error::ClientError;
use crate::failover::FAILOVER_CHECK;
use crate::metadata::LeaderHint;
use crate::wire::wire_text;

/// The partitions whose metadata one failover check may cost, on average.
const PARTITIONS_PER_CHECK: usize = 2_000;

/// The requests in flight to one broker.
#[derive(Default)]
struct InFlight {
    responses: FuturesUnordered<BoxFuture<'static, ()>>,
    /// The topics that the requests write to.
    topics: BTreeSet<TopicName>,
    connection: Option<Arc<Connection>>,
    /// When to check whether the broker still leads.
    failover: Option<Instant>,
    /// The checks since the last response or refresh of the topics.
    checks: usize,
}

impl InFlight {
    fn note_response(&mut self) {
        self.checks = 0;
        if self.responses.is_empty() {
            self.failover = None;
            // Don't keep an unused connection alive.
            self.topics = BTreeSet::new();
            self.connection = None;
        } else {
            self.failover = Some(Instant::now() + FAILOVER_CHECK);
        }
    }

    /// While the broker is silent, has the list of brokers refreshed, and wide topics less often.
    fn check_failover(&mut self, shared: &Shared) {
        if self.failover.is_none_or(|at| Instant::now() < at) {
            return;
        }
        self.failover = Some(Instant::now() + FAILOVER_CHECK);
        self.checks += 1;

        let known = shared.cluster.known();
        let widths = self.topics.iter().filter_map(|topic| Some(known.topics.get(topic)?.partitions.len()));
        if self.checks * PARTITIONS_PER_CHECK < widths.sum() {
            shared.mark_stale([]);
            return;
        }

        self.checks = 0;
        shared.mark_stale(self.topics.iter().cloned());
    }
}

/// Serves one broker until it leaves the cluster.
pub(super) async fn send_to(shared: Arc<Shared>, broker: BrokerId) -> BrokerId {
    let mut in_flight = InFlight::default();
    loop {
        // Created before the checks, so that it sees a wake-up between them and the wait.
        let signal = shared.wake_senders.notified();
        if !shared.cluster.known().brokers.contains_key(&broker) {
            let Some(connection) = &in_flight.connection else { return broker };
            // Its partitions have other leaders, and a stalled broker may never respond.
            connection.disconnect("it has left the cluster");
        }

        in_flight.check_failover(&shared);
        let mut wake = in_flight.failover.unwrap_or_else(|| deadline_after(Duration::MAX));

        // The batches of a broken connection return to their queues before later ones are sent.
        let is_broken = in_flight.connection.as_ref().is_some_and(|connection| connection.is_broken());
        if !is_broken && in_flight.responses.len() < shared.config.max_in_flight.max(1) {
            let (ready, next) = shared.with(|accumulator| {
                shared.route(accumulator);
                (accumulator.next_ready(broker), accumulator.next_wake())
            });
            if ready.is_some() {
                dispatch(&shared, broker, &mut in_flight).await;
                continue;
            }
            if let Some(at) = next {
                wake = wake.min(deadline_after(at.saturating_sub(shared.now())));
            }
        }

        tokio::select! {
            biased;
            Some(()) = in_flight.responses.next() => in_flight.note_response(),
            () = signal => {}
            () = sleep_until(wake) => {}
        }
    }
}

/// Sends one request, and adds it to `in_flight` unless it is resolved at once.
async fn dispatch(shared: &Arc<Shared>, broker: BrokerId, in_flight: &mut InFlight) {
    let config = &shared.config;
    let transactional = shared.transactional.as_ref();

    // Meanwhile the batches stay in their queues, where they can expire unsent or move to another leader.
    let connected = shared.cluster.connection(broker, Lane::Produce).await;
    let batches =
        shared.with(|accumulator| accumulator.drain(shared.now(), broker, config.max_request_bytes));
    let connection = match connected {
        Ok(_) if batches.is_empty() => return,
        Ok(connection) => connection,
        Err(error) => {
            fail_batches(shared, batches, &error);
            return;
        }
    };

    let batches: Vec<OutgoingBatch> = batches.into_iter().map(OutgoingBatch::seal).collect();
    let records = batches.iter().filter_map(|one| Some((&one.partition, one.sealed()?.to_bytes())));
    let timeout = config.cluster.request_timeout;
    let request = produce::request(records, timeout)
        .with_acks(config.acks.raw())
        .with_transactional_id(transactional.map(|one| wire_text(one.id.as_str()).into()));

    if config.acks == Acks::None {
        match connection.send_only(&request, timeout).await {
            Ok(()) => acknowledge(shared, batches.into_iter().map(|one| (one, Offset::new(-1))).collect()),
            Err(error) => fail_batches(shared, batches, &error),
        }
        return;
    }

    let version = transactional.map_or(i16::MAX, |one| one.produce_version);
    let pending = match connection.begin_up_to(&request, version, timeout).await {
        Ok(pending) => pending,
        Err(error) => {
            // `begin_up_to` fails only before it queues the request, so this attempt wrote nothing.
            fail_batches(shared, batches, &unsent(error));
            return;
        }
    };

    in_flight.topics.extend(batches.iter().map(|outgoing| outgoing.partition.topic.clone()));
    in_flight.connection = Some(Arc::clone(&connection));
    in_flight.failover.get_or_insert_with(|| Instant::now() + FAILOVER_CHECK);
    let shared = Arc::clone(shared);
    in_flight.responses.push(Box::pin(async move {
        match pending.answer().await {
            Ok(response) => complete(&shared, broker, batches, &response),
            Err(error) => fail_batches(&shared, batches, &unreadable(&connection, error)),
        }
    }));
}

/// Resolves a request's batches by its response.
///
/// A batch is acknowledged only if its own partition's result reports it as written or as a duplicate. For a
/// partition that the response omits, the attempt's outcome is unknown.
fn complete(shared: &Shared, broker: BrokerId, batches: Vec<OutgoingBatch>, response: &ProduceResponse) {
    let results = response.responses.iter().flat_map(|topic| {
        topic.partition_responses.iter().map(|result| ((result.index, topic.name.as_str()), result))
    });
    let mut results: Vec<_> = results.collect();
    results.sort_unstable_by_key(|(at, _)| *at);

    let moved = shared.cluster.apply_hints(results.iter().map(|&((partition, topic), result)| LeaderHint {
        topic,
        partition,
        leader: result.current_leader.leader_id.0,
        epoch: result.current_leader.leader_epoch,
    }));

    let mut written = Vec::with_capacity(batches.len());
    for outgoing in batches {
        let TopicPartition { topic, partition } = &outgoing.partition;
        let found = results.binary_search_by(|(at, _)| at.cmp(&(partition.raw(), topic.as_str())));
        match found.map(|index| results[index].1) {
            Ok(result) if is_written(result) => written.push((outgoing, Offset::new(result.base_offset))),
            Ok(result) => {
                let error = rejection(&outgoing.partition, result);
                // An earlier response may have named the new leader already.
                let leader = shared.cluster.known().leader(topic, *partition);
                if moved.contains(&(topic.as_str(), partition.raw()))
                    || (error.stale_metadata() && leader.is_some_and(|id| id != broker))
                {
                    shared.with(|accumulator| {
                        accumulator.failed(shared.now(), outgoing, Failure::Moved(error))
                    });
                } else {
                    fail_batches(shared, vec![outgoing], &error);
                }
            }
            Err(_) => fail_batches(shared, vec![outgoing], &omitted()),
        }
    }

    acknowledge(shared, written);
}

fn acknowledge(shared: &Shared, written: Vec<(OutgoingBatch, Offset)>) {
    shared.with(|accumulator| {
        let now = shared.now();
        for (outgoing, base) in &written {
            accumulator.acknowledged(now, outgoing, *base);
        }
    });
}

fn fail_batches(shared: &Shared, batches: Vec<OutgoingBatch>, error: &ClientError) {
    if error.stale_metadata() {
        shared.mark_stale(batches.iter().map(|outgoing| outgoing.partition.topic.clone()));
    }

    let failure = classify(error.clone(), shared.with(|accumulator| accumulator.is_idempotent()));
    if matches!(failure, Failure::Retry(_)) {
        *shared.retry_reason.lock() = Some(error.clone());
    }
    match error.retriable() {
        true => shared.cluster.warn(PRODUCING, error),
        false => tracing::debug!(%error, "a batch was not written"),
    }

    shared.with(|accumulator| {
        let now = shared.now();
        for outgoing in batches {
            accumulator.failed(now, outgoing, failure.clone());
        }
    });
}

fn is_written(result: &PartitionProduceResponse) -> bool {
    let code = ErrorCode::new(result.error_code);
    // A duplicate means that the broker has the records, but no longer knows their offset.
    code.is_none() || code == ErrorCode::DUPLICATE_SEQUENCE_NUMBER
}

fn rejection(partition: &TopicPartition, result: &PartitionProduceResponse) -> ClientError {
    let error = ClientError::Refused {
        what: format!("writing to {partition}"),
        code: ErrorCode::new(result.error_code),
        message: result.error_message.as_ref().map(ToString::to_string),
    };
    error.needing(Operation::Write, Resource::topic(partition.topic.as_str()))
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
