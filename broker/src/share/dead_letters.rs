//! Writes dead letters (KIP-1191), at least once: a record stays archiving until all in-sync replicas of the
//! target have its letter.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, Record, RecordHeader, RecordView, records};
use loggos_protocol::ids::{TopicName, TopicPartition};
use loggos_protocol::kafka::{ErrorCode, produce};
use loggos_registry::clock;
use loggos_share::{Cause, Letters};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::claim::{Attempts, Claim};
use super::{Shares, acquire};
use crate::config::keys::topic::errors_deadletterqueue_group_enable as ENABLE;
use crate::config::{GroupConfig, TopicConfig};
use crate::controller::{Admin, AdminError, Placement, TopicSpec};
use crate::metadata::TopicView;
use crate::partition::Partition;
use crate::partition::tier::cold::{ColdReads, Unready};
use crate::tasks;
use crate::transaction::Peers;

/// The partitions whose letters are written at the same time.
const WRITERS_MAX: usize = 16;
const BATCH_LETTERS: usize = 2000;
const BATCH_BYTES: usize = 512 << 10;
const PRODUCE_VERSION: i16 = 9;
/// Below the deadline of a call to a peer.
const PRODUCE_TIMEOUT: Duration = Duration::from_millis(2500);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
enum LetterError {
    #[error("the topic {0} doesn't exist")]
    NoTopic(TopicName),
    #[error("the topic {0} lacks errors.deadletterqueue.group.enable=true")]
    NotEnabled(TopicName),
    #[error("the topic {0} is compacted, which would remove letters")]
    Compacted(TopicName),
    #[error("the topic can't be created: {0}")]
    Create(#[from] AdminError),
    #[error("the record can't be read: {0}")]
    Read(ErrorCode),
    #[error("the record is being downloaded from the object store")]
    Downloading,
    #[error("the leader of {0} doesn't respond")]
    Unreachable(TopicName),
    #[error("the topic {0} rejects the letters: {1}")]
    Rejected(TopicName, ErrorCode),
}

struct Writer {
    shares: Arc<Shares>,
    admin: Admin,
    peers: Peers,
}

pub(super) struct DeadLetters {
    writer: Arc<Writer>,
    tasks: JoinSet<()>,
}

/// The group's dead-letter topic. Its own records get no letter, which would go round forever.
pub(super) fn target(config: &GroupConfig, source: &Partition) -> Option<TopicName> {
    let name = config.errors_deadletterqueue_topic_name.as_str();
    (!name.is_empty() && name != source.topic().as_str()).then(|| TopicName::new(name))
}

impl DeadLetters {
    pub fn new(shares: Arc<Shares>, admin: Admin, peers: Peers) -> Self {
        Self { writer: Arc::new(Writer { shares, admin, peers }), tasks: JoinSet::new() }
    }

    /// Begins to write a claim's letters, if any are due.
    pub fn poll(&mut self, claim: &Arc<Claim>) {
        while self.tasks.try_join_next().is_some() {}
        let mut attempts = claim.letters.lock();
        if attempts.is_running || attempts.failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return;
        }
        if due(claim, 1).is_none() {
            *attempts = Attempts::default();
        } else if self.tasks.len() < WRITERS_MAX {
            attempts.is_running = true;
            let (writer, claim) = (Arc::clone(&self.writer), Arc::clone(claim));
            self.tasks.spawn(tasks::child(async move {
                let error = writer.write_next(&claim).await.err().map(|error| error.to_string());
                let mut attempts = claim.letters.lock();
                if let Some(error) = error.as_ref().filter(|_| error != attempts.error) {
                    let (group, topic, partition) = (&claim.group, claim.partition.topic(), claim.partition.id());
                    tracing::warn!(%group, %topic, %partition, error, "can't write dead letters; keeping their records and retrying");
                }
                *attempts = Attempts { failed_at: error.as_ref().map(|_| Instant::now()), error, is_running: false };
            }));
        }
    }
}

