//! `loggos consume` without a group: reads its partitions from a start to an end, or for ever.
//!
//! What has an end and a filter is left to `scan`. All else is printed as it arrives, which is faster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_client::{
    ClientError, ConsumerConfig, Fetched, Isolation, Marks, OffsetSpec, Reader, SimpleConsumer,
};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, PartitionId, TopicPartition};
use loggos_runtime::instant::check_offset;
use loggos_runtime::options::now;
use loggos_runtime::telemetry::complain;
use tokio::time::{Instant, timeout};

use super::filter::Matcher;
use super::last::{self, Newest};
use super::range::Start;
use super::scan::{self, Ranges};
use super::topics::Topics;
use crate::Failure;
use crate::ends::{self, Ends};
use crate::output::Output;

const POLL: Duration = Duration::from_secs(1);
/// How often a command that follows looks for new topics and partitions.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(3);

/// Which records are printed.
pub struct Selection {
    pub topics: Topics,
    /// All if it is empty.
    pub partitions: Vec<PartitionId>,
    pub start: Start,
    /// Whether to say that the command waits at the end, which would look like an empty topic.
    pub explains_start: bool,
    /// Begin with this many of the newest records instead.
    pub last: Option<u64>,
    /// Where each partition ends. The end of a time range is no such position, but part of the filter.
    pub until: Option<OffsetSpec>,
    pub matcher: Matcher,
    /// Whether to go on beyond the present end.
    pub follows: bool,
}

struct Reading {
    consumer: SimpleConsumer,
    reader: Reader,
    selection: Selection,
    /// The partitions that are being read, or have been.
    seen: BTreeSet<TopicPartition>,
    /// The partitions that wait for a leader, and where they begin.
    waiting: BTreeMap<TopicPartition, OffsetSpec>,
    /// The ends that are known so far.
    ends: BTreeMap<TopicPartition, Offset>,
    /// Why some partitions can't be read.
    missing: Vec<String>,
}

pub async fn run(
    consumer: SimpleConsumer,
    mut selection: Selection,
    mut output: Output,
) -> Result<(), Failure> {
    let is_until_reached = match selection.until {
        None | Some(OffsetSpec::Exactly(_)) => false,
        Some(OffsetSpec::At(time)) => time <= now(),
        Some(OffsetSpec::Earliest | OffsetSpec::Latest) => true,
    };
    if is_until_reached {
        selection.follows = false;
    }

    let partitions = selection.topics.partitions(consumer.cluster(), &selection.partitions).await?;
    if partitions.is_empty() {
        selection.topics.report_no_match(selection.follows)?;
    }

    let mut reading = Reading {
        reader: Reader::new(consumer.clone(), []),
        consumer,
        selection,
        seen: partitions.iter().cloned().collect(),
        waiting: BTreeMap::new(),
        ends: BTreeMap::new(),
        missing: Vec::new(),
    };
    reading.begin(partitions, &mut output).await?;
    if reading.selection.explains_start && !reading.seen.is_empty() {
        complain("waiting for new records; --last 10 or --from beginning prints earlier ones");
    }

    let mut discovered = Instant::now();
    while !output.is_full() && !reading.is_at_end() {
        if reading.selection.follows {
            if discovered.elapsed() >= DISCOVERY_INTERVAL {
                reading.discover().await;
                discovered = Instant::now();
            }
            reading.start_waiting().await;
            reading.stop_when_due().await?;
        }
        reading.poll(&mut output).await?;
    }

    output.flush()?;
    if reading.missing.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!("some records are not here: {}", reading.missing.join("; "))))
}

impl Reading {
    /// Looks up a position. Partitions without a leader are left out, or read from `later` when they have
    /// one.
    async fn offsets(
        &mut self,
        partitions: Vec<TopicPartition>,
        spec: OffsetSpec,
        later: OffsetSpec,
    ) -> Result<BTreeMap<TopicPartition, Offset>, ClientError> {
        let found = self.resolve(partitions, spec).await;
        if !self.selection.follows {
            let found = found.or_error()?;
            self.missing.extend(found.missing());
            return Ok(found.known);
        }

        if let Some(missing) = found.missing() {
            complain(&format!("{missing}; the other partitions are read now, and the rest once available"));
        }
        self.waiting.extend(found.unknown.into_keys().map(|id| (id, later)));
        Ok(found.known)
    }

