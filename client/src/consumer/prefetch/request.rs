//! One fetch request of a session, and what its response says about each partition.

use std::time::Duration;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicPartition};
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::{ApiKey, ErrorCode};

use super::cursor::Outcome;
use super::session::{EPOCH_VERSION, Entry, Session, TOPIC_ID_VERSION};
use crate::cluster::Lane;
use crate::consumer::planted::Bug;
use crate::error::ClientError;
use crate::simple::{SimpleConsumer, clamp, leader_hint};
use crate::wire::check;

pub type Outcomes = Vec<(TopicPartition, Entry, Result<Outcome, ClientError>)>;

/// Partitions without news have no outcome.
pub async fn fetch(
    consumer: &SimpleConsumer,
    broker: BrokerId,
    session: &mut Session,
    max_wait: Duration,
) -> Result<Outcomes, ClientError> {
    let connection = consumer.cluster().connection(broker, Lane::Fetch).await?;
    let by_id = connection.supports(ApiKey::Fetch, TOPIC_ID_VERSION)
        && session.has_topic_ids()
        && !Bug::FetchOmitsTopicId.is_planted();
    let version = if by_id { TOPIC_ID_VERSION } else { connection.agreed::<FetchRequest>()? };

    let request = session.request(
        consumer.empty_fetch(max_wait),
        version,
        clamp(consumer.config().partition_max_bytes),
    );
    let partitions = || session.entries().keys().collect();
    let response = consumer.send_fetch(broker, &connection, &request, version, &partitions).await?;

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

    let mut outcomes = Vec::new();
    for topic in &response.responses {
        let Some(name) = session.name_of(topic) else { continue };
        consumer.cluster().apply_hints(topic.partitions.iter().map(|data| leader_hint(name.as_str(), data)));
        for data in &topic.partitions {
            let partition = TopicPartition::new(name.clone(), PartitionId::new(data.partition_index));
            let Some(&entry) = session.entries().get(&partition) else { continue };

            let is_validated = version >= EPOCH_VERSION && entry.last_epoch != LeaderEpoch::NONE;
            let diverging = &data.diverging_epoch;
            let outcome = match consumer.read(&partition, entry.from.offset, data).await {
                Ok(batches) if diverging.end_offset >= 0 => Ok(Outcome::Diverged {
                    epoch: LeaderEpoch::new(diverging.epoch),
                    end: Offset::new(diverging.end_offset),
                    log_start: batches.log_start,
                }),
                Ok(batches) => Ok(Outcome::Batches(Box::new(batches))),
                // The whole log is newer than the last fetched record.
                Err(ClientError::OffsetOutOfRange { offset, log_start, .. })
                    if is_validated && offset >= log_start =>
                {
                    Ok(Outcome::Diverged { epoch: LeaderEpoch::NONE, end: log_start, log_start })
                }
                Err(error) => Err(error),
            };
            outcomes.push((partition, entry, outcome));
        }
    }
    Ok(outcomes)
}
