//! Reads the keys of a partition's records for a key-ordered share group (decision 0090). The group's state
//! doesn't store keys, so after a leader change the keys of the unfinished records are read again.

use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::batch::{Batch, BatchError, DEFAULT_RECORDS_LIMIT, RecordStream};
use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::ErrorCode;
use loggos_share::{KeyHash, KeyedBatch, LogBatch, SharePartition, WAITING_MAX};

use super::acquire::{ReadWindow, ShareFetchBudget};
use super::claim::SharePartitionClaim;
use super::{SharePartitionManager, now};
use crate::partition::remote_log::cold::RemoteReadError;
use crate::planted::Bug;

/// Keys are read from the log in steps. One step decodes whole batches until it has this many records.
const STEP_RECORDS: usize = 1000;
/// After this many reads of keys from the log, a fetch stops reading if it has found any record to acquire,
/// and leaves further keys to the next fetch. Otherwise, in a backlog of large records, the first delivery
/// would wait until gigabytes are read.
const STEPS_WHILE_FREE: usize = 8;
/// The most records whose keys are decoded from one batch at a time. Equals the most records that a share
/// partition can keep waiting in memory.
const BATCH_RECORDS_MAX: usize = WAITING_MAX as usize;
// Decoding stops after a batch once `STEP_RECORDS` keys are read. This ensures that it also stops after a
// batch that was cut off at `BATCH_RECORDS_MAX`. Otherwise the rest of that batch would be mistaken for
// offsets without records, and be skipped.
const _: () = assert!(BATCH_RECORDS_MAX >= STEP_RECORDS);

type Keys = Vec<(Offset, Option<KeyHash>)>;

/// The record keys that were decoded from one read of the log.
#[derive(Default)]
struct DecodedKeys {
    batches: Vec<KeyedBatch>,
    /// The offset from which a batch can't be decoded, and the error.
    undecodable: Option<(Offset, BatchError)>,
}

impl SharePartitionManager {
    /// Reads the keys of further records into the share partition's state, until the fetch has enough records
    /// whose keys aren't locked, or the state has no room for more. `sessions` is the number of share
    /// sessions among which the available records are divided.
    pub(super) async fn read_ahead(
        &self,
        claim: &Arc<SharePartitionClaim>,
        sessions: usize,
        budget: &mut ShareFetchBudget,
    ) -> Result<(), RemoteReadError> {
        // A new record wakes all waiting fetches of the partition. With this lock, only the first reads the
        // record's key from the log, and the others find it in the state.
        let _reader = claim.key_reader.lock().await;

        let portion = budget.portion;
        let next_unread = |state: &SharePartition| state.next_unread(&portion, sessions);
        let mut steps = 0;
        while !budget.is_spent()
            && let Some(window) = self.window(claim, budget, next_unread).await?
        {
            let permit = Arc::clone(&self.excerpts.decoders).acquire_owned().await;
            let decoding = tokio::task::spawn_blocking(move || (decode(&window), permit));
            let (decoded, _) = decoding.await.or(Err(ErrorCode::KAFKA_STORAGE_ERROR))?;
            let DecodedKeys { mut batches, undecodable } = decoded?;

            if let Some((offset, error)) = undecodable
                && self.lines.lock().take(Instant::now())
            {
                tracing::warn!(group = %claim.group, topic = %claim.partition.topic(), partition = %claim.partition.id(), %offset, %error, "can't read the keys of a batch from this offset on; those records are delivered in no order");
            }
            if Bug::IgnoresKeys.is_planted() {
                batches.iter_mut().flat_map(|batch| &mut batch.records).for_each(|(_, key)| *key = None);
            }

            let now = now();
            let has_free_records = claim.change(|state| {
                batches.iter().for_each(|batch| state.admit(batch, now));
                state.next_offset(Offset::ZERO).is_some()
            })?;

            steps += 1;
            if steps >= STEPS_WHILE_FREE && has_free_records {
                break;
            }
        }
        Ok(())
    }
}

/// Decodes the record keys in the first batches of `window`, the result of one log read. Blocks on disk I/O.
///
/// The share partition skips for good each offset that is in a `KeyedBatch`'s range but not among its
/// records. So a range ends where decoding has stopped. It starts at the end of the previous range, or at the
/// offset of the read.
fn decode(window: &ReadWindow) -> Result<DecodedKeys, ErrorCode> {
    let mut decoded = DecodedKeys::default();
    let mut position = window.offset;
    let mut total = 0;
    for batch in window.slice.batches() {
        let (header, bytes) = batch.map_err(|_| window.invalidate())?;

        let mut records = Keys::new();
        if window.is_deliverable(&header) {
            let bytes = window.slice.narrow(bytes).read().map_err(|_| window.invalidate())?;
            let batch = Batch::from_bytes(&bytes).map_err(|_| window.invalidate())?;
            batch.check_crc().map_err(|_| window.invalidate())?;

            if let Err(error) = read_keys(&batch, position, &mut records) {
                // The batch can't be decoded from here on. Add its remaining offsets without keys, so that
                // they are delivered in no particular order: a member may still be able to decode them.
                let first = records.last().map_or(position.max(header.base_offset), |(last, _)| last.next());
                let rest =
                    (first.raw()..header.next_offset().raw()).map(|offset| (Offset::new(offset), None));
                records.extend(rest.take(BATCH_RECORDS_MAX - records.len()));
                decoded.undecodable = Some((first, error));
            }
        }

        let end = match records.last() {
            Some((last, _)) if records.len() == BATCH_RECORDS_MAX => last.next(),
            _ => header.next_offset(),
        };
        total += records.len();
        let batch = LogBatch { offsets: position..end, leader_epoch: header.leader_epoch };
        decoded.batches.push(KeyedBatch { batch, records });

        position = end;
        if total >= STEP_RECORDS {
            break;
        }
    }
    Ok(decoded)
}

/// Appends the keys of a batch's records from the offset `from` on.
fn read_keys(batch: &Batch, from: Offset, keys: &mut Keys) -> Result<(), BatchError> {
    let mut stream = RecordStream::keys(batch, DEFAULT_RECORDS_LIMIT)?;
    while keys.len() < BATCH_RECORDS_MAX
        && let Some(record) = stream.next_record()?
    {
        if record.offset >= from {
            keys.push((record.offset, record.key.map(KeyHash::of)));
        }
    }
    Ok(())
}
