//! A fetch session with one leader, for a caller that keeps the positions and retries by itself.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};

use super::cursor::Outcome;
use super::progress::Position;
use super::request::fetch;
use super::session::{Entry, Session};
use crate::error::ClientError;
use crate::fetched::FetchedRaw;
use crate::metadata::Metadata;
use crate::simple::{FetchFrom, SimpleConsumer};

/// One partition's part of a response.
#[derive(Debug)]
pub struct FetchedPartition {
    /// The partition.
    pub partition: TopicPartition,
    /// The fetch offset.
    pub offset: Offset,
    /// The batches from there on.
    pub fetched: FetchedRaw,
}

/// Fetches whole batches. After the first request, only partitions that have moved are named.
///
/// No response moves a position, so a caller may discard it. The next response then has those records again.
#[derive(Debug)]
pub struct LeaderSession {
    consumer: SimpleConsumer,
    leader: BrokerId,
    session: Session,
}

impl LeaderSession {
    /// A session without partitions.
    pub fn new(consumer: SimpleConsumer, leader: BrokerId) -> Self {
        Self { consumer, leader, session: Session::default() }
    }

    /// Replaces the partitions and their offsets. `metadata` has their topic ids and leader epochs.
    pub fn assign(&mut self, metadata: &Metadata, partitions: &[FetchFrom]) {
        let mut unassigned = BTreeSet::from_iter(self.session.entries().keys().cloned());
        for FetchFrom { partition, offset, .. } in partitions {
            let Some(topic) = metadata.topics.get(&partition.topic) else { continue };
            let Some(known) = topic.partitions.get(&partition.partition) else { continue };

            let from = Position::at(topic.id, *offset);
            self.set(
                partition,
                Entry { from, leader_epoch: known.leader_epoch, last_epoch: LeaderEpoch::NONE },
            );
            unassigned.remove(partition);
        }

        for partition in unassigned {
            self.session.forget(partition);
        }
    }

    /// Moves a partition, if it is assigned.
    pub fn seek(&mut self, partition: &TopicPartition, offset: Offset) {
        if let Some(&entry) = self.session.entries().get(partition) {
            self.set(partition, Entry { from: Position { offset, ..entry.from }, ..entry });
        }
    }

    fn set(&mut self, partition: &TopicPartition, entry: Entry) {
        if self.session.entries().get(partition) != Some(&entry) {
            self.session.set(partition.clone(), entry);
        }
    }

    /// Whether no partition is assigned.
    pub fn is_empty(&self) -> bool {
        self.session.entries().is_empty()
    }

    /// One request, which waits up to `max_wait` for records. Partitions without news may be missing.
    ///
    /// # Errors
    /// The error of the request, or of any partition.
    #[boxed]
    pub async fn fetch(&mut self, max_wait: Duration) -> Result<Vec<FetchedPartition>, ClientError> {
        let outcomes = fetch(&self.consumer, self.leader, &mut self.session, max_wait, false).await?;

        let mut partitions = Vec::new();
        for (partition, entry, outcome) in outcomes {
            let offset = entry.from.offset;
            let fetched = match outcome? {
                Outcome::Batches(batches) => FetchedRaw::of(*batches)?,
                Outcome::Diverged { epoch, end, log_start } => {
                    return Err(ClientError::Diverged { partition, offset, epoch, end, log_start });
                }
            };
            partitions.push(FetchedPartition { partition, offset, fetched });
        }
        Ok(partitions)
    }
}
