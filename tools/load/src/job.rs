//! The settings of one run, and its lookups that need no claim on a partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_client::{ClientError, EpochHistory, OffsetSpec, SharedFetcher, SimpleConsumer};
use loggos_protocol::ids::{Offset, Timestamp, TopicId, TopicPartition};
use loggos_runtime::telemetry;
use loggos_schema_registry::Resolver;
use tokio::sync::watch;

use crate::batches::BatchId;
use crate::error::LoadError;
use crate::file_limits::Limits;
use crate::format::Format;
use crate::manifest::{Manifest, PartitionError, Subject};
use crate::source_ends::SourceEnds;
use crate::status::Status;
use crate::store::{Root, dir_of};

/// Loaded records that the topic no longer has, or a position beyond its end.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{partition} was truncated: offsets {from} to before {to} of the output differ from the topic's")]
pub struct Truncation {
    pub partition: TopicPartition,
    pub from: Offset,
    pub to: Offset,
    /// Whether it holds whatever the topic does later. A leader that is out of date proves nothing.
    pub is_final: bool,
}

pub struct Job {
    pub consumer: SimpleConsumer,
    pub fetcher: SharedFetcher,
    /// `NONE` if the brokers don't report it.
    pub topic_id: TopicId,
    pub status: Arc<Status>,
    /// Changes every few seconds, with `follow`.
    pub source_ends: watch::Sender<SourceEnds>,
    /// Finds the schemas of records, with `--decode`.
    pub resolver: Option<Resolver>,
    pub root: Root,
    pub format: Format,
    /// The subject of the manifests, apart from the partition's number.
    pub subject: Subject,
    pub limits: Limits,
    /// Where a partition without a manifest starts.
    pub since: OffsetSpec,
    /// Replace the files from this position on.
    pub rewind: Option<OffsetSpec>,
    /// The unreadable batches to leave out.
    pub skipped_batches: Vec<BatchId>,
    /// Keep loading new records.
    pub follow: bool,
    /// This run's name in manifests.
    pub run: String,
    /// How long the topic keeps tombstones, if it is compacted.
    pub tombstone_ms: Option<i64>,
    /// A time before the goals were read.
    pub started: Timestamp,
    /// Counts the offsets that are read.
    pub progress: indicatif::ProgressBar,
}

impl Job {
    /// Fails if the name now belongs to another topic. That explains a failed fetch better than its error.
    pub async fn check_topic(&self, tp: &TopicPartition) -> Result<(), LoadError> {
        let cluster = self.consumer.cluster();
        let refresh = || cluster.refresh_now(std::slice::from_ref(&tp.topic));
        let metadata = cluster.retry("fetching metadata").read_only().run(refresh).await?;
        let id = metadata.topics.get(&tp.topic).map(|topic| topic.id).filter(|id| *id != TopicId::NONE);
        if !self.subject.topic_id.is_empty() && id.is_some_and(|id| id.to_string() != self.subject.topic_id) {
            return Err(LoadError::Partition(
                tp.clone(),
                PartitionError::OtherTopic(self.subject.topic.clone()),
            ));
        }
        Ok(())
    }

    /// Checks that the topic still has the records that `manifest` has written. `epochs` are the manifest's,
    /// and forget what the leader no longer knows.
    pub async fn find_truncation(
        &self,
        tp: &TopicPartition,
        manifest: &Manifest,
        epochs: &mut EpochHistory,
    ) -> Result<Option<Truncation>, LoadError> {
        let to = manifest.written_end();
        let truncation = |from, is_final| Truncation { partition: tp.clone(), from, to, is_final };
        if let Some(from) = manifest.truncated_at {
            return Ok(Some(truncation(from, true)));
        }

        // `--since` may name an offset that the partition has yet to reach.
        let awaits_first_offset = !manifest.has_files() && self.since == OffsetSpec::Exactly(to);
        if to == Offset::ZERO || awaits_first_offset {
            return Ok(None);
        }

        let found = match self.consumer.find_truncation(tp, epochs).await {
            Ok(None) => return Ok(None),
            Ok(Some(from)) => truncation(from, manifest.has_files()),
            Err(ClientError::OffsetOutOfRange { end, .. }) => truncation(end, false),
            Err(error) => return Err(error.into()),
        };
        self.check_topic(tp).await?;
        Ok(Some(found))
    }