/// A claim's next letters. A leader that may have been replaced leaves them to its successor.
fn due(claim: &Arc<Claim>, most: usize) -> Option<Letters> {
    let letters = claim.change(|state| state.letters(most)).ok()?;
    (!letters.records.is_empty() && claim.partition.check_leader(claim.epoch).is_ok()).then_some(letters)
}

impl Writer {
    async fn write_next(&self, claim: &Arc<Claim>) -> Result<(), LetterError> {
        let Some(mut letters) = due(claim, BATCH_LETTERS) else { return Ok(()) };
        let config = self.shares.group_config(&claim.group);
        let target = target(&config, &claim.partition);
        if let Some(name) = &target {
            let (topic, max_bytes) = self.topic(name).await?;
            let (cold, source, all) = (Arc::clone(&self.shares.cold), Arc::clone(claim), letters.clone());
            let copies = config.errors_deadletterqueue_copy_record_enable;
            // Not a child of the task: a panic over a client's record would end each of its leaders in turn.
            let built = tokio::task::spawn_blocking(move || build(&cold, &source, &all, copies, max_bytes));
            let batch = built.await.or(Err(LetterError::Read(ErrorCode::UNKNOWN_SERVER_ERROR)))??;
            letters.records.truncate(batch.header.record_count as usize);
            self.produce(&topic, claim.partition.id().raw() as usize, &batch).await?;
        }
        let _ = claim.change(|state| state.archive_letters(&letters, target.is_some()));
        Ok(())
    }

    /// The target, and the largest batch that it takes.
    async fn topic(&self, name: &TopicName) -> Result<(Arc<TopicView>, usize), LetterError> {
        let (metadata, broker) = (&self.shares.metadata, self.shares.table.configs());
        let mut view = metadata.view();
        if !view.topics.contains_key(name) && broker.errors_deadletterqueue_auto_create_topics_enable {
            let spec = TopicSpec {
                name: name.clone(),
                placement: Placement::Automatic { partitions: 1, factor: -1 },
                configs: [(ENABLE.name.to_owned(), "true".to_owned())].into(),
                is_internal: false,
            };
            self.admin.create_topic(&self.admin.check_topic(&spec).await?).await?;
            view =
                metadata.wait_for(RETRY_PAUSE, |view| view.topics.contains_key(name)).await.unwrap_or(view);
        }
        let topic = view.topics.get(name).ok_or_else(|| LetterError::NoTopic(name.clone()))?;
        let config = TopicConfig::new(&topic.configs, &broker);
        if !config.errors_deadletterqueue_group_enable {
            return Err(LetterError::NotEnabled(name.clone()));
        }
        if config.cleanup_policy.compact {
            return Err(LetterError::Compacted(name.clone()));
        }
        Ok((Arc::clone(topic), config.max_message_bytes))
    }

    async fn produce(&self, topic: &TopicView, source: usize, batch: &Batch) -> Result<(), LetterError> {
        let unreachable = || LetterError::Unreachable(topic.name.clone());
        let target = topic.partitions.iter().nth(source % topic.partitions.len().max(1));
        let (index, leader) = target.map(|(id, view)| (*id, view.leader)).ok_or_else(unreachable)?;
        let target = TopicPartition::new(topic.name.clone(), index);
        let request = produce::request([(&target, batch.to_bytes())], PRODUCE_TIMEOUT);
        let response = self.peers.call(leader, &request, PRODUCE_VERSION).await.ok_or_else(unreachable)?;
        let code = ErrorCode::new(produce::only_result(response).ok_or_else(unreachable)?.error_code);
        code.ok().map_err(|code| LetterError::Rejected(topic.name.clone(), code))
    }
}

