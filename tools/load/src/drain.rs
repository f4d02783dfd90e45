//! Loads one partition into its files, from its manifest's offset on.
//!
//! A *span* is the offsets of one file, or of one in each time directory. It is *declared* in the manifest,
//! then made visible, then *committed*, which advances the manifest's offset. So a kill leaves at most one
//! span uncertain, and the next run completes exactly that one. Each `swap` of the manifest is a
//! compare-and-set, so a run that has lost the partition can declare nothing more.
//!
//! A rewind *sets aside* the files that it replaces, under hidden names, until their offsets are reloaded.
//!
//! Each *attempt* begins at the manifest, as a new run does. That is how a follower outlasts an error, and
//! how an open file is dropped whose records the topic has truncated.

mod recovery;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::time::Duration;

use loggos_client::simple::FetchedRaw;
use loggos_client::{ClientError, EpochHistory, ErrorCode, OffsetSpec, PartitionReader};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, Timestamp, TopicPartition};
use loggos_registry::clock;
use loggos_runtime::telemetry;
use loggos_schema_registry::Part;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::batches::{BadBatch, Batches, UnreadableBatch};
use crate::column_store;
use crate::decoding::{Decoder, Obstacle};
use crate::error::LoadError;
use crate::file_limits::{Extent, weight};
use crate::format::Format;
use crate::job::{Job, Truncation, distance, parse};
use crate::loaded::{Loaded, MISSED_DELETIONS};
use crate::manifest::{Manifest, PartitionError, Span, Subject};
use crate::retries::{Retries, pause, pause_for};
use crate::row::Row;
use crate::set_aside::{SetAside, visible_name};
use crate::source_ends::SourceEnds;
use crate::staging::Staging;
use crate::status::Status;
use crate::store::{Store, dir_of};
use crate::tombstones::Tombstones;

/// How often a run without `follow` looks whether its fetches have failed for too long.
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a follower tries an unreadable batch again. A repair or retention may have removed the obstacle.
const UNREADABLE_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Smaller fetches are encoded without `block_in_place`, which costs more than they do.
const INLINE_BYTES: usize = 16 << 10;

/// A partition that this run owns.
struct Drain<'a> {
    job: &'a Job,
    tp: &'a TopicPartition,
    store: Store,
    manifest: Manifest,
    /// The leader epochs up to the end of what is written or fetched.
    epochs: EpochHistory,
    loaded: &'a mut Loaded,
    /// Present until an attempt has moved the manifest back.
    rewind: &'a mut Option<OffsetSpec>,
    clock: Instant,
    tombstones: Option<Tombstones>,
    decoder: Option<Decoder>,
    /// Empty until `recover` has moved the manifest back, whose old offset says nothing about the reload.
    set_aside: SetAside,
}

/// Why the load of a partition ends early.
enum Abort {
    /// Another run has taken the partition over, so this one must not touch it any more.
    Lost,
    /// Another run on this machine has the partition's directory.
    Locked,
    /// The fetched records that are not written yet may differ from the topic's, or follow a skipped batch.
    Refetch,
    Truncated(Truncation),
    Unreadable(UnreadableBatch),
    Failed(LoadError),
}