    /// An offset becomes the end of a partition that is shorter, since a fetch beyond the end fails.
    async fn resolve(&self, partitions: Vec<TopicPartition>, spec: OffsetSpec) -> Ends {
        let OffsetSpec::Exactly(offset) = spec else {
            return ends::offsets(&self.consumer, partitions, spec).await;
        };

        let mut found = self.high_watermarks(partitions).await;
        for end in found.known.values_mut() {
            *end = offset.min(*end);
        }
        found
    }

    /// The ends of the partitions, with the records of open transactions.
    async fn high_watermarks(&self, partitions: Vec<TopicPartition>) -> Ends {
        let config =
            ConsumerConfig { isolation: Isolation::ReadUncommitted, ..self.consumer.config().clone() };
        let consumer = SimpleConsumer::with_cluster(self.consumer.cluster().clone(), config);
        ends::offsets(&consumer, partitions, OffsetSpec::Latest).await
    }

    /// Says which of `ends` lie at an open transaction. A copy that stops there would pass for complete.
    async fn report_open_transactions(&self, ends: &BTreeMap<TopicPartition, Offset>) {
        // In this order, new records can't look like an open transaction.
        let high_watermarks = self.high_watermarks(ends.keys().cloned().collect()).await.known;
        let last_stable = ends::offsets(&self.consumer, ends.keys().cloned(), OffsetSpec::Latest).await.known;

        for (id, high_watermark) in &high_watermarks {
            let end = ends[id];
            if end < *high_watermark && last_stable.get(id) == Some(&end) {
                complain(&format!(
                    "{id} has an open transaction at offset {end}, so its records from there to before \
                     {high_watermark} are left out"
                ));
            }
        }
    }

