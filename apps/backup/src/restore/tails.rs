//! Turns the tails of a snapshot into ordinary parts, so that brokers need only heads.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use loggos_protocol::batch::{self, Batch, Marker};
use loggos_protocol::ids::{PartitionId, ProducerId, Timestamp, TopicName, TopicPartition};
use loggos_protocol::registry::record::Record;
use loggos_protocol::registry::transaction::Participant;
use loggos_registry::clock;
use loggos_tier::part::{Builder, PART_BYTES};
use loggos_tier::snapshot::{Nodes, PartitionSnapshot};
use loggos_tier::{Head, History, Page, Stamp, TierError, heads};
use tokio::sync::Semaphore;

use super::error::RestoreError;
use super::plan::{Ends, Plan};

/// Partitions at once; most wait for small requests.
const PARTITIONS_MAX: usize = 64;
/// The bytes of the tails in memory. A larger one goes alone.
const MEMORY_BYTES: u32 = 256 << 20;
/// By so much a marker may seem older than its transaction, on another broker's clock.
const CLOCK_SKEW_MS: i64 = 15 * 60_000;

#[derive(Clone)]
pub struct Tails {
    pub history: Arc<History>,
    pub plan: Arc<Plan>,
    /// The generation of the new parts; `None` only reads and checks the tails.
    pub generation: Option<u32>,
}

impl Tails {
    /// Returns the nodes of the new heads, and their ends.
    pub async fn convert(&self) -> Result<(Nodes, Ends), RestoreError> {
        let memory = &Semaphore::new(MEMORY_BYTES as usize);
        let tiered = self.plan.topics.iter().filter(|(_, topic)| topic.old.is_tiered);
        let partitions = tiered.flat_map(|(name, topic)| {
            topic
                .old
                .partitions
                .iter()
                .map(move |(id, old)| (name.clone(), topic.new.id, *id, tail_bytes(old)))
        });
        let heads = futures::stream::iter(partitions).map(|(name, topic_id, id, bytes)| async move {
            let _permit = memory.acquire_many(bytes.min(MEMORY_BYTES.into()) as u32).await;
            let (tails, partition) = (self.clone(), TopicPartition::new(name.clone(), id));
            match blocking(move || tails.convert_one(&name, id)).await {
                Ok(head) => Ok(((heads::path(topic_id, id), head.to_bytes()), (partition, head.end))),
                Err(source) => Err(RestoreError::Tail { partition, source }),
            }
        });
        heads.buffer_unordered(PARTITIONS_MAX).try_collect().await
    }

    fn convert_one(&self, name: &TopicName, partition: PartitionId) -> Result<Head, TierError> {
        let (Self { history, plan, generation }, now) = (self, clock::now());
        let topic = &plan.topics[name];
        let PartitionSnapshot { head, tail, .. } = &topic.old.partitions[&partition];
        let mut batches = Vec::new();
        tail.read(head, history, |bytes| {
            batches.extend(batch::split(bytes).map_while(Result::ok));
            ControlFlow::Continue(())
        })?;
        let writer = (generation.unwrap_or_default(), plan.epoch(topic, generation.unwrap_or_default()));
        let known_len = plan.decisions.known_len(&batches, tail.previous_end);
        let finished = plan.decisions.finish(
            &Participant::Partition(name.clone(), partition),
            (batches, known_len),
            (writer.1, now),
            |producer, since| last_marker(history, head, producer, since),
        )?;
        let root = Page::clone(history.root(head)?.as_ref());
        // Also without a new part, so that the old cluster's later parts count as garbage.
        let stamp = Stamp { generation: writer.0, leader_epoch: writer.1, ..head.stamp };
        let mut builder =
            Builder { topic_id: topic.new.id, partition, writer, head: Head { stamp, ..*head }, root };
        let mut batches = finished.batches.iter().peekable();
        while let Some(first) = batches.next() {
            let (mut content, mut end) = (first.to_bytes().to_vec(), first.header.next_offset());
            while let Some(next) = batches.next_if(|next| content.len() + next.len() <= PART_BYTES) {
                content.extend_from_slice(&next.to_bytes());
                end = next.header.next_offset();
            }
            let aborted = finished.producers.aborted(builder.head.end..end);
            let built = builder.push(content, aborted, (rand::random(), now));
            let built =
                built.ok_or_else(|| TierError::Corrupt(format!("with offset {}", builder.head.end)))?;
            if generation.is_some() {
                history.store().put(&built.name.to_string(), built.content)?;
            }
        }
        Ok(builder.head)
    }
}

fn tail_bytes(PartitionSnapshot { head, tail, .. }: &PartitionSnapshot) -> u64 {
    let in_parts = tail.parts.map_or(0, |later| later.bytes.saturating_sub(head.bytes));
    tail.packs.iter().fold(in_parts, |bytes, range| bytes.saturating_add(range.len))
}

/// A producer's last batch before the tiered end, if that is a marker from `since` on.
fn last_marker(
    history: &History,
    head: &Head,
    producer: ProducerId,
    since: Timestamp,
) -> Result<Option<Marker>, TierError> {
    let mut parts = Vec::new();
    history.walk::<()>(head, |entry| {
        let is_recent = entry.max_timestamp.raw() >= since.raw().saturating_sub(CLOCK_SKEW_MS);
        parts.extend((is_recent && entry.level == 0).then_some(*entry));
        ControlFlow::Continue(is_recent)
    })?;
    for part in parts.iter().rev() {
        let batches = batch::split(history.body(part)?.batches).map_while(Result::ok);
        if let Some(last) = batches.filter(|batch: &Batch| batch.header.producer_id == producer).last() {
            return Ok(Marker::of(&last));
        }
    }
    Ok(None)
}

/// Runs work that waits for the store.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