impl<E: Into<LoadError>> From<E> for Abort {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The result of a step that needs this run to own the partition.
type Held<T = ()> = Result<T, Abort>;

/// The files that a run finds in a partition's directory.
#[derive(Default)]
struct Files {
    /// The names of the visible files of each span.
    visible: BTreeMap<Span, Vec<String>>,
    set_aside: SetAside,
}

/// A partition's place in the shared fetcher.
struct Reading {
    reader: PartitionReader,
    /// The offset after the batches that the reader has returned.
    position: Offset,
    /// Where fetching ends.
    end: Option<Offset>,
    /// Whether the topic may have truncated records that the reader has returned.
    has_diverged: bool,
    source_ends: watch::Receiver<SourceEnds>,
}

/// A span being written.
struct Open {
    staging: Staging,
    extent: Extent,
}

/// Loads a partition up to `goal`, or with `follow` until it is stopped. Fetched records are committed at
/// a stop too.
pub async fn drain(
    job: &Job,
    tp: &TopicPartition,
    goal: Offset,
    mut stop: watch::Receiver<bool>,
) -> Result<Loaded, LoadError> {
    let mut loaded = Loaded::default();
    let mut rewind = job.rewind;
    let mut retries = Retries::default();
    let mut is_first_attempt = true;
    loop {
        let was_unreadable = loaded.unreadable.take().is_some();
        let goes_on = match attempt(job, tp, goal, &mut loaded, &mut rewind, &mut stop).await {
            Ok(()) => false,
            // A follower gets its partition back from a run that came between two of its attempts.
            Err(Abort::Locked) if job.follow && !is_first_attempt => pause(&mut stop).await,
            Err(Abort::Lost | Abort::Locked) => {
                job.status.remove(tp);
                loaded.taken = true;
                false
            }
            Err(Abort::Refetch) => pause(&mut stop).await,
            Err(Abort::Truncated(truncation)) => {
                let problem = format!("{truncation}; it is stopped until `--rewind {}`", truncation.from);
                tracing::error!("{problem}");
                job.status.set_problem(tp, Some(problem));
                loaded.truncation = Some(truncation);
                false
            }
            Err(Abort::Unreadable(batch)) => {
                if job.follow && !was_unreadable {
                    tracing::error!("{batch}");
                }
                job.status.set_problem(tp, Some(batch.to_string()));
                loaded.unreadable = Some(batch);
                job.follow && pause_for(UNREADABLE_RETRY_INTERVAL, &mut stop).await
            }
            Err(Abort::Failed(error)) if job.follow && error.is_retriable() => {
                job.status.set_problem(tp, Some(error.to_string()));
                retries.wait(format!("{tp}: {error}; retrying"), &mut stop).await
            }
            Err(Abort::Failed(error)) => return Err(error),
        };

        if !goes_on {
            return Ok(loaded);
        }
        is_first_attempt = false;
    }
}

async fn attempt(
    job: &Job,
    tp: &TopicPartition,
    goal: Offset,
    loaded: &mut Loaded,
    rewind: &mut Option<OffsetSpec>,
    stop: &mut watch::Receiver<bool>,
) -> Held {
    let mut store = job.root.claim(&dir_of(tp))?.ok_or(Abort::Locked)?;
    let (manifest, files) = claim(job, tp, &mut store).await?.ok_or(Abort::Lost)?;
    job.status.set_loaded(tp, manifest.next());

    let mut drain = Drain {
        job,
        tp,
        store,
        epochs: manifest.epochs(),
        manifest,
        loaded,
        rewind,
        clock: Instant::now(),
        tombstones: None,
        decoder: job.resolver.clone().map(|resolver| Decoder::new(resolver, tp.topic.clone())),
        set_aside: SetAside::default(),
    };
    drain.recover(files, stop).await?;
    // A stop has interrupted the recovery.
    if drain.manifest.pending().is_some() {
        return Ok(());
    }
    drain.run(goal, stop).await
}

/// Writes this run's name into the manifest, and returns the existing files; `None` if another run was
/// quicker.
async fn claim(
    job: &Job,
    tp: &TopicPartition,
    store: &mut Store,
) -> Result<Option<(Manifest, Files)>, LoadError> {
    let subject = Subject { partition: tp.partition.raw(), ..job.subject.clone() };
    let known = store.manifest().await?.map(|bytes| parse(tp, &bytes)).transpose()?;
    let names = store.names().await?;
    let mut files = Files::default();
    let span_of = |name: &str| Span::parse(name, job.format.extension());
    for name in &names {
        if let Some(span) = span_of(name) {
            files.visible.entry(span).or_default().push(name.clone());
        } else if let Some(span) = visible_name(name).as_deref().and_then(span_of) {
            files.set_aside.insert(span, name.clone());
        }
    }

    let manifest = match known {
        Some(known) => {
            known.is_of(&subject).map_err(|error| LoadError::Partition(tp.clone(), error))?;
            known.claimed(&job.run).with_initial_partitions(subject.initial_partitions)
        }
        None if !names.is_empty() => {
            return Err(LoadError::Partition(tp.clone(), PartitionError::NoManifest));
        }
        None => Manifest::begun(subject, &job.run, job.first_offset(tp).await?),
    };
    Ok(store.swap(&manifest.to_bytes()).await?.then_some((manifest, files)))
}

impl Drain<'_> {
    /// Stores the manifest, and then deletes the old files that it makes redundant.
    async fn swap(&mut self, manifest: Manifest) -> Held {
        let mut manifest = manifest.with_epochs(&self.epochs);
        let since = self.tombstones.and_then(|tombstones| tombstones.since(manifest.next()));
        manifest.unloaded_since = since.or(manifest.unloaded_since);
        if !self.store.swap(&manifest.to_bytes()).await? {
            tracing::warn!(partition = %self.tp, "another run has taken the partition over; this run stops loading it");
            return Err(Abort::Lost);
        }
        self.job.status.set_loaded(self.tp, manifest.next());
        self.manifest = manifest;
        self.delete_reloaded().await
    }

