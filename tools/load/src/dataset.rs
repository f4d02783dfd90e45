//! Finds the layout of the files that earlier runs wrote, or chooses one for a new dataset.

use loggos_client::cluster::TopicMetadata;
use loggos_client::{ClientError, ErrorCode, OffsetSpec, SimpleConsumer};
use loggos_protocol::ids::{Offset, TopicId, TopicName, TopicPartition};

use crate::Options;
use crate::column_store::agree;
use crate::error::LoadError;
use crate::file_limits::weight;
use crate::format::Format;
use crate::job::parse;
use crate::layout::{Layout, TextColumns};
use crate::manifest::Subject;
use crate::store::{Root, dir_of};

/// The first keys, values and headers of this many partitions with records decide the column types.
const SAMPLED_PARTITIONS: usize = 16;
const SAMPLED_BYTES: u64 = 4 << 20;
const SAMPLE_FETCH_BYTES: usize = 256 << 10;

/// The subject of this run's manifests, apart from the partition's number.
pub async fn describe(
    options: &Options,
    metadata: &TopicMetadata,
    since: OffsetSpec,
    consumer: &SimpleConsumer,
    root: &Root,
) -> Result<Subject, LoadError> {
    let topic = TopicName::new(options.topic.as_str());
    let tp = |partition| TopicPartition { topic: topic.clone(), partition };
    let partitions: Vec<TopicPartition> = metadata.partitions.keys().copied().map(tp).collect();
    let mut subject = Subject {
        topic: topic.to_string(),
        topic_id: if metadata.id == TopicId::NONE { String::new() } else { metadata.id.to_string() },
        partition: 0,
        format: options.format.extension().to_owned(),
        layout: Layout {
            partition_by: options.partition_by.unwrap_or_default(),
            text: None,
            decoded: options.schemas.decode,
        },
        initial_partitions: i32::try_from(partitions.len()).ok(),
    };

    let is_parquet = options.format == Format::Parquet;
    let fixed = if is_parquet { options.column_type.fixed() } else { None };

    // The first manifest that exists has the dataset's layout.
    for tp in &partitions {
        let Some(bytes) = root.peek(&dir_of(tp)).await? else { continue };
        let manifest = parse(tp, &bytes)?;
        let Subject { layout, initial_partitions, .. } = *manifest.subject();
        subject.partition = tp.partition.raw();
        subject.initial_partitions = initial_partitions.or(subject.initial_partitions);
        subject.layout = Layout {
            partition_by: options.partition_by.unwrap_or(layout.partition_by),
            // `--column-type binary` agrees with a dataset of version 1, which has no `text`. A choice that
            // differs is kept, so that `is_of` refuses it.
            text: fixed.filter(|fixed| *fixed != layout.text.unwrap_or_default()).or(layout.text),
            ..subject.layout
        };
        manifest.is_of(&subject).map_err(|error| LoadError::Partition(tp.clone(), error))?;
        return Ok(subject);
    }

    // Concurrent first runs may sample different records, so all take the choice that is stored first.
    subject.layout.text = match fixed {
        None if is_parquet => {
            Some(agree(root, &options.topic, sample(consumer, &partitions, since).await?).await?)
        }
        fixed => fixed,
    };
    Ok(subject)
}

async fn sample(
    consumer: &SimpleConsumer,
    partitions: &[TopicPartition],
    since: OffsetSpec,
) -> Result<TextColumns, LoadError> {
    let mut text = TextColumns::ALL;
    let mut sampled = 0;
    let since = if since == OffsetSpec::Latest { OffsetSpec::Earliest } else { since };
    for tp in partitions {
        let offset = consumer.offset(tp, since).await?;
        sampled += usize::from(narrow(&mut text, consumer, tp, offset).await?);
        if sampled == SAMPLED_PARTITIONS {
            break;
        }
    }
    Ok(text)
}

/// Narrows `text` by the first records of a partition from `offset` on. Returns whether there were any.
async fn narrow(
    text: &mut TextColumns,
    consumer: &SimpleConsumer,
    tp: &TopicPartition,
    offset: Offset,
) -> Result<bool, LoadError> {
    let range_from = |offset, fetch_bytes| consumer.range(tp, offset..Offset::new(i64::MAX), fetch_bytes);
    let mut range = range_from(offset, SAMPLE_FETCH_BYTES);
    let mut has_met_bad_batch = false;
    let mut bytes = 0;
    while bytes < SAMPLED_BYTES {
        let records = match range.read().await {
            Ok(Some(records)) => records,
            // An unreadable batch fails its whole fetch, so the batches before it are fetched one by one.
            Err(ClientError::Batch(_)) if !has_met_bad_batch => {
                has_met_bad_batch = true;
                range = range_from(range.position(), 1);
                continue;
            }
            // The partition's load reports these errors.
            Ok(None) | Err(ClientError::OffsetOutOfRange { .. } | ClientError::Batch(_)) => break,
            Err(error) if error.code() == Some(ErrorCode::CORRUPT_MESSAGE) => break,
            Err(error) => return Err(error.into()),
        };
        for record in &records {
            text.narrow(record);
            // Empty records count too, so that the sample ends.
            bytes += weight(record).max(1);
        }
    }
    Ok(bytes > 0)
}
