//! Writes one request's records with `acks=all`, each partition's in order.
//!
//! A shared producer would put the records of several requests into one batch, which one invalid record
//! rejects. A producer for each request would leave as many producer ids in the partitions.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::time::Duration;

use futures::future::join_all;
use loggos_client::metadata::TopicMetadata;
use loggos_client::producer::of_key;
use loggos_client::{ClientError, Cluster, ErrorCode, Message, PartitionId, TopicName, TopicPartition};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::kafka::StrBytes;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::produce_response::PartitionProduceResponse;
use loggos_protocol::kafka::messages::{self, MetadataRequest};
use loggos_protocol::kafka::produce::FAILED_AFTER_APPEND;
use loggos_runtime::options::now;
use tokio::time::{Instant, sleep};

use crate::call::Call;
use crate::error::{Error, Result};
use crate::formats::{Addressed, Records};
use crate::pacer::{Turn, Uncancellable};
use crate::topics;

/// Just below the default of `max.message.bytes`. Batches shrink if the topic takes less.
const BATCH_BYTES: usize = 1_000_000;
/// After an invalid record. A response names only so many, and the rest of their batch is sent again.
const SUSPECT_BATCH_BYTES: usize = 16 << 10;
/// How long a batch is retried after it was first sent, and how long its acknowledgement may take.
const TIMEOUT: Duration = Duration::from_secs(15);
/// How long a batch waits for its turn while the broker neither acknowledges nor throttles the batches ahead.
/// Longer than the response to such a batch may take.
const TURN_TIMEOUT: Duration = Duration::from_secs(35);
/// How long a request waits for the creation of its topic. Longer than a broker's longest throttle time.
const CREATION_TIMEOUT: Duration = Duration::from_secs(30);
const CREATION_BACKOFF: Duration = Duration::from_millis(200);

/// What became of a partition's records.
pub struct Written {
    pub partition: PartitionId,
    /// Their indexes in the request, without the invalid ones.
    pub indexes: Vec<usize>,
    /// The offsets of the first ones.
    pub offsets: Vec<i64>,
    /// Why the others were not written.
    pub failure: Option<Error>,
    /// The broker's reasons for single records, by their indexes in the request.
    pub invalid: BTreeMap<usize, String>,
    /// The error that came with the first of those.
    pub rejection: Option<Error>,
}

impl Written {
    fn pending(partition: PartitionId, indexes: Vec<usize>) -> Self {
        Self {
            partition,
            indexes,
            offsets: Vec::new(),
            failure: None,
            invalid: BTreeMap::new(),
            rejection: None,
        }
    }
}

/// An error means that nothing was written.
pub async fn write(call: &Call, name: &TopicName, records: &Records) -> Result<Vec<Written>> {
    let Records { all: records, invalid } = records;
    // A request with nothing but invalid records creates no topic.
    if !invalid.is_empty() && invalid.len() == records.len() {
        return Ok(Vec::new());
    }

    let highest = records.iter().filter_map(|(partition, _)| *partition).max();
    let topic = look_up(&call.cluster, name, highest).await?;

    // Records without a key stay together, and so in order.
    let led = topic.partitions.iter().filter(|(_, partition)| partition.leader.is_some());
    let led: Vec<PartitionId> = led.map(|(id, _)| *id).collect();
    let keyless_partition =
        led.get(now().raw() as usize % led.len().max(1)).copied().unwrap_or(PartitionId::new(0));
    let count = topic.partitions.len().max(1) as i32;

    let mut indexes: BTreeMap<PartitionId, Vec<usize>> = BTreeMap::new();
    for (index, (partition, message)) in
        records.iter().enumerate().filter(|(index, _)| !invalid.contains_key(index))
    {
        let partition =
            partition.or_else(|| Some(of_key(message.key.as_ref()?, count))).unwrap_or(keyless_partition);
        indexes.entry(partition).or_default().push(index);
    }

    let (known, mut unknown): (Vec<_>, Vec<_>) = indexes
        .into_iter()
        .map(|(partition, indexes)| Written::pending(partition, indexes))
        .partition(|one| topic.partitions.contains_key(&one.partition));
    if known.is_empty()
        && let Some(one) = unknown.first()
    {
        return Err(topics::unknown_partition(name, one.partition));
    }
    for one in &mut unknown {
        one.failure = Some(topics::unknown_partition(name, one.partition));
    }

    let write = |mut written: Written| async move {
        let target = TopicPartition { topic: name.clone(), partition: written.partition };
        written.failure = write_partition(call, &target, records, &mut written).await.err();
        written
    };
    let mut written = join_all(known.into_iter().map(write)).await;
    written.append(&mut unknown);
    Ok(written)
}

/// The topic, from the cache if that has `partition`. It is created if the brokers and the ACLs allow that.
async fn look_up(
    cluster: &Cluster,
    name: &TopicName,
    partition: Option<PartitionId>,
) -> Result<TopicMetadata> {
    let known = topics::find(&cluster.known(), name).ok().cloned();
    if let Some(topic) = known.filter(|topic| partition.is_none_or(|id| topic.partitions.contains_key(&id))) {
        return Ok(topic);
    }

    let topic = MetadataRequestTopic::default().with_name(Some(wire_name(name)));
    let request =
        MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true);

    // Only a repeated request creates the topic once the user's mutation quota allows that.
    let deadline = Instant::now() + CREATION_TIMEOUT;
    loop {
        let response = cluster.any().await?.call(&request, TIMEOUT).await?;
        if response.topics.iter().all(|topic| topic.error_code != ErrorCode::LEADER_NOT_AVAILABLE.raw()) {
            return topics::fresh(cluster, name).await;
        }

        if Instant::now() >= deadline {
            return Err(Error::Unavailable(format!(
                "topic '{name}' is not created yet, perhaps because of the quota controller_mutation_rate; \
                 nothing was written"
            )));
        }
        sleep(CREATION_BACKOFF).await;
    }
}

