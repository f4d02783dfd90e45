//! Copies partitions: each record at the offset that it has in the source.
//!
//! Where the target ends is where a partition goes on. Into a topic whose producers give the offsets (Loggos, made by a
//! mirror) nothing else can get in; elsewhere an acknowledgement that names another offset than the source's ends the
//! mirror, because then somebody else writes there. Called by `source`.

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

/// Records on their way to the target.
const IN_FLIGHT: usize = 50_000;
/// How long one look for records takes at most.
pub const POLL: Duration = Duration::from_millis(500);
/// A killed mirror's last request may still be on its way where any offset will do: ends must stand still for so long.
const STILL: Duration = Duration::from_millis(500);
/// At the end of a session, what is on its way is waited for so long.
const SETTLE: Duration = Duration::from_secs(30);
/// Bytes asked for when one record is compared.
const ONE_RECORD: usize = 1024 * 1024;

/// The rules that a target topic's configuration sets for its records.
#[derive(Clone, Copy, Debug)]
pub struct TargetRules {
    /// Whether it takes a record only at the offset that the producer names.
    pub given_offsets: bool,
    /// Whether offsets can stay without a record. Otherwise each gets a filler.
    pub takes_gaps: bool,
    /// Whether it is compacted. Apache Kafka then refuses records without a key.
    pub compacted: bool,
}

impl TargetRules {
    /// The most offsets that can stay without a record before the next one.
    const fn longest_gap(self) -> i64 {
        if self.takes_gaps { Producer::GAP_MAX } else { 0 }
    }
}

/// One partition.
#[derive(Debug)]
pub struct PartitionCopy {
    /// Its name in the target.
    pub target: TopicPartition,
    /// Which topics these are.
    pub ids: TopicIds,
    rules: TargetRules,
    /// The offset that the next record gets.
    end: Offset,
    /// Everything before it is acknowledged.
    pub acknowledged: Offset,
    /// Where the source ended when this began.
    goal: Offset,
}

/// A partition to begin with.
#[derive(Clone, Debug)]
pub struct Fresh {
    /// Where it's read.
    pub place: TopicPartition,
    /// Where it's written.
    pub target: TopicPartition,
    /// Which topics these are.
    pub ids: TopicIds,
    /// The target's rules for records.
    pub rules: TargetRules,
}

#[derive(Debug)]
struct Sent {
    delivery: Delivery,
    place: TopicPartition,
    offset: Offset,
}

/// All partitions that this mirror copies now.
#[derive(Debug)]
pub struct Copier {
    /// Writes to the target.
    pub producer: Producer,
    /// Looks at the target.
    pub target: SimpleConsumer,
    from: SimpleConsumer,
    reader: Reader,
    partitions: BTreeMap<TopicPartition, PartitionCopy>,
    sent: VecDeque<Sent>,
    /// Whether the target has acknowledged any record.
    pub has_copied: bool,
}

impl Copier {
    /// None yet.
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

    /// Whether a partition is copied.
    pub fn has(&self, place: &TopicPartition) -> bool {
        self.partitions.contains_key(place)
    }

    /// Source and progress of all.
    pub fn iter(&self) -> impl Iterator<Item = (&TopicPartition, &PartitionCopy)> {
        self.partitions.iter()
    }

    /// Where they are written.
    pub fn targets(&self) -> BTreeSet<TopicPartition> {
        self.partitions.values().map(|copy| copy.target.clone()).collect()
    }