/// A batch with the first of `letters`, at least one. Waits for the disk.
fn build(
    cold: &ColdReads,
    claim: &Claim,
    letters: &Letters,
    copies: bool,
    max_bytes: usize,
) -> Result<Batch, LetterError> {
    let (mut builder, timestamp) = (BatchBuilder::new(BatchOptions::default()), clock::now());
    let (mut source, mut source_end) = (Vec::new(), 0);
    for &(offset, count, cause) in &letters.records {
        if copies && offset >= source_end {
            (source, source_end) = match read_batch(cold, claim, letters, offset) {
                Err(_) if !builder.is_empty() => break,
                read => read?,
            };
        }
        let record = source.binary_search_by_key(&offset, |record| record.offset.raw()).map(|at| &source[at]);
        let own = headers(claim, offset, count, cause);
        // A letter's own headers replace those of a letter that it is about.
        let copied = record.iter().flat_map(|record| &record.headers);
        let copied = copied.filter(|header| own.iter().all(|own| own.key != header.key));
        let all: Vec<_> = copied.chain(&own).cloned().collect();
        let (key, value) =
            record.map_or((None, None), |record| (record.key.as_deref(), record.value.as_deref()));
        let mut letter = RecordView { timestamp, key, value, headers: &all };
        let bytes = builder.len() + builder.record_len(&letter);
        if !builder.is_empty() && bytes > max_bytes.min(BATCH_BYTES) {
            break;
        }
        if bytes > max_bytes {
            let (group, topic, partition) = (&claim.group, claim.partition.topic(), claim.partition.id());
            tracing::warn!(%group, %topic, %partition, offset, "a record exceeds max.message.bytes of the dead-letter topic; its letter has no copy");
            letter = RecordView { timestamp, key: None, value: None, headers: &own };
        }
        builder.push(&letter);
    }
    Ok(builder.build())
}

/// The letters' records in the batch at `offset`, and where it ends. None for what is deleted or can't be
/// decoded.
fn read_batch(
    cold: &ColdReads,
    claim: &Claim,
    letters: &Letters,
    offset: i64,
) -> Result<(Vec<Record>, i64), LetterError> {
    let slice = match acquire::read(cold, claim, offset, 1, false) {
        Err(Unready::Failed(ErrorCode::OFFSET_OUT_OF_RANGE)) => return Ok((Vec::new(), offset + 1)),
        Err(Unready::Failed(code)) => return Err(LetterError::Read(code)),
        Err(Unready::Pending) => return Err(LetterError::Downloading),
        Ok(read) => read.slice,
    };
    // Just after an election, the high watermark may be behind.
    let mut slice = slice.ok_or(LetterError::Read(ErrorCode::OFFSET_NOT_AVAILABLE))?;
    claim.partition.check(&mut slice).map_err(LetterError::Read)?;
    let bytes = slice.read().or(Err(LetterError::Read(ErrorCode::KAFKA_STORAGE_ERROR)))?;
    let batch = Batch::from_bytes(&bytes).or(Err(LetterError::Read(ErrorCode::CORRUPT_MESSAGE)))?;
    let decoded = records(&batch).into_iter().flatten().map_while(Result::ok);
    // A compressed batch may have millions of others.
    let is_due =
        |record: &Record| letters.records.binary_search_by_key(&record.offset.raw(), |due| due.0).is_ok();
    Ok((decoded.filter(is_due).collect(), batch.header.next_offset().raw()))
}

fn headers(claim: &Claim, offset: i64, count: u16, cause: Cause) -> Vec<RecordHeader> {
    let message = match cause {
        Cause::Rejected => "The consumer rejected the record.",
        Cause::DeliveryLimit => "The record reached the delivery count limit.",
    };
    let values = [
        ("__dlq.errors.topic", claim.partition.topic().to_string()),
        ("__dlq.errors.partition", claim.partition.id().to_string()),
        ("__dlq.errors.offset", offset.to_string()),
        ("__dlq.errors.group", claim.group.as_str().to_owned()),
        ("__dlq.errors.delivery.count", count.to_string()),
        ("__dlq.errors.message", message.to_owned()),
    ];
    values.map(|(key, value)| RecordHeader { key: Bytes::from(key), value: Some(value.into()) }).into()
}