    /// Deletes the files that are set aside and end by the manifest's offset. Committed files cover their
    /// offsets: a load skips only what has expired or is unreadable, and `strand` has taken out the files
    /// that hold any of it.
    async fn delete_reloaded(&mut self) -> Held {
        for name in self.set_aside.take_reloaded(self.manifest.next()) {
            self.store.remove(&name).await?;
        }
        Ok(())
    }

    /// Keeps and reports the files that are set aside and hold `lost` offsets. Loading goes on, because a
    /// stop would let more records expire.
    fn strand(&mut self, lost: Range<Offset>) {
        let end = lost.end;
        for name in self.set_aside.strand(lost) {
            self.loaded.has_stranded_files = true;
            telemetry::complain(&format!(
                "{}/{name} is kept: it may be the last copy of records before offset {end}",
                dir_of(self.tp)
            ));
        }
    }

    /// Stops the partition if the topic has truncated records that are written. An open file must be dropped.
    async fn check_written(&mut self) -> Held {
        self.epochs = self.manifest.epochs();
        if let Some(truncation) = self.job.find_truncation(self.tp, &self.manifest, &mut self.epochs).await? {
            return self.stop_at(truncation).await;
        }

        // The leader would reject the forgotten epochs again at each attempt.
        if self.epochs != self.manifest.epochs() {
            self.swap(self.manifest.claimed(&self.job.run)).await?;
        }
        Ok(())
    }

    /// Stores a truncation, because new records or retention can hide it from later runs.
    async fn stop_at(&mut self, truncation: Truncation) -> Held {
        if truncation.is_final && self.manifest.truncated_at.is_none() {
            let mut manifest = self.manifest.claimed(&self.job.run);
            manifest.truncated_at = Some(truncation.from);
            self.swap(manifest).await?;
        }
        Err(Abort::Truncated(truncation))
    }

    /// Stops the partition before an unreadable batch, unless `--skip-batch` names it. Then it records the
    /// gap, which begins no earlier than `position`, and returns the offset after it.
    async fn skip_if_named(&mut self, bad: BadBatch, position: Offset) -> Held<Offset> {
        let batch = UnreadableBatch {
            partition: self.tp.clone(),
            offset: bad.offsets.start,
            reason: bad.error.to_string(),
        };
        let gap = bad.offsets.start.max(position)..bad.offsets.end;
        if gap.is_empty() || !self.job.skipped_batches.contains(&batch.id()) {
            return Err(Abort::Unreadable(batch));
        }

        self.record_gap(gap.clone()).await?;
        Ok(gap.end)
    }

    /// As [`skip_if_named`](Self::skip_if_named), where the broker refuses to send the batch at `position`.
    /// The gap ends at the first offset that the broker serves.
    async fn skip_refused_if_named(
        &mut self,
        position: Offset,
        stop: &watch::Receiver<bool>,
    ) -> Held<Offset> {
        let reason = format!("the broker reports it as corrupt ({})", ErrorCode::CORRUPT_MESSAGE);
        let batch = UnreadableBatch { partition: self.tp.clone(), offset: position, reason };
        if !self.job.skipped_batches.contains(&batch.id()) {
            return Err(Abort::Unreadable(batch));
        }

        let mut end = position;
        loop {
            if *stop.borrow() {
                return Err(Abort::Unreadable(batch));
            }
            match self.job.consumer.fetch_raw(self.tp, end, 1, Duration::ZERO).await {
                Err(error) if is_corrupt(&error) => end = end.next(),
                // The checksum of this batch is wrong, so it needs a flag of its own.
                Ok(_) | Err(ClientError::Batch(_)) => break,
                Err(error) => return Err(error.into()),
            }
        }

        if end > position {
            self.record_gap(position..end).await?;
        }
        Ok(end)
    }

    async fn record_gap(&mut self, gap: Range<Offset>) -> Held {
        self.strand(gap.clone());
        self.swap(self.manifest.skipping(&self.job.run, gap.clone())).await?;

        let Range { start, end } = gap;
        telemetry::complain(&format!(
            "{}: --skip-batch has left out offsets {start} to before {end}",
            self.tp
        ));
        Ok(())
    }

