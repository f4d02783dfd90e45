//! The start of an attempt: moves the manifest back for a rewind, and completes an interrupted span.

use loggos_client::{EpochHistory, OffsetSpec};
use loggos_protocol::ids::Offset;
use loggos_runtime::telemetry;
use tokio::sync::watch;

use super::{Drain, Files, Held};
use crate::error::LoadError;
use crate::manifest::Span;
use crate::set_aside::hidden_name;
use crate::tombstones::Tombstones;

impl Drain<'_> {
    /// Completes what an earlier run or a rewind left half done.
    ///
    /// It sets aside only files beyond the manifest's offset, from where loading goes on. A rewind moves that
    /// offset first, so the next run finishes an interrupted rewind. `files` were listed before the claim
    /// and no name is given twice, so no file of a later owner is among them.
    pub(super) async fn recover(&mut self, files: Files, stop: &mut watch::Receiver<bool>) -> Held {
        let Files { visible, mut set_aside } = files;
        let spans: Vec<Span> = visible.keys().copied().collect();
        if let Some(rewind) = *self.rewind {
            self.rewind_to(&spans, rewind).await?;
            *self.rewind = None;
        }
        // A declared file is not written again from other records than it was declared with.
        if self.manifest.truncated_at.is_some() || self.manifest.pending().is_some() {
            self.check_written().await?;
        }

        let recovery = self.manifest.recovery(&spans);
        for span in &recovery.remove {
            for name in &visible[span] {
                let hidden = hidden_name(name);
                self.store.rename(name, &hidden).await?;
                set_aside.insert(*span, hidden);
            }
        }

        self.set_aside = set_aside;
        if !self.set_aside.is_empty() {
            // Earlier runs may have skipped any offset before the log start, and the manifest's gaps.
            let log_start = self.job.consumer.offset(self.tp, OffsetSpec::Earliest).await?;
            let skipped = self.manifest.skipped().to_vec();
            for lost in skipped.into_iter().chain(Some(Offset::ZERO..log_start)) {
                self.strand(lost);
            }
            self.delete_reloaded().await?;
        }

        if recovery.commit {
            let records = self.manifest.pending_records();
            self.swap(self.manifest.committed(&self.job.run, records)).await?;
        }

        let next = self.manifest.next();
        let since = self.manifest.unloaded_since;
        let is_empty = spans.iter().all(|span| span.first >= next);
        self.tombstones = self.job.tombstone_ms.map(|ms| Tombstones::new(ms, next, since, is_empty));
        match recovery.repeat {
            Some(span) => self.repeat(span, visible.get(&span).map_or(&[], Vec::as_slice), stop).await,
            None => Ok(()),
        }
    }

    /// Moves the manifest back, and clears its epochs: the user has chosen which files to keep.
    async fn rewind_to(&mut self, spans: &[Span], rewind: OffsetSpec) -> Held {
        let offset = self.rewind_offset(spans, rewind).await?;
        let mut manifest = match self.manifest.rewound(spans, offset) {
            // An unfinished rewind may have gone further back. Moving forward would count as a reload.
            Some(offset) => self.manifest.moved(&self.job.run, offset.min(self.manifest.next())),
            None => self.manifest.claimed(&self.job.run),
        };

        manifest.truncated_at = None;
        self.epochs = EpochHistory::at(manifest.written_end());
        self.swap(manifest).await
    }

    /// The offset of a rewind, moved to the log start and past the files that begin before it: they may be
    /// the only copy of their records, so they stay visible.
    async fn rewind_offset(&mut self, spans: &[Span], rewind: OffsetSpec) -> Result<Offset, LoadError> {
        let requested = self.job.consumer.offset(self.tp, rewind).await?;
        let log_start = self.job.consumer.offset(self.tp, OffsetSpec::Earliest).await?;

        let irreplaceable = spans.iter().filter(|span| span.first < log_start);
        let offset = irreplaceable.map(|span| span.next).fold(requested, Ord::max);
        if offset > requested {
            telemetry::complain(&format!(
                "{}: --rewind keeps the files before offset {offset}, because the log starts at {log_start}",
                self.tp
            ));
        }
        Ok(offset.max(log_start))
    }

    /// Writes the declared files again, with the same offsets and columns, except those that are
    /// `visible`.
    async fn repeat(&mut self, span: Span, visible: &[String], stop: &mut watch::Receiver<bool>) -> Held {
        self.load_columns(self.manifest.columns).await?;
        let mut open = None;
        let mut reading = self.read(span.first, Some(span.next));
        while reading.position < span.next {
            if *stop.borrow() {
                return Ok(());
            }

            let from = reading.position;
            let records = self.fetch(&mut reading, None, stop).await?.records(from..span.next);
            for record in records {
                let record = match record {
                    Ok(record) => record,
                    Err(bad) => {
                        let next = self.skip_if_named(bad, from).await?;
                        reading = self.read(next, Some(span.next));
                        break;
                    }
                };
                let Some(row) = self.row(record, None, stop).await? else { return Ok(()) };
                self.put(&mut open, row)?;
            }
        }

        match open {
            // Retention or compaction has removed all its records, so there is nothing to write.
            None => self.swap(self.manifest.moved(&self.job.run, span.next)).await,
            Some(open) => self.publish(open, span, visible).await,
        }
    }
}
