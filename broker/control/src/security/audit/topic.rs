//! Writes queued audit entries to the audit topic, in order and as an idempotent producer. Creates the topic
//! at the first entry.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_boxed::boxed;
use loggos_protocol::batch::{BatchBuilder, BatchOptions, BatchProducer, RecordView};
use loggos_protocol::ids::{PartitionId, ProducerEpoch, ProducerId, Sequence, TopicName};
use loggos_registry::clock;

use super::chain::BATCH_ENTRIES;
use super::{Queue, TOPIC};
use crate::controller::{Admin, AdminError, TopicSpec};
use crate::dialer::Dialer;
use crate::metadata::Metadata;
use crate::security::Security;
use crate::transaction::{BrokerConnectionPool, PeerError};

/// The timeout for creating the audit topic, and for each produce request to it.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A warning is logged after this many failures in a row. A new topic or leader causes a few failures.
const FAILURES_TOLERATED: u64 = 20;
/// Entries are added to a record batch until their total size reaches this limit.
const BATCH_BYTES: usize = 256 << 10;
/// The audit topic's configs: a retention of 90 days or 1 GiB, whatever the brokers' defaults are.
const CONFIGS: [(&str, &str); 5] = [
    ("cleanup.policy", "delete"),
    ("max.message.bytes", "1048588"),
    ("retention.bytes", "1073741824"),
    ("retention.ms", "7776000000"),
    ("segment.bytes", "67108864"),
];

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Create(#[from] AdminError),
    #[error("the new topic is not visible yet")]
    NotVisible,
    #[error(transparent)]
    Produce(#[from] PeerError),
}

pub struct TopicWriter {
    admin: Admin,
    peers: BrokerConnectionPool,
}

impl TopicWriter {
    pub fn new(metadata: Metadata, admin: Admin, dialer: Dialer) -> Self {
        Self { admin, peers: BrokerConnectionPool::new(dialer, metadata) }
    }

    /// Writes the queued entries to the audit topic until the task is aborted.
    #[boxed]
    pub async fn run(self, security: Arc<Security>) {
        let queue = &security.audit.queue;
        let mut changes = queue.subscribe();
        let mut producer = new_producer();
        let mut failures = 0;
        let mut unacknowledged = None;

        while changes.wait_for(|queue| !queue.entries.is_empty()).await.is_ok() {
            let (count, batch) =
                unacknowledged.take().unwrap_or_else(|| first_batch(&queue.borrow(), producer));
            let Err(error) = self.write(batch.clone()).await else {
                // The batch is acknowledged, so remove its entries from the queue. Only this task removes
                // entries, so they are still the first `count`.
                failures = 0;
                producer.base_sequence = producer.base_sequence.plus(count as i32);
                queue.send_modify(|queue| {
                    for entry in queue.entries.drain(..count) {
                        queue.bytes -= entry.len();
                    }
                });
                continue;
            };

            match error {
                // After a non-retriable error, such as an out-of-order sequence after an unclean election,
                // the leader will never accept this batch. Send the entries again under a new producer id.
                WriteError::Produce(PeerError::Rejected(code)) if !code.retriable() => {
                    producer = new_producer()
                }
                // Resend the same batch: the leader may have appended it, and deduplicates only an identical
                // batch.
                _ => unacknowledged = Some((count, batch)),
            }

            failures += 1;
            if failures == FAILURES_TOLERATED {
                tracing::warn!(topic = TOPIC, %error, "can't write audit entries; queueing them and retrying");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn write(&self, batch: Bytes) -> Result<(), WriteError> {
        let spec = TopicSpec::single_partition(TopicName::new(TOPIC), &CONFIGS, true);
        let topic = self.admin.ensure_topic(&spec, TIMEOUT).await?.ok_or(WriteError::NotVisible)?;
        Ok(self.peers.produce(&topic, PartitionId::new(0), batch, TIMEOUT).await?)
    }
}

/// A new idempotent producer. Its random id is far above the ids that the registry assigns, so no
/// InitProducerId is needed.
fn new_producer() -> BatchProducer {
    let id = ProducerId::new(rand::random_range(1 << 62..i64::MAX));
    BatchProducer { id, epoch: ProducerEpoch::new(0), base_sequence: Sequence::new(0) }
}

/// The oldest entries as a record batch, and their number.
fn first_batch(queue: &Queue, producer: BatchProducer) -> (usize, Bytes) {
    let mut builder = BatchBuilder::new(BatchOptions { producer: Some(producer), ..BatchOptions::default() });
    let mut count = 0;
    let mut bytes = 0;
    let timestamp = clock::now();
    for entry in queue.entries.iter().take(BATCH_ENTRIES) {
        builder.push(&RecordView { timestamp, key: None, value: Some(entry.as_bytes()), headers: &[] });
        count += 1;
        bytes += entry.len();
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    (count, builder.build().to_bytes())
}
