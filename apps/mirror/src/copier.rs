//! Copies partitions: each record at the offset that it has in the source.
//!
//! A partition resumes at the target's end offset. A topic with given offsets (Loggos, created by a mirror)
//! accepts no other writes; elsewhere an acknowledgement with another offset than the source's ends the
//! mirror, because it shows that another producer writes there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use loggos_client::group_admin::{CommittedOffsets, OffsetAndMetadata};
use loggos_client::{
    Admin, ClientError, ConsumerConfig, Delivery, Message, OffsetSpec, Producer, Reader, RecordMeta,
    SimpleConsumer,
};
use loggos_protocol::batch::{Record, RecordHeader};
use loggos_protocol::ids::{Offset, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{SessionError, SourceError, TopicDeleted};
use crate::plan::{GAP_HEADER, GAP_LIMIT, Step, step, strides};
use crate::recreated::{TopicIds, is_gone};
use crate::status::Status;

/// The limit on unacknowledged records.
const IN_FLIGHT: usize = 50_000;
/// The longest wait of one poll.
pub const POLL: Duration = Duration::from_millis(500);
/// Without given offsets, a killed mirror's last request may still arrive, so end offsets must be stable for
/// this long.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// The fetch size when one record is compared.
const ONE_RECORD: usize = 1024 * 1024;

/// The rules that a target topic's configuration sets for its records.
#[derive(Clone, Copy, Debug)]
pub struct TargetRules {
    /// Whether it takes a record only at the offset that the producer names.
    pub given_offsets: bool,
    /// Whether offsets can stay without a record. Otherwise each gets a filler.
    pub takes_gaps: bool,
    /// Whether it is compacted. Apache Kafka then rejects records without a key.
    pub compacted: bool,
}

impl TargetRules {
    /// The most offsets that can stay without a record before the next one.
    const fn longest_gap(self) -> i64 {
        if self.takes_gaps { Producer::GAP_MAX } else { 0 }
    }
}

#[derive(Debug)]
pub struct PartitionCopy {
    /// Its name in the target.
    pub target: TopicPartition,
    pub ids: TopicIds,
    rules: TargetRules,
    /// The offset that the next record gets.
    end: Offset,
    /// Everything before it is acknowledged.
    pub acknowledged: Offset,
    /// The source's end offset when copying began.
    goal: Offset,
}

#[derive(Clone, Debug)]
pub struct NewPartition {
    pub source_tp: TopicPartition,
    pub target: TopicPartition,
    pub ids: TopicIds,
    pub rules: TargetRules,
}

#[derive(Debug)]
struct Sent {
    delivery: Delivery,
    source_tp: TopicPartition,
    offset: Offset,
}

/// All partitions that this mirror copies now.
#[derive(Debug)]
pub struct Copier {
    /// Writes to the target.
    pub producer: Producer,
    /// Reads the target's offsets and records.
    pub target: SimpleConsumer,
    from: SimpleConsumer,
    reader: Reader,
    partitions: BTreeMap<TopicPartition, PartitionCopy>,
    sent: VecDeque<Sent>,
    /// Whether the target has acknowledged any record.
    pub has_copied: bool,
}

impl Copier {
    pub fn new(from: SimpleConsumer, producer: Producer) -> Self {
        let target = SimpleConsumer::with_cluster(producer.cluster().clone(), ConsumerConfig::default());
        let reader = Reader::new(from.clone(), []);
        Self {
            producer,
            target,
            from,
            reader,
            partitions: BTreeMap::new(),
            sent: VecDeque::new(),
            has_copied: false,
        }
    }

    pub fn has(&self, source_tp: &TopicPartition) -> bool {
        self.partitions.contains_key(source_tp)
    }

    /// Each source partition with its progress.
    pub fn iter(&self) -> impl Iterator<Item = (&TopicPartition, &PartitionCopy)> {
        self.partitions.iter()
    }

    pub fn targets(&self) -> BTreeSet<TopicPartition> {
        self.partitions.values().map(|copy| copy.target.clone()).collect()
    }

    /// Starts copying partitions, each at its target's end offset.
    pub async fn begin(&mut self, fresh: Vec<NewPartition>) -> Result<(), SessionError> {
        let mut ends = self.ends(&fresh).await?;
        while fresh.iter().any(|one| !one.rules.given_offsets) {
            sleep(QUIET_PERIOD).await;
            let again = self.ends(&fresh).await?;
            if again == ends {
                break;
            }
            ends = again;
        }
        for (one, end) in fresh.into_iter().zip(ends) {
            self.begin_with(one, end).await?;
        }
        Ok(())
    }

    async fn ends(&self, fresh: &[NewPartition]) -> Result<Vec<Offset>, ClientError> {
        let ends = fresh.iter().map(|one| self.target.offset(&one.target, OffsetSpec::Latest));
        futures::future::try_join_all(ends).await
    }

    /// Verifies that the target is a copy of the source, and resumes at its end.
    async fn begin_with(&mut self, fresh: NewPartition, mut end: Offset) -> Result<(), SessionError> {
        let NewPartition { source_tp, target, ids, rules } = fresh;
        let first = self.from.offset(&source_tp, OffsetSpec::Earliest).await?;
        let goal = self.from.offset(&source_tp, OffsetSpec::Latest).await?;
        if end > goal {
            return Err(SessionError::Fatal(SourceError::TargetAhead {
                partition: source_tp,
                target,
                end,
                goal,
            }));
        }
        if end > first && end > Offset::ZERO {
            self.compare(&source_tp, &target, end.plus(-1)).await?;
        }
        // A compacted topic may reject deleting the padding, so its first record follows a gap instead.
        if end == Offset::ZERO && first > Offset::ZERO && !(rules.takes_gaps && rules.compacted) {
            self.skip(&target, rules, first).await?;
            end = first;
        }
        if end > Offset::ZERO && end < first {
            report_loss(&source_tp, end, first);
        }
        tracing::info!(partition = %source_tp, %target, offset = %end.max(first), "mirroring");
        self.reader.seek(source_tp.clone(), end.max(first));
        self.partitions.insert(source_tp, PartitionCopy { target, ids, rules, end, acknowledged: end, goal });
        Ok(())
    }

    async fn compare(
        &self,
        source_tp: &TopicPartition,
        target: &TopicPartition,
        at: Offset,
    ) -> Result<(), SessionError> {
        let one = |consumer: SimpleConsumer, source_tp: TopicPartition| async move {
            match consumer.fetch(&source_tp, at, ONE_RECORD, POLL).await {
                Err(ClientError::OffsetOutOfRange { log_start, .. }) if at < log_start => Ok(None),
                outcome => {
                    outcome.map(|fetched| fetched.records.into_iter().find(|record| record.offset == at))
                }
            }
        };
        let in_target = one(self.target.clone(), target.clone()).await?;
        let in_source = one(self.from.clone(), source_tp.clone()).await?;
        let differ = match (&in_source, &in_target) {
            (Some(in_source), Some(in_target)) => {
                !is_filler(in_target)
                    && (&in_source.key, &in_source.value, &in_source.headers)
                        != (&in_target.key, &in_target.value, &in_target.headers)
            }
            // Compaction or retention may have removed either.
            _ => false,
        };
        if differ {
            let diverged = SourceError::Diverged { partition: source_tp.clone(), target: target.clone(), at };
            return Err(SessionError::Fatal(diverged));
        }
        Ok(())
    }

    /// Makes an empty partition start at the source's start offset: earlier offsets are filled, and deleted
    /// at once.
    async fn skip(
        &self,
        target: &TopicPartition,
        rules: TargetRules,
        first: Offset,
    ) -> Result<(), SessionError> {
        if first.raw() > GAP_LIMIT && !rules.takes_gaps {
            return Err(SessionError::Fatal(SourceError::StartTooHigh { target: target.clone(), first }));
        }
        let mut last = None;
        for gap in strides(Offset::ZERO, first.plus(-1), rules.longest_gap()) {
            last = Some(self.queue(target, rules, gap, filler(None, rules)).await?);
        }
        if let Some(last) = last {
            let written = last.await.map_err(with_hint)?;
            if written.offset.next() != first {
                return Err(another_writer(target, first.plus(-1), written.offset));
            }
        }
        match Admin::new(self.producer.cluster().clone()).delete_records(target, first).await {
            // A topic that is only compacted rejects this; its fillers are tombstones.
            Err(error) if error.code() != Some(ErrorCode::POLICY_VIOLATION) => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn queue(
        &self,
        target: &TopicPartition,
        rules: TargetRules,
        gap: Range<Offset>,
        message: Message,
    ) -> Result<Delivery, ClientError> {
        if rules.given_offsets {
            return self.producer.queue_after_gap(target, gap, message).await;
        }
        self.producer.queue(&target.topic, Some(target.partition), message).await
    }

    /// Fetches once, and sends the records.
    pub async fn copy(&mut self) -> Result<(), SessionError> {
        match self.reader.poll(POLL).await {
            Ok(found) => {
                self.check_sources(found.iter().map(|(source_tp, _)| source_tp).collect()).await?;
                for (source_tp, fetched) in found {
                    self.write(&source_tp, fetched.records).await?;
                }
            }
            // Retention has overtaken the mirror, so the deleted records become a gap.
            Err(ClientError::OffsetOutOfRange { partition, offset, log_start, .. }) if offset < log_start => {
                self.check_sources(vec![&partition]).await?;
                report_loss(&partition, offset, log_start);
                self.reader.seek(partition, log_start);
            }
            Err(error) => return Err(error.into()),
        }
        self.collect()
    }

    /// Ends the session if one of these source topics is gone. Fetches go by name, so this runs between each
    /// fetch and its write: records of a new topic must not follow those of the old one.
    pub async fn check_sources(&self, source_tps: Vec<&TopicPartition>) -> Result<(), SessionError> {
        let ids = source_tps
            .into_iter()
            .filter_map(|source_tp| Some((source_tp.topic.clone(), &self.partitions.get(source_tp)?.ids)));
        let ids: BTreeMap<_, _> = ids.collect();
        if ids.is_empty() {
            return Ok(());
        }
        let now = self.from.cluster().refresh_now(&ids.keys().cloned().collect::<Vec<_>>()).await?;
        match ids.iter().find(|(topic, ids)| is_gone(ids.source.as_deref(), now.topics.get(*topic))) {
            Some((topic, _)) => Err(SessionError::Deleted(TopicDeleted::InSource(topic.clone()))),
            None => Ok(()),
        }
    }

    async fn write(&mut self, source_tp: &TopicPartition, records: Vec<Record>) -> Result<(), SessionError> {
        for record in records {
            let Some(copy) = self.partitions.get_mut(source_tp) else { return Ok(()) };
            match step(copy.end, record.offset) {
                Step::Write | Step::Fill(_) => {}
                Step::AlreadyCopied => continue,
                Step::TooFar(_) if copy.rules.takes_gaps => {}
                Step::TooFar(gap) => {
                    return Err(SessionError::Fatal(SourceError::GapTooLong {
                        partition: source_tp.clone(),
                        gap,
                        from: copy.end,
                    }));
                }
            }
            let (target, rules) = (copy.target.clone(), copy.rules);
            let mut end = std::mem::replace(&mut copy.end, record.offset.next());
            for gap in strides(end, record.offset, rules.longest_gap()).filter(|gap| gap.end < record.offset)
            {
                end = gap.end.next();
                self.send(source_tp, (&target, rules), filler(Some(&record), rules), gap).await?;
            }
            let message = Message {
                key: record.key,
                value: record.value,
                headers: record.headers,
                timestamp: Some(record.timestamp),
            };
            self.send(source_tp, (&target, rules), message, end..record.offset).await?;
        }
        Ok(())
    }

    async fn send(
        &mut self,
        source_tp: &TopicPartition,
        (target, rules): (&TopicPartition, TargetRules),
        message: Message,
        gap: Range<Offset>,
    ) -> Result<(), SessionError> {
        if self.sent.len() >= IN_FLIGHT {
            let sent = self.sent.pop_front().expect("it is full");
            let outcome = sent.delivery.await;
            self.on_delivery(&sent.source_tp, sent.offset, outcome)?;
        }
        let offset = gap.end;
        let delivery = self.queue(target, rules, gap, message).await?;
        self.sent.push_back(Sent { delivery, source_tp: source_tp.clone(), offset });
        Ok(())
    }

    fn collect(&mut self) -> Result<(), SessionError> {
        while let Some(front) = self.sent.front_mut() {
            let Some(outcome) = front.delivery.try_outcome() else { break };
            let sent = self.sent.pop_front().expect("it was in front");
            self.on_delivery(&sent.source_tp, sent.offset, outcome)?;
        }
        Ok(())
    }

    fn on_delivery(
        &mut self,
        source_tp: &TopicPartition,
        offset: Offset,
        outcome: Result<RecordMeta, ClientError>,
    ) -> Result<(), SessionError> {
        let Some(copy) = self.partitions.get_mut(source_tp) else { return Ok(()) };
        let written = outcome.map_err(with_hint)?;
        if written.offset != offset {
            return Err(another_writer(&copy.target, offset, written.offset));
        }
        copy.acknowledged = offset.next();
        self.has_copied = true;
        Status::count(1);
        Ok(())
    }

    /// Waits for the records in flight, which must not be written after a mirror has read the target's end
    /// offset.
    pub async fn flush(&mut self) -> Result<(), SessionError> {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let mut outcome = Ok(());
        while let Some(sent) = self.sent.pop_front() {
            let left = deadline.saturating_duration_since(Instant::now());
            match timeout(left, sent.delivery).await {
                Ok(written) => outcome = outcome.and(self.on_delivery(&sent.source_tp, sent.offset, written)),
                Err(_) => break,
            }
        }
        outcome
    }

    /// Releases the partitions that are no longer assigned, after their records in flight have completed.
    pub async fn release(&mut self, kept: &BTreeSet<TopicPartition>) -> Result<(), SessionError> {
        let gone: Vec<TopicPartition> = self
            .partitions
            .iter()
            .filter(|(_, copy)| !kept.contains(&copy.target))
            .map(|(source_tp, _)| source_tp.clone())
            .collect();
        if gone.is_empty() {
            return Ok(());
        }
        self.flush().await?;
        for source_tp in &gone {
            tracing::info!(partition = %source_tp, "partition handed over to another mirror");
            self.reader.remove(source_tp);
            self.partitions.remove(source_tp);
        }
        Ok(())
    }

    /// Whether each partition is copied up to the end offset that it had at the start.
    pub fn are_done(&self) -> bool {
        let is_done = |(source_tp, copy): (&TopicPartition, &PartitionCopy)| {
            self.reader.position(source_tp).is_none_or(|position| position >= copy.goal)
        };
        self.sent.is_empty() && self.partitions.iter().all(is_done)
    }

    /// For each partition, up to where it is mirrored and where the source ends.
    pub fn progress(&self) -> impl Iterator<Item = (&TopicPartition, Offset, Offset)> {
        self.partitions.iter().map(|(source_tp, copy)| {
            (source_tp, copy.acknowledged, self.reader.high_watermark(source_tp).unwrap_or(copy.goal))
        })
    }

    /// A group's offsets under the target's names: never beyond what is mirrored, and never backwards.
    pub fn translated(&self, in_source: &CommittedOffsets, in_target: &CommittedOffsets) -> CommittedOffsets {
        let translate = |(source_tp, committed): (&TopicPartition, &OffsetAndMetadata)| {
            let copy = self.partitions.get(source_tp)?;
            let offset = committed.offset.min(copy.acknowledged);
            let ahead = in_target.get(&copy.target).is_some_and(|known| known.offset >= offset);
            let metadata = committed.metadata.clone();
            (!ahead).then(|| (copy.target.clone(), OffsetAndMetadata { offset, metadata }))
        };
        in_source.iter().filter_map(translate).collect()
    }
}

/// Adds the usual cause to a rejection. The session ends, and the next one reads the target's end offset
/// again.
fn with_hint(mut error: ClientError) -> SessionError {
    if let ClientError::Refused { code, message: message @ None, .. } = &mut error {
        let hint = match *code {
            ErrorCode::INVALID_RECORD => Some("another mirror may have written there first"),
            ErrorCode::MESSAGE_TOO_LARGE => Some("raise max.message.bytes of the target's topic"),
            ErrorCode::INVALID_TIMESTAMP => Some("raise message.timestamp.*.max.ms of the target's topic"),
            _ => None,
        };
        *message = hint.map(str::to_owned);
    }
    error.into()
}

fn report_loss(source_tp: &TopicPartition, from: Offset, to: Offset) {
    tracing::error!(partition = %source_tp, %from, %to, "the source deleted records before they were mirrored; the copy has a gap");
}

fn another_writer(target: &TopicPartition, expected: Offset, found: Offset) -> SessionError {
    SessionError::Fatal(SourceError::OtherWriter { target: target.clone(), expected, found })
}

/// A placeholder for an offset without a record, with the timestamp of the next record.
fn filler(before: Option<&Record>, rules: TargetRules) -> Message {
    let header = RecordHeader { key: GAP_HEADER.into(), value: None };
    let timestamp = before.map(|record| record.timestamp);
    Message { key: rules.compacted.then(|| GAP_HEADER.into()), value: None, headers: vec![header], timestamp }
}

fn is_filler(record: &Record) -> bool {
    record.headers.iter().any(|header| header.key == GAP_HEADER)
}
