//! Appends batches to a log. Every append, truncation and move of the log start offset holds the
//! [`LogWriter`]'s lock.

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{LeaderEpoch, Timestamp};

use crate::checkpoint::LogCheckpoint;
use crate::epochs::LeaderEpochCache;
use crate::flush::journal_entry::UnjournalledBatch;
use crate::policy::RollParams;
use crate::segment::BatchToAppend;
use crate::unflushed::UnflushedBatches;
use crate::{CapturedLogState, Log, LogAppendInfo, LogError, TopicConfig, producer_store};

/// The state that appends and truncations change: the leader epochs, and the batches that wait for a flush.
pub(super) struct LogWriter {
    pub epochs: LeaderEpochCache,
    pub unflushed: UnflushedBatches,
    /// Counts changes to the state that a checkpoint stores, so that a checkpoint can skip an unchanged log.
    pub changes: u64,
    /// Whether a full disk has postponed the checkpoint that completes the log's recovery. The log end offset
    /// can't change until that checkpoint is written.
    pub awaits_checkpoint: bool,
}

/// Where an appended batch comes from: a producer, or the leader by replication.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AppendOrigin {
    Producer,
    Leader,
}

impl LogWriter {
    /// Refuses appends and truncations with `Full` while a full disk prevents the checkpoint that completes
    /// the log's recovery.
    #[inline]
    pub(super) fn check_recorded(&self, log: &Log) -> Result<(), LogError> {
        if self.awaits_checkpoint { Err(log.commit.full_error()) } else { Ok(()) }
    }

    /// Gives a batch its offsets and its leader epoch, and writes it.
    #[inline(always)]
    pub(super) fn append_at_end(
        &mut self,
        log: &Log,
        mut batch: Batch,
        epoch: LeaderEpoch,
        config: &TopicConfig,
        now: Timestamp,
    ) -> Result<LogAppendInfo, LogError> {
        batch.header.base_offset = log.log_end();
        batch.header.leader_epoch = epoch;
        let base_offset = batch.header.base_offset;
        let end = batch.header.next_offset();

        self.unflushed.plan_append(log, batch.len(), config, now);
        self.write(log, batch, AppendOrigin::Producer, config, now)?;
        self.unflushed.flush_if_due(log, config);
        Ok(LogAppendInfo { base_offset, end, duplicate: false })
    }

    /// Appends a batch that was fetched from the leader, unless the log already has the batch.
    pub(super) fn follow(
        &mut self,
        log: &Log,
        batch: &Batch,
        config: &TopicConfig,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let expected = log.log_end();
        let found = batch.header.base_offset;
        if batch.header.next_offset() <= expected {
            return Ok(());
        }

        // The leader's batch may overlap this log's end: each replica merges the batches that compaction has
        // emptied in its own way, and a log can start inside a batch. Append only the missing part.
        if found < expected
            && (batch.header.record_count == 0 || expected == log.log_start())
            && let Some(rest) = batch.starting_at(expected)
        {
            debug_assert_eq!(rest.header.next_offset(), batch.header.next_offset(), "a batch keeps its end");
            return self.write(log, rest, AppendOrigin::Leader, config, now);
        }

        if found != expected {
            return Err(LogError::Gap { expected, found });
        }
        self.write(log, batch.clone(), AppendOrigin::Leader, config, now)
    }

    fn write(
        &mut self,
        log: &Log,
        batch: Batch,
        origin: AppendOrigin,
        config: &TopicConfig,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let header = &batch.header;
        assert_eq!(header.base_offset, log.log_end(), "{}: a batch doesn't continue the log", log.id());
        self.check_recorded(log)?;
        // A transaction marker is accepted even on a full disk: the marker is tiny, and lets consumers read
        // the transaction.
        if !header.is_control() {
            log.commit.check_space()?;
        }

        // Find the batch's maximum timestamp. Validation has filled it into the header of a producer's batch.
        // A leader of an older version may replicate headers without it, and then the records are read. A
        // batch with undecodable records has no timestamp.
        let time = if header.has_max_timestamp() || origin == AppendOrigin::Producer {
            header.max_timestamp
        } else {
            batch.greatest_time().unwrap_or(Timestamp::NONE)
        };

        let last_offset = header.last_offset();
        let facts = RollParams { len: batch.len() as u64, last_offset, timestamp: time, now };
        let failed = |error: &LogError| log.note_failure(error);
        let segment = log.segments.segment_for(facts, header.base_offset, config).inspect_err(failed)?;
        debug_assert!(segment.base <= header.base_offset, "a batch lies within its segment");

        let piece = BatchToAppend {
            batch: &batch,
            time,
            mode: self.unflushed.write_mode,
            segment_bytes: config.segment_bytes,
        };
        let appended = segment.append(piece, now, config.index_interval_bytes);
        let position =
            appended.map_err(|error| LogError::io("append to", segment.path(), error)).inspect_err(failed)?;

        self.epochs.appended(header);
        log.producers.appended(&batch, now);
        // A replicated batch with offsets that lack a record may have lost tombstones to the leader's
        // compaction, so record that. Don't record it for a produced batch: a mirror writes such gaps, but
        // they are the same in every replica. If the leader counted them as compaction, a follower that is
        // joining the ISR would be made to empty its log.
        if header.is_sparse() && origin == AppendOrigin::Leader {
            log.compaction.copied_sparse(header.next_offset());
        }
        self.changes += 1;

        log.segments.tail.lock().push(header, segment.base, position);
        let end = header.next_offset();
        self.unflushed.hold(log, UnjournalledBatch { segment: segment.base, position, batch, time }, config);
        // The log end offset advances last, because readers don't take the writer's lock, and expect to find
        // every batch below that offset.
        log.core.appended(end);
        Ok(())
    }

