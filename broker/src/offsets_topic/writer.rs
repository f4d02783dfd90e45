//! Appends the registry's offset changes to `__consumer_offsets`. The writer starts by comparing the whole
//! log with the registry, so a pause, a restart or a new leader loses no current offset and no tombstone.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_protocol::batch::{self, BatchBuilder, BatchError, BatchOptions, RecordView};
use loggos_protocol::ids::LeaderEpoch;
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::{RegistryError, clock};
use tokio::time::{Instant, sleep};

use super::{DEADLINE, OffsetsTopic, TOPIC};
use crate::group::offsets_topic::{OffsetsTopicContents, OffsetsTopicFeed};
use crate::log::{Log, LogError};
use crate::partition::{Acks, Partition};
use crate::tasks;

/// How long the writer keeps running after the last read of the topic. This is longer than a fetch can wait.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long offset commits are collected before they are written to the topic. An offset that is committed
/// many times within this period is read from the registry only once.
const LINGER: Duration = Duration::from_millis(100);
/// How often the writer looks for deleted topics and a lost leadership.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const READ_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("{0}")]
    Partition(ErrorCode),
}

impl OffsetsTopic {
    /// Runs the writer until the task is aborted: sleeps until the topic has a reader, and writes while it
    /// has readers.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            self.has_reader.notified().await;
            let result = match self.led() {
                Some(partition) => self.write(&partition, &mut is_failing).await,
                None => Ok(()),
            };
            match result {
                // A single failure is normal during a leader change, so retry once without a warning.
                Err(_) if !is_failing => {
                    is_failing = true;
                    self.has_reader.notify_one();
                }
                Err(error) => {
                    tracing::warn!(topic = TOPIC, %error, "can't append the latest commits; retrying");
                    self.release_requests();
                    sleep(RETRY_PAUSE).await;
                }
                Ok(()) if self.led().is_none() => self.release_requests(),
                Ok(()) => {}
            }
        }
    }

    /// Ends the wait of the requests that wait for `__consumer_offsets` to have the latest commits. Called
    /// when this broker can't write the topic, so that they get what the topic has.
    fn release_requests(&self) {
        self.completed.send_replace(self.requested.load(Ordering::Acquire));
    }

    /// Copies offset commits from the registry to `partition`. Returns when the topic has had no reader for
    /// `IDLE_TIMEOUT`, or when the log start offset has moved, since the deleted records may have to be
    /// written again by a new call.
    async fn write(&self, partition: &Partition, is_failing: &mut bool) -> Result<(), WriteError> {
        let epoch = partition.leader.check_committed(LeaderEpoch::NONE).map_err(WriteError::Partition)?;
        let log = Arc::clone(partition.log());
        let log_start = partition.log().log_start();
        let written = tasks::spawn_blocking(move || replay(&log)).await.map_err(std::io::Error::other)??;
        let mut changes =
            OffsetsTopicFeed::start(self.registry.clone(), self.metadata.view(), written).await?;

        let mut read_at = Instant::now();
        while read_at.elapsed() < IDLE_TIMEOUT && partition.log().log_start() == log_start {
            // `requested` counts the requests that wait for the topic to have all earlier commits. Read it
            // before collecting the commits from the registry, so that the requests released below see every
            // commit that preceded them.
            let requested = self.requested.load(Ordering::Acquire);
            let is_awaited = requested > *self.completed.borrow();
            partition.leader.check_committed(epoch).map_err(WriteError::Partition)?;
            changes.collect(self.metadata.view(), is_awaited).await?;
            while let Some(records) = changes.next_records().await? {
                append(partition, &records).await.map_err(WriteError::Partition)?;
            }
            self.completed.send_replace(requested);
            *is_failing = false;

            let now = Instant::now();
            let mut has_changed = false;
            while self.requested.load(Ordering::Acquire) == requested {
                let deadline = now + if has_changed { LINGER } else { CHECK_INTERVAL };
                tokio::select! {
                    () = self.has_reader.notified() => read_at = Instant::now(),
                    () = changes.changed(), if !has_changed => has_changed = true,
                    () = tokio::time::sleep_until(deadline) => break,
                }
            }
            if self.requested.load(Ordering::Acquire) != requested {
                read_at = Instant::now();
            }
        }
        Ok(())
    }
}

async fn append(partition: &Partition, records: &[(Vec<u8>, Option<Vec<u8>>)]) -> Result<(), ErrorCode> {
    if records.is_empty() {
        return Ok(());
    }

    let mut builder = BatchBuilder::new(BatchOptions::default());
    let timestamp = clock::now();
    for (key, value) in records {
        builder.push(&RecordView { timestamp, key: Some(key), value: value.as_deref(), headers: &[] });
    }

    let mut ticket = partition.appender.append(builder.build(), Acks::All, timestamp)?;
    ticket.acknowledged(Instant::now() + DEADLINE).await
}

/// Reads the whole log, to learn which records are already written. Blocks on the disk.
fn replay(log: &Log) -> Result<OffsetsTopicContents, WriteError> {
    let mut written = OffsetsTopicContents::default();
    let mut next = log.log_start();
    let end = log.log_end();
    while let Some(mut slice) = log.read(next, end, (READ_BYTES, true))? {
        slice.check()?;
        let from = next;
        for batch in batch::split(slice.read()?) {
            let batch = batch?;
            next = batch.header.next_offset();
            // Skip records that can't be decoded: earlier releases let producers write anything to this
            // topic.
            for record in batch::records(&batch).into_iter().flatten().flatten() {
                written.replay(record.key.as_deref().unwrap_or_default(), record.value.as_deref());
            }
        }
        if next <= from {
            return Err(WriteError::Partition(ErrorCode::CORRUPT_MESSAGE));
        }
    }
    Ok(written)
}
