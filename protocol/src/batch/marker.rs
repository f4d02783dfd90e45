//! The control batch that ends a transaction in one partition (KIP-98).
//!
//! It has one record. The key is a version and a type, both `i16`; the value is a version and the coordinator
//! epoch.

use super::{Batch, BatchBuilder, BatchOptions, BatchProducer, RecordView, records};
use crate::ids::{ProducerEpoch, ProducerId, Sequence, Timestamp};

const ABORT: u8 = 0;
const COMMIT: u8 = 1;

/// A transaction marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The producer whose transaction ends.
    pub producer_id: ProducerId,
    /// The producer's epoch from here on.
    pub producer_epoch: ProducerEpoch,
    /// Whether the transaction was committed, not aborted.
    pub committed: bool,
    /// Orders the markers of one producer.
    pub coordinator_epoch: i32,
}

impl Marker {
    /// The marker in `batch`; `None` for data and for other control records.
    pub fn of(batch: &Batch) -> Option<Self> {
        if !batch.header.is_control() {
            return None;
        }

        let record = records(batch).ok()?.next()?.ok()?;
        let committed = match record.key?.get(2..4)? {
            [0, ABORT] => false,
            [0, COMMIT] => true,
            _ => return None,
        };
        Some(Self {
            producer_id: batch.header.producer_id,
            producer_epoch: batch.header.producer_epoch,
            committed,
            coordinator_epoch: i32::from_be_bytes(record.value?.get(2..6)?.try_into().ok()?),
        })
    }

    /// The control batch, at offset 0.
    pub fn to_batch(&self, timestamp: Timestamp) -> Batch {
        let producer = BatchProducer {
            id: self.producer_id,
            epoch: self.producer_epoch,
            base_sequence: Sequence::new(-1),
        };
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: Some(producer),
            transactional: true,
            control: true,
            ..BatchOptions::default()
        });

        let key = [0, 0, 0, if self.committed { COMMIT } else { ABORT }];
        let mut value = [0; 6];
        value[2..].copy_from_slice(&self.coordinator_epoch.to_be_bytes());
        builder.push(&RecordView { timestamp, key: Some(&key), value: Some(&value), headers: &[] });
        builder.build()
    }
}