    /// Captures the log's state for a checkpoint. The caller must sync all records below the captured end
    /// offset.
    pub(super) fn record(&self, log: &Log) -> CapturedLogState {
        CapturedLogState { record: self.describe(log, log.producers.record()), changes: self.changes }
    }

    /// The log's state as a checkpoint stores it, with the given form of the producer state.
    pub(super) fn describe(
        &self,
        log: &Log,
        (producers, producer_snapshot): producer_store::StoredProducers,
    ) -> LogCheckpoint {
        debug_assert!(log.log_start() <= log.flushed_end(), "deleted records count as flushed");
        debug_assert!(log.flushed_end() <= log.log_end(), "a truncation lowers the flushed end");

        // Hold the lock on the segment list until the function returns, so that compaction can't replace
        // segments while their state is being recorded.
        let segments = log.segments.read();
        let facts: Vec<_> = segments.iter().map(|segment| segment.facts()).collect();
        let active = facts.last();
        debug_assert!(facts.is_sorted_by_key(|facts| facts.base), "segments are ordered by offset");

        let id = &log.core.id;
        let record = LogCheckpoint {
            topic: id.topic.as_str().to_owned(),
            topic_id: id.topic_id.to_string(),
            partition: id.partition,
            incarnation: id.incarnation,
            start: log.log_start(),
            end: log.log_end(),
            // Truncations and moves of the log start are journalled and applied under the writer's lock, and
            // a batch is appended before it is journalled. So this state reflects all of the log's durable
            // journal entries.
            since: log.commit.journal().durable_end(),
            active: active.map_or(log.log_end(), |active| active.base),
            active_len: active.map_or(0, |active| active.len),
            compaction: log.compaction.progress(),
            times: facts
                .iter()
                .map(|facts| {
                    (facts.base, facts.first_timestamp, facts.max_timestamp.unwrap_or(Timestamp::NONE))
                })
                .collect(),
            untimed: Some(
                facts.iter().filter(|facts| facts.max_timestamp.is_none()).map(|facts| facts.base).collect(),
            ),
            lengths: facts.iter().map(|facts| facts.len).collect(),
            epochs: self.epochs.pairs().to_vec(),
            exact_epochs_from: Some(self.epochs.exact_from()),
            integrity: log.integrity.lock().clone(),
            producers,
            producer_snapshot,
            producers_from: log.producers.producers_from(),
            acks_one_epoch: log.core.acks_one.epoch(),
            acks_one_end: log.core.acks_one.end(),
        };

        assert!(
            record.start <= record.end && record.active <= record.end,
            "{}: the log start or the active segment is after the log end",
            log.id()
        );
        record
    }

    /// Rebuilds the producer state from the segments. A disk error marks the log as failed.
    pub(super) fn rebuild_producers(&mut self, log: &Log, now: Timestamp) -> Result<(), LogError> {
        let segments = log.segments.read().clone();
        let mut corrupt = Vec::new();
        let rebuilt = producer_store::rebuild(&segments, log.log_start(), now, &mut corrupt);
        let rebuilt = rebuilt.inspect_err(|error| log.core.fail(error))?;
        log.producers.replace(rebuilt, log.log_start());

        let mut integrity = log.integrity.lock();
        integrity.is_producer_state_partial = !corrupt.is_empty();
        integrity.reported.extend(corrupt);
        drop(integrity);

        log.integrity.request_repair();
        self.changes += 1;
        Ok(())
    }
}
