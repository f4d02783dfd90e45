//! Returns a share group's dead letters to it, for `loggos group redrive` and the console.
//!
//! The progress is the start offsets of a second share group, which lasts as long as the first. It is
//! stored after the records are returned, so a crash may repeat some and never skips one.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use loggos_boxed::boxed;
use loggos_client::admin::{Admin, ConfigOwner, ConfigValue};
use loggos_client::{
    ClientError, Cluster, ConsumerConfig, Marks, Message, OffsetSpec, Producer, ProducerConfig, Record,
    SimpleConsumer, Uncommitted,
};
use loggos_protocol::acl::Operation;
use loggos_protocol::batch::Compression;
use loggos_protocol::ids::{GroupId, Offset, PartitionId, Timestamp, TopicId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::redrive::{HEADER_PREFIX, LETTER_BYTES_MAX, bookmark_group, letter_header};
use loggos_protocol::printable::shell_word;
use loggos_registry::clock;
use loggos_runtime::described_configs::DescribedConfigs;
use loggos_runtime::exit::Failure;

use crate::model::config::DEAD_LETTER_TOPIC;
use crate::model::humanize::count;

/// The letters of one request. A partition takes only so many waiting records, and all of a request or none.
const LETTERS_MAX: usize = 500;
const FETCH_BYTES: usize = 256 * 1024;
/// A record is reopened only if a fifth of its retention is left, within these bounds.
const MARGIN_MS: (i64, i64) = (60_000, 86_400_000);
const HOLD_TOPICS: &str = "loggos.share.retention.hold.topics";
const HOLD_MS: &str = "loggos.share.retention.hold.ms";

/// How letters are returned.
#[derive(Clone, Copy, Debug)]
pub struct RedriveOptions {
    /// Produce a record again if it is about to expire, and its letter's copy if it no longer exists. Skip a
    /// letter that has neither.
    pub republish: bool,
    /// Only count the letters.
    pub dry_run: bool,
}

/// What a redrive has done, or would do.
#[derive(Debug, Default)]
pub struct RedriveReport {
    /// The records that are delivered again, to this group alone.
    pub reopened: usize,
    /// The records that are produced again, for every group.
    pub republished: usize,
    /// The letters with neither a record nor a copy.
    pub skipped: usize,
    /// Why the letters of some partitions are left.
    pub obstacles: Vec<String>,
}

impl RedriveReport {
    /// `returned 3 records and republished 1 record`.
    pub fn summary(&self) -> String {
        let mut clauses = Vec::new();
        if self.reopened > 0 || self.republished == 0 {
            clauses.push(format!("returned {}", count(self.reopened, "record")));
        }
        if self.republished > 0 {
            clauses.push(format!("republished {}", count(self.republished, "record")));
        }
        clauses.join(" and ")
    }

    /// Fails unless every letter was returned.
    pub fn check_complete(&self) -> Result<(), Failure> {
        let left = if self.obstacles.is_empty() {
            "some records are lost"
        } else {
            "some letters are left, and the next run begins with them"
        };

        let mut failures = self.obstacles.clone();
        if self.skipped > 0 {
            failures
                .push(format!("skipped {} with neither a record nor a copy", count(self.skipped, "letter")));
        }
        if failures.is_empty() { Ok(()) } else { Err(Failure::Listed(left.to_owned(), failures)) }
    }
}

/// The queue whose dead letter a record is, if it is one.
pub fn queue_of_letter(record: &Record) -> Option<&str> {
    letter_header(&record.headers, "group")
}

/// The producer with which a redrive republishes records.
pub fn producer(cluster: &Cluster) -> Producer {
    // The source may have taken the record only because it was compressed.
    let config = ProducerConfig {
        cluster: cluster.config().clone(),
        compression: Compression::Zstd,
        max_request_bytes: LETTER_BYTES_MAX,
        buffer_bytes: LETTER_BYTES_MAX,
        ..ProducerConfig::default()
    };
    Producer::with_security(config.with_auto_create_topics(false), cluster.security().clone())
}

/// A record of the dead-letter topic.
struct Letter {
    /// The letter's own offset in the dead-letter topic.
    at: Offset,
    written: Timestamp,
    source: TopicPartition,
    /// The id of the source topic. Letters of older versions lack it.
    topic_id: Option<TopicId>,
    /// The offset of the failed record in `source`.
    offset: Offset,
    copy: Option<Message>,
}

impl Letter {
    /// `None` unless it is a letter of `group`.
    fn parse(record: Record, group: &GroupId) -> Option<Self> {
        let header = |name: &str| letter_header(&record.headers, name);
        if header("group")? != group.as_str() {
            return None;
        }

        let source =
            TopicPartition::new(header("topic")?, PartitionId::new(header("partition")?.parse().ok()?));
        let at = record.offset;
        let offset = Offset::new(header("offset")?.parse().ok()?);
        let written = record.timestamp;
        let topic_id = header("topic.id").and_then(TopicId::parse);
        let copy = Some(message_of(record))
            .filter(|copy| copy.key.is_some() || copy.value.is_some() || !copy.headers.is_empty());
        Some(Self { at, written, source, topic_id, offset, copy })
    }

    /// Whether the letter is about `found`, the record at its source offset. A recreated topic has a younger
    /// record there.
    fn is_about(&self, topic: TopicId, found: &Record) -> bool {
        let is_older = found.timestamp <= self.written;
        match &self.copy {
            Some(copy) => {
                (&copy.key, &copy.value) == (&found.key, &found.value)
                    && (self.topic_id == Some(topic) || is_older)
            }
            None => self.topic_id.map_or(is_older, |id| id == topic),
        }
    }
}

fn is_denied(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
    )
}

