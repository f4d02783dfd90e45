//! One fetch request of a session, and what its response says about each partition.

use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicPartition};
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use loggos_protocol::kafka::{ApiKey, ErrorCode};
use tokio::time::Instant;

use super::cursor::Outcome;
use super::session::{Entry, Session, TOPIC_ID_VERSION};
use crate::cluster::Lane;
use crate::consumer::planted::Bug;
use crate::error::ClientError;
use crate::simple::{EPOCH_VERSION, SimpleConsumer, clamp, is_discarded, leader_hint};
use crate::wire::check;

pub type Outcomes = Vec<(TopicPartition, Entry, Result<Outcome, ClientError>)>;

/// In a strict fetch, records that are less than this part of their response are copied out of it.
const SHARED_PART: usize = 8;

/// Partitions without news have no outcome. For `is_strict` see [`Policy`](super::Policy).
pub async fn fetch(
    consumer: &SimpleConsumer,
    broker: BrokerId,
    session: &mut Session,
    max_wait: Duration,
    is_strict: bool,
) -> Result<Outcomes, ClientError> {
    let connection = consumer.cluster().connection(broker, Lane::Fetch).await?;
    let by_id = connection.supports(ApiKey::Fetch, TOPIC_ID_VERSION)
        && session.has_topic_ids()
        && !Bug::FetchOmitsTopicId.is_planted();
    let version = if by_id { TOPIC_ID_VERSION } else { connection.agreed::<FetchRequest>()? };

    let config = consumer.config();
    let request = consumer.empty_fetch(max_wait, &session.size);
    let request = session.request(request, version, clamp(config.partition_max_bytes));
    let partitions = || session.entries().keys().collect();
    let mut response = consumer.send_fetch(broker, &connection, &request, version, &partitions).await?;

    let is_evicted = matches!(
        ErrorCode::new(response.error_code),
        ErrorCode::FETCH_SESSION_ID_NOT_FOUND | ErrorCode::INVALID_FETCH_SESSION_EPOCH
    );
    // Without `accepted`, the next request is a full one, and opens a new session. If a full one fails so,
    // that is an error, or it would be repeated without a backoff.
    if is_evicted && request.session_epoch > 0 {
        return Ok(Vec::new());
    }
    check(response.error_code, "fetching")?;
    session.accepted(&request, response.session_id);

    if is_discarded(&response) {
        let partition_bytes = config.partition_max_bytes.saturating_mul(session.entries().len());
        session.size.note_discarded(config.max_bytes.min(partition_bytes), Instant::now().into_std());
        if !session.size.is_starved(consumer.cluster().config().request_timeout) {
            return Ok(Vec::new());
        }
        if request.session_epoch == 0 {
            return Err(connection.quota_too_low());
        }

        // The partitions may only be idle. A response to a full request has them all, unless it is discarded.
        session.reset();
        return Ok(Vec::new());
    }
    session.size.note_served();

    if is_strict {
        copy_small_parts(&mut response);
    }

    let mut outcomes = Vec::new();
    for topic in &response.responses {
        let Some(name) = session.name_of(topic) else { continue };
        consumer.cluster().apply_hints(topic.partitions.iter().map(|data| leader_hint(name.as_str(), data)));
        for data in &topic.partitions {
            let partition = TopicPartition::new(name.clone(), PartitionId::new(data.partition_index));
            let Some(&entry) = session.entries().get(&partition) else { continue };

            let is_validated = version >= EPOCH_VERSION && entry.last_epoch != LeaderEpoch::NONE;
            let outcome = match consumer.read(&partition, entry.from.offset, is_validated, data).await {
                Ok(batches) => Ok(Outcome::Batches(Box::new(batches))),
                Err(ClientError::Diverged { epoch, end, log_start, .. }) if !is_strict => {
                    Ok(Outcome::Diverged { epoch, end, log_start })
                }
                Err(error) => Err(error),
            };
            outcomes.push((partition, entry, outcome));
        }
    }

    if is_strict && !by_id {
        reject_recreated_topics(consumer, &mut outcomes).await?;
    }
    Ok(outcomes)
}

/// Records keep their whole response in memory. A few that wait in a stalled queue must not do that.
fn copy_small_parts(response: &mut FetchResponse) {
    let length = |data: &PartitionData| data.records.as_ref().map_or(0, Bytes::len);
    let total: usize = response.responses.iter().flat_map(|topic| &topic.partitions).map(length).sum();

    for data in response.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
        if length(data) < total / SHARED_PART {
            data.records = data.records.as_deref().map(Bytes::copy_from_slice);
        }
    }
}

/// Fails the outcomes of a fetch by name that may be of another topic than their positions.
async fn reject_recreated_topics(
    consumer: &SimpleConsumer,
    outcomes: &mut Outcomes,
) -> Result<(), ClientError> {
    let identified = outcomes.iter().filter(|(_, entry, _)| entry.from.topic != TopicId::NONE);
    let mut topics = Vec::from_iter(identified.map(|(partition, ..)| partition.topic.clone()));
    topics.dedup();
    if topics.is_empty() {
        return Ok(());
    }

    let metadata = consumer.cluster().refresh_now(&topics).await?;
    for (partition, entry, outcome) in outcomes {
        let id = metadata.topics.get(&partition.topic).map_or(TopicId::NONE, |topic| topic.id);
        if id != entry.from.topic && ![id, entry.from.topic].contains(&TopicId::NONE) {
            *outcome = Err(ClientError::refused(format!("reading {partition}"), ErrorCode::UNKNOWN_TOPIC_ID));
        }
    }
    Ok(())
}