fn wire_name(name: &TopicName) -> messages::TopicName {
    messages::TopicName(StrBytes::from_string(name.to_string()))
}

/// An invalid record fails alone. Any other failure stops it, so that a retry of the rest keeps the order.
async fn write_partition(
    call: &Call,
    target: &TopicPartition,
    records: &[Addressed],
    written: &mut Written,
) -> Result<()> {
    let cluster = &call.cluster;
    let new_retry = || cluster.retry("writing records from HTTP").within(TIMEOUT);
    let mut limit = BATCH_BYTES;
    let mut retry = None;
    while written.offsets.len() < written.indexes.len() {
        let rest = &written.indexes[written.offsets.len()..];
        let batch = first_batch(rest.iter().map(|index| &records[*index].1), limit);
        let count = i64::from(batch.header.record_count);
        let batch_bytes = batch.len();

        let turn = wait_for_turn(call, target, batch_bytes).await?;
        // The wait for a throttle is no failure, so the time for retries begins only now.
        let batch_retry = retry.get_or_insert_with(new_retry);

        let error = match send(cluster, target, batch, turn).await {
            Ok(response) if response.error_code == 0 => {
                written.offsets.extend(response.base_offset..response.base_offset + count);
                retry = None;
                continue;
            }
            Ok(response) if response.error_message.as_deref() == Some(FAILED_AFTER_APPEND) => {
                return Err(Error::Unavailable(FAILED_AFTER_APPEND.to_owned()));
            }
            Ok(response) => {
                written.invalid.extend(response.record_errors.iter().filter_map(|named| {
                    let index = rest.get(usize::try_from(named.batch_index).ok()?)?;
                    Some((*index, named.batch_index_error_message.as_ref()?.to_string()))
                }));
                let message = response.error_message.as_ref().map(ToString::to_string);
                let code = ErrorCode::new(response.error_code);
                ClientError::Refused { what: format!("writing to {target}"), code, message }
            }
            Err(error) => error,
        };

        if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) && count > 1 {
            limit = batch_bytes / 2;
            continue;
        } else if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) {
            written.invalid.insert(rest[0], error.to_string());
        }

        // The broker appends nothing of a batch with an invalid record, so the others can be sent again.
        let sent = written.offsets.len()..written.offsets.len() + count as usize;
        let removed = written.indexes.extract_if(sent, |index| written.invalid.contains_key(index)).count();
        if removed > 0 {
            if count > 1 {
                limit = limit.min(SUSPECT_BATCH_BYTES);
            }
            written.rejection.get_or_insert(error.into());
            continue;
        }

        if error.stale_metadata()
            && let Ok(metadata) = cluster.refresh(from_ref(&target.topic)).await
            && let Err(gone @ Error::UnknownTopic(_)) = topics::find(&metadata, &target.topic)
        {
            return Err(gone);
        }

        // The batches have no producer id, so the broker can't detect a duplicate. Only a batch that was
        // certainly not appended is retried.
        if error.outcome_unknown() {
            return Err(Error::Unavailable(format!("the records may or may not have been written: {error}")));
        }
        batch_retry.failed(error).await?;
    }
    Ok(())
}

/// Queues a batch behind its address's other batches for the partition's leader. Partitions without a leader
/// have no queue.
async fn wait_for_turn(call: &Call, target: &TopicPartition, bytes: usize) -> Result<Option<Turn>> {
    let leader = || call.cluster.known().leader(&target.topic, target.partition);

    while let Some(broker) = leader() {
        let Some(turn) = call.share.pacer(broker).turn(bytes, TURN_TIMEOUT).await else {
            let why = format!("broker {broker} acknowledges no records, so these records were not sent");
            return Err(Error::Unavailable(why));
        };

        // A new leader has a queue of its own.
        if leader() == Some(broker) {
            return Ok(Some(turn));
        }
    }
    Ok(None)
}

/// Sends a batch once, and tells its queue about the response.
async fn send(
    cluster: &Cluster,
    target: &TopicPartition,
    batch: Batch,
    turn: Option<Turn>,
) -> std::result::Result<PartitionProduceResponse, ClientError> {
    let Some(turn) = turn else { return cluster.produce_batch(target, &batch, TIMEOUT).await };

    let cluster = cluster.clone();
    let target = target.clone();
    let exchange = async move {
        let (response, throttle_time) = cluster.produce_batch_with_throttle(&target, &batch, TIMEOUT).await?;
        turn.end_with_response(throttle_time, response.error_code == 0);
        Ok(response)
    };
    Uncancellable::new(exchange).await
}

/// The first messages that fit into `limit` bytes; at least one.
fn first_batch<'a>(messages: impl Iterator<Item = &'a Message>, limit: usize) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let now = now();
    for Message { key, value, headers, timestamp } in messages {
        let timestamp = timestamp.unwrap_or(now);
        let view = RecordView { timestamp, key: key.as_deref(), value: value.as_deref(), headers };
        if !builder.is_empty() && builder.len() + builder.record_len(&view) > limit {
            break;
        }
        builder.push(&view);
    }
    builder.build()
}
