//! The model of a partition: its batches, leader epochs and idempotent producers.

use loggos_protocol::batch::{Batch, Record, records};
use loggos_protocol::ids::{LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::FetchPartition;
use loggos_protocol::kafka::messages::fetch_response::{EpochEndOffset, PartitionData};

/// A topic id and a partition index.
pub type Key = (uuid::Uuid, i32);

pub fn id_of(record: &Record) -> u64 {
    u64::from_be_bytes(record.value.as_deref().and_then(|value| value.try_into().ok()).expect("an id"))
}

#[derive(Debug, Default)]
pub struct Log {
    pub leader: i32,
    pub epoch: i32,
    /// The record at each offset.
    pub ids: Vec<u64>,
    pub batches: Vec<Batch>,
}

impl Log {
    pub fn end(&self) -> i64 {
        self.ids.len() as i64
    }

    /// Elects a leader that lacks the last `lost` batches.
    pub fn elect(&mut self, leader: i32, lost: usize) {
        self.leader = leader;
        self.epoch += 1;
        self.batches.truncate(self.batches.len().saturating_sub(lost));
        self.ids.truncate(self.batches.last().map_or(0, |batch| batch.header.next_offset().raw() as usize));
    }

    /// The largest epoch that is not above `epoch`, and its end.
    pub fn epoch_end(&self, epoch: i32) -> Option<(i32, i64)> {
        let last = self.batches.iter().rfind(|batch| batch.header.leader_epoch.raw() <= epoch)?;
        Some((last.header.leader_epoch.raw(), last.header.next_offset().raw()))
    }

    /// Returns the base offset, which for a duplicate is that of the original.
    pub fn append(&mut self, mut batch: Batch) -> Result<i64, ErrorCode> {
        let new = &batch.header;
        let own = self
            .batches
            .iter()
            .rev()
            .map(|batch| &batch.header)
            .filter(|old| old.producer_id == new.producer_id);
        let mut recent = own.clone().take(5).filter(|old| old.producer_epoch == new.producer_epoch);
        if let Some(old) =
            recent.find(|old| (old.base_sequence, old.record_count) == (new.base_sequence, new.record_count))
        {
            return Ok(old.base_offset.raw());
        }
        let expected = match own.clone().next() {
            Some(old) if old.producer_epoch > new.producer_epoch => {
                return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
            }
            Some(old) if old.producer_epoch == new.producer_epoch => {
                old.base_sequence.raw() + old.record_count
            }
            _ => 0,
        };
        if new.base_sequence.raw() != expected {
            return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        }
        let base = self.end();
        batch.header.base_offset = Offset::new(base);
        batch.header.leader_epoch = LeaderEpoch::new(self.epoch);
        self.ids.extend(records(&batch).expect("records").map(|record| id_of(&record.expect("a record"))));
        self.batches.push(batch);
        Ok(base)
    }

    pub fn read(&self, request: &FetchPartition) -> Result<PartitionData, ErrorCode> {
        if request.current_leader_epoch != self.epoch {
            return Err(ErrorCode::FENCED_LEADER_EPOCH);
        }
        let data = PartitionData::default().with_high_watermark(self.end()).with_log_start_offset(0);
        if request.last_fetched_epoch >= 0 && request.fetch_offset > 0 {
            let (epoch, end) =
                self.epoch_end(request.last_fetched_epoch).ok_or(ErrorCode::OFFSET_OUT_OF_RANGE)?;
            if epoch < request.last_fetched_epoch || end < request.fetch_offset {
                return Ok(data
                    .with_diverging_epoch(EpochEndOffset::default().with_epoch(epoch).with_end_offset(end)));
            }
        }
        if request.fetch_offset > self.end() {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        let later =
            self.batches.iter().filter(|batch| batch.header.next_offset().raw() > request.fetch_offset);
        let batches: Vec<_> = later.take(3).map(Batch::to_bytes).collect();
        Ok(data.with_records(Some(batches.concat().into())))
    }
}
