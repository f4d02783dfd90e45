//! Turns the tails of a snapshot into ordinary parts, so that a restored or forked partition needs only a
//! head.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use loggos_protocol::batch::{self, Batch, Marker};
use loggos_protocol::ids::{LeaderEpoch, ProducerId, Timestamp, TopicId, TopicPartition};
use loggos_protocol::registry::transaction::Participant;
use loggos_registry::clock;
use tokio::sync::Semaphore;

use crate::decisions::Decisions;
use crate::part::{Builder, PART_BYTES};
use crate::snapshot::PartitionSnapshot;
use crate::store::blocking;
use crate::{Head, History, Page, Stamp, TierError};

/// Partitions at once; most wait for small requests.
const PARTITIONS_MAX: usize = 64;
/// By so much a marker may seem older than its transaction, on another broker's clock.
const CLOCK_SKEW_MS: i64 = 15 * 60_000;

/// A partition of a snapshot, and how its new parts are named.
#[derive(Clone, Debug)]
pub struct Conversion {
    pub partition: TopicPartition,
    pub old: PartitionSnapshot,
    pub topic_id: TopicId,
    /// The owner's generation, and the leader epoch of new markers.
    pub writer: (u32, LeaderEpoch),
}

impl Conversion {
    fn bytes(&self) -> u64 {
        let PartitionSnapshot { head, tail, .. } = &self.old;
        let in_parts = tail.parts.map_or(0, |later| later.bytes.saturating_sub(head.bytes));
        tail.packs.iter().fold(in_parts, |bytes, range| bytes.saturating_add(range.len))
    }
}

#[derive(Clone)]
pub struct Converter {
    pub history: Arc<History>,
    pub decisions: Arc<Decisions>,
    /// Whether the tails are only read and checked.
    pub is_dry_run: bool,
}

impl Converter {
    /// The new heads, in order. So many `memory_bytes` of tails are read at once; a larger one goes alone.
    pub fn convert_all(
        &self,
        conversions: Vec<Conversion>,
        memory_bytes: u32,
    ) -> BoxFuture<'_, Result<Vec<Head>, (TopicPartition, TierError)>> {
        Box::pin(async move {
            let memory = &Semaphore::new(memory_bytes as usize);
            let heads = futures::stream::iter(conversions).map(|one| async move {
                let _permit = memory.acquire_many(one.bytes().min(memory_bytes.into()) as u32).await;
                let this = self.clone();
                blocking(move || this.convert(&one, rand::random()).map_err(|error| (one.partition, error)))
                    .await
            });
            heads.buffered(PARTITIONS_MAX).try_collect().await
        })
    }

    /// The head that ends with the tail, as far as that agrees with the snapshot's transactions.
    pub fn convert(&self, conversion: &Conversion, random: u64) -> Result<Head, TierError> {
        let (Self { history, decisions, is_dry_run }, now) = (self, clock::now());
        let &Conversion { partition: TopicPartition { ref topic, partition }, topic_id, writer, .. } =
            conversion;
        let PartitionSnapshot { head, tail, .. } = &conversion.old;
        let mut batches = Vec::new();
        tail.read(head, history, |bytes| {
            batches.extend(batch::split(bytes).map_while(Result::ok));
            ControlFlow::Continue(())
        })?;
        let known_len = decisions.known_len(&batches, tail.previous_end);
        let finished = decisions.finish(
            &Participant::Partition(topic.clone(), partition),
            (batches, known_len),
            (writer.1, now),
            |producer, since| last_marker(history, head, producer, since),
        )?;
        let root = Page::clone(history.root(head)?.as_ref());
        // Also without a new part, so that the old cluster's later parts count as garbage.
        let stamp = Stamp { generation: writer.0, leader_epoch: writer.1, ..head.stamp };
        let head = Head { stamp, evicted_end: head.end, ..*head };
        let mut builder = Builder { topic_id, partition, writer, head, root };
        let mut batches = finished.batches.iter().peekable();
        while let Some(first) = batches.next() {
            let (mut content, mut end) = (first.to_bytes().to_vec(), first.header.next_offset());
            while let Some(next) = batches.next_if(|next| content.len() + next.len() <= PART_BYTES) {
                content.extend_from_slice(&next.to_bytes());
                end = next.header.next_offset();
            }
            let aborted = finished.producers.aborted(builder.head.end..end);
            let built = builder.push(content, aborted, (random, now));
            let built =
                built.ok_or_else(|| TierError::Corrupt(format!("with offset {}", builder.head.end)))?;
            if !is_dry_run {
                history.store().put(&built.name.to_string(), built.content)?;
            }
        }
        Ok(builder.head)
    }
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