    /// The ends that the partitions have now, or `--until` where that comes first.
    async fn present_ends(
        &mut self,
        partitions: Vec<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, Offset>, Failure> {
        let ends = self.offsets(partitions, OffsetSpec::Latest, OffsetSpec::Latest).await?;
        let Some(until) = self.selection.until else { return Ok(ends) };
        if let OffsetSpec::Exactly(offset) = until
            && let Some(end) = ends.values().max()
        {
            check_offset(offset, *end, now()).map_err(|error| Failure::Usage(format!("--until: {error}")))?;
        }

        let mut limits = self.offsets(ends.keys().cloned().collect(), until, OffsetSpec::Latest).await?;
        for (id, limit) in &mut limits {
            *limit = ends[id].min(*limit);
        }
        Ok(limits)
    }

    async fn begin(&mut self, partitions: Vec<TopicPartition>, output: &mut Output) -> Result<(), Failure> {
        let Selection { start, last, follows, .. } = self.selection;
        let is_open_ended = follows && last.is_none() && matches!(start, Start::At(_));
        let ends =
            if is_open_ended { BTreeMap::new() } else { self.present_ends(partitions.clone()).await? };
        if !follows && self.consumer.config().isolation == Isolation::ReadCommitted {
            self.report_open_transactions(&ends).await;
        }

        let starts = match (last, start) {
            (Some(count), _) => {
                let all = self.ranges_before(&ends).await?;
                let newest = Newest::find(&self.consumer, all, count, &mut self.selection.matcher).await?;
                self.scan(newest.ranges(), |id, record| newest.includes(id, record), output).await?;
                ends.clone()
            }
            (None, Start::Back(count)) => {
                let all = self.ranges_before(&ends).await?;
                let mut starts = ends.clone();
                let until = self.selection.matcher.filter.until;
                starts.extend(last::tail_starts(&self.consumer, all, count, until).await?);
                starts
            }
            (None, Start::At(spec)) => {
                let partitions = if follows { partitions } else { ends.keys().cloned().collect() };
                let starts = self.offsets(partitions, spec, spec).await?;
                if let OffsetSpec::Exactly(offset) = spec
                    && self.waiting.is_empty()
                {
                    self.check_start(offset, &starts).await?;
                }
                starts
            }
        };

        if !follows && !self.selection.matcher.filter.is_empty() {
            let ranges = starts.into_iter().map(|(id, start)| (id.clone(), start..ends[&id])).collect();
            self.check_retained(&ranges).await?;
            return self.scan(ranges, |_, _| true, output).await;
        }

        if !follows {
            self.ends = ends;
        }
        for (id, offset) in starts {
            self.start(id, offset);
        }
        Ok(())
    }

    /// All offsets before `ends`.
    async fn ranges_before(&mut self, ends: &BTreeMap<TopicPartition, Offset>) -> Result<Ranges, Failure> {
        let found = self.resolve(ends.keys().cloned().collect(), OffsetSpec::Earliest).await.or_error()?;
        self.missing.extend(found.missing());
        Ok(found.known.into_iter().map(|(id, start)| (id.clone(), start..ends[&id])).collect())
    }

    async fn scan(
        &mut self,
        ranges: Ranges,
        is_chosen: impl Fn(&TopicPartition, &Record) -> bool,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let missing =
            scan::print(&self.consumer, ranges, &mut self.selection.matcher, is_chosen, output).await?;
        self.missing.extend(missing);
        Ok(())
    }

    /// An explicit offset that has been deleted is an error, where a scan would go on after it.
    async fn check_retained(&self, ranges: &Ranges) -> Result<(), ClientError> {
        let Start::At(OffsetSpec::Exactly(offset)) = self.selection.start else { return Ok(()) };

        let log_starts = self.resolve(ranges.keys().cloned().collect(), OffsetSpec::Earliest).await;
        for (partition, log_start) in log_starts.known {
            let end = ranges[&partition].end;
            if offset < log_start.min(end) {
                return Err(ClientError::OffsetOutOfRange { partition, offset, log_start, end });
            }
        }
        Ok(())
    }

    /// An offset after the end of every partition is an error, not an empty result.
    async fn check_start(
        &self,
        offset: Offset,
        starts: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), Failure> {
        match starts.iter().max_by_key(|(_, start)| **start) {
            Some((id, &end)) if end < offset && self.missing.is_empty() => {
                check_offset(offset, end, now())
                    .map_err(|error| Failure::Failed(format!("--from: {error}")))?;
                let log_start = self.consumer.offset(id, OffsetSpec::Earliest).await?;
                Err(ClientError::OffsetOutOfRange { partition: id.clone(), offset, log_start, end }.into())
            }
            _ => Ok(()),
        }
    }

    fn start(&mut self, id: TopicPartition, offset: Offset) {
        if let Some(OffsetSpec::Exactly(until)) = self.selection.until {
            self.ends.entry(id.clone()).or_insert(until);
        }
        if self.ends.get(&id).is_none_or(|end| offset < *end) {
            self.reader.seek(id, offset);
        }
    }

    fn is_at_end(&self) -> bool {
        let may_get_more = self.selection.follows
            && (self.selection.until.is_none() || self.seen.is_empty() || !self.waiting.is_empty());
        !may_get_more && self.reader.positions().next().is_none()
    }

    /// All records of a new partition came after the command began, so it is read from its beginning.
    async fn discover(&mut self) {
        let cluster = self.consumer.cluster();
        let Selection { topics, partitions, start, .. } = &self.selection;
        let find = async {
            if let Topics::Named(names) = topics {
                cluster.refresh(&Vec::from_iter(names.iter().cloned())).await?;
            }
            topics.partitions(cluster, partitions).await
        };
        // The reader reports what is wrong with the cluster, and the next round tries again.
        let Ok(Ok(found)) = timeout(POLL, find).await else { return };

        let spec = match start {
            Start::At(time @ OffsetSpec::At(_)) => *time,
            _ => OffsetSpec::Earliest,
        };
        for id in found {
            if self.seen.insert(id.clone()) {
                self.waiting.insert(id, spec);
            }
        }
    }

    /// Begins to read the partitions that have got a leader.
    async fn start_waiting(&mut self) {
        let known = self.consumer.cluster().known();
        let is_led =
            |(id, _): &(&TopicPartition, &OffsetSpec)| known.leader(&id.topic, id.partition).is_some();
        let Some((_, &spec)) = self.waiting.iter().find(is_led) else { return };

        // One lookup serves the partitions with the same start. The others follow in later rounds.
        let alike = self.waiting.iter().filter(is_led).filter(|(_, other)| **other == spec);
        let partitions = alike.map(|(id, _)| id.clone()).collect();
        for (id, offset) in self.resolve(partitions, spec).await.known {
            self.waiting.remove(&id);
            self.start(id, offset);
        }
    }

    /// Once the time of `--until` has come, quiet partitions end too.
    async fn stop_when_due(&mut self) -> Result<(), Failure> {
        if !matches!(self.selection.until, Some(OffsetSpec::At(time)) if time <= now()) {
            return Ok(());
        }

        self.selection.follows = false;
        let waiting =
            self.waiting.keys().map(|id| ClientError::NoLeader { partition: id.clone() }.to_string());
        self.missing.extend(waiting);

        let positions: BTreeMap<_, _> = self.reader.positions().map(|(id, at)| (id.clone(), at)).collect();
        self.ends = self.present_ends(positions.keys().cloned().collect()).await?;
        for (id, position) in &positions {
            if self.ends.get(id).is_none_or(|end| position >= end) {
                self.reader.remove(id);
            }
        }
        Ok(())
    }

    async fn poll(&mut self, output: &mut Output) -> Result<(), Failure> {
        let polled = if output.shows_marks() {
            self.reader.poll_marked(POLL).await
        } else {
            let unmarked = |(id, fetched): (TopicPartition, Fetched)| (id, fetched, Marks::default());
            self.reader.poll(POLL).await.map(|found| found.into_iter().map(unmarked).collect())
        };
        let found = match polled {
            Ok(found) => found,
            Err(error) => return self.recover(error),
        };

        // A partition that was shorter than `--from` is read from its end, and printed from that offset on.
        let first = match self.selection.start {
            Start::At(OffsetSpec::Exactly(offset)) => offset,
            _ => Offset::ZERO,
        };
        let end_time = match self.selection.until {
            Some(OffsetSpec::At(time)) => Some(time),
            _ => None,
        };

        let matcher = &mut self.selection.matcher;
        let prints_all = matcher.filter.is_empty();
        for (id, fetched, marks) in found {
            let end = self.ends.get(&id).copied();
            let mut has_ended = end.is_some_and(|end| fetched.next >= end);
            for record in fetched.records.iter().skip_while(|record| record.offset < first) {
                if end.is_some_and(|end| record.offset >= end)
                    || end_time.is_some_and(|end| record.timestamp >= end)
                {
                    has_ended = true;
                    break;
                }
                if prints_all || matcher.matches(&id.topic, record).await? {
                    output.print(&id, record, marks.of(record.offset)).await?;
                }
            }
            if has_ended {
                self.reader.remove(&id);
            }
        }
        output.flush()
    }

    /// If retention overtakes the reader, it continues at the log start offset. An explicit offset that is
    /// out of range is an error.
    fn recover(&mut self, error: ClientError) -> Result<(), Failure> {
        let ClientError::OffsetOutOfRange { partition, offset, log_start, .. } = &error else {
            return Err(error.into());
        };
        if self.selection.start == Start::At(OffsetSpec::Exactly(*offset)) || offset >= log_start {
            return Err(error.into());
        }

        scan::report_deleted(partition, *offset..*log_start);
        self.reader.remove(partition);
        self.start(partition.clone(), *log_start);
        Ok(())
    }
}