/// The topics whose retention waits for a group with these configs.
fn held_topics(group: &[ConfigValue]) -> Vec<&str> {
    let names = group.value(HOLD_TOPICS).unwrap_or_default().split(',');
    names.map(str::trim).filter(|name| !name.is_empty()).collect()
}

/// A topic whose records are returned.
#[derive(Clone, Copy)]
struct SourceTopic {
    id: TopicId,
    /// The age up to which a reopened record will last until it is delivered. `None` if age deletes no
    /// record, or the user may not see the topic's configs.
    reopening_age_ms: Option<i64>,
    is_compacted: bool,
}

impl SourceTopic {
    fn new(name: &TopicName, id: TopicId, own: &[ConfigValue], group: &[ConfigValue]) -> Self {
        let is_held = held_topics(group).contains(&name.as_str());
        let hold_ms = if is_held { group.limit(HOLD_MS).unwrap_or(0) } else { 0 };

        let reopening_age_ms = own.retention_ms().map(|retention_ms| {
            let kept_ms = retention_ms.saturating_add(hold_ms);
            kept_ms - (kept_ms / 5).clamp(MARGIN_MS.0, MARGIN_MS.1)
        });
        Self { id, reopening_age_ms, is_compacted: own.compacts() }
    }

    fn is_about_to_expire(&self, record: &Record) -> bool {
        let created = record.timestamp.raw();
        created >= 0 && self.reopening_age_ms.is_some_and(|max| clock::now().raw() - created > max)
    }
}

/// Why a redrive without `--republish` stops at a letter.
#[derive(Clone, Copy)]
enum StopReason {
    RecordGone,
    RecordExpiring { can_republish: bool },
}

fn message_of(Record { key, value, mut headers, .. }: Record) -> Message {
    headers.retain(|header| !header.key.starts_with(HEADER_PREFIX.as_bytes()));
    Message { key, value, headers, timestamp: None }
}

struct Redrive<'a> {
    admin: &'a Admin,
    group: &'a GroupId,
    /// The second share group, whose start offsets say which letters have been returned.
    progress: GroupId,
    /// The partitions that the group consumes. Whoever writes letters must not direct the operator's rights
    /// at others.
    sources: BTreeSet<TopicPartition>,
    consumer: SimpleConsumer,
    producer: &'a Producer,
    options: RedriveOptions,
    configs: &'a [ConfigValue],
    topics: BTreeMap<TopicName, SourceTopic>,
    /// The records that this run has handled. An older broker may have written a letter twice.
    seen: BTreeSet<(TopicId, PartitionId, Offset, u64)>,
    report: RedriveReport,
    /// The source records that were fetched last.
    fetched: Option<(TopicPartition, Vec<Record>, Marks)>,
}

/// A group's dead letters, up to fixed ends, so that a record that fails again doesn't go in circles.
#[derive(Clone, Debug)]
pub struct DeadLetters {
    group: GroupId,
    configs: Vec<ConfigValue>,
    pub topic: TopicName,
    /// Where each partition of the dead-letter topic ends, or why that is unknown.
    pub ends: BTreeMap<TopicPartition, Result<Offset, ClientError>>,
}

impl DeadLetters {
    /// The letters that there are now.
    #[boxed]
    pub async fn of(admin: &Admin, group: &GroupId) -> Result<Self, Failure> {
        let configs = admin.describe_group_configs(group).await?;
        let Some(topic) =
            configs.value(DEAD_LETTER_TOPIC).filter(|name| !name.is_empty()).map(TopicName::new)
        else {
            let why = format!(
                "group '{group}' has no dead-letter topic; see `loggos group configure --dead-letter`"
            );
            return Err(Failure::Failed(why));
        };

        let consumer = consumer(admin);
        let mut ends = BTreeMap::new();
        for partition in admin.cluster().partitions(&topic).await? {
            let id = TopicPartition::new(topic.clone(), partition);
            let end = consumer.offset(&id, OffsetSpec::Latest).await;
            ends.insert(id, end);
        }
        Ok(Self { group: group.clone(), configs, topic, ends })
    }