    /// Begins with partitions, each where its target ends.
    pub async fn begin(&mut self, fresh: Vec<Fresh>) -> Result<(), SessionError> {
        let mut ends = self.ends(&fresh).await?;
        while fresh.iter().any(|one| !one.rules.given_offsets) {
            sleep(STILL).await;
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

    async fn ends(&self, fresh: &[Fresh]) -> Result<Vec<Offset>, ClientError> {
        let ends = fresh.iter().map(|one| self.target.offset(&one.target, OffsetSpec::Latest));
        futures::future::try_join_all(ends).await
    }

    /// Makes sure that what the target holds is the source's, and goes on behind it.
    async fn begin_with(&mut self, fresh: Fresh, mut end: Offset) -> Result<(), SessionError> {
        let Fresh { place, target, ids, rules } = fresh;
        let first = self.from.offset(&place, OffsetSpec::Earliest).await?;
        let goal = self.from.offset(&place, OffsetSpec::Latest).await?;
        if end > goal {
            return Err(SessionError::Fatal(SourceError::TargetAhead {
                partition: place,
                target,
                end,
                goal,
            }));
        }
        if end > first && end > Offset::ZERO {
            self.compare(&place, &target, end.plus(-1)).await?;
        }
        // A compacted topic may refuse to delete the padding, so its first record follows a gap instead.
        if end == Offset::ZERO && first > Offset::ZERO && !(rules.takes_gaps && rules.compacted) {
            self.skip(&target, rules, first).await?;
            end = first;
        }
        if end > Offset::ZERO && end < first {
            report_loss(&place, end, first);
        }
        tracing::info!(%place, %target, offset = %end.max(first), "mirroring");
        self.reader.seek(place.clone(), end.max(first));
        self.partitions.insert(place, PartitionCopy { target, ids, rules, end, acknowledged: end, goal });
        Ok(())
    }

    async fn compare(
        &self,
        place: &TopicPartition,
        target: &TopicPartition,
        at: Offset,
    ) -> Result<(), SessionError> {
        let one = |consumer: SimpleConsumer, place: TopicPartition| async move {
            match consumer.fetch(&place, at, ONE_RECORD, POLL).await {
                Err(ClientError::OffsetOutOfRange { log_start, .. }) if at < log_start => Ok(None),
                outcome => {
                    outcome.map(|fetched| fetched.records.into_iter().find(|record| record.offset == at))
                }
            }
        };
        let there = one(self.target.clone(), target.clone()).await?;
        let here = one(self.from.clone(), place.clone()).await?;
        let differ = match (&here, &there) {
            (Some(here), Some(there)) => {
                !is_filler(there)
                    && (&here.key, &here.value, &here.headers) != (&there.key, &there.value, &there.headers)
            }
            // Compaction or retention may have taken either.
            _ => false,
        };
        if differ {
            let diverged = SourceError::Diverged { partition: place.clone(), target: target.clone(), at };
            return Err(SessionError::Fatal(diverged));
        }
        Ok(())
    }

    /// Has an empty partition begin where the source begins: offsets before it are filled, and deleted at once.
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
            let written = last.await.map_err(refused)?;
            if written.offset.next() != first {
                return Err(another_writer(target, first.plus(-1), written.offset));
            }
        }
        match Admin::new(self.producer.cluster().clone()).delete_records(target, first).await {
            // A topic that is only compacted refuses; its fillers are tombstones.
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

    /// Reads what has come, and sends it.
    pub async fn copy(&mut self) -> Result<(), SessionError> {
        match self.reader.poll(POLL).await {
            Ok(found) => {
                self.check_sources(found.iter().map(|(place, _)| place).collect()).await?;
                for (place, fetched) in found {
                    self.write(&place, fetched.records).await?;
                }
            }
            // Retention has overtaken the mirror: what is gone is gone, and becomes a gap.
            Err(ClientError::OffsetOutOfRange { partition, offset, log_start, .. }) if offset < log_start => {
                self.check_sources(vec![&partition]).await?;
                report_loss(&partition, offset, log_start);
                self.reader.seek(partition, log_start);
            }
            Err(error) => return Err(error.into()),
        }
        self.collect()
    }

    /// Ends the session if one of these source topics is gone. Fetches go by name, so this stands between each fetch
    /// and its write: records of a new topic must not follow those of the old one.
    pub async fn check_sources(&self, places: Vec<&TopicPartition>) -> Result<(), SessionError> {
        let ids = places
            .into_iter()
            .filter_map(|place| Some((place.topic.clone(), &self.partitions.get(place)?.ids)));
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

    async fn write(&mut self, place: &TopicPartition, records: Vec<Record>) -> Result<(), SessionError> {
        for record in records {
            let Some(copy) = self.partitions.get_mut(place) else { return Ok(()) };
            match step(copy.end, record.offset) {
                Step::Write | Step::Fill(_) => {}
                Step::Behind => continue,
                Step::TooFar(_) if copy.rules.takes_gaps => {}
                Step::TooFar(gap) => {
                    return Err(SessionError::Fatal(SourceError::GapTooLong {
                        partition: place.clone(),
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
                self.send(place, (&target, rules), filler(Some(&record), rules), gap).await?;
            }
            let message = Message {
                key: record.key,
                value: record.value,
                headers: record.headers,
                timestamp: Some(record.timestamp),
            };
            self.send(place, (&target, rules), message, end..record.offset).await?;
        }
        Ok(())
    }

    async fn send(
        &mut self,
        place: &TopicPartition,
        (target, rules): (&TopicPartition, TargetRules),
        message: Message,
        gap: Range<Offset>,
    ) -> Result<(), SessionError> {
        if self.sent.len() >= IN_FLIGHT {
            let sent = self.sent.pop_front().expect("it is full");
            let outcome = sent.delivery.await;
            self.settled(&sent.place, sent.offset, outcome)?;
        }
        let offset = gap.end;
        let delivery = self.queue(target, rules, gap, message).await?;
        self.sent.push_back(Sent { delivery, place: place.clone(), offset });
        Ok(())
    }

    fn collect(&mut self) -> Result<(), SessionError> {
        while let Some(front) = self.sent.front_mut() {
            let Some(outcome) = front.delivery.try_outcome() else { break };
            let sent = self.sent.pop_front().expect("it was in front");
            self.settled(&sent.place, sent.offset, outcome)?;
        }
        Ok(())
    }

    fn settled(
        &mut self,
        place: &TopicPartition,
        offset: Offset,
        outcome: Result<RecordMeta, ClientError>,
    ) -> Result<(), SessionError> {
        let Some(copy) = self.partitions.get_mut(place) else { return Ok(()) };
        let written = outcome.map_err(refused)?;
        if written.offset != offset {
            return Err(another_writer(&copy.target, offset, written.offset));
        }
        copy.acknowledged = offset.next();
        self.has_copied = true;
        Status::count(1);
        Ok(())
    }

    /// Waits for what is on its way: nothing of it may be written after somebody has looked where the target ends.
    pub async fn settle(&mut self) -> Result<(), SessionError> {
        let deadline = Instant::now() + SETTLE;
        let mut outcome = Ok(());
        while let Some(sent) = self.sent.pop_front() {
            let left = deadline.saturating_duration_since(Instant::now());
            match timeout(left, sent.delivery).await {
                Ok(written) => outcome = outcome.and(self.settled(&sent.place, sent.offset, written)),
                Err(_) => break,
            }
        }
        outcome
    }

    /// Lets partitions go that are no longer this mirror's: what was sent of them stands when this returns.
    pub async fn let_go(&mut self, kept: &BTreeSet<TopicPartition>) -> Result<(), SessionError> {
        let gone: Vec<TopicPartition> = self
            .partitions
            .iter()
            .filter(|(_, copy)| !kept.contains(&copy.target))
            .map(|(place, _)| place.clone())
            .collect();
        if gone.is_empty() {
            return Ok(());
        }
        self.settle().await?;
        for place in &gone {
            tracing::info!(%place, "partition handed over to another mirror");
            self.reader.remove(place);
            self.partitions.remove(place);
        }
        Ok(())
    }

    /// Whether all records have been copied that were there when their partitions were begun.
    pub fn are_done(&self) -> bool {
        let there = |(place, copy): (&TopicPartition, &PartitionCopy)| {
            self.reader.position(place).is_none_or(|position| position >= copy.goal)
        };
        self.sent.is_empty() && self.partitions.iter().all(there)
    }

    /// For each partition, up to where it is mirrored and where the source ends.
    pub fn progress(&self) -> impl Iterator<Item = (&TopicPartition, Offset, Offset)> {
        self.partitions.iter().map(|(place, copy)| {
            (place, copy.acknowledged, self.reader.high_watermark(place).unwrap_or(copy.goal))
        })
    }

    /// A group's offsets under the target's names: never beyond what is mirrored, never back.
    pub fn translated(&self, here: &CommittedOffsets, there: &CommittedOffsets) -> CommittedOffsets {
        let translate = |(place, committed): (&TopicPartition, &OffsetAndMetadata)| {
            let copy = self.partitions.get(place)?;
            let offset = committed.offset.min(copy.acknowledged);
            let ahead = there.get(&copy.target).is_some_and(|known| known.offset >= offset);
            let metadata = committed.metadata.clone();
            (!ahead).then(|| (copy.target.clone(), OffsetAndMetadata { offset, metadata }))
        };
        here.iter().filter_map(translate).collect()
    }
}

/// Adds the usual cause to a refusal. The session ends, and the next one looks again where the target ends.
fn refused(mut error: ClientError) -> SessionError {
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

fn report_loss(place: &TopicPartition, from: Offset, to: Offset) {
    tracing::error!(%place, %from, %to, "the source deleted records before they were mirrored; the copy has a gap");
}

fn another_writer(target: &TopicPartition, expected: Offset, found: Offset) -> SessionError {
    SessionError::Fatal(SourceError::OtherWriter { target: target.clone(), expected, found })
}

/// A record that stands for none, at the time of the one that follows.
fn filler(before: Option<&Record>, rules: TargetRules) -> Message {
    let header = RecordHeader { key: GAP_HEADER.into(), value: None };
    let timestamp = before.map(|record| record.timestamp);
    Message { key: rules.compacted.then(|| GAP_HEADER.into()), value: None, headers: vec![header], timestamp }
}

fn is_filler(record: &Record) -> bool {
    record.headers.iter().any(|header| header.key == GAP_HEADER)
}
