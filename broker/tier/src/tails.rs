//! Turns the tails of a snapshot into ordinary parts, so that a restored or forked partition needs only a
//! head. A read-only restore leaves them to the leaders instead.
//!
//! A conversion only adds objects, under random names, and returns a head after all its parts are stored. So
//! an interrupted one leaves only garbage, and can be repeated from the same snapshot.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use loggos_config::planted::Bug;
use loggos_protocol::batch::{self, Batch, Marker};
use loggos_protocol::ids::{LeaderEpoch, PartitionId, ProducerId, Timestamp, TopicId, TopicPartition};
use loggos_protocol::registry::record::Record;
use loggos_protocol::registry::transaction::Participant;
use loggos_registry::clock;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::decisions::{Decisions, ReadTail};
use crate::loss::{self, Loss};
use crate::part::{Builder, PART_BYTES};
use crate::snapshot::PartitionSnapshot;
use crate::store::{StoreError, blocking};
use crate::{Head, History, Stamp, TierError};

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
    /// Whether all parts are read. A corrupt one would keep a compacted partition from serving.
    pub reads_all: bool,
}

#[derive(Clone, Debug)]
pub struct Converted {
    pub head: Head,
    pub losses: Vec<Loss>,
    /// The records after the head, if nothing was uploaded.
    pub tail: Option<PendingTail>,
}

/// How a leader makes its log from a snapshot's tail.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PendingTail {
    old: PartitionSnapshot,
    /// The number of losses that the restore has reported, and of the batches that it keeps.
    losses: usize,
    known_len: usize,
    /// The batches that end its open transactions.
    markers: Vec<u8>,
}

impl Record for PendingTail {
    const WHAT: &'static str = "the tail of a read-only restore";
}

impl PendingTail {
    pub fn path(topic_id: TopicId, partition: PartitionId) -> String {
        format!("/tier/tails/{topic_id}/{partition}")
    }

    /// The batches that the restore chose. With other losses than it saw, `known_len` and the markers would
    /// not fit them, so that fails.
    pub fn read(&self, history: &History) -> Result<Vec<Batch>, TierError> {
        let (mut batches, losses) = self.old.tail.read(&self.old.head, history)?;
        if losses.len() != self.losses {
            return Err(StoreError::NotFound(format!("after offset {}", self.old.head.end)).into());
        }

        batches.truncate(self.known_len);
        batches.extend(batch::split(self.markers.clone().into()).map_while(Result::ok));
        Ok(batches)
    }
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
    pub is_read_only: bool,
}

impl Converter {
    /// The new heads, in order. So many `memory_bytes` of tails are read at once; a larger one goes alone.
    pub fn convert_all(
        &self,
        conversions: Vec<Conversion>,
        memory_bytes: u32,
    ) -> BoxFuture<'_, Result<Vec<Converted>, (TopicPartition, TierError)>> {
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
    pub fn convert(&self, conversion: &Conversion, random: u64) -> Result<Converted, TierError> {
        let Self { history, decisions, is_read_only } = self;
        let now = clock::now();
        let &Conversion { partition: TopicPartition { ref topic, partition }, topic_id, writer, .. } =
            conversion;
        let PartitionSnapshot { head, tail, .. } = &conversion.old;

        let mut losses = loss::find(history, head, conversion.reads_all)?;
        // Only lost parts become gaps. The tail's losses get placeholders, which readers need not skip.
        let gaps = loss::gaps(&losses);
        let (batches, tail_losses) = tail.read(head, history)?;
        losses.extend_from_slice(&tail_losses);

        // The tail is truncated at the first commit that was decided after the snapshot, whose records other
        // partitions may lack. `finish` then appends a marker for each transaction that is left open.
        let previous_end = if Bug::RestoresWholeTails.is_planted() { tail.end } else { tail.previous_end };
        let known_len = decisions.known_len(&batches, previous_end);
        let finished = decisions.finish(
            &Participant::Partition(topic.clone(), partition),
            ReadTail { batches, known_len },
            writer.1,
            now,
            |producer, since| match last_marker(history, head, producer, since) {
                Err(error) if error.is_data_loss() => {
                    let cause = format!("a transaction of producer {producer} is aborted, since {error}");
                    losses.push(Loss { offsets: head.end..tail.end, cause });
                    // With the decision's marker before the tail, `finish` takes the open records for a later
                    // transaction. So an unknown outcome never commits them.
                    Ok(decisions.own_marker(producer))
                }
                found => found,
            },
        )?;

        // Also without a new part, so that the old cluster's later parts count as garbage.
        let stamp = Stamp { generation: writer.0, leader_epoch: writer.1, ..head.stamp };
        let head = Head { stamp, evicted_end: head.end, gaps, ..*head };
        let Some(last) = finished.batches.last() else { return Ok(Converted { head, losses, tail: None }) };
        if *is_read_only {
            let markers = finished.batches[known_len..].iter().flat_map(Batch::to_bytes).collect();
            let tail =
                PendingTail { old: conversion.old.clone(), losses: tail_losses.len(), known_len, markers };
            let head = Head { tail_end: Some(last.header.next_offset()), ..head };
            return Ok(Converted { head, losses, tail: Some(tail) });
        }

        let root = history.root_to_continue(&head)?;
        let mut builder = Builder { topic_id, partition, writer, head, root };
        let mut batches = finished.batches.iter().peekable();
        while let Some(first) = batches.next() {
            let mut content = first.to_bytes().to_vec();
            let mut end = first.header.next_offset();
            while let Some(next) = batches.next_if(|next| content.len() + next.len() <= PART_BYTES) {
                content.extend_from_slice(&next.to_bytes());
                end = next.header.next_offset();
            }

            let aborted = finished.producers.aborted(builder.head.end..end);
            let built = builder.push(content, aborted, None, random, now);
            let built =
                built.ok_or_else(|| TierError::Corrupt(format!("with offset {}", builder.head.end)))?;
            history.store().put(&built.name.to_string(), built.content)?;
        }
        Ok(Converted { head: builder.head, losses, tail: None })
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
        if is_recent && entry.level == 0 {
            parts.push(*entry);
        }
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