    /// Returns the letters that no redrive has passed.
    #[boxed]
    pub async fn redrive(
        &self,
        admin: &Admin,
        producer: &Producer,
        options: RedriveOptions,
    ) -> Result<RedriveReport, Failure> {
        let group = &self.group;
        let mut redrive = Redrive {
            admin,
            group,
            progress: bookmark_group(group),
            sources: admin.share_group_offsets(group).await?.into_keys().collect(),
            consumer: consumer(admin),
            producer,
            options,
            configs: &self.configs,
            topics: BTreeMap::new(),
            seen: BTreeSet::new(),
            report: RedriveReport::default(),
            fetched: None,
        };

        let progress = admin.share_group_offsets(&redrive.progress).await?;
        for (id, end) in &self.ends {
            let start = progress.get(id).and_then(|offset| offset.start).unwrap_or(Offset::ZERO);
            let outcome = match end {
                Ok(end) => redrive.partition(id, start..*end).await,
                Err(error) => Err(error.clone().into()),
            };
            match outcome {
                Err(Failure::Failed(why)) => redrive.report.obstacles.push(format!("{id}: {why}")),
                outcome => outcome?,
            }
        }
        Ok(redrive.report)
    }
}

fn consumer(admin: &Admin) -> SimpleConsumer {
    let config = ConsumerConfig { cluster: admin.cluster().config().clone(), ..ConsumerConfig::default() };
    SimpleConsumer::with_cluster(admin.cluster().clone(), config)
}