    fn read(&self, position: Offset, end: Option<Offset>) -> Reading {
        let reader =
            self.job.fetcher.read(self.tp.clone(), self.job.topic_id, &self.epochs.moved_to(position), end);
        Reading { reader, position, end, has_diverged: false, source_ends: self.job.source_ends.subscribe() }
    }

    /// The next batches. There are none after `max_wait`, at a stop, and at least every few seconds while the
    /// partition is idle. Records that retention has deleted are skipped.
    async fn fetch(
        &mut self,
        reading: &mut Reading,
        max_wait: Option<Duration>,
        stop: &mut watch::Receiver<bool>,
    ) -> Held<Batches> {
        let max_wait = if self.job.follow { max_wait } else { Some(FAILURE_CHECK_INTERVAL) };
        let began = clock::now();
        let outcome = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => None,
            Ok(()) = reading.source_ends.changed() => None,
            outcome = reading.reader.next() => Some(outcome),
            () = async { sleep(max_wait.unwrap_or_default()).await }, if max_wait.is_some() => None,
        };

        match outcome {
            None => {
                self.review(reading)?;
                Ok(Batches::default())
            }
            Some(Ok(fetched)) => {
                self.watch_tombstones(reading.position, &fetched, began);
                self.epochs.advance(&fetched.epoch_ends);
                reading.position = fetched.next;
                Ok(fetched.into())
            }
            Some(Err(error)) => {
                reading.has_diverged = matches!(error, ClientError::Diverged { .. });
                self.job.check_topic(self.tp).await?;
                self.handle_fetch_error(reading, error).await?;
                Ok(Batches::default())
            }
        }
    }

    /// Takes in the partition's end and the fetcher's retries. Only a follower waits for ever.
    fn review(&mut self, reading: &Reading) -> Result<(), ClientError> {
        let source = reading.source_ends.borrow();
        if let Some(tombstones) = &mut self.tombstones
            && let Some(&end) = source.ends.get(self.tp)
        {
            tombstones.advance(reading.position, end, source.at);
        }

        let timeout = self.job.consumer.cluster().config().request_timeout;
        let problem = match reading.reader.failure() {
            Some((error, duration)) if !self.job.follow && duration >= timeout => return Err(error),
            Some((error, _)) => Some(error.to_string()),
            None => self.loaded.loss().map(str::to_owned),
        };
        self.job.status.set_problem(self.tp, problem);
        Ok(())
    }

    /// Returns only after a gap, with `reading` behind it.
    async fn handle_fetch_error(&mut self, reading: &mut Reading, error: ClientError) -> Held {
        match error {
            ClientError::OffsetOutOfRange { log_start, offset, .. } if offset < log_start => {
                tracing::error!(partition = %self.tp, %offset, %log_start, "records were deleted before they were loaded; continuing at the log start");
                self.loaded.missed_records = true;
                self.strand(offset..log_start);

                if self.epochs.end() < log_start {
                    self.epochs = EpochHistory::at(log_start);
                }
                *reading = self.read(log_start, reading.end);
                Ok(())
            }
            ClientError::Diverged { end, .. } => {
                self.check_written().await?;

                // Without an epoch in the manifest, only the fetcher knows of the truncation.
                let to = self.manifest.written_end();
                if end < to {
                    return self
                        .stop_at(Truncation { partition: self.tp.clone(), from: end, to, is_final: true })
                        .await;
                }
                Err(Abort::Refetch)
            }
            ClientError::OffsetOutOfRange { .. } => {
                self.check_written().await?;
                Err(Abort::Refetch)
            }
            ClientError::Batch(source) => {
                Err(LoadError::Unframed { partition: self.tp.clone(), offset: reading.position, source }
                    .into())
            }
            error => Err(error.into()),
        }
    }

    fn watch_tombstones(&mut self, position: Offset, fetched: &FetchedRaw, sent: Timestamp) {
        let Some(tombstones) = &mut self.tombstones else { return };
        let first = fetched.batches.first().map_or(sent, |batch| batch.header.max_timestamp);
        if fetched.has_gaps
            && tombstones.may_have_expired(first, clock::now())
            && !self.loaded.missed_deletions
        {
            self.loaded.missed_deletions = true;
            tracing::error!(partition = %self.tp, offset = %position, "{MISSED_DELETIONS}");
        }
        tombstones.read(position, sent, !fetched.batches.is_empty());
    }

    /// Stores that an idle partition has no unloaded tombstones.
    async fn renew(&mut self, is_last: bool) -> Held {
        let next = self.manifest.next();
        let stored = self.manifest.unloaded_since;
        let is_due =
            |watch: Tombstones| watch.is_due(next, stored) || (is_last && watch.since(next) > stored);
        match self.tombstones.is_some_and(is_due) {
            true => self.swap(self.manifest.claimed(&self.job.run)).await,
            false => Ok(()),
        }
    }

    /// Moves the manifest past the transaction markers and deleted offsets after the last file, so that no
    /// later run takes them for lost records.
    ///
    /// No file may be open. Each record before `position` is then committed, or was reported as missing.
    async fn store_position(&mut self, position: Offset) -> Held {
        if self.manifest.next() < position {
            self.swap(self.manifest.moved(&self.job.run, position)).await?;
        }
        Ok(())
    }

    async fn run(&mut self, mut goal: Offset, stop: &mut watch::Receiver<bool>) -> Held {
        let mut open: Option<Open> = None;
        let mut position = self.manifest.next();
        if !self.job.follow && position >= goal {
            // No fetch will validate the position.
            self.check_written().await?;
        }

        let mut reading = self.read(position, (!self.job.follow).then_some(goal));
        while (self.job.follow || position < goal) && !*stop.borrow() {
            let now = self.clock.elapsed();
            let max_wait = open.as_ref().and_then(|open| open.extent.time_left(&self.job.limits, now));
            let batches = match self.fetch(&mut reading, max_wait, stop).await {
                Ok(batches) => batches,
                Err(Abort::Failed(error)) if !reading.has_diverged => {
                    // If the topic was deleted, this is the last copy of these records.
                    self.end(open).await?;
                    if !matches!(&error, LoadError::Client(error) if is_corrupt(error)) {
                        return Err(error.into());
                    }

                    let next = self.skip_refused_if_named(position, stop).await?;
                    self.store_position(next).await?;
                    return Err(Abort::Refetch);
                }
                Err(abort) => return Err(abort),
            };
            if reading.position == position {
                if open.is_none() {
                    self.store_position(position).await?;
                }
                self.renew(false).await?;
                if !self.job.follow && reading.reader.failure().is_none() {
                    goal = self.reachable_goal(position, goal).await;
                }
            }

            self.job.progress.inc(distance(position, reading.position.min(goal)));
            let is_small = batches.bytes() < INLINE_BYTES;
            let from = position;
            let to = if self.job.follow { Offset::new(i64::MAX) } else { goal };
            let records = batches.records(from..to);
            position = reading.position;
            for record in records {
                let record = match record {
                    Ok(record) => record,
                    Err(bad) => {
                        self.end(open).await?;
                        let next = self.skip_if_named(bad, from).await?;
                        self.store_position(next).await?;
                        // The fetcher's position may rest on the batch's corrupt header.
                        return Err(Abort::Refetch);
                    }
                };
                if open.is_none() {
                    self.load_columns(None).await?;
                }
                let offset = record.offset;
                let Some(row) = self.row(record, Some(&mut open), stop).await? else {
                    // The run has stopped before this record, so the manifest must not move to the goal
                    // below.
                    position = offset;
                    break;
                };
                if is_small && open.is_some() {
                    self.put(&mut open, row)?;
                } else {
                    block_in_place(|| self.put(&mut open, row))?;
                }
                if open
                    .as_ref()
                    .is_some_and(|open| open.extent.is_full(&self.job.limits) || open.staging.is_full())
                {
                    self.end(open.take()).await?;
                }
            }

            let now = self.clock.elapsed();
            if open.as_ref().is_some_and(|open| open.extent.is_due(&self.job.limits, now)) {
                self.end(open.take()).await?;
            }
        }

        self.end(open).await?;
        let reached = if self.job.follow { position } else { position.min(goal) };
        self.store_position(reached).await?;

        if !self.job.follow
            && let Some(tombstones) = &mut self.tombstones
        {
            tombstones.advance(position, goal, self.job.started);
        }
        self.renew(true).await
    }

    /// The goal, or the partition's end if a truncation of unread records has put the goal out of reach. The
    /// fetcher reports errors, and an end before `position`.
    async fn reachable_goal(&mut self, position: Offset, goal: Offset) -> Offset {
        match self.job.consumer.offset(self.tp, OffsetSpec::Latest).await {
            Ok(end) if end >= position => goal.min(end),
            _ => goal,
        }
    }

    /// Sets the typed columns of the next file: those of a version of the tree, or the latest.
    async fn load_columns(&mut self, version: Option<u64>) -> Result<(), LoadError> {
        let Some(decoder) = &mut self.decoder else { return Ok(()) };
        if self.job.format != Format::Parquet {
            return Ok(());
        }

        let latest = column_store::tree(&self.job.root, &self.job.subject.topic).await?;
        if version > Some(latest.version) {
            return Err(LoadError::Partition(self.tp.clone(), PartitionError::ColumnsLost));
        }
        decoder.set_tree(latest.at(version.unwrap_or(latest.version)));
        Ok(())
    }

    /// Finds a record's schemas, and waits while they are unreachable; `None` if the run is stopped then. New
    /// columns end the `open` file. Without one, which is when a declared file is repeated, none are added.
    async fn row(
        &mut self,
        record: Record,
        mut open: Option<&mut Option<Open>>,
        stop: &mut watch::Receiver<bool>,
    ) -> Held<Option<Row>> {
        let mut retries = Retries::default();
        while let Some(decoder) = &mut self.decoder {
            let found = match decoder.find(&record, Part::Key, open.is_some()).await {
                Ok(key) => decoder.find(&record, Part::Value, open.is_some()).await.map(|value| [key, value]),
                Err(obstacle) => Err(obstacle),
            };
            match found {
                Ok(parts) => return Ok(Some(Row { record, parts: Some(parts) })),
                Err(Obstacle::NeedsColumns(needed)) => {
                    decoder.set_tree(column_store::grow(&self.job.root, &self.job.subject, &needed).await?);
                    self.end(open.as_mut().and_then(|open| open.take())).await?;
                }
                Err(Obstacle::Denied(reason)) => return Err(LoadError::SchemaDenied(reason).into()),
                Err(Obstacle::Unreachable(reason)) => {
                    self.end(open.as_mut().and_then(|open| open.take())).await?;

                    let problem = format!("{} is waiting for the schemas: {reason}", self.tp);
                    self.job.status.set_problem(self.tp, Some(problem.clone()));
                    if !retries.wait(problem, stop).await {
                        return Ok(None);
                    }
                }
            }
        }
        Ok(Some(Row { record, parts: None }))
    }

    fn put(&self, open: &mut Option<Open>, row: Row) -> io::Result<()> {
        let offset = row.record.offset;
        let bytes = weight(&row.record);
        if let Some(open) = open {
            open.extent.add(offset, bytes);
            return open.staging.write(&self.store, row);
        }

        let tree = self.decoder.as_ref().and_then(Decoder::tree).cloned();
        let mut staging = Staging::new(self.job.format, self.job.subject.layout, self.tp.clone(), tree);
        staging.write(&self.store, row)?;
        *open = Some(Open { staging, extent: Extent::begin(offset, bytes, self.clock.elapsed()) });
        Ok(())
    }

    /// Finishes a file: declares it, makes it visible, and commits it.
    async fn end(&mut self, open: Option<Open>) -> Held {
        let Some(open) = open else { return Ok(()) };
        let Extent { first, next, records, .. } = open.extent;
        let mut declared = self.manifest.declared(&self.job.run, first..next, records);
        declared.columns = open.staging.tree.as_ref().map(|tree| tree.version);
        self.swap(declared).await?;

        let span = self.manifest.pending().expect("it was declared just now");
        self.publish(open, span, &[]).await
    }

    /// Makes a declared span's files visible and durable, and only then commits the span.
    async fn publish(&mut self, mut open: Open, span: Span, visible: &[String]) -> Held {
        let records = open.extent.records;
        while let Some((dir, hidden)) = block_in_place(|| open.staging.finish_next(&self.store))? {
            let name = dir + &span.name(self.job.format.extension());
            if visible.contains(&name) {
                // The visible one may hold records that retention has deleted since.
                hidden.discard()?;
            } else {
                self.store.publish(hidden, &name).await?;
                self.loaded.files += 1;
                Status::count(1, 0);
            }
        }

        self.swap(self.manifest.committed(&self.job.run, records)).await?;
        self.loaded.records += records;
        Status::count(0, records);
        self.loaded.counts += open.staging.counts;
        tracing::info!(partition = %self.tp, first = %span.first, next = %span.next, records, "file committed");
        Ok(())
    }
}

/// Whether the broker has found the requested batch corrupt.
fn is_corrupt(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::CORRUPT_MESSAGE)
}