    /// Whether a partition was added after the first load.
    fn is_added(&self, tp: &TopicPartition) -> bool {
        self.subject.initial_partitions.is_some_and(|count| tp.partition.raw() >= count)
    }

    /// The offset of `position`, or the log start if that is later.
    async fn offset_in_log(&self, tp: &TopicPartition, position: OffsetSpec) -> Result<Offset, ClientError> {
        match position {
            OffsetSpec::Exactly(requested) => {
                let log_start = self.consumer.offset(tp, OffsetSpec::Earliest).await?;
                Ok(requested.max(log_start))
            }
            // The brokers look up every other position, so it lies within the log.
            _ => self.consumer.offset(tp, position).await,
        }
    }

    /// The offset at which a partition without a manifest begins.
    pub async fn first_offset(&self, tp: &TopicPartition) -> Result<Offset, LoadError> {
        // All records of an added partition are new, so those that are deleted already are a gap.
        if self.is_added(tp) {
            return Ok(Offset::ZERO);
        }

        let offset = self.offset_in_log(tp, self.since).await?;
        if matches!(self.since, OffsetSpec::Exactly(requested) if requested < offset) {
            telemetry::complain(&format!("{tp}: --since begins at offset {offset}, where the log starts"));
        }
        Ok(offset)
    }

    /// Stores where a partition begins, unless it has a manifest or files. If a run ended before the
    /// partition's turn, the next one would otherwise begin later, and see no gap.
    pub async fn store_first_offset(&self, tp: &TopicPartition) -> Result<(), LoadError> {
        let dir = dir_of(tp);
        if self.root.peek(&dir).await?.is_some() {
            return Ok(());
        }

        // A run that has the directory, or wins the compare-and-set, stores a first offset of its own.
        let Some(mut store) = self.root.claim(&dir)? else { return Ok(()) };
        if store.manifest().await?.is_none() && store.names().await?.is_empty() {
            let subject = Subject { partition: tp.partition.raw(), ..self.subject.clone() };
            let manifest = Manifest::begun(subject, &self.run, self.first_offset(tp).await?);
            store.swap(&manifest.to_bytes()).await?;
        }
        Ok(())
    }

    /// The topic's current partitions; none while the brokers don't respond.
    pub async fn partitions(&self) -> Vec<TopicPartition> {
        let topic = self.subject.topic.as_str().into();
        let metadata =
            self.consumer.cluster().refresh(std::slice::from_ref(&topic)).await.unwrap_or_default();
        let numbers = metadata.topics.get(&topic).into_iter().flat_map(|known| known.partitions.keys());
        numbers.map(|number| TopicPartition { topic: topic.clone(), partition: *number }).collect()
    }

    /// A partition's manifest, without claiming it.
    pub async fn peek(&self, tp: &TopicPartition) -> Result<Option<Manifest>, LoadError> {
        let found = self.root.peek(&dir_of(tp)).await?;
        found.map(|bytes| parse(tp, &bytes)).transpose()
    }

    /// Shows a progress bar over the offsets that are left before `goals`, if there is a terminal.
    pub async fn show_progress(&mut self, goals: &BTreeMap<TopicPartition, Offset>) -> Result<(), LoadError> {
        let bar = loggos_runtime::progress::records(0);
        if bar.is_hidden() {
            return Ok(());
        }

        for (tp, goal) in goals {
            let start = match (self.peek(tp).await?, self.rewind) {
                (Some(manifest), None) => manifest.next(),
                (None, _) if self.is_added(tp) => Offset::ZERO,
                (_, rewind) => self.offset_in_log(tp, rewind.unwrap_or(self.since)).await?,
            };
            bar.inc_length(distance(start, *goal));
        }
        self.progress = bar;
        Ok(())
    }
}

/// The number of offsets from one to the other, or 0 if `to` is the earlier.
pub fn distance(from: Offset, to: Offset) -> u64 {
    u64::try_from(to.raw() - from.raw()).unwrap_or(0)
}

/// Parses a partition's manifest. An error names the partition.
pub fn parse(tp: &TopicPartition, bytes: &[u8]) -> Result<Manifest, LoadError> {
    Manifest::parse(bytes)
        .map_err(|error| LoadError::Partition(tp.clone(), PartitionError::InvalidManifest(error)))
}