impl Redrive<'_> {
    /// Returns the letters at these `offsets` of one partition of the dead-letter topic.
    async fn partition(&mut self, id: &TopicPartition, offsets: Range<Offset>) -> Result<(), Failure> {
        let mut range = self.consumer.range(id, offsets, FETCH_BYTES);
        while let Some(records) = range.read().await? {
            let letters =
                Vec::from_iter(records.into_iter().filter_map(|record| Letter::parse(record, self.group)));
            let runs = letters.chunk_by(|a, b| a.source == b.source).flat_map(|run| run.chunks(LETTERS_MAX));
            for run in Vec::from_iter(runs) {
                self.return_letters(id, run).await?;
            }
            self.save(id, range.position()).await?;
        }
        Ok(())
    }

    /// Returns letters of one source partition, each by reopening or republishing its record.
    async fn return_letters(&mut self, id: &TopicPartition, letters: &[Letter]) -> Result<(), Failure> {
        let source = &letters[0].source;
        if !self.sources.contains(source) {
            self.save(id, letters[0].at).await?;
            let advice = self.how_to_skip(id, letters[0].at);
            return Err(Failure::Failed(format!(
                "a letter names {source}, which the group doesn't consume; {advice}"
            )));
        }

        let topic = self.topic(&source.topic).await?;
        let mut offsets = BTreeSet::new();
        let mut messages = Vec::new();
        let mut stop = None;
        for letter in letters {
            // Without a topic id, only its copy tells a letter from one of a recreated topic.
            let content = letter.copy.as_ref().map(|copy| (&copy.key, &copy.value));
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(content);
            let key = (letter.topic_id.unwrap_or(topic.id), source.partition, letter.offset, hash);
            if self.seen.contains(&key) {
                continue;
            }

            let original =
                self.record_at(letter).await?.filter(|(found, _)| letter.is_about(topic.id, found));
            match (original, &letter.copy) {
                (Some((record, _)), _) if !topic.is_about_to_expire(&record) => {
                    offsets.insert(letter.offset);
                }
                (Some((record, uncommitted)), _) => {
                    // A republished record would be committed, whatever becomes of its original. In a
                    // compacted topic, it would supersede the later values of its key.
                    let can_republish = uncommitted.is_none() && !topic.is_compacted;
                    if !self.options.republish {
                        stop = Some((letter, StopReason::RecordExpiring { can_republish }));
                        break;
                    }

                    if can_republish {
                        messages.push(message_of(record));
                    } else {
                        offsets.insert(letter.offset);
                    }
                }
                // Nothing confirms such a copy, which any writer of the dead-letter topic could have made up.
                (None, _) if !self.options.republish => {
                    stop = Some((letter, StopReason::RecordGone));
                    break;
                }
                (None, Some(copy)) => messages.push(copy.clone()),
                (None, None) => self.report.skipped += 1,
            }
            self.seen.insert(key);
        }

        if !self.options.dry_run {
            self.republish(source, &messages).await?;
            if !offsets.is_empty() {
                self.admin.redrive(self.group, source, &offsets).await?;
            }
        }

        self.report.reopened += offsets.len();
        self.report.republished += messages.len();

        // The brokers have acknowledged all that was republished or reopened, so the progress may pass those
        // letters. It never passes the letter at which this run stops, so the next run begins there.
        let Some((letter, reason)) = stop else {
            return Ok(self.save(id, letters[letters.len() - 1].at.next()).await?);
        };
        self.save(id, letter.at).await?;
        Err(Failure::Failed(self.explain_stop(id, letter, reason)))
    }

    /// Why a letter in the partition `id` of the dead-letter topic is left, and how to get past it.
    fn explain_stop(&self, id: &TopicPartition, letter: &Letter, reason: StopReason) -> String {
        let Letter { at, source, offset, copy, .. } = letter;
        match reason {
            StopReason::RecordGone => {
                let remedy = if copy.is_some() { "return its copy" } else { "skip all such letters" };
                let skip = self.how_to_skip(id, *at);
                format!("record {offset} of {source} no longer exists; {remedy} with --republish, or {skip}")
            }
            StopReason::RecordExpiring { can_republish } => {
                let hold = self.how_to_hold(&source.topic);
                let remedy = if can_republish {
                    "produce it again, for every group,"
                } else {
                    "deliver it again at that risk"
                };
                format!(
                    "record {offset} of {source} is about to expire, perhaps before a worker gets it; {hold} and \
                     redrive again, or {remedy} with --republish"
                )
            }
        }
    }

    fn how_to_hold(&self, topic: &TopicName) -> String {
        let configure = format!("loggos group configure {}", shell_word(self.group.as_str()));
        let mut held = held_topics(self.configs);
        if held.contains(&topic.as_str()) {
            return format!("lengthen the hold with `{configure} {HOLD_MS}=MILLISECONDS`");
        }

        held.push(topic.as_str());
        format!("hold the retention with `{configure} {HOLD_TOPICS}={}`", held.join(","))
    }

    fn how_to_skip(&self, TopicPartition { topic, partition }: &TopicPartition, letter: Offset) -> String {
        let group = &self.progress;
        let next = letter.next();
        format!(
            "skip the letter with `loggos group reset-offsets {group} --share --topic {topic}:{partition} \
             --to-offset {next} --execute`"
        )
    }

    async fn topic(&mut self, name: &TopicName) -> Result<SourceTopic, ClientError> {
        if !self.topics.contains_key(name) {
            let own = if self.admin.lacks_on_topic(name, Operation::DescribeConfigs).await {
                Vec::new()
            } else {
                match self.admin.describe_configs(&ConfigOwner::Topic(name.clone())).await {
                    Err(error) if is_denied(&error) => Vec::new(),
                    own => own?,
                }
            };
            let id = self.admin.cluster().topic(name).await?.id;
            self.topics.insert(name.clone(), SourceTopic::new(name, id, &own, self.configs));
        }
        Ok(self.topics[name])
    }

    async fn republish(&self, source: &TopicPartition, messages: &[Message]) -> Result<(), ClientError> {
        let mut deliveries = Vec::new();
        for message in messages {
            deliveries.push(self.producer.queue(&source.topic, Some(source.partition), message).await?);
        }

        futures::future::try_join_all(deliveries).await.map(drop)
    }

    /// The record at a letter's offset. A broker would also reopen one that compaction has removed.
    async fn record_at(
        &mut self,
        letter: &Letter,
    ) -> Result<Option<(Record, Option<Uncommitted>)>, ClientError> {
        let find = |(id, records, marks): &(TopicPartition, Vec<Record>, Marks)| {
            let index = records.binary_search_by_key(&letter.offset, |record| record.offset).ok()?;
            (*id == letter.source).then(|| (records[index].clone(), marks.of(letter.offset)))
        };

        if self.fetched.as_ref().and_then(find).is_none() {
            self.fetched =
                match self.consumer.fetch_available(&letter.source, letter.offset, FETCH_BYTES).await {
                    Err(ClientError::OffsetOutOfRange { .. }) => None,
                    Err(error) => return Err(error),
                    Ok((fetched, marks)) => Some((letter.source.clone(), fetched.records, marks)),
                };
        }
        Ok(self.fetched.as_ref().and_then(find))
    }

    async fn save(&self, id: &TopicPartition, next: Offset) -> Result<(), ClientError> {
        if self.options.dry_run {
            return Ok(());
        }
        self.admin.set_share_group_offsets(&self.progress, &[(id.clone(), next)].into()).await
    }
}
