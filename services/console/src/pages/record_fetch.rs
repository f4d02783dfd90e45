//! Fetches a single record for a page.

use std::time::{Duration, Instant};

use loggos_client::{ClientError, ConsumerConfig, Lane, SimpleConsumer, Uncommitted};
use loggos_inspect::{Inspector, wire_text};
use loggos_protocol::batch::{self, BatchHeader, Record};
use loggos_protocol::ids::{Offset, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};

use crate::request::{Error, Request, Result};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const EMPTY_PAUSE: Duration = Duration::from_millis(100);

/// A record with the header of its batch, which consumers don't return.
pub async fn read(
    request: &Request,
    inspector: &Inspector,
    id: &TopicPartition,
    offset: Offset,
) -> Result<(Record, BatchHeader)> {
    let consumer = request.consumer()?;
    inspector.partitions(&id.topic)?;
    let connection = consumer.cluster().connection(consumer.cluster().leader(id).await?, Lane::Fetch).await?;

    let fetch_partition =
        FetchPartition::default().with_partition(id.partition.raw()).with_fetch_offset(offset.raw());
    let topic = FetchTopic::default()
        .with_topic(wire_text(id.topic.as_str()))
        .with_partitions(vec![fetch_partition.with_partition_max_bytes(1)]);
    let fetch = FetchRequest::default().with_topics(vec![topic]);

    let began = Instant::now();
    let data = loop {
        let response = connection.call(&fetch, FETCH_TIMEOUT).await?;
        let data =
            response.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();

        // A broker responds without the record while it throttles, or downloads it from its tier.
        let is_empty = data.error_code == 0 && data.records.as_ref().is_none_or(|records| records.is_empty());
        if !is_empty || offset.raw() >= data.high_watermark {
            break data;
        }
        if began.elapsed() >= FETCH_TIMEOUT {
            let what = format!("reading {id} at offset {offset}");
            return Err(ClientError::Timeout { what, after: FETCH_TIMEOUT }.into());
        }
        tokio::time::sleep(EMPTY_PAUSE).await;
    };

    let code = ErrorCode::new(data.error_code);
    if !matches!(code, ErrorCode::NONE | ErrorCode::OFFSET_OUT_OF_RANGE) {
        return Err(ClientError::refused(format!("reading {id}"), code).into());
    }

    for batch in batch::split(data.records.unwrap_or_default()) {
        let batch = batch.map_err(ClientError::from)?;
        for record in batch::records(&batch).map_err(ClientError::from)? {
            let record = record.map_err(ClientError::from)?;
            if record.offset == offset && !batch.header.is_control() {
                return Ok((record, batch.header));
            }
        }
    }

    let why = "it is deleted, compacted away, a transaction marker, or not written yet";
    Err(Error::not_found(format_args!("{id} has no record at offset {offset}: {why}")))
}

/// The first record from `offset` on, and whether it is aborted or open.
pub async fn read_marked(
    request: &Request,
    id: &TopicPartition,
    offset: Offset,
) -> Result<Option<(Record, Option<Uncommitted>)>> {
    let consumer =
        SimpleConsumer::with_cluster(request.consumer()?.cluster().clone(), ConsumerConfig::default());
    let (fetched, marks) = consumer.fetch_available(id, offset, 1).await?;
    Ok(fetched.records.into_iter().next().map(|record| {
        let uncommitted = marks.of(record.offset);
        (record, uncommitted)
    }))
}
