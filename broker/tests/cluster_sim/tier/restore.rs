//! Restores and forks, up to their heads. They check invariants 7 and 8. A leader that begins at such a head
//! is that of the scenario in which all disks are lost.

use std::sync::Arc;

use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, TopicId, TopicName, TopicPartition};
use loggos_registry::clock;
use loggos_store_sim::MemoryStore;
use loggos_tier::decisions::Decisions;
use loggos_tier::round::PartitionKey;
use loggos_tier::snapshot::{self, Nodes};
use loggos_tier::tails::{Conversion, Converter};
use loggos_tier::{Head, History, ownership};
use parking_lot::Mutex;
use rand::RngExt;

use crate::clients::filter;
use crate::invariant::Invariant::ReachableObjectsExist;
use crate::invariant::ensure;
use crate::oracle::Commitment;
use crate::registry::{TOPIC, TOPIC_ID};
use crate::world::{PARTITIONS, World};

/// What a restore has to bring back of each partition.
pub type Due = [Commitment; PARTITIONS.len()];
type Heads = [Head; PARTITIONS.len()];

/// A forked or restored topic.
pub struct Fork {
    pub id: TopicId,
    pub heads: Heads,
    /// What it had at its creation.
    records: [Vec<Record>; PARTITIONS.len()],
}

impl Fork {
    fn new(id: TopicId, heads: Heads, history: &History) -> Self {
        Self { id, heads, records: heads.map(|head| committed_records(history, &head)) }
    }

    pub fn keyed_heads(&self) -> Vec<(PartitionKey, Head)> {
        PARTITIONS.into_iter().map(|id| (self.id, id)).zip(self.heads).collect()
    }
}

fn committed_records(history: &History, head: &Head) -> Vec<Record> {
    let parts = ReachableObjectsExist.require(history.parts_from(head, head.start, usize::MAX));
    let records = parts.iter().flat_map(|part| {
        let body = ReachableObjectsExist.require(history.body(part));
        filter(body.batches, body.aborted, part.start.max(head.start)).records
    });
    records.collect()
}

impl World {
    /// What the transaction coordinator has in the registry.
    pub(super) fn transaction_nodes(&self) -> Nodes {
        self.producers.iter().flat_map(|producer| producer.transaction_nodes(&self.histories)).collect()
    }

    /// Converts the tails of a snapshot; `None` if the topic wasn't tiered then.
    fn restore(
        &mut self,
        history: History,
        number: u64,
        (topic_id, generation): (TopicId, u32),
    ) -> Option<Fork> {
        let snapshot = snapshot::load(history.store().as_ref(), number).unwrap();
        let nodes = snapshot::load_nodes(history.store().as_ref(), number, None).unwrap();
        let topic = Some(&snapshot.topics[&TopicName::new(TOPIC)]).filter(|topic| topic.is_tiered)?;
        let decisions = Arc::new(Decisions::of(&snapshot, &nodes).unwrap());
        let converter = Converter { history: Arc::new(history), decisions, is_read_only: false };
        let heads = PARTITIONS.map(|id| {
            let old = topic.partitions[&id].clone();
            let (partition, writer) = (TopicPartition::new(TOPIC, id), (generation, old.leader_epoch));
            let conversion = Conversion { partition, old, topic_id, writer, reads_all: false };
            let converted = converter.convert(&conversion, self.rng.random()).unwrap();
            ensure!(ReachableObjectsExist, converted.losses.is_empty(), "{:?}", converted.losses);
            converted.head
        });
        Some(Fork::new(topic_id, heads, &converter.history))
    }

    /// 7: any snapshot can be restored, and an exact one has what was committed when it read the registry.
    pub(super) fn check_restore(&mut self, number: u64, due: &Due) {
        let objects = Mutex::new(self.tier.store.intact.objects.lock().clone());
        let copy = History::new(Arc::new(MemoryStore { objects, ..MemoryStore::default() }));
        let Some(restored) = self.restore(copy, number, (TOPIC_ID, 2)) else { return };
        if self.tier.backup.catalog.newest_exact_snapshot().is_none_or(|exact| exact.number != number) {
            return self.count("restored inexactly");
        }
        for (at, id) in PARTITIONS.iter().enumerate() {
            let restored = (&restored.heads[at], restored.records[at].as_slice());
            self.histories[id].check_restored(restored, &due[at], self.is_compacted);
        }
        self.count("restored");
    }

    /// Another cluster takes the bucket over, and this one goes on.
    pub(super) fn restore_elsewhere(&mut self) {
        if self.tier.backup.successor.is_some() || self.tier.backup.catalog.newest.kept.is_empty() {
            return;
        }
        let store = self.tier.store.intact.as_ref();
        let claim = ownership::claim_for_restore(store, "second", self.rng.random(), clock::now()).unwrap();
        let (number, history) = (self.any(&claim.kept).number, self.tier.store.history());
        let restored = self.restore(self.tier.store.history(), number, (TOPIC_ID, claim.generation));
        self.tier.backup.successor =
            Some(restored.unwrap_or_else(|| Fork::new(TOPIC_ID, Heads::default(), &history)));
        self.count("replaced as the owner");
    }

    /// Forks the topic, a fork or a snapshot; or deletes a fork or some of its records.
    pub(super) fn change_forks(&mut self) {
        let [id, of_parts] = [(); 2].map(|()| TopicId::from_bytes(self.rng.random()));
        let (history, backup) = (self.tier.store.history(), &mut self.tier.backup);
        let (kept, generation) = (backup.catalog.newest.kept.clone(), backup.catalog.newest.generation);
        let fork = match (self.rng.random_range(0..7), backup.forks.first_mut()) {
            (0..3, Some(_)) => return backup.deleted_forks.push(backup.forks.remove(0)),
            (3, Some(Fork { heads: [head, ..], .. })) => {
                *head = head.starting_at(Offset::new(self.rng.random_range(0..=head.end.raw())));
                return;
            }
            (4, Some(fork)) => Some(Fork::new(id, fork.heads, &history)),
            _ if kept.is_empty() || self.rng.random() => {
                Some(Fork::new(id, PARTITIONS.map(|id| self.tier.head(id)), &history))
            }
            _ => {
                self.count("forked from a snapshot");
                let number = self.any(&kept).number;
                self.restore(history, number, (of_parts, generation)).map(|fork| Fork { id, ..fork })
            }
        };
        self.tier.backup.forks.extend(fork);
    }

    /// 8: nothing that happened to its source has changed a fork, or the topic of a successor.
    pub(super) fn check_forks(&self) {
        let (history, backup) = (self.tier.store.history(), &self.tier.backup);
        for fork in backup.forks.iter().chain(&backup.successor) {
            for (head, records) in fork.heads.iter().zip(&fork.records) {
                let left = records.iter().filter(|record| record.offset >= head.start);
                ensure!(
                    ForksKeepTheirRecords,
                    committed_records(&history, head).iter().eq(left),
                    "the fork {head:?} has changed"
                );
            }
        }
    }
}
