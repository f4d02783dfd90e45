//! A leader's contribution to a backup snapshot: uploads the committed records that the object store doesn't
//! have yet.
//!
//! A snapshot is a backup in the object store. The tier's *parts* have a partition's records up to
//! `head.end`. The records from there to the high watermark are the partition's *tail*, and are copied into
//! objects called *packs*. The previous snapshot's tail is reused if the log has that tail's last record in
//! the same leader epoch, because both then agree up to that record. An incomplete tail is reported with the
//! reason, its *shortfall*.

use loggos_protocol::ids::{LeaderEpoch, Offset};
use loggos_tier::pack::{PACK_BYTES, Packer};
use loggos_tier::round::LedTail;
use loggos_tier::snapshot::{PAUSED, PartitionSnapshot, Rest};
use loggos_tier::{Head, PartBuffer, TierError};

use super::{PartUpload, RemoteLog, TieringError};
use crate::log::LogError;

/// The most bytes after the remote log's end that a backup snapshot copies for one partition. A larger amount
/// is about to be uploaded by tiered storage anyway, so copying it would double the upload.
const TAIL_BYTES_MAX: u64 = 64 << 20;
/// The most attempts to copy a partition's untiered records into a backup snapshot. An attempt can fail
/// because local retention or compaction removes those records meanwhile.
const ATTEMPTS: usize = 3;

impl RemoteLog {
    /// Whether this replica can contribute its records to a backup snapshot: it leads, and its high watermark
    /// is known to be at least that of every earlier leader.
    pub fn can_pack(&self) -> bool {
        self.led_head().is_some() && self.replica.knows_high_watermark()
    }

    /// Uploads the records between the remote log's end and the high watermark (the *tail*) through `packer`,
    /// for a backup snapshot. Records that the `previous` snapshot has are reused. If `is_late`, time is up
    /// and nothing new is uploaded. Returns `None` unless [`RemoteLog::can_pack`]. Waits for the disk and the
    /// store.
    ///
    /// # Errors
    /// The store's errors, after which the ranges that the packer has returned are invalid.
    pub fn pack_tail(
        &self,
        previous: Option<&PartitionSnapshot>,
        packer: &mut Packer<'_>,
        is_late: bool,
    ) -> Result<Option<LedTail>, TierError> {
        let mut outcome = None;
        for _ in 0..ATTEMPTS {
            let Some((epoch, known)) = self.led_head() else { break };
            if !self.replica.knows_high_watermark() {
                break;
            }

            let head = known.starting_at(self.log_start());
            let upto = self.replica.high_watermark();
            let attempt = PackAttempt { remote: self, previous, head, upto };
            let led = outcome.insert(attempt.confirm(epoch));
            match attempt.pack(led.clone(), packer, is_late) {
                Ok(packed) => *led = packed,
                Err(TieringError::Tier(error)) => return Err(error),
                Err(error) => led.shortfall = Some(error.to_string()),
            }
            led.rest = led
                .shortfall
                .is_some()
                .then(|| Rest { end: upto, has_transactions: self.has_transactions() });

            // Discard the result if this replica no longer leads in `epoch`, since it may have truncated its
            // log while the log was read.
            let Some((_, latest)) = self.leadership(epoch) else { return Ok(None) };
            if led.shortfall.is_none() || latest.head == known {
                break;
            }
        }
        Ok(outcome)
    }

    fn has_transactions(&self) -> bool {
        self.log
            .producers()
            .states()
            .any(|(_, state)| state.transaction.is_some() || state.last_marker.is_some())
    }
}

/// One attempt to upload the records from the remote log's end, `head.end`, to `upto` for a backup snapshot.
struct PackAttempt<'a> {
    remote: &'a RemoteLog,
    previous: Option<&'a PartitionSnapshot>,
    head: Head,
    upto: Offset,
}

impl PackAttempt<'_> {
    /// Begins this partition's report for a backup snapshot, by checking whether the records that the
    /// previous snapshot copied (its *tail*) can be reused. They can't if an unclean election has replaced
    /// them.
    fn confirm(&self, leader_epoch: LeaderEpoch) -> LedTail {
        let Self { remote: RemoteLog { log, .. }, previous, head, upto } = *self;
        let tail = previous.map(|previous| &previous.tail).filter(|tail| {
            tail.end <= head.end
                || (tail.end <= upto && log.epoch_of(tail.end.plus(-1)) == Some(tail.last_epoch))
        });
        LedTail {
            topic_id: log.id().topic_id,
            partition: log.id().partition,
            leader_epoch,
            head: Some(head).filter(|head| previous.is_none_or(|previous| previous.head != *head)),
            reused_end: tail.map(|tail| tail.end),
            last_epoch: tail.map_or(head.last_epoch, |tail| tail.last_epoch),
            ..LedTail::default()
        }
    }

    fn pack(
        &self,
        mut led: LedTail,
        packer: &mut Packer<'_>,
        is_late: bool,
    ) -> Result<LedTail, TieringError> {
        let Self { remote: RemoteLog { log, replica, .. }, previous, head, upto } = *self;
        let tail = if led.reused_end.is_some() { previous.map(|previous| &previous.tail) } else { None };
        let reusable_end = |new_bytes| tail.map_or(head.end, |tail| tail.reusable_end(head.end, new_bytes));
        if reusable_end(0) >= upto {
            return Ok(led);
        }

        let before_end =
            |from| Ok::<_, LogError>(log.bytes_from(from)?.saturating_sub(log.bytes_from(upto)?));
        let shortfall = if replica.config().remote_log_copy_disable {
            Some(PAUSED)
        } else if before_end(head.end)? > TAIL_BYTES_MAX {
            Some("more than 64 MiB wait for their upload")
        } else {
            is_late.then_some("its leader ran out of time")
        };
        if let Some(reason) = shortfall {
            return Ok(LedTail { shortfall: Some(reason.to_owned()), ..led });
        }

        let first = reusable_end(before_end(reusable_end(0))?);
        let mut next = first;
        while next < upto {
            let start = next;
            let mut batches = PartBuffer::default();
            while next < upto
                && let limit = (PACK_BYTES.saturating_sub(batches.len()), batches.is_empty())
                && let Some(slice) = log.read(next, upto, limit)?
            {
                next = PartUpload::read(log, slice, next, &mut batches)?;
            }
            if next <= start {
                return Err(TieringError::Unreadable(start));
            }
            led.added.push(packer.push(&batches, start..next)?);
        }

        // Fail if a tiered upload has meanwhile passed `first`, and has let the cleaner compact the range
        // that was just copied. For some key the cleaner may have kept only a record after `upto`, which a
        // restore would not have.
        if self.remote.head().is_some_and(|latest| latest.end > first)
            && log.compaction().has_cleaned_from(first)
        {
            return Err(LogError::Closed.into());
        }

        let last_epoch = log.epoch_of(next.plus(-1)).unwrap_or(LeaderEpoch::NONE);
        Ok(LedTail { reused_end: led.reused_end.map(|_| first), last_epoch, ..led })
    }
}
